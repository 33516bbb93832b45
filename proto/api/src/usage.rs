//! The endpoints of storage usage and of size limits. See `docs/guides/usage.md`.
//!
//! Only fronts serve them. Sizes are in bytes, include all replicas and the object store, and omit the rows of the last few
//! minutes that are not flushed yet.

use oteld_types::Signal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const USAGE_PATH: &str = "/api/v1/usage";
pub const CLUSTER_USAGE_PATH: &str = "/api/v1/admin/usage";
pub const SIZE_LIMIT_PATH: &str = "/api/v1/admin/retention/size";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UsageParameters {
    /// The maximum number of rows in each list. The default is 10.
    pub limit: Option<usize>,
}

/// What occupies the storage of one tenant, apart from rollups. The division is estimated from a sample.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// One row per service and signal. The service of a metric is its `job`.
    pub services: UsageList,
    pub metrics: UsageList,
    /// The metrics that no PromQL query or rule has named since `reads_since_unix_nano`.
    pub unread_metrics: UsageList,
    /// 30 days ago, or the creation of the cluster if that is later.
    pub reads_since_unix_nano: u64,
    pub patterns: UsageList,
    /// Reasons why the result may be partial or misleading.
    pub warnings: Vec<String>,
}

/// The largest rows of a list, and the totals of all rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UsageList {
    /// Sorted by descending size.
    pub rows: Vec<UsageRow>,
    /// The number of rows before the limit was applied.
    pub count: usize,
    pub bytes: u64,
}

/// A service, a metric or a log pattern.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UsageRow {
    #[schemars(with = "String")]
    pub signal: Signal,
    /// Empty for a service without a name.
    pub name: String,
    /// The service of a pattern.
    pub service: Option<String>,
    pub bytes: u64,
    /// The part of `bytes` in the two-hour windows that overlap the last 24 hours.
    pub last_day_bytes: u64,
    /// The PromQL, LogQL or TraceQL query that selects the rows, if there is one.
    pub selector: Option<String>,
    /// A shell command that previews a shorter retention of the rows. An unread metric has none until it is a day old, and
    /// reads have been recorded for a week.
    pub command: Option<String>,
}

/// The sizes of all tenants.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterUsage {
    /// Sorted by descending size.
    pub tenants: Vec<TenantSize>,
    /// The size of the WALs of the nodes that responded.
    pub wal_bytes: u64,
    /// Reasons why the result may be partial.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TenantSize {
    pub tenant: String,
    pub bytes: u64,
    /// Same as in [`UsageRow`].
    pub last_day_bytes: u64,
    /// The bytes that are added per day, before retention. In the tenant's first day, `last_day_bytes` is extrapolated; in
    /// the first half hour, there is no estimate.
    pub daily_growth_bytes: Option<u64>,
    /// The part of `bytes` that rollups have. A size limit does not apply to it.
    pub rollup_bytes: u64,
    /// The tenant's size limit.
    pub bytes_max: Option<u64>,
    /// A shell command that previews a size limit.
    pub command: String,
}

/// Request to set, remove or preview the size limit of a tenant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeSizeLimit {
    pub tenant: String,
    /// The oldest two-hour windows of all signals are deleted while the tenant is larger. Absent to remove the limit.
    pub bytes_max: Option<u64>,
    /// If false, nothing changes, and the response is a preview.
    #[serde(default)]
    pub is_confirmed: bool,
}

/// What a size limit deletes first, unless it is raised in time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SizeLimitEffect {
    /// The size that counts towards the limit. It omits the data that is not fully compacted yet.
    pub bytes: u64,
    /// The size with that data. The fields below assume that all of it will count, so they are upper bounds.
    #[serde(default)]
    pub stored_bytes: u64,
    pub deleted_bytes: u64,
    /// The event time before which rows may be deleted, in Unix nanoseconds; absent if none are.
    pub before_unix_nano: Option<u64>,
    /// The earliest time of that deletion, in Unix nanoseconds.
    pub due_unix_nano: Option<u64>,
}

/// Quotes text as one word of a POSIX shell, if it has special characters.
pub fn shell_word(word: &str) -> String {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Formats a dry run of `otelctl` on a tenant for a POSIX shell.
pub fn command(tenant: &str, arguments: &[&str]) -> String {
    let tenant = (tenant != "default").then(|| format!("--tenant={}", shell_word(tenant)));
    let words = Vec::from_iter(tenant.into_iter().chain(arguments.iter().map(|word| shell_word(word))));
    format!("otelctl {} --dry-run", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_text_is_one_word_of_a_command() {
        assert_eq!(command("default", &["size", "1.5GiB"]), "otelctl size 1.5GiB --dry-run");
        let quoted = r#"otelctl --tenant='a*' '{a="it'\''s $HOME"}' --dry-run"#;
        assert_eq!(command("a*", &[r#"{a="it's $HOME"}"#]), quoted);
    }
}
