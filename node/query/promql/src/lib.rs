//! PromQL over OpenTelemetry metrics.
//!
//! On the front node, [`Plan`] parses and validates a query and determines the samples it needs. On each
//! storage node, a [`SamplesRequest`] selects, translates ([`translate`]) and extracts them. Back on the front node,
//! [`Execution`] merges the replies and evaluates all steps at once, series by series. Aggregations are
//! computed on the storage nodes (module `push_down`).
//!
//! Differences from a Prometheus that receives the same metrics:
//! - Senders that Prometheus would mix into one series stay separate, and deltas are queryable (module `model`).
//! - Exponential histograms become native histograms, as in Prometheus, but also have `_count` and `_sum`
//!   series. A query for their nonexistent classic buckets returns a warning.

mod ast;
pub mod cardinality;
pub mod selection;
pub mod copies;
mod describe;
mod evaluate;
mod execution;
pub mod exemplars;
mod families;
mod index_selector;
pub mod labels;
pub mod leaf;
pub mod listing;
mod merge;
mod metadata;
mod model;
mod native;
pub mod number;
mod plan;
mod planner;
pub mod promotion;
mod push_down;
pub mod rollup;
mod samples;
mod series_labels;
mod streaming;
mod syntax;
mod target_info;
#[cfg(test)]
mod tests;
pub mod translate;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use cardinality::{Cardinality, CardinalitySummary};
pub use evaluate::{Data, MatrixSeries, QueryOutput, Sample};
pub use execution::Execution;
pub use exemplars::{ExemplarSeries, PromExemplar, merge_exemplars};
pub use labels::{Labels, MatchOp, Matcher, Matchers};
pub use metadata::{Catalog, MetadataEntry, merge_catalogs};
pub use model::census::{Census, Conclusions};
pub use model::deltas::Totals;
pub use model::evidence::{Evidence, Inquiry};
pub use model::newcomers::{BirthSearch, Births, Newcomer};
pub use model::runs::Run;
pub use model::writers::Extent;
pub use model::{MARGIN_MS, concurrent_writers, is_cumulative};
pub use native::{BucketCounts, NativeBucket, NativeHistogram};
pub use oteld_query_foundation::timeline::Timeline;
pub use plan::{LOOKBACK_MS, Plan};
pub use push_down::PushedDown;
use rollup::{Access, OmittedSamples, RollupSpan};
pub use samples::series_names;
pub use streaming::PartialAggregate;
pub use syntax::{
    SyntaxTree, format_matchers, format_query, is_quick_to_plan, parse_query, parse_selector,
    parse_selector_as_written, quoted,
};

/// The time ranges from which a query needs samples: `(t - range_ms, t]` for each step `t` from `first_ms` to
/// `last_ms`, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Windows {
    pub first_ms: i64,
    pub last_ms: i64,
    pub step_ms: i64,
    pub range_ms: i64,
}

impl Windows {
    /// Creates the single window `(start_ms, end_ms]`.
    pub fn whole(start_ms: i64, end_ms: i64) -> Self {
        Windows { first_ms: end_ms, last_ms: end_ms, step_ms: 1, range_ms: end_ms.saturating_sub(start_ms) }
    }

    /// Returns the exclusive start of the first window.
    pub fn start_ms(&self) -> i64 {
        self.first_ms.saturating_sub(self.range_ms)
    }

    /// Returns whether any window contains `time_ms`.
    pub fn contains(&self, time_ms: i64) -> bool {
        if time_ms <= self.start_ms() || time_ms > self.last_ms {
            return false;
        }
        if time_ms <= self.first_ms || self.range_ms >= self.step_ms {
            return true;
        }
        let next = self.first_ms + (time_ms - self.first_ms + self.step_ms - 1) / self.step_ms * self.step_ms;
        time_ms > next - self.range_ms && next <= self.last_ms
    }
}

