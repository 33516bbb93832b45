//! Access tokens, tenant quotas and redaction rules, and the pure decisions that follow from them.
//!
//! These types are part of the cluster metadata and of the admin API. See `docs/security.md` and `docs/tenants.md`.

mod token;
mod quota;
mod redaction;

pub use quota::Quota;
pub use redaction::{HashKey, KeyAction, MASK, PATH_SEPARATOR, RedactionError, RedactionRules, Redactor};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use token::{
    Grant, GrantError, Scope, Secret, TENANT_SEPARATOR, Token, TokenError, TokenHash, TokenId, TokenOrigin,
    Tokens,
};

/// The start of the names of the rule files that users create in the console.
pub const CONSOLE_FILE_PREFIX: &str = "console/";

/// The limits, redaction rules and query settings of one tenant, or the defaults of all tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TenantPolicy {
    pub limits: Quota,
    pub redaction: RedactionRules,
    /// Whether the Prometheus, Loki, Tempo and Jaeger APIs return a partial result instead of an error, unless a request
    /// says otherwise. If it is absent, it is inherited from the defaults, and otherwise false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partial_response: Option<bool>,
}
