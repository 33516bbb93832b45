//! The reasons to refuse a deletion, each with its remedy. No message quotes a value of the query, which may be a secret.

use oteld_query::deletion::FUTURE_TIMES_MAX;
use oteld_query::promql::rollup::Day;
use oteld_types::Signal;
use thiserror::Error;

use crate::admin::time::format_time;
use crate::gatherer::AdminError;

const CONFIRM: &str =
    "narrow it, or confirm with --all (`may_select_all`, or `all=true` in the APIs of Loki and Prometheus)";
const IGNORED: &str = "is not supported, and the deletion might remove too much without it";

/// Why a deletion cannot be done exactly as it was requested. Nothing has changed.
#[derive(Debug, Error, PartialEq, Eq)]
pub(super) enum Refusal {
    #[error("the parameter `{0}` {IGNORED}")]
    UnknownParameter(String),
    #[error("the parameter `{0}` is missing")]
    MissingParameter(&'static str),
    #[error("the parameter `{0}` is empty; give it a value, or omit it")]
    EmptyParameter(String),
    #[error("the parameter `{0}` has several values")]
    RepeatedParameter(&'static str),
    #[error(
        "cannot read parameters from the request body: send them in the URL, or as application/x-www-form-urlencoded"
    )]
    UnreadableBody,
    #[error("the X-Scope-OrgID header is empty; name the tenant, or omit the header for the default tenant")]
    EmptyTenant,
    #[error("the X-Scope-OrgID header names another tenant than the request body")]
    OtherTenant,

    #[error("invalid `{name}` {text:?}: expected Unix seconds of up to ten digits, or RFC 3339")]
    InvalidTime { name: &'static str, text: String },
    #[error(
        "the {name} of the deletion is {}, so it probably has the wrong unit; give a time from the year 2000 on, or a start \
         of 0 for the oldest row",
        format_time(*.unix_nano)
    )]
    ImplausibleTime { name: &'static str, unix_nano: u64 },
    #[error("the start must be before the end, and in the past")]
    EmptyRange,
    #[error("a retention rule needs a finite period, and has no start or end")]
    InvalidRule,
    #[error(
        "rollups are stored by day, so a deletion of metrics cannot start or end within {0}; give whole days in UTC, such as \
         --start 2026-01-31 --end 2026-02-01"
    )]
    SplitDay(Day),
    #[error(
        "the matching rows have more than {FUTURE_TIMES_MAX} different times in the future, up to {}, because the clock of \
         their sender is ahead. A deletion that covered that range would also discard the rows that others send until then. \
         Give an earlier end with --end (`end` in the APIs), and repeat the deletion with later ones",
        format_time(*.last_unix_nano)
    )]
    FutureRows { last_unix_nano: u64 },

    #[error("the query selects all {} of tenant {tenant}, or all but a few; {CONFIRM}", .signal.name())]
    SelectsEverything { signal: Signal, tenant: String },
    #[error(
        "the matcher of `{0}` accepts the empty value, so the query selects the rows without that label; {CONFIRM}"
    )]
    OptionalLabel(String),
    #[error("a line filter of the query accepts every line; {CONFIRM}")]
    IneffectiveLineFilter,
    #[error(
        "the deletion would also remove series that the selector does not match, such as {}, because an OTLP histogram or \
         summary is stored as a whole; match all of its names in one selector, as in \
         {{__name__=~\"NAME(_bucket|_count|_sum)?\"}}, or exclude it",
        .names.join(", ")
    )]
    UnmatchedNames { names: Vec<String> },
    #[error(
        "the selector matches a `target_info` that the deletion would not remove, because it is derived from all series of \
         its resource; select those by `job` and `instance`, or exclude it with __name__!=\"target_info\""
    )]
    DerivedTargetInfo,

    #[error(
        "deletion {0} does not exist, or is a retention rule, which cannot be lifted even after its removal; see `otelctl delete status`"
    )]
    NoSuchRequest(u64),
    #[error(
        "cannot lift deletion {0} before it is erased, or its rows would return; wait with `otelctl delete status --wait`"
    )]
    NotErased(u64),
    #[error(
        "cannot lift deletion {id}: the front {node} does not respond or does not know it yet, and may still be writing its \
         rows; repair that node, or remove it with `otelctl node remove`"
    )]
    FrontBehind { id: u64, node: String },
}

impl From<Refusal> for AdminError {
    fn from(refusal: Refusal) -> Self {
        AdminError::Invalid(refusal.to_string())
    }
}
