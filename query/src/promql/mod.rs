//! PromQL over OpenTelemetry metrics.
//!
//! The way of a query: [`Plan`] parses and checks it on the front and says which samples it needs; [`leaf`] selects,
//! translates ([`translate`]) and extracts them on every node; [`evaluate`] merges the replies and computes, for all
//! steps at once, series by series. Where a query aggregates, leaves compute what it aggregates ([`push_down`]).
//!
//! Differences from a Prometheus that was sent the same metrics: streams that it would mix stay apart ([`identity`]),
//! delta sums and histograms are queryable ([`merge`] says how), and exponential histograms, which are native histograms here as there, also have series `_count` and
//! `_sum`. A query for their classic buckets, which do not exist, carries a warning.

mod ast;
mod evaluate;
mod exemplars;
mod families;
mod identity;
pub mod labels;
mod leaf;
mod merge;
mod metadata;
mod native;
pub mod number;
mod parse;
mod plan;
mod push_down;
mod rewrite;
mod samples;
mod series_labels;
mod target_info;
pub mod translate;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use evaluate::{Answer, Data, MatrixSeries, Sample, evaluate};
pub use exemplars::{ExemplarSeries, PromExemplar, merge_exemplars};
pub use labels::{Labels, MatchOp, Matcher};
pub use leaf::leaf;
pub use metadata::{Catalog, MetadataEntry, merge_catalogs};
pub use native::{NativeBucket, NativeHistogram};
pub use parse::{format_query, parse_selector};
pub use plan::{LOOKBACK_MS, Plan, Timeline};
pub use push_down::{PushedDown, StepValues};

/// The windows whose samples a query uses: `(t - range, t]`, for `t` from the first to the last in steps. Milliseconds
/// since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Windows {
    pub first_ms: i64,
    pub last_ms: i64,
    pub step_ms: i64,
    pub range_ms: i64,
}

impl Windows {
    /// One window with everything after `start_ms` up to and with `end_ms`.
    pub fn whole(start_ms: i64, end_ms: i64) -> Self {
        Windows { first_ms: end_ms, last_ms: end_ms, step_ms: 1, range_ms: end_ms.saturating_sub(start_ms) }
    }

    /// The time after which all windows lie.
    pub fn start_ms(&self) -> i64 {
        self.first_ms.saturating_sub(self.range_ms)
    }

    /// True when a sample at `time_ms` is in a window.
    pub fn take(&self, time_ms: i64) -> bool {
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

/// Series and their samples that a query needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Selector {
    pub matchers: Vec<Matcher>,
    pub windows: Windows,
    /// True when the front wants `target_info` of every resource of a target that `matchers` may take, so that it can
    /// tell which is the newest. Older fronts ask for less and do not choose.
    #[serde(default)]
    pub whole_targets: bool,
    /// True when the front reads [`LeafSeries::packed`].
    #[serde(default)]
    pub packed: bool,
    /// What leaves that know of it do with each series, to send values in place of samples.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pushed_down: Option<PushedDown>,
}

/// The request to a leaf.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeafRequest {
    /// Samples for a query.
    Samples(Vec<Selector>),
    /// Names, labels or metadata of the series that any of `selectors` takes (all series when there are none) and that
    /// have a point after `start_ms`, up to and with `end_ms`.
    Catalog { selectors: Vec<Vec<Matcher>>, start_ms: i64, end_ms: i64, what: CatalogWhat },
    /// Exemplars of the series that any of the selectors takes, in the same span of time.
    Exemplars { selectors: Vec<Vec<Matcher>>, start_ms: i64, end_ms: i64 },
}

/// The subject of a catalog request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogWhat {
    LabelNames,
    LabelValues(String),
    Series,
    /// Type, help and unit; of one metric family, when named.
    Metadata(Option<String>),
}

/// A leaf's reply; of the same variant as its request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeafReply {
    Samples {
        /// One list for each selector of the request, in its order.
        selected: Vec<Vec<LeafSeries>>,
        warnings: BTreeSet<String>,
        /// What the resources and scopes of the series say, by [`LeafSeries::source`].
        #[serde(default)]
        sources: Vec<Labels>,
        /// One for each selector of the request, where these have [`Selector::pushed_down`]; `selected` is empty then.
        #[serde(default)]
        stepped: Vec<StepValues>,
    },
    Catalog(Catalog),
    Exemplars(Vec<ExemplarSeries>),
}

/// One Prometheus series of one OpenTelemetry series, with samples in order of time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LeafSeries {
    pub labels: Labels,
    /// A part of the OpenTelemetry series' id; 0 where an older leaf does not say it.
    #[serde(default)]
    pub stream: u64,
    /// The place of its resource and scope among the reply's sources.
    #[serde(default)]
    pub source: u32,
    /// True when the values are increments.
    pub delta: bool,
    /// Milliseconds since the Unix epoch.
    pub times: Vec<i64>,
    /// Values, as many as `times`; [`STALE`]'s bits mark the end of a series. Where there is a histogram, its count.
    pub values: Vec<f64>,
    /// Histograms, as many as `times`, or none at all where all values are floats.
    pub histograms: Histograms,
    /// Times at which a counter began from zero, as its points say, each after the sample before it.
    #[serde(default)]
    pub births: Vec<i64>,
    /// Where [`Selector::packed`] asks for it, `times` and then `values` as 8 bytes each, little-endian, in place of the
    /// lists: they are most of a reply.
    #[serde(default)]
    pub packed: Bytes,
}

impl LeafSeries {
    /// These samples as they travel, without a word of the series.
    fn sent(&self, packed: bool) -> LeafSeries {
        let LeafSeries { delta, histograms, births, .. } = self;
        let mut sent = LeafSeries {
            delta: *delta,
            histograms: histograms.clone(),
            births: births.clone(),
            ..LeafSeries::default()
        };
        if packed {
            let mut bytes = Vec::with_capacity(16 * self.times.len());
            self.times.iter().for_each(|time| bytes.extend_from_slice(&time.to_le_bytes()));
            self.values.iter().for_each(|value| bytes.extend_from_slice(&value.to_le_bytes()));
            sent.packed = bytes.into();
        } else {
            (sent.times, sent.values) = (self.times.clone(), self.values.clone());
        }
        sent
    }

    fn unpack(&mut self) {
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

/// Native histograms at times or steps.
pub type Histograms = Vec<Option<Arc<NativeHistogram>>>;

/// The bits of Prometheus' stale marker, a NaN of its own.
pub const STALE: u64 = 0x7ff0_0000_0000_0002;

/// True when a value is the stale marker.
pub fn is_stale(value: f64) -> bool {
    value.to_bits() == STALE
}
