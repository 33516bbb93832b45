//! Finds the faults in how a service defines its metrics: in their names, attributes and buckets.
//!
//! No single series shows these faults, and the series of a service are in all shards. Storage nodes therefore collect
//! evidence, and the front judges it.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use foldhash::{HashMap, HashSet};
use oteld_columnar::model::{Metric, Series, SeriesId, service_name};
use oteld_columnar::scan::{
    HistogramRef, MemoryReservation, PointProjection, ScanBudget, ScanError, SeriesSamples, ValueRef,
};
use oteld_env::cancellation_point;
use oteld_promql::{is_cumulative, series_names};
use oteld_query_foundation::LeafContext;
use oteld_query_foundation::leaf::Merge;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Fault, IDS_MIN, Item, SYMPTOM_BYTES, Symptom, attribute_ids, is_from_sender, truncated};

/// The number of metrics that a scan examines, counted per service, and of series for each.
const METRICS_MAX: usize = 10_000;
const SERIES_PER_METRIC_MAX: usize = 4;
/// The number of attributes with ids that a scan examines, counted per service, and of values for each. Many of the series
/// can lack a point in the time range.
const ATTRIBUTES_MAX: usize = 200;
const IDS_PER_ATTRIBUTE_MAX: usize = 10 * IDS_MIN;
/// Memory without names, in bytes: per service, per metric, and per entry of a [`Sample`].
pub(super) const SERVICE_BYTES: usize = 3072;
const METRIC_BYTES: usize = 512;
const ENTRY_BYTES: usize = 64;

/// The first positive bounds of the SDKs' default buckets, which are meant for milliseconds.
const DEFAULT_BOUNDS: [f64; 3] = [5.0, 10.0, 25.0];
/// A histogram of seconds is reported if it has this many durations, and this fraction is within the first of these bounds.
const DURATIONS_MIN: f64 = 10.0;
const SHORT_FRACTION_MIN: f64 = 0.9;

/// The evidence about the metrics of one service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Instruments {
    /// By OTLP name.
    metrics: BTreeMap<String, Instrument>,
    /// The attributes that have ids, by key.
    attributes: BTreeMap<String, Symptom>,
}

/// The evidence from the examined series of one metric.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Instrument {
    series: u64,
    /// The time of the latest point, and the SDK that sent it.
    latest: (u64, String),
    /// Its sorted names in PromQL.
    translated_names: Vec<String>,
    /// The positive durations in seconds that were counted in the default buckets, and those in the first of them.
    durations: f64,
    short_durations: f64,
}

/// Adds the evidence of a time range to that of each service.
pub(super) fn examine(
    context: &LeafContext<'_>,
    time: &Range<u64>,
    services: &mut BTreeMap<String, Instruments>,
) -> Result<(), ScanError> {
    let budget = context.budget;
    let mut selection = Selection {
        metrics: Sample::new(METRICS_MAX, SERIES_PER_METRIC_MAX),
        attributes: Sample::new(ATTRIBUTES_MAX, IDS_PER_ATTRIBUTE_MAX),
        selected: HashSet::default(),
        memory: budget.reservation(),
        charged: Ok(()),
    };
    let mut add = |samples: &SeriesSamples<'_>| {
        let service = service_name(&samples.series.resource);
        charged_entry(services, service, SERVICE_BYTES, budget)?.add(samples, budget)
    };
    let mut outcome = Ok(());
    let mut select = |series: &Series| selection.selects(series);
    context.scan.samples(
        &context.scope(time),
        budget,
        PointProjection::Buckets,
        &mut select,
        &mut |samples| {
            outcome = add(&samples);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        },
    )?;
    selection.charged.and(outcome)
}

