//! The endpoints for tokens, tenant limits and redaction rules. See `docs/security.md` and `docs/tenants.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use oteld_types::policy::{Grant, Scope, Secret, TenantPolicy, TokenId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const TOKENS_PATH: &str = "/api/v1/admin/tokens";
pub const REVOKE_PATH: &str = "/api/v1/admin/tokens/{id}/revoke";
pub const TENANTS_PATH: &str = "/api/v1/admin/tenants";

/// Issues a token. The scopes `write`, `read` and `sampling` need either `tenant` or `all_tenants`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CreateToken {
    /// A description for listings and the audit log.
    pub name: String,
    pub tenant: Option<String>,
    pub all_tenants: bool,
    pub scopes: BTreeSet<Scope>,
    /// If there are any, the token reads only the rows that one of them selects, such as `{k8s_namespace_name="shop"}`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub selectors: Vec<String>,
    /// If absent, the token does not expire.
    pub lifetime_seconds: Option<NonZeroU32>,
}

/// A token without its text.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenStatus {
    pub id: TokenId,
    #[serde(flatten)]
    pub grant: Grant,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NewToken {
    /// The cluster stores only its hash, and cannot show it again.
    pub token: Secret,
    #[serde(flatten)]
    pub status: TokenStatus,
    pub warnings: Vec<String>,
}

/// Replaces the policy of `tenant`, or with `all_tenants` the defaults.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeTenant {
    pub tenant: Option<String>,
    #[serde(default)]
    pub all_tenants: bool,
    pub policy: TenantPolicy,
    /// If present, the request fails unless this is the current policy.
    pub expect: Option<TenantPolicy>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TenantList {
    /// A tenant's own limits override these, and its redaction rules add to these.
    pub defaults: TenantPolicy,
    /// The tenants that have a policy, or sent a request in the last hour.
    pub tenants: BTreeMap<String, TenantStatus>,
    /// Names each front that did not respond, whose usage and discards are therefore missing.
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TenantStatus {
    pub policy: TenantPolicy,
    pub usage: TenantUsage,
    /// The rejected and deduplicated writes, by signal and reason.
    #[serde(default)]
    pub discards: Vec<DiscardCount>,
}

impl TenantStatus {
    /// Adds the discards of one front, and keeps the later example of each sender.
    pub fn add_discards(&mut self, new: DiscardCount) {
        let order = |known: &DiscardCount| (&known.signal, &known.reason).cmp(&(&new.signal, &new.reason));
        match self.discards.binary_search_by(order) {
            Err(index) => self.discards.insert(index, new),
            Ok(index) => {
                let known = &mut self.discards[index];
                known.requests += new.requests;
                known.items += new.items;
                for mut example in new.examples {
                    if let Some(index) = known.examples.iter().position(|of| of.has_same_sender(&example)) {
                        let other = known.examples.remove(index);
                        let requests = other.requests + example.requests;
                        example = std::cmp::max_by_key(other, example, |of| of.time_unix_nano);
                        example.requests = requests;
                    }
                    known.examples.push(example);
                }
                known.examples.sort_by_key(|of| std::cmp::Reverse(of.time_unix_nano));
            }
        }
    }
}

/// The writes of one tenant and signal that fronts rejected or deduplicated for one reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiscardCount {
    /// `metrics`, `logs` or `traces`.
    pub signal: String,
    /// Such as `too_large`, `series_limit` or `duplicate`.
    pub reason: String,
    /// The requests that were affected, entirely or in part.
    pub requests: u64,
    /// The points, log records and spans. It is 0 for the reasons that fail a whole request.
    pub items: u64,
    /// The latest occurrence of each sender, the newest first. A front keeps up to 16, and 256 for all tenants.
    pub examples: Vec<DiscardExample>,
}

/// One rejected or deduplicated write. The tenant's redaction rules apply to its texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiscardExample {
    pub time_unix_nano: u64,
    /// The service of the first affected item; empty if it is unknown, as when a whole request fails.
    pub service: String,
    /// The client's IP address and `User-Agent`.
    pub client: String,
    pub message: String,
    /// The number of such writes from the same sender.
    pub requests: u64,
}

impl DiscardExample {
    /// Returns whether both have the same service or, without one, the same client.
    pub fn has_same_sender(&self, other: &Self) -> bool {
        self.service == other.service && (!self.service.is_empty() || self.client == other.client)
    }
}

/// A tenant's usage of the reachable fronts. A front resets the counters when it restarts, or the tenant is idle for an hour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantUsage {
    /// The points, log records and spans of admitted requests, including retries.
    pub received_items: u64,
    /// The uncompressed size of admitted requests.
    pub received_bytes: u64,
    pub delayed_writes: u64,
    /// The highest count of any front. Series are counted only if they are limited.
    pub active_series: u64,
    pub queries: u64,
    pub query_microseconds: u64,
    pub refused_queries: u64,
    pub running_queries: u64,
    pub queued_queries: u64,
    /// Whether a front paces the tenant to protect other tenants.
    pub is_noisy: bool,
}

impl TenantUsage {
    /// Adds the usage of another front.
    pub fn merge(&mut self, other: TenantUsage) {
        self.received_items += other.received_items;
        self.received_bytes += other.received_bytes;
        self.delayed_writes += other.delayed_writes;
        self.queries += other.queries;
        self.query_microseconds += other.query_microseconds;
        self.refused_queries += other.refused_queries;
        self.running_queries += other.running_queries;
        self.queued_queries += other.queued_queries;
        self.active_series = self.active_series.max(other.active_series);
        self.is_noisy |= other.is_noisy;
    }
}
