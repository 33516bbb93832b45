//! Executes LogQL requests on one storage node's rows.

mod entries;
mod samples;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_store::model::{LogRow, Stream};
use oteld_store::scan::ScanScope;
use serde::{Deserialize, Serialize};

use super::matcher::CompiledSelector;
use super::request::LeafRequest;
use super::view::{Labels, StreamKey, StreamView, key_of};
use crate::{LeafContext, Limits, QueryError, QueryErrorKind};

pub use entries::{EntriesReply, LeafEntry};
pub use samples::{Partial, SeriesPartials};
pub use streams::StreamVolume;

pub(super) use samples::too_many_samples;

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
            let samples = ranges.map(|range| samples::samples(context, range, request.steps));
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

/// Caches the Loki labels and structured metadata of each log stream during one scan.
#[derive(Default)]
struct Views {
    /// Names of the structured metadata that the query needs; `None` means all.
    projection: Option<BTreeSet<String>>,
    views: BTreeMap<StreamKey, Arc<StreamView>>,
    last: Option<(StreamKey, Arc<StreamView>)>,
}

impl Views {
    fn of_names(projection: Option<BTreeSet<String>>) -> Self {
        Views { projection, ..Views::default() }
    }

    /// Returns the cached labels and structured metadata of a row's stream, computing them on first use.
    fn of(&mut self, row: &LogRow) -> Arc<StreamView> {
        let key = key_of(&row.stream);
        if let Some((last, view)) = &self.last
            && *last == key
        {
            return view.clone();
        }
        let wanted = self.projection.as_ref();
        let make = || Arc::new(StreamView::new(&row.stream).project(wanted));
        let view = self.views.entry(key).or_insert_with(make).clone();
        self.last = Some((key, view.clone()));
        view
    }
}

/// Returns whether the stream matches the selector.
fn selects(selector: &CompiledSelector, stream: &Stream) -> bool {
    selector.matches(&StreamView::new(stream).labels)
}

pub(super) fn too_many_series(limits: &Limits) -> QueryError {
    let message = format!("maximum number of series ({}) reached for a single query", limits.series_max);
    QueryError::new(QueryErrorKind::Limit, message)
}