/// Returns the value of `key`. A new entry is charged with the key and `bytes`.
fn charged_entry<'a, T: Default>(
    map: &'a mut BTreeMap<String, T>,
    key: &str,
    bytes: usize,
    budget: &ScanBudget,
) -> Result<&'a mut T, ScanError> {
    if !map.contains_key(key) {
        budget.reserve(bytes + key.len())?;
    }
    Ok(map.entry(key.to_owned()).or_default())
}

/// The first distinct members of the first groups. Both are hashes.
struct Sample {
    groups_max: usize,
    group_size_max: usize,
    group_sizes: HashMap<u64, usize>,
    members: HashSet<(u64, u64)>,
}

impl Sample {
    fn new(groups_max: usize, group_size_max: usize) -> Self {
        Sample { groups_max, group_size_max, group_sizes: HashMap::default(), members: HashSet::default() }
    }

    /// Returns whether the member is new, and there was room for it.
    fn insert(&mut self, group: u64, member: u64) -> bool {
        if self.group_sizes.len() == self.groups_max && !self.group_sizes.contains_key(&group) {
            return false;
        }
        let size = self.group_sizes.entry(group).or_default();
        let is_inserted = *size < self.group_size_max && self.members.insert((group, member));
        *size += usize::from(is_inserted);
        is_inserted
    }

    fn entries(&self) -> usize {
        self.group_sizes.len() + self.members.len()
    }
}

/// Selects a few series of each metric, and one for each id, so that a metric with many series hides no other.
struct Selection<'a> {
    metrics: Sample,
    attributes: Sample,
    /// Each segment asks again, and must get the same answer.
    selected: HashSet<SeriesId>,
    memory: MemoryReservation<'a>,
    charged: Result<(), ScanError>,
}

impl Selection<'_> {
    fn selects(&mut self, series: &Series) -> bool {
        cancellation_point();
        if self.selected.contains(&series.id) {
            return true;
        }
        if self.charged.is_err() || !is_from_sender(series) {
            return false;
        }
        let service = xxh3_64(service_name(&series.resource).as_bytes());
        let group = |name: &str| xxh3_64_with_seed(name.as_bytes(), service);
        let mut is_selected = self.metrics.insert(group(&series.metric.name), series.id.0 as u64);
        for (key, id) in attribute_ids::of(series) {
            is_selected |= self.attributes.insert(group(key), id);
        }
        if is_selected {
            self.selected.insert(series.id);
            let entries = self.selected.len() + self.metrics.entries() + self.attributes.entries();
            self.charged = self.memory.resize(entries * ENTRY_BYTES);
        }
        is_selected
    }
}

fn is_in_seconds(metric: &Metric) -> bool {
    matches!(&*metric.unit, "s" | "sec" | "second" | "seconds")
        || (metric.unit.is_empty() && metric.name.ends_with("_seconds"))
}

impl Instrument {
    fn of(samples: &SeriesSamples<'_>, item: Item<'_>) -> Self {
        let metric = &samples.series.metric;
        let mut instrument = Instrument {
            series: 1,
            latest: (item.time_unix_nano, item.sdk().to_owned()),
            translated_names: series_names(metric).map(|(_, names)| names).unwrap_or_default(),
            ..Instrument::default()
        };
        if is_in_seconds(metric) {
            let histograms = samples.rows().rev().filter_map(|row| match samples.value(row) {
                ValueRef::Histogram(histogram) => Some(histogram),
                _ => None,
            });
            // The last cumulative point includes the others.
            let points = if is_cumulative(metric.kind) { 1 } else { usize::MAX };
            histograms.take(points).for_each(|histogram| instrument.count_durations(histogram));
        }
        instrument
    }

    fn count_durations(&mut self, histogram: HistogramRef<'_>) {
        let first = histogram.explicit_bounds.partition_point(|bound| *bound <= 0.0);
        if histogram.explicit_bounds[first..].starts_with(&DEFAULT_BOUNDS)
            && let Some(counts @ [short, ..]) = histogram.bucket_counts.get(first..)
        {
            self.durations += counts.iter().map(|count| *count as f64).sum::<f64>();
            self.short_durations += *short as f64;
        }
    }