/// Specifies the series and time ranges that one selector of a query needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Selector {
    pub matchers: Vec<Matcher>,
    pub windows: Windows,
    /// If set, a match on one `target_info` series also returns all others with the same `job` and
    /// `instance`. The front node needs them all to pick the newest.
    pub whole_targets: bool,
    /// Whether this is the second argument of `info()`, which picks among the resources of a target itself.
    pub is_for_info: bool,
    /// Whether a series ends when its instance reports it with another `service_version`. Set for instant
    /// selectors if that label is promoted; range functions ignore the end of a series.
    pub ends_old_versions: bool,
    /// Whether a function such as `rate` treats the samples as counters, directly or through a subquery.
    pub is_counter: bool,
    /// Further matchers, which the front applies after it has merged the streams (module `model`).
    pub deferred: Vec<Matcher>,
    /// An aggregation for storage nodes to compute instead of returning samples.
    pub aggregation: Option<PushedDown>,
    /// What the query needs from the samples, which decides whether rollups can replace them.
    pub access: Access,
    /// The time ranges to read from rollups, in ascending order. Raw points are read only after the last one.
    pub rollups: Vec<RollupSpan>,
    /// In a query over several tenants, the `rollups` of each; see [`SamplesRequest::of_tenant`].
    #[serde(skip)]
    pub tenant_rollups: BTreeMap<String, Vec<RollupSpan>>,
    /// Where the running totals of delta series begin; `None` if the query uses only their changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totals: Option<Totals>,
    /// What the first round has shown about the senders. While this is `None`, leaves take a census.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conclusions: Option<Conclusions>,
    /// If set, the margin after the windows ends at this time, inclusive ([`Plan::horizon_ms`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub horizon_ms: Option<i64>,
    /// If set, storage nodes answer this instead of selecting series.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inquiry: Option<Inquiry>,
}

impl Selector {
    /// Creates a selector for the raw samples of some series.
    pub(crate) fn new(matchers: Vec<Matcher>, windows: Windows) -> Self {
        Selector {
            matchers,
            windows,
            whole_targets: false,
            is_for_info: false,
            ends_old_versions: false,
            is_counter: false,
            deferred: Vec::new(),
            aggregation: None,
            access: Access::default(),
            rollups: Vec::new(),
            tenant_rollups: BTreeMap::new(),
            totals: None,
            conclusions: None,
            horizon_ms: None,
            inquiry: None,
        }
    }

    /// Creates a selector that carries an inquiry. It matches no series, because version 0.2.0 ignores the inquiry.
    pub(crate) fn of_inquiry(inquiry: Inquiry) -> Self {
        let unnamed =
            Matcher { name: labels::METRIC_NAME.to_owned(), op: MatchOp::Equal, value: String::new() };
        let selector = Selector::new(vec![unnamed], inquiry.windows());
        Selector { inquiry: Some(inquiry), ..selector }
    }

    /// Returns the births of newcomers that earlier rounds have found.
    pub(crate) fn births(&self) -> &Births {
        self.conclusions.as_ref().map_or(Births::none(), |conclusions| &conclusions.births)
    }

    /// Returns whether the end of a series matters to the query. Range functions ignore it.
    pub(crate) fn sees_ends(&self) -> bool {
        matches!(self.access, Access::Latest | Access::StartTime) || self.is_for_other_readers()
    }

    /// Returns whether the samples go to remote read or federation, whose clients evaluate them.
    pub(crate) fn is_for_other_readers(&self) -> bool {
        self.access == Access::EverySample && self.totals.is_some()
    }

    /// Returns all matchers of the selector, including the deferred ones.
    pub(crate) fn all_matchers(&self) -> Vec<Matcher> {
        [&self.matchers[..], &self.deferred[..]].concat()
    }
}

/// A request for the samples of a query's selectors.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SamplesRequest(pub Vec<Selector>);

impl SamplesRequest {
    /// Returns the request for one tenant of a query over several.
    pub fn of_tenant(&self, tenant: &str) -> Self {
        let of_tenant = |selector: &Selector| {
            let mut selector = selector.clone();
            selector.rollups = selector.tenant_rollups.remove(tenant).unwrap_or_default();
            selector
        };
        SamplesRequest(self.0.iter().map(of_tenant).collect())
    }

    /// Returns an event time before which the request reads no point and no rollup, in Unix nanoseconds.
    pub fn earliest_unix_nano(&self) -> u64 {
        let earliest = |selector: &Selector| {
            let of_totals = selector.totals.map(|totals| totals.windows(&selector.windows).start_ms());
            let of_rollups = selector.rollups.first().map(|span| span.time_ms().start);
            [of_totals, of_rollups].into_iter().flatten().fold(selector.windows.start_ms(), i64::min)
        };
        let start_ms = self.0.iter().map(earliest).min().unwrap_or(0);
        leaf::nanos_after(start_ms.saturating_sub(1)).saturating_sub(model::MARGIN_NANOS)
    }
}

