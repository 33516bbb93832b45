//! The rows that a search selects, which determine the language of its query (`docs/search.md`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SearchSignal {
    Logs,
    Spans,
}
