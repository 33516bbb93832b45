//! Compares the senders of a service, whose series have different labels and are spread over all storage nodes.
//!
//! In the first round of a query, each leaf takes a [`Census`] of the series that it reads. The front merges them and draws
//! its [`Conclusions`]. If these change series that the leaves have already aggregated or identified, it repeats the round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::{Metric, MetricKind, TENANT_LABEL};
use oteld_columnar::scan::{ScanBudget, SeriesSamples};
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::doubts::{Doubt, shared_name_warning};
use super::instants::millis;
use super::newcomers::Births;
use super::replacements::{Presences, periods};
use super::resets::is_relayed;
use super::runs::Run;
use super::streams::SITE_LABELS;
use super::{is_cumulative_counter, is_monotonic};
use crate::labels::LabelView;
use crate::series_labels::{StoredLabels, stream_of};
use crate::translate::{INSTANCE, JOB};
use crate::{LeafSeries, Selector};

/// The size of a leaf's [`Sightings`] for one service.
const SIGHTINGS_MAX: usize = 32;

/// The memory of a service without entries, and of an entry without its name, in sparsely filled B-trees.
const SERVICE_BYTES: usize = 1280;
const SIGHTING_BYTES: usize = size_of::<Sighting>() + 3 * size_of::<(u64, u64, Box<Sighting>)>();

/// Hashes of the labels that name a sender. They are equal on all nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    /// Of `job`, and of the tenant in a query over several.
    service: u64,
    /// Of the [`SITE_LABELS`] too.
    site: u64,
    /// Of `instance` too.
    instance: u64,
}

impl Sender {
    /// `extend` must return [`Self::hash`] of the value of the named label, with the given seed.
    pub(crate) fn new(tenant: &str, extend: impl Fn(u64, &str) -> u64) -> Self {
        let service = extend(if tenant.is_empty() { 0 } else { Sender::hash(0, tenant) }, JOB);
        let site = SITE_LABELS.into_iter().fold(service, &extend);
        Sender { service, site, instance: extend(site, INSTANCE) }
    }

    pub(crate) fn hash(seed: u64, value: &str) -> u64 {
        xxh3_64_with_seed(value.as_bytes(), seed)
    }

    pub(super) fn of(labels: &impl LabelView) -> Self {
        let extend = |seed, name: &str| labels.with(name, |value| Sender::hash(seed, value));
        labels.with(TENANT_LABEL, |tenant| Sender::new(tenant, extend))
    }
}

/// A summary of the senders of the series that one selector matches.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Census(BTreeMap<u64, Service>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Service {
    /// When each instance reported gauges.
    presences: Presences,
    /// For senders without an instance id: the streams in which a start time occurs.
    starts: Sightings,
    /// The metrics of an instance that have the selected name.
    metrics: Sightings,
}

impl Census {
    /// Returns whether this round of `selector` must find out when the instances that send a kind of metric were replaced.
    #[inline]
    pub(crate) fn needs_periods(selector: &Selector, kind: MetricKind) -> bool {
        selector.conclusions.is_none() && selector.sees_ends() && !is_monotonic(kind) && !kind.is_delta()
    }

    /// Adds a stored series, with the points in the margins. `is_one_name` says whether the selector has an exact metric name.
    #[inline]
    pub(crate) fn add(
        &mut self,
        found: &SeriesSamples<'_>,
        labels: &StoredLabels<'_>,
        selector: &Selector,
        is_one_name: bool,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        let Some(sender) = labels.sender() else { return Ok(()) };
        let metric = &found.series.metric;
        let mut bytes = 0;
        let service = self.service(sender, &mut bytes);
        if Census::needs_periods(selector, metric.kind) {
            bytes += service.presences.add(sender.site, sender.instance, periods(found));
        }
        if is_one_name {
            bytes += service.metrics.add(
                sender.instance,
                xxh3_64(metric.name.as_bytes()),
                metric,
                found.times_unix_nano,
            );
        }
        // All processes that report a host's totals have its boot time as their start time.
        if !labels.has_own_instance() && !metric.kind.is_delta() && !is_relayed(found.series) {
            let hash = xxh3_64_with_seed(metric.name.as_bytes(), labels.anonymous_hash());
            let mut times = found.times_unix_nano;
            for starts in found.start_times_unix_nano.chunk_by(u64::eq) {
                cancellation_point();
                let of_start = times.split_off(..starts.len()).expect("each point has both times");
                if starts[0] != 0 {
                    let key = xxh3_64_with_seed(&starts[0].to_le_bytes(), hash);
                    bytes += service.starts.add(key, stream_of(found.series), metric, of_start);
                }
            }
        }
        if bytes > 0 {
            budget.reserve(bytes)?;
        }
        Ok(())
    }

    /// Adds the periods in which the rollups of a stored series have samples.
    pub(crate) fn add_rollups(
        &mut self,
        periods: &[Run],
        labels: &StoredLabels<'_>,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        let Some(sender) = labels.sender().filter(|_| !periods.is_empty()) else { return Ok(()) };
        let mut bytes = 0;
        let service = self.service(sender, &mut bytes);
        bytes += service.presences.add(sender.site, sender.instance, periods.iter().copied());
        Ok(budget.reserve(bytes)?)
    }

    /// Returns the entry of a sender's service. Adds its memory to `bytes` if it is new.
    #[inline]
    fn service(&mut self, sender: Sender, bytes: &mut usize) -> &mut Service {
        self.0.entry(sender.service).or_insert_with(|| {
            *bytes += SERVICE_BYTES;
            Service::default()
        })
    }