/// The requests of several queries of one tenant, which share a round trip and a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SamplesBatch(pub Vec<SamplesRequest>);

/// A request for names, labels or metadata of the series that have a point in `(start_ms, end_ms]` and match any
/// of `selectors`. An empty selector list matches all series.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CatalogRequest {
    pub selectors: Vec<Vec<Matcher>>,
    pub start_ms: i64,
    pub end_ms: i64,
    pub what: CatalogWhat,
    /// Unless this is set, the series that have rollups of a day count as having points in all of its expired times.
    pub only_raw: bool,
}

/// A request for the exemplars in `(start_ms, end_ms]` of the series that match any of `selectors`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExemplarsRequest {
    pub selectors: Vec<Vec<Matcher>>,
    pub start_ms: i64,
    pub end_ms: i64,
}

/// A request to count the series that a [`CatalogRequest`] would select, by label value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CardinalityRequest {
    pub selectors: Vec<Vec<Matcher>>,
    pub start_ms: i64,
    pub end_ms: i64,
}

/// The kind of listing that a catalog request returns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogWhat {
    LabelNames,
    LabelValues(String),
    Series,
    /// Metric type, help and unit, optionally for only the named metric family.
    Metadata(Option<String>),
}

/// A storage node's reply to a [`SamplesRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SamplesReply {
    /// The matching series of each selector, in request order.
    pub selected: Vec<Vec<LeafSeries>>,
    pub warnings: BTreeSet<String>,
    /// Resource and scope labels, indexed by [`LeafSeries::source`].
    pub sources: Vec<Labels>,
    /// One partial aggregate per selector with a [`Selector::aggregation`], in request order. For these
    /// selectors, `selected` holds only the series that were not aggregated.
    pub aggregates: Vec<PartialAggregate>,
    /// Stale markers that may end a series in another reply, as ([`LeafSeries::stream`], time in milliseconds).
    pub ended: Vec<(u64, i64)>,
    /// The census of each selector, in request order.
    pub censuses: Vec<Census>,
    /// The newcomers among the counters of the selectors that take a census.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub newcomers: BTreeSet<Newcomer>,
    /// The answer to a [`Selector::inquiry`].
    #[serde(default, skip_serializing_if = "Evidence::is_empty")]
    pub evidence: Evidence,
}

impl SamplesReply {
    /// Estimates the memory size after deserialization.
    pub fn bytes(&self) -> usize {
        let series = self.selected.iter().flatten().map(|series| size_of_val(series) + series.heap_bytes());
        series
            .chain(self.sources.iter().map(Labels::bytes))
            .chain(self.aggregates.iter().map(PartialAggregate::bytes))
            .chain(self.censuses.iter().map(Census::bytes))
            .chain([
                size_of_val(&self.ended[..]),
                self.newcomers.len() * Newcomer::BYTES,
                self.evidence.bytes(),
            ])
            .sum()
    }
}

/// A Prometheus series derived from one OpenTelemetry series, with samples in time order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LeafSeries {
    pub labels: Labels,
    /// The low 64 bits of the OpenTelemetry series id; 0 for the synthesized `target_info`.
    pub stream: u64,
    /// Index of the series' resource and scope in the reply's `sources`.
    pub source: u32,
    /// The processes that wrote the samples. A stream has several series at once if they overlap (module `model`).
    #[serde(default, skip_serializing_if = "Extent::is_unknown")]
    pub writers: Extent,
    /// A hash of the labels that identify the sender; 0 if the series is not compared with other streams.
    #[serde(default, rename = "id")]
    pub identity: u64,
    /// The periods in which the sender reported regularly. Empty if the samples are from rollups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<Run>,
    /// Whether the values, or their running totals, decrease only at a reset.
    #[serde(default, rename = "counter")]
    pub is_counter: bool,
    /// Whether the counter is a sum with negative observations, which only its `births` reset.
    #[serde(default, rename = "signed", skip_serializing_if = "std::ops::Not::not")]
    pub is_signed: bool,
    /// Whether the values have delta temporality.
    pub delta: bool,
    /// Sample timestamps in milliseconds since the Unix epoch.
    pub times: Vec<i64>,
    /// One value per timestamp. [`STALE`] marks the end of the series. For a histogram sample, this is its
    /// count.
    pub values: Vec<f64>,
    /// The native histogram at each timestamp. Empty if all samples are floats.
    pub histograms: Histograms,
    /// The sorted times at which the counter started from zero. None is the time of a sample.
    pub births: Vec<i64>,
    /// The sorted times of the samples of a delta series that only mark the start of a point's interval.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub marks: Vec<i64>,
    /// Compact encoding of the samples: all timestamps, then all values, as 8-byte little-endian words. Sent
    /// instead of `times` and `values` for stored series.
    pub packed: Bytes,
    /// Summaries of the samples that rollups lack, sorted by time. Empty for raw samples.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omitted: Vec<OmittedSamples>,
    /// Fixed-width encoding of `omitted`. Sent instead of it if the series has no native histograms.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub packed_omitted: Bytes,
}