    fn symptom(&self, example: String) -> Symptom {
        let (time_unix_nano, sdk) = self.latest.clone();
        Symptom { count: self.series, latest: (time_unix_nano, example, sdk), ..Symptom::default() }
    }
}

impl Merge for Instrument {
    fn merge(&mut self, other: Self) {
        self.series += other.series;
        if other.latest > self.latest {
            self.latest = other.latest;
        }
        for name in other.translated_names {
            if let Err(position) = self.translated_names.binary_search(&name) {
                self.translated_names.insert(position, name);
            }
        }
        self.durations += other.durations;
        self.short_durations += other.short_durations;
    }
}

impl Merge for Instruments {
    fn merge(&mut self, other: Self) {
        for (name, more) in other.metrics {
            self.metrics.entry(name).or_default().merge(more);
        }
        for (key, more) in other.attributes {
            self.attributes.entry(key).or_default().merge(more);
        }
    }
}

impl Instruments {
    fn add(&mut self, samples: &SeriesSamples<'_>, budget: &ScanBudget) -> Result<(), ScanError> {
        let Series { resource, scope, metric, .. } = &**samples.series;
        let Some(&time_unix_nano) = samples.times_unix_nano.last() else { return Ok(()) };
        let item = Item { resource, scope, time_unix_nano };
        let instrument = Instrument::of(samples, item);
        let bytes = METRIC_BYTES + instrument.translated_names.iter().map(String::capacity).sum::<usize>();
        charged_entry(&mut self.metrics, &metric.name, bytes, budget)?.merge(instrument);

        for (key, id) in attribute_ids::of(samples.series) {
            let example = format!(
                "the attribute {:?} of the metric {:?} has an id",
                truncated(key),
                truncated(&metric.name)
            );
            charged_entry(&mut self.attributes, key, SYMPTOM_BYTES, budget)?.merge(Symptom::of(
                item,
                example,
                Some(id),
            ));
        }
        Ok(())
    }

    /// Yields the faults that have enough evidence.
    pub(super) fn faults(&self) -> impl Iterator<Item = (Fault, Symptom)> {
        let with_ids = self.attributes.values().filter(|symptom| symptom.ids.len() == IDS_MIN);
        let all = [
            (Fault::CollidingMetricNames, self.name_collisions()),
            (Fault::IdsInMetricAttributes, with_ids.cloned().collect()),
            (Fault::CoarseBuckets, self.coarse_buckets()),
        ];
        let found = all.into_iter().filter(|(_, symptoms)| !symptoms.is_empty());
        found.map(|(fault, symptoms)| (fault, Symptom::merge_all(symptoms)))
    }

    fn name_collisions(&self) -> Vec<Symptom> {
        let mut owners = BTreeMap::new();
        let mut symptoms = Vec::new();
        for (name, instrument) in &self.metrics {
            let mut names = instrument.translated_names.iter();
            if let Some((translated, other)) = names.find_map(|of| Some((of, owners.insert(of, name)?))) {
                let [other, name, translated] = [other, name, translated].map(|text| truncated(text));
                let example = format!("the metrics {other:?} and {name:?} both become {translated}");
                symptoms.push(instrument.symptom(example));
            }
        }
        symptoms
    }

    fn coarse_buckets(&self) -> Vec<Symptom> {
        let mut symptoms = Vec::new();
        for (name, instrument) in self.metrics.iter().filter(|(_, of)| of.durations >= DURATIONS_MIN) {
            let fraction = instrument.short_durations / instrument.durations;
            if fraction >= SHORT_FRACTION_MIN {
                symptoms.push(instrument.symptom(format!(
                    "the metric {:?} has buckets for milliseconds, and {:.0} % of its values are in the one from 0 to 5 s",
                    truncated(name),
                    100.0 * fraction,
                )));
            }
        }
        symptoms
    }
}
