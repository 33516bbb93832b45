//! Executes LogQL requests on one storage node's rows.

mod entries;
mod lines;
mod samples;
mod streams;
mod traces;
mod windows;

use std::collections::BTreeSet;
use std::rc::Rc;

use oteld_query_foundation::{LeafContext, Limits, QueryError, QueryErrorKind};

use super::ast::Stage;
use super::pipeline::{ERROR, add_originals, referenced_labels};
use super::request::SamplesRequest;
pub use entries::entries;
pub use entries::{EntriesReply, LeafEntry};
pub(super) use lines::LineSelection;
pub use lines::scan_lines;
pub use streams::StreamVolume;
pub use streams::{streams, volumes};
pub use traces::collect_traces;
pub(super) use windows::too_many_samples;
pub use windows::{PackedValues, RangePartials};

/// Partial aggregates: one element per range aggregation in the request.
pub type SamplesReply = Vec<RangePartials>;

/// Computes the partial aggregates of each range aggregation.
pub fn samples(context: &LeafContext<'_>, request: &SamplesRequest) -> Result<SamplesReply, QueryError> {
    request.ranges.iter().map(|range| samples::samples(context, range, request)).collect()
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