impl LeafSeries {
    /// Returns whether this is a `target_info` series derived from a resource, and not a stored series.
    fn is_synthesized(&self) -> bool {
        self.stream == 0
    }

    /// Returns the size that counts towards the sample limit. Each bucket of a native histogram counts.
    fn sample_count(&self) -> usize {
        let buckets = |histogram: &Arc<NativeHistogram>| histogram.positive.len() + histogram.negative.len();
        self.times.len() + self.omitted.len() + self.histograms.iter().flatten().map(buckets).sum::<usize>()
    }

    /// Removes the samples, but keeps the buffers.
    fn reset(&mut self, delta: bool) {
        self.delta = delta;
        self.times.clear();
        self.values.clear();
        self.histograms.clear();
        self.births.clear();
        self.marks.clear();
        self.omitted.clear();
    }

    /// Estimates the heap size of the labels and samples.
    fn heap_bytes(&self) -> usize {
        let words = self.times.len()
            + self.values.len()
            + self.births.len()
            + self.marks.len()
            + self.histograms.len();
        let histograms: usize = self.histograms.iter().flatten().map(|histogram| histogram.bytes()).sum();
        let omitted: usize = self.omitted.iter().map(OmittedSamples::bytes).sum();
        let unpacked = self.packed_omitted.len() / OmittedSamples::PACKED_BYTES * size_of::<OmittedSamples>();
        self.labels.bytes()
            + 8 * words
            + self.packed.len()
            + size_of_val(&self.runs[..])
            + histograms
            + omitted
            + unpacked
    }

    /// Copies the samples into their wire form, leaving the labels, stream, source, writers, identity and runs unset.
    fn to_wire(&self) -> LeafSeries {
        let LeafSeries { is_counter, is_signed, delta, histograms, births, marks, omitted, .. } = self;
        let mut sent = LeafSeries {
            is_counter: *is_counter,
            is_signed: *is_signed,
            delta: *delta,
            histograms: histograms.clone(),
            births: births.clone(),
            marks: marks.clone(),
            ..LeafSeries::default()
        };
        if histograms.is_empty() {
            sent.packed_omitted = OmittedSamples::pack(omitted);
        } else {
            sent.omitted.clone_from(omitted);
        }
        let mut bytes = Vec::with_capacity(16 * self.times.len());
        self.times.iter().for_each(|time| bytes.extend_from_slice(&time.to_le_bytes()));
        self.values.iter().for_each(|value| bytes.extend_from_slice(&value.to_le_bytes()));
        sent.packed = bytes.into();
        sent
    }

    fn unpack(&mut self) {
        self.omitted.extend(OmittedSamples::unpack(&std::mem::take(&mut self.packed_omitted)));
        if self.packed.is_empty() {
            return;
        }
        let (words, _) = self.packed.as_chunks::<8>();
        let (times, values) = words[..words.len() / 2 * 2].split_at(words.len() / 2);
        self.times = times.iter().map(|time| i64::from_le_bytes(*time)).collect();
        self.values = values.iter().map(|value| f64::from_le_bytes(*value)).collect();
        self.packed = Bytes::new();
    }
}

/// An optional native histogram for each timestamp or step of a series.
pub type Histograms = Vec<Option<Arc<NativeHistogram>>>;

/// The bit pattern of Prometheus' stale marker, a special NaN.
pub const STALE: u64 = 0x7ff0_0000_0000_0002;

/// True when a value is the stale marker.
#[inline]
pub fn is_stale(value: f64) -> bool {
    value.to_bits() == STALE
}
