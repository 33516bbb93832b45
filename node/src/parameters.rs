//! Reads the parameters of an HTTP request from its URL and its form body, for the APIs that mirror other servers.

use axum::extract::rejection::RawFormRejection;
use axum::extract::{FromRequest, RawForm, Request};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method, Uri};

pub(crate) const FORM_TYPE: &str = "application/x-www-form-urlencoded";

/// Determines which bodies an API reads as a form, and whether the form or the URL takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// The form of a POST precedes the URL, as in Go. A body of another type is ignored.
    Prometheus,
    /// The URL precedes the form of a POST. A body that declares another type is an error.
    Loki,
    /// The URL precedes the form of a POST or a PUT. The caller must reject a body of another type.
    Deletion,
}

/// The decoded names and values of a request's parameters, in order of precedence. A name can be repeated.
#[derive(Clone, Debug, Default)]
pub(crate) struct ParameterList {
    parameters: Vec<Parameter>,
}

#[derive(Clone, Debug)]
struct Parameter {
    name: String,
    value: String,
    source: Source,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Url,
    Form,
}

impl ParameterList {
    /// Reads the URL and, if the dialect accepts it, the form.
    ///
    /// # Errors
    /// Fails if the form is too large or cannot be received, or if the dialect rejects the type of the body.
    pub(crate) async fn of_request(request: Request, dialect: Dialect) -> Result<Self, RawFormRejection> {
        let mut list = ParameterList::of_url(request.uri());
        let is_post = request.method() == Method::POST;
        let content_type = request.headers().get(CONTENT_TYPE);
        let reads_body = match dialect {
            Dialect::Prometheus => {
                is_post
                    && content_type.is_some_and(|value| value.as_bytes().starts_with(FORM_TYPE.as_bytes()))
            }
            Dialect::Loki => is_post && content_type.is_some(),
            Dialect::Deletion => (is_post || request.method() == Method::PUT) && is_form(request.headers()),
        };
        if reads_body {
            let RawForm(form) = RawForm::from_request(request, &()).await?;
            let in_url = list.parameters.len();
            list.append_form(&form);
            if dialect == Dialect::Prometheus {
                list.parameters.rotate_left(in_url);
            }
        }
        Ok(list)
    }

    /// Reads only the URL.
    pub(crate) fn of_url(uri: &Uri) -> Self {
        ParameterList::of_query(uri.query().unwrap_or_default())
    }

    /// Decodes a query string. An invalid escape is kept as it is, and invalid UTF-8 is replaced.
    pub(crate) fn of_query(query: &str) -> Self {
        let mut list = ParameterList::default();
        list.append(query.as_bytes(), Source::Url);
        list
    }

    /// Adds the parameters of a form body, with the lowest precedence.
    pub(crate) fn append_form(&mut self, form: &[u8]) {
        self.append(form, Source::Form);
    }

    fn append(&mut self, encoded: &[u8], source: Source) {
        for (name, value) in form_urlencoded::parse(encoded).into_owned() {
            self.parameters.push(Parameter { name, value, source });
        }
    }

    /// Replaces each name by its canonical form, for an API that accepts several spellings.
    pub(crate) fn normalize_names(mut self, canonical: fn(&str) -> String) -> Self {
        for parameter in &mut self.parameters {
            parameter.name = canonical(&parameter.name);
        }
        self
    }

    /// Returns all names and values.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.parameters.iter().map(Parameter::pair)
    }

    /// Returns the names and values that were in the form.
    pub(crate) fn form_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.parameters.iter().filter(|parameter| parameter.source == Source::Form).map(Parameter::pair)
    }

    /// Returns the values of parameter `name`, including empty ones.
    pub(crate) fn values<'a, 'n>(&'a self, name: &'n str) -> impl Iterator<Item = &'a str> + use<'a, 'n> {
        self.pairs().filter(move |(other, _)| *other == name).map(|(_, value)| value)
    }

    /// Returns the non-empty values of parameter `name`.
    pub(crate) fn all<'a, 'n>(&'a self, name: &'n str) -> impl Iterator<Item = &'a str> + use<'a, 'n> {
        self.values(name).filter(|value| !value.is_empty())
    }

    /// Returns the first non-empty value of parameter `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }
}

impl Parameter {
    fn pair(&self) -> (&str, &str) {
        (&self.name, &self.value)
    }
}

