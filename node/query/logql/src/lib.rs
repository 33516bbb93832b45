//! LogQL: Loki's query language over OpenTelemetry logs.
//!
//! Text → [`parse()`] → [`plan()`] (build the storage node request) → [`leaf`] (select, filter and count
//! one node's rows) → [`evaluate`] (merge and compute on the front node). Unsupported features fail with
//! [`QueryErrorKind::NotSupported`](oteld_query_foundation::QueryErrorKind) instead of returning an empty result.

pub mod ast;
pub mod parse;
mod matcher;
pub mod view;
mod selector;
mod series_labels;
mod level;
mod pipeline;
pub mod request;
mod now;
pub mod plan;
pub mod leaf;
pub mod evaluate;
mod fields;
pub mod selection;

pub use ast::Matcher;
pub use evaluate::{Entry, LogStream, QueryResult, Samples, group_streams};
pub use fields::{DetectedField, detect_fields};
pub use leaf::{EntriesReply, SamplesReply, StreamVolume};
pub use level::{LEVEL_CLASSIFIER, level_matcher, of_stated as level_of_word, stated_level};
pub use parse::{format_query, parse, parse_selector};
pub use pipeline::json_scanner::{members as json_members, text as json_text};
pub use plan::validate_log_query;
pub use plan::{MetricPlan, Plan, QueryParameters, QueryTime, plan};
pub use request::{Direction, EntriesRequest, LabelListing, SamplesRequest, StreamsRequest, VolumesRequest};
pub use series_labels::SeriesLabels;
pub use view::Labels;

#[cfg(test)]
mod tests;
