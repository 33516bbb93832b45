//! Reads the headers and parameters of a deletion. Unlike a query, a deletion ignores nothing: any of them may be a restriction.

use axum::body::HttpBody;
use axum::extract::{FromRequest, Request};
use axum::http::HeaderMap;

use super::refusal::Refusal;
use crate::gatherer::AdminError;
use crate::parameters::{Dialect, ParameterList, is_form};
use crate::read::restrictions::{RestrictionError, check_headers};
use crate::tenancy::{LABEL_POLICY_HEADER, TENANT_HEADER, requested_tenant};

/// The first time in Unix seconds that has eleven digits.
const UNIX_SECONDS_LIMIT: f64 = 1e10;

/// Returns the tenant of a request: the one in its body if it has one, or else the one in `X-Scope-OrgID`.
///
/// # Errors
/// If a header is empty, names another tenant or asks for a restriction.
pub(super) fn tenant(headers: &HeaderMap, in_body: Option<&str>) -> Result<String, AdminError> {
    let in_header = requested_tenant(headers).map_err(|error| AdminError::Invalid(error.to_string()))?;
    let tenant = match (in_body, in_header) {
        (Some(name), Some(other)) if *name != *other.0 => return Err(Refusal::OtherTenant.into()),
        (Some(name), _) => name.to_owned(),
        (None, None) if headers.contains_key(TENANT_HEADER) => return Err(Refusal::EmptyTenant.into()),
        (None, in_header) => in_header.unwrap_or_default().0.to_string(),
    };
    if headers.contains_key(LABEL_POLICY_HEADER) {
        return Err(AdminError::Invalid(RestrictionError::Header(LABEL_POLICY_HEADER).to_string()));
    }
    check_headers(headers, Some(&tenant)).map_err(|error| AdminError::Invalid(error.to_string()))?;
    Ok(tenant)
}

/// The parameters in the URL and in the form body of a request.
pub(super) struct Parameters {
    pub list: ParameterList,
}

impl<S: Send + Sync> FromRequest<S> for Parameters {
    type Rejection = AdminError;

    async fn from_request(request: Request, _: &S) -> Result<Self, AdminError> {
        if !is_form(request.headers()) && !request.body().is_end_stream() {
            return Err(Refusal::UnreadableBody.into());
        }
        let list = ParameterList::of_request(request, Dialect::Deletion).await;
        Ok(Parameters { list: list.map_err(|error| AdminError::Invalid(error.body_text()))? })
    }
}

impl Parameters {
    /// Refuses a parameter that is not `known`, or is empty, as it is if a shell variable was not set.
    pub(super) fn check(&self, known: &[&str]) -> Result<(), Refusal> {
        for (name, value) in self.list.pairs() {
            if !known.contains(&name) {
                return Err(Refusal::UnknownParameter(name.to_owned()));
            }
            if value.is_empty() {
                return Err(Refusal::EmptyParameter(name.to_owned()));
            }
        }
        Ok(())
    }

    /// Returns a time in Unix nanoseconds. A number must be in seconds, although `parse` may accept other units.
    pub(super) fn time(
        &self,
        name: &'static str,
        parse: fn(&str) -> Option<u64>,
    ) -> Result<Option<u64>, Refusal> {
        let Some(text) = self.list.get(name) else { return Ok(None) };
        if self.list.values(name).any(|other| other != text) {
            return Err(Refusal::RepeatedParameter(name));
        }
        let has_other_unit =
            text.parse().is_ok_and(|number: f64| !(0.0..UNIX_SECONDS_LIMIT).contains(&number));
        match parse(text) {
            Some(unix_nano) if !has_other_unit => Ok(Some(unix_nano)),
            _ => Err(Refusal::InvalidTime { name, text: text.to_owned() }),
        }
    }
}
