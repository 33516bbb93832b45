//! Disambiguates OpenTelemetry streams that map to the same Prometheus labels. Runs on the front node; see
//! `docs/adr/0010-label-collisions.md`.
//!
//! Streams with equal labels form one series if one succeeds the other, as after a deployment. If they
//! overlap in time, the resource or scope attributes that distinguish them are added as labels.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use oteld_store::scan::MemoryReservation;

use super::labels::{Labels, METRIC_NAME, Matchers};
use super::translate::{INSTANCE, JOB, SCOPE_NAME, TARGET_INFO};
use super::{LeafSeries, Selector};
use crate::QueryError;

/// Label that holds an OpenTelemetry stream's id. It is added only if no other label can distinguish two
/// streams, for example when attributes `user.id=1` and `user_id=1` map to the same label.
pub(crate) const STREAM_ID: &str = "otel_stream_id";

/// Well-known labels, preferred when choosing an extra label to distinguish streams with identical label
/// sets.
const PREFERRED_LABELS: [&str; 9] = [
    "k8s_pod_name",
    "k8s_container_name",
    "k8s_namespace_name",
    "k8s_cluster_name",
    "container_name",
    "host_name",
    "service_version",
    "process_pid",
    SCOPE_NAME,
];

/// Name prefixes of labels whose values change when an instance restarts.
const RESTART_LABEL_PREFIXES: [&str; 8] = [
    "container_id",
    "container_image_",
    "deployment_",
    "k8s_pod_start_time",
    "k8s_pod_uid",
    "k8s_replicaset_",
    "process_",
    "telemetry_",
];

/// Adds distinguishing labels to colliding series. All selectors of a query are handled together so that
/// vector matching between them still works. `sources` holds the series' resource and scope labels.
pub(crate) fn disambiguate(
    selectors: &[Selector],
    selected: &mut [Vec<LeafSeries>],
    sources: &[Labels],
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let mut telling = Disambiguator::default();
    for series in selected.iter() {
        for rivals in collisions(series, sources) {
            telling.learn(&rivals, sources);
        }
    }
    if !telling.any {
        return Ok(());
    }
    for (selector, series) in selectors.iter().zip(selected) {
        for one in series.iter_mut() {
            let before = one.labels.shallow_bytes();
            telling.label(one, sources);
            memory.add(one.labels.shallow_bytes() - before)?;
        }
        let alike: BTreeSet<Labels> =
            collisions(series, sources).iter().map(|rivals| rivals[0].labels.clone()).collect();
        for one in series.iter_mut().filter(|one| alike.contains(&one.labels)) {
            one.labels.set(STREAM_ID, &stream_id(one.stream));
        }
        let matchers = Matchers::new(&selector.matchers)?;
        series.retain(|one| one.labels.get(METRIC_NAME) == TARGET_INFO || matchers.matches(&one.labels));
    }
    Ok(())
}

/// Formats a stream's id as a value of the [`STREAM_ID`] label.
pub(crate) fn stream_id(stream: u64) -> String {
    format!("{stream:016x}")
}

/// Returns the groups of streams that have equal labels but cannot be merged into one series.
fn collisions<'a>(series: &'a [LeafSeries], sources: &[Labels]) -> Vec<Vec<&'a LeafSeries>> {
    let mut by_labels: HashMap<&Labels, Vec<&LeafSeries>> = HashMap::with_capacity(series.len());
    for one in series {
        by_labels.entry(&one.labels).or_default().push(one);
    }
    by_labels.into_values().filter(|alike| !form_one_series(alike, sources)).collect()
}

/// Returns whether streams with equal labels succeed each other in time and can be merged into one series.
fn form_one_series(alike: &[&LeafSeries], sources: &[Labels]) -> bool {
    if alike.iter().all(|one| one.stream == alike[0].stream) {
        return true;
    }
    // A stream can come from two leaves if the shard count changed while it was being written.
    let mut spans: BTreeMap<u64, (i64, i64, usize)> = BTreeMap::new();
    for one in alike {
        let (Some(first), Some(last)) = (one.times.first(), one.times.last()) else { continue };
        let span = spans.entry(one.stream).or_insert((*first, *last, one.source as usize));
        *span = (span.0.min(*first), span.1.max(*last), span.2);
    }
    let mut spans: Vec<(i64, i64, usize)> = spans.into_values().collect();
    spans.sort_unstable();
    let labels = &alike[0].labels;
    spans.windows(2).all(|pair| {
        let (_, last, before) = pair[0];
        let (first, _, after) = pair[1];
        last < first && before != after && is_successor(labels, &sources[before], &sources[after])
    })
}

/// Returns whether the resource `after` could be a restart or redeployment of the resource `before`.
fn is_successor(labels: &Labels, before: &Labels, after: &Labels) -> bool {
    if before.get(SCOPE_NAME) != after.get(SCOPE_NAME) {
        return false;
    }
    // An explicit instance id identifies the instance, whatever else changed.
    if !before.get("service_instance_id").is_empty() {
        return true;
    }
    let has_instance = !labels.get(INSTANCE).is_empty();
    let may_change = |name: &str| {
        name.ends_with("_version")
            || (has_instance && RESTART_LABEL_PREFIXES.iter().any(|start| name.starts_with(start)))
    };
    let names = before.iter().chain(after.iter()).map(|(name, _)| name);
    names.filter(|name| before.get(name) != after.get(name)).all(may_change)
}