    /// Estimates the memory size after deserialization.
    pub(crate) fn bytes(&self) -> usize {
        let bytes =
            |of: &Service| SERVICE_BYTES + of.presences.bytes() + of.starts.bytes() + of.metrics.bytes();
        self.0.values().map(bytes).sum()
    }

    pub(crate) fn merge(&mut self, other: Census) {
        for (hash, Service { presences, starts, metrics }) in other.0 {
            cancellation_point();
            let service = self.0.entry(hash).or_default();
            service.presences.merge(presences);
            service.starts.merge(starts);
            service.metrics.merge(metrics);
        }
    }

    /// Evaluates the merged census of all leaves, and adds its doubts to `warnings`.
    pub(crate) fn conclude(self, selector: &Selector, warnings: &mut BTreeSet<String>) -> Conclusions {
        let mut conclusions = Conclusions::default();
        for (hash, service) in self.0 {
            cancellation_point();
            conclusions.ends.extend(service.presences.ends(&selector.windows));
            // Replicas that start together export together, whereas gateways take turns.
            for (one, _) in service.starts.pairs().filter(|(a, b)| a.lifetime.is_offset_from(&b.lifetime)) {
                warnings.insert(Doubt::SharedStart.warning(&one.metric));
                conclusions.behind_gateways.extend(one.is_counter.then_some(hash));
            }
            for (one, other) in service.metrics.pairs().filter(|(a, b)| a.lifetime.overlaps(&b.lifetime)) {
                warnings.insert(shared_name_warning(&one.metric, &other.metric));
            }
        }
        conclusions
    }
}

/// What a [`Census`] means for the series of its selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conclusions {
    /// The instances that others have replaced, each with the time at which its gauges end, in Unix milliseconds.
    ends: BTreeSet<(u64, i64)>,
    /// The services that have a counter without an instance id in several streams.
    behind_gateways: BTreeSet<u64>,
    #[serde(default, skip_serializing_if = "Births::is_empty")]
    pub(crate) births: Births,
}

impl Conclusions {
    /// Returns whether the replies to `selector` are invalid, because the leaves did not know these conclusions.
    pub(crate) fn invalidate(&self, selector: &Selector) -> bool {
        !self.behind_gateways.is_empty() || selector.aggregation.is_some() && !self.ends.is_empty()
    }

    /// Returns whether start times identify the counters of a sender's service, instead of their resources.
    #[inline]
    pub(crate) fn is_behind_gateways(&self, sender: Sender) -> bool {
        self.behind_gateways.contains(&sender.service)
    }

    /// Returns the times at which a series ends because its instance was replaced, in Unix milliseconds.
    #[inline]
    pub(crate) fn ends_of(&self, labels: &impl LabelView, series: &LeafSeries) -> Vec<i64> {
        if self.ends.is_empty() || series.is_counter || series.delta {
            return Vec::new();
        }
        let instance = Sender::of(labels).instance;
        self.ends.range((instance, i64::MIN)..=(instance, i64::MAX)).map(|(_, end_ms)| *end_ms).collect()
    }
}

/// A sample of the *variants* in which some *keys* occur. It has the least keys, so that all leaves choose the same ones.
/// Most samples have one entry, so boxes keep the unused slots of their B-trees small.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Sightings(BTreeMap<(u64, u64), Box<Sighting>>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Sighting {
    /// The name as it was sent.
    metric: Arc<str>,
    is_counter: bool,
    lifetime: Run,
}

impl Sighting {
    fn bytes(&self) -> usize {
        SIGHTING_BYTES + self.metric.len()
    }
}

impl Sightings {
    /// Offers some points of a series to the sample. Returns the growth of its memory in bytes.
    #[inline]
    fn add(&mut self, key: u64, variant: u64, metric: &Metric, times_unix_nano: &[u64]) -> usize {
        let count = self.0.len();
        if count == SIGHTINGS_MAX && self.0.last_key_value().is_some_and(|(last, _)| *last < (key, variant)) {
            return 0;
        }
        let lifetime = Run::over(times_unix_nano.iter().map(|time| millis(*time)));
        let sighting = self.0.entry((key, variant)).or_insert_with(|| {
            let is_counter = is_cumulative_counter(metric.kind);
            Box::new(Sighting { metric: metric.name.clone(), is_counter, lifetime })
        });
        sighting.lifetime.extend(&lifetime);
        let bytes = sighting.bytes();
        if self.0.len() > SIGHTINGS_MAX {
            self.0.pop_last();
        }
        (self.0.len() - count) * bytes
    }

    fn bytes(&self) -> usize {
        self.0.values().map(|sighting| sighting.bytes()).sum()
    }

    fn merge(&mut self, other: Sightings) {
        for (key, sighting) in other.0 {
            self.0
                .entry(key)
                .and_modify(|known| known.lifetime.extend(&sighting.lifetime))
                .or_insert(sighting);
        }
        // The result must not depend on how the series are divided among leaves.
        while self.0.len() > SIGHTINGS_MAX {
            self.0.pop_last();
        }
    }

    /// Yields pairs of different variants of one key.
    fn pairs(&self) -> impl Iterator<Item = (&Sighting, &Sighting)> {
        let neighbours = self.0.iter().zip(self.0.iter().skip(1));
        neighbours.filter_map(|(((key, _), one), ((next_key, _), next))| {
            (key == next_key).then_some((&**one, &**next))
        })
    }
}
