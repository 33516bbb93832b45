//! Access tokens, tenant quotas and redaction rules, and the pure decisions that follow from them.
//!
//! These types are part of the cluster metadata and of the admin API. See `docs/security.md` and `docs/tenants.md`.

mod token;
mod quota;
mod redaction;

pub use quota::Quota;
pub use redaction::{HashKey, KeyAction, MASK, RedactionError, RedactionRules, Redactor};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use token::{
    Grant, GrantError, Scope, Secret, Token, TokenError, TokenHash, TokenId, TokenOrigin, Tokens,
};

/// The limits and redaction rules of one tenant, or the defaults of all tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TenantPolicy {
    pub limits: Quota,
    pub redaction: RedactionRules,
}
