//! The translation of a search to a query (`docs/search.md`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use oteld_types::SearchSignal;

pub const TRANSLATE_PATH: &str = "/api/v1/search/translate";

/// Returns whether an argument that takes a search or a query is a search. Every LogQL or TraceQL query of rows has a brace.
/// Blank text is not a search, because an unset variable must not select everything.
pub fn is_search(text: &str) -> bool {
    !text.contains('{') && !text.trim().is_empty()
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SearchParameters {
    pub signal: SearchSignal,
    /// The search, such as `timeout service:payment -level:info`.
    #[serde(default)]
    pub q: String,
    /// A LogQL log query or a TraceQL search that the terms restrict.
    #[serde(default)]
    pub base: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Translation {
    /// LogQL for logs, and TraceQL for spans.
    pub query: String,
    /// If `query` finds nothing, the cause is the first condition whose query finds nothing.
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Condition {
    /// The base query, or terms as they were written.
    pub text: String,
    /// The query for this condition and all earlier ones.
    pub query: String,
}
