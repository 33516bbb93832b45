//! Executes LogQL requests on one storage node's rows.

mod entries;
mod lines;
mod samples;
mod streams;
mod windows;

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use oteld_store::scan::ScanScope;
use serde::{Deserialize, Serialize};

use super::ast::Stage;
use super::pipeline::{ERROR, add_originals, referenced_labels};
use super::request::LeafRequest;
use super::view::Labels;
use crate::{LeafContext, Limits, QueryError, QueryErrorKind};

pub use entries::{EntriesReply, LeafEntry};
pub use streams::StreamVolume;
pub use windows::{PackedValues, Partial, SeriesPartials};

pub(crate) use lines::scan_lines;
pub(super) use windows::too_many_samples;

/// A storage node's reply to a LogQL request. The variant matches the request's variant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeafReply {
    Entries(EntriesReply),
    /// Partial aggregates: one list per range aggregation in the request, sorted by labels.
    Samples(Vec<Vec<SeriesPartials>>),
    /// Stream label sets, sorted and deduplicated.
    Streams(Vec<Labels>),
    /// Entry and byte counts per stream, sorted by labels.
    Volumes(Vec<StreamVolume>),
}

/// Executes a LogQL request on the rows in `context`.
pub fn leaf(context: &LeafContext<'_>, request: &LeafRequest) -> Result<LeafReply, QueryError> {
    Ok(match request {
        LeafRequest::Entries(request) => LeafReply::Entries(entries::entries(context, request)?),
        LeafRequest::Samples(request) => {
            let ranges = request.ranges.iter();
            let samples = ranges.map(|range| samples::samples(context, range, request));
            LeafReply::Samples(samples.collect::<Result<_, _>>()?)
        }
        LeafRequest::Streams { selectors, time_unix_nano } => {
            LeafReply::Streams(streams::streams(context, selectors, time_unix_nano.clone())?)
        }
        LeafRequest::Volumes { selector, time_unix_nano } => {
            LeafReply::Volumes(streams::volumes(context, selector, time_unix_nano.clone())?)
        }
    })
}

fn scope(context: &LeafContext<'_>, time_unix_nano: Range<u64>) -> ScanScope {
    ScanScope { tenant: context.tenant.clone(), shards: context.shards.clone(), time_unix_nano }
}

/// Returns the labels that the row interpreter must build for `stages` and `outputs`; `None` for all.
fn row_projection<'a>(
    stages: &[Stage],
    outputs: impl IntoIterator<Item = &'a str>,
) -> Option<Rc<BTreeSet<String>>> {
    let mut names = referenced_labels(stages, None)?;
    names.extend(outputs.into_iter().chain([ERROR]).map(str::to_owned));
    add_originals(&mut names);
    Some(Rc::new(names))
}

pub(super) fn too_many_series(limits: &Limits) -> QueryError {
    let message = format!(
        "maximum number of series ({}) reached for a single query; group by fewer labels, or raise `query.series_max`",
        limits.series_max
    );
    QueryError::new(QueryErrorKind::Limit, message)
}
