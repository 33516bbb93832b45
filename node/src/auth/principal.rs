//! The identity of a caller, and the pure decision of what it may do.

use std::collections::BTreeSet;

use oteld_columnar::model::Tenant;
use oteld_query::Restriction;
use oteld_types::policy::{Grant, Scope, TokenId};

use super::Denial;

/// A caller whose credentials were verified.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Principal {
    /// Identifies the caller in the audit log.
    pub name: String,
    pub scopes: BTreeSet<Scope>,
    /// `None` means every tenant.
    pub tenants: Option<Vec<Tenant>>,
    /// The caller reads the rows that any of them selects. `None` means all rows.
    pub selectors: Option<Vec<String>>,
}

impl Principal {
    pub(super) fn of_all_tenants(name: &str, scopes: &[Scope]) -> Self {
        Principal {
            name: name.to_owned(),
            scopes: scopes.iter().copied().collect(),
            tenants: None,
            selectors: None,
        }
    }

    pub(super) fn of_token(id: TokenId, Grant { name, tenant, scopes, selectors, .. }: &Grant) -> Self {
        let name = if name.is_empty() { format!("token {id}") } else { format!("token {id} ({name})") };
        Principal {
            name,
            scopes: scopes.clone(),
            tenants: tenant.as_deref().map(|name| vec![Tenant::new(name)]),
            selectors: (!selectors.is_empty()).then(|| selectors.clone()),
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

    /// Returns the tenant of a request. The request can only choose among the principal's tenants.
    pub(super) fn select_tenant(&self, requested: Option<Tenant>) -> Result<Tenant, Denial> {
        match (self.tenants.as_deref(), requested) {
            (None, requested) => Ok(requested.unwrap_or_default()),
            (Some([]), _) => Err(Denial::NoTenant),
            (Some([only]), None) => Ok(only.clone()),
            (Some(_), None) => Err(Denial::AmbiguousTenant),
            (Some(own), Some(requested)) if own.contains(&requested) => Ok(requested),
            (Some(_), Some(_)) => Err(Denial::OtherTenant),
        }
    }
}
