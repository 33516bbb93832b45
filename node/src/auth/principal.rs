//! The identity of a caller, and the pure decision of what it may do.

use std::collections::BTreeSet;

use oteld_columnar::model::Tenant;
use oteld_query::Restriction;
use oteld_types::policy::{Grant, Scope, TokenId};

use super::Denial;
use crate::tenancy::TENANTS_MAX;

/// A caller whose credentials were verified.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Principal {
    /// Identifies the caller in the audit log.
    pub name: String,
    pub scopes: BTreeSet<Scope>,
    /// `None` means every tenant.
    pub tenants: Option<BTreeSet<Tenant>>,
    /// The caller reads the rows that any of them selects. `None` means all rows.
    pub selectors: Option<Vec<String>>,
    /// Whether the credential is a token in the metadata, which a command can revoke.
    pub is_revocable: bool,
}

impl Principal {
    pub(super) fn of_all_tenants(name: &str, scopes: &[Scope]) -> Self {
        Principal {
            name: name.to_owned(),
            scopes: scopes.iter().copied().collect(),
            tenants: None,
            selectors: None,
            is_revocable: false,
        }
    }

    pub(super) fn of_token(id: TokenId, grant: &Grant) -> Self {
        let Grant { name, scopes, selectors, .. } = grant;
        let name = if name.is_empty() { format!("token {id}") } else { format!("token {id} ({name})") };
        Principal {
            name,
            scopes: scopes.clone(),
            tenants: grant.tenants().map(|names| names.map(Tenant::new).collect()),
            selectors: (!selectors.is_empty()).then(|| selectors.clone()),
            is_revocable: true,
        }
    }

    pub(super) fn has(&self, scope: Scope) -> bool {
        self.scopes.iter().any(|own| own.includes(scope))
    }

    /// Returns what restricts a request of `scope`. Only reads can be restricted, so selectors deny all other requests.
    pub(super) fn restriction(&self, scope: Scope) -> Result<Restriction, Denial> {
        match (self.selectors.as_deref(), scope) {
            (Some([]), Scope::Read | Scope::Edit) => Err(Denial::NoSelector),
            (None | Some([]), _) => Ok(Restriction::default()),
            (Some(selectors), Scope::Read) => Ok(Restriction::default().and_any_of(selectors.to_vec())),
            (Some(_), _) => Err(Denial::Restricted),
        }
    }

    /// Returns the tenants of a request, which can only choose among the principal's. A query that names none reads all of
    /// them. An empty result stands for the default tenant.
    pub(super) fn select_tenants(
        &self,
        requested: BTreeSet<Tenant>,
        scope: Scope,
    ) -> Result<BTreeSet<Tenant>, Denial> {
        let Some(own) = &self.tenants else { return Ok(requested) };
        let implied_max = if scope == Scope::Read { TENANTS_MAX } else { 1 };
        match requested.len() {
            _ if own.is_empty() => Err(Denial::NoTenant),
            0 if own.len() > implied_max => Err(Denial::AmbiguousTenant),
            0 => Ok(own.clone()),
            _ if requested.is_subset(own) => Ok(requested),
            _ => Err(Denial::OtherTenant),
        }
    }
}