/// The names of the labels to add to distinguish colliding streams, per target and per metric.
#[derive(Default)]
struct Disambiguator {
    any: bool,
    /// Resource labels to add, per `job` and `instance`. They go on all metrics of the target so that vector
    /// matching still works.
    of_targets: HashMap<Labels, BTreeSet<String>>,
    /// Scope labels to add, per metric, because other metrics may come from other scopes.
    of_metrics: HashMap<Labels, BTreeSet<String>>,
    /// Caches the distinguishing label names per set of colliding (resource, scope) pairs, given as indexes
    /// into `sources`. The same pairs usually collide in many metrics.
    cache: HashMap<BTreeSet<u32>, Vec<String>>,
}

impl Disambiguator {
    fn learn(&mut self, rivals: &[&LeafSeries], sources: &[Labels]) {
        self.any = true;
        let labels = &rivals[0].labels;
        let met: BTreeSet<u32> = rivals.iter().map(|one| one.source).collect();
        let choose = || {
            let met: Vec<&Labels> = met.iter().map(|source| &sources[*source as usize]).collect();
            distinguishing_labels(&met)
        };
        for name in self.cache.entry(met.clone()).or_insert_with(choose) {
            let (of, key) = if name.starts_with("otel_scope_") {
                (&mut self.of_metrics, metric_of(labels))
            } else {
                (&mut self.of_targets, target_of(labels))
            };
            of.entry(key).or_default().insert(name.clone());
        }
    }

    fn label(&self, series: &mut LeafSeries, sources: &[Labels]) {
        if series.labels.get(METRIC_NAME) == TARGET_INFO {
            return;
        }
        let of_target = self.of_targets.get(&target_of(&series.labels));
        let of_metric = self.of_metrics.get(&metric_of(&series.labels));
        for name in of_target.into_iter().chain(of_metric).flatten() {
            if series.labels.get(name).is_empty() {
                series.labels.copy_from(&sources[series.source as usize], name);
            }
        }
    }
}

fn target_of(labels: &Labels) -> Labels {
    labels.only(&[JOB, INSTANCE])
}

fn metric_of(labels: &Labels) -> Labels {
    labels.only(&[JOB, INSTANCE, METRIC_NAME])
}

/// Finds a small set of labels that distinguishes all `sources`. Greedily picks the label that separates the
/// most sources, breaking ties by `PREFERRED_LABELS`.
fn distinguishing_labels(sources: &[&Labels]) -> Vec<String> {
    let rank = |name: &str| {
        PREFERRED_LABELS.iter().position(|known| *known == name).unwrap_or(PREFERRED_LABELS.len())
    };
    let mut names: Vec<&str> =
        sources.iter().flat_map(|labels| labels.iter().map(|(name, _)| name)).collect();
    names.sort_unstable_by_key(|name| (rank(name), *name));
    names.dedup();
    let mut chosen: Vec<String> = Vec::new();
    // Sources with the same number are not yet distinguished.
    let mut numbers = vec![0_usize; sources.len()];
    let mut told = 1;
    while told < sources.len() {
        let mut best: Option<(&str, Vec<usize>, usize)> = None;
        for name in &names {
            let mut known = HashMap::new();
            let refined = sources.iter().zip(&numbers).map(|(labels, number)| {
                let next = known.len();
                *known.entry((*number, labels.get(name))).or_insert(next)
            });
            let refined: Vec<usize> = refined.collect();
            if known.len() > best.as_ref().map_or(told, |(_, _, count)| *count) {
                best = Some((name, refined, known.len()));
            }
        }
        let Some((name, refined, count)) = best else { break };
        chosen.push(name.to_owned());
        (numbers, told) = (refined, count);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(labels: &[(&'static str, &'static str)]) -> Labels {
        labels.iter().copied().collect()
    }

    #[test]
    fn sources_are_distinguished_by_few_preferred_labels() {
        let pods = [
            source(&[("k8s_pod_name", "a"), ("k8s_pod_uid", "1"), ("zone", "x")]),
            source(&[("k8s_pod_name", "b"), ("k8s_pod_uid", "2"), ("zone", "x")]),
            source(&[("k8s_pod_name", "c"), ("k8s_pod_uid", "3"), ("zone", "y")]),
        ];
        assert_eq!(distinguishing_labels(&pods.iter().collect::<Vec<_>>()), ["k8s_pod_name"]);
        let square = [
            source(&[("a", "1"), ("b", "1")]),
            source(&[("a", "1"), ("b", "2")]),
            source(&[("a", "2"), ("b", "1")]),
            source(&[("a", "2"), ("b", "2")]),
        ];
        assert_eq!(distinguishing_labels(&square.iter().collect::<Vec<_>>()), ["a", "b"]);
        assert!(distinguishing_labels(&[&pods[0]]).is_empty());
    }

    #[test]
    fn restarted_instance_continues_its_series() {
        let labels = source(&[("job", "s"), ("instance", "h")]);
        let without_instance = source(&[("job", "s")]);
        let cases = [
            (&labels, [("process_pid", "1"), ("process_pid", "2")], true),
            (&without_instance, [("process_pid", "1"), ("process_pid", "2")], false),
            (&without_instance, [("service_version", "1"), ("service_version", "2")], true),
            (&labels, [("room", "1"), ("room", "2")], false),
            (&labels, [(SCOPE_NAME, "a"), (SCOPE_NAME, "b")], false),
        ];
        for (labels, [before, after], same) in cases {
            assert_eq!(
                is_successor(labels, &source(&[before]), &source(&[after])),
                same,
                "{before:?} {after:?}"
            );
        }
        let named = |room| source(&[("service_instance_id", "i"), ("room", room)]);
        assert!(is_successor(&labels, &named("1"), &named("2")));
    }
}