/// Returns whether the headers declare the body to be a form.
pub(crate) fn is_form(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    content_type.is_some_and(|value| value.starts_with(FORM_TYPE))
}

#[cfg(test)]
pub(crate) mod tests {
    use axum::body::Body;
    use axum::extract::Query;

    use super::*;
    use crate::tenancy::{RequestContext, TenantView};

    pub(crate) const FORM: Option<&str> = Some(FORM_TYPE);
    pub(crate) const JSON: Option<&str> = Some("application/json");

    /// Builds a request of the default tenant.
    pub(crate) fn request(method: &str, uri: &str, content_type: Option<&str>, body: &str) -> Request {
        let context = RequestContext::new(Ok(TenantView::default()), || true);
        let mut builder = Request::builder().method(method).uri(uri).extension(context);
        if let Some(content_type) = content_type {
            builder = builder.header(CONTENT_TYPE, content_type);
        }
        builder.body(Body::from(body.to_owned())).unwrap()
    }

    /// Returns the values of `a`, or the status of the rejection.
    async fn outcome(request: Request, dialect: Dialect) -> String {
        match ParameterList::of_request(request, dialect).await {
            Ok(list) => Vec::from_iter(list.values("a")).join(" "),
            Err(rejection) => rejection.status().as_u16().to_string(),
        }
    }

    const DIALECTS: [Dialect; 3] = [Dialect::Prometheus, Dialect::Loki, Dialect::Deletion];

    #[tokio::test]
    async fn dialect_determines_the_sources_and_their_precedence() {
        let with_charset = Some("application/x-www-form-urlencoded; charset=UTF-8");
        for (method, content_type, expected) in [
            ("GET", FORM, ["u1 u2", "u1 u2", "u1 u2"]),
            ("POST", FORM, ["f1 f2 u1 u2", "u1 u2 f1 f2", "u1 u2 f1 f2"]),
            ("POST", with_charset, ["f1 f2 u1 u2", "u1 u2 f1 f2", "u1 u2 f1 f2"]),
            ("POST", JSON, ["u1 u2", "415", "u1 u2"]),
            ("POST", None, ["u1 u2", "u1 u2", "u1 u2"]),
            ("PUT", FORM, ["u1 u2", "u1 u2", "u1 u2 f1 f2"]),
        ] {
            for (dialect, expected) in DIALECTS.into_iter().zip(expected) {
                let request = request(method, "/?a=u1&b=0&a=u2", content_type, "a=f1&a=f2");
                assert_eq!(
                    outcome(request, dialect).await,
                    expected,
                    "{dialect:?} {method} {content_type:?}"
                );
            }
        }
    }

    #[tokio::test]
    async fn oversized_form_is_rejected() {
        let form = "a".repeat(3 << 20);
        for dialect in DIALECTS {
            assert_eq!(outcome(request("POST", "/", FORM, &form), dialect).await, "413", "{dialect:?}");
        }
    }

    #[tokio::test]
    async fn form_pairs_exclude_the_url() {
        for dialect in DIALECTS {
            let list =
                ParameterList::of_request(request("POST", "/?a=1", FORM, "b=2"), dialect).await.unwrap();
            assert_eq!(Vec::from_iter(list.form_pairs()), [("b", "2")], "{dialect:?}");
        }
    }

    #[test]
    fn only_values_includes_empty_values() {
        let list = ParameterList::of_query("a=&a=1&b&a=2");
        assert_eq!(Vec::from_iter(list.values("a")), ["", "1", "2"]);
        assert_eq!(Vec::from_iter(list.all("a")), ["1", "2"]);
        assert_eq!(["a", "b", "c"].map(|name| list.get(name)), [Some("1"), None, None]);
    }

    #[test]
    fn malformed_queries_are_decoded_like_axum_does() {
        for query in ["", "&&", "=", "a", "a=b=c", "a+b=c%20d", "a=%zz%", "%ff=%c3", "a%5B%5D=1;b=2"] {
            let uri: Uri = format!("/?{query}").parse().unwrap();
            let Query(expected) = Query::<Vec<(String, String)>>::try_from_uri(&uri).unwrap();
            let expected = expected.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            assert!(ParameterList::of_url(&uri).pairs().eq(expected), "{query}");
        }
    }
}
