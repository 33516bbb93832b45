//! Disambiguates OpenTelemetry streams that map to the same Prometheus labels. Runs on the front node; see
//! `docs/adr/0010-label-collisions.md`.
//!
//! Streams with equal labels form one series if one succeeds the other, as after a restart. If they overlap in
//! time, each gets the label [`STREAM_LABEL`]. A series also ends when its instance reports it with a new
//! [`VERSION_LABEL`].
//!
//! Both rules consider only streams whose other labels are equal, and matchers on these two labels are applied
//! afterwards ([`super::Selector::deferred`]). The outcome therefore does not depend on the matchers.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::LeafSeries;
use super::labels::{Labels, label_bytes};
use super::translate::{INSTANCE, SCOPE_NAME};
use super::writers::assign_lanes;

/// The label that distinguishes concurrent streams with equal labels. Its value lists the resource or scope
/// attributes that differ, as in `room=a`. If none differ, as for the point attributes `user.id=1` and
/// `user_id=1`, it holds the stream's id. It also numbers the concurrent writers of one stream, as in `writer=2`.
pub(crate) const STREAM_LABEL: &str = "otel_stream";

/// The label of the promoted attribute `service.version`.
pub(crate) const VERSION_LABEL: &str = "service_version";

/// Well-known attributes, which [`STREAM_LABEL`] prefers.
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

/// Adds [`STREAM_LABEL`] to the colliding series of one selector. `sources` holds the series' resource and
/// scope labels. Returns whether any collide.
pub(crate) fn disambiguate(
    series: &mut [LeafSeries],
    sources: &[Labels],
    memory: &mut MemoryReservation<'_>,
) -> Result<bool, QueryError> {
    let (colliding, writers) = collisions(series, sources);
    if colliding.is_empty() && writers.is_empty() {
        return Ok(false);
    }
    // The same sources usually collide in many metrics.
    let mut cache: HashMap<BTreeSet<u32>, Vec<String>> = HashMap::new();
    for group in colliding {
        cancellation_point();
        let of_group = group.iter().map(|index| series[*index].source).collect();
        let names = cache.entry(of_group).or_insert_with_key(|of_group| {
            distinguishing_labels(&of_group.iter().map(|slot| &sources[*slot as usize]).collect::<Vec<_>>())
        });
        for index in group {
            let source = &sources[series[index].source as usize];
            for name in names.iter() {
                extend_stream_label(&mut series[index].labels, name, source.get(name), memory)?;
            }
        }
    }
    for index in collisions(series, sources).0.into_iter().flatten() {
        let id = format!("{:016x}", series[index].stream);
        extend_stream_label(&mut series[index].labels, "id", &id, memory)?;
    }
    for (index, lane) in writers {
        extend_stream_label(&mut series[index].labels, "writer", &(lane + 1).to_string(), memory)?;
    }
    Ok(true)
}

/// Returns whether a series is one of several concurrent writers of its stream.
pub(crate) fn is_lane(labels: &Labels) -> bool {
    labels.get(STREAM_LABEL).rsplit(',').next().is_some_and(|last| last.starts_with("writer="))
}

/// Appends `name=value` to the value of [`STREAM_LABEL`].
fn extend_stream_label(
    labels: &mut Labels,
    name: &str,
    value: &str,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let text = match labels.get(STREAM_LABEL) {
        "" => format!("{name}={value}"),
        before => format!("{before},{name}={value}"),
    };
    // An insertion can double the capacity of the label set.
    memory.add(label_bytes(STREAM_LABEL, &text) + labels.shallow_bytes())?;
    labels.set(STREAM_LABEL, &text);
    Ok(())
}

/// Returns the groups of streams that have equal labels but cannot be merged into one series, as indexes. Also returns
/// the index and the lane of each series whose stream has concurrent writers.
fn collisions(series: &[LeafSeries], sources: &[Labels]) -> (Vec<Vec<usize>>, Vec<(usize, usize)>) {
    let mut by_labels: HashMap<&Labels, Vec<usize>> = HashMap::with_capacity(series.len());
    for (index, one) in series.iter().enumerate().filter(|(_, one)| !one.is_synthesized()) {
        by_labels.entry(&one.labels).or_default().push(index);
    }
    let mut colliding = Vec::new();
    let mut writers = Vec::new();
    for (labels, mut group) in by_labels.into_iter().filter(|(_, group)| group.len() > 1) {
        group.sort_by_key(|index| series[*index].stream);
        for stream in group.chunk_by(|a, b| series[*a].stream == series[*b].stream) {
            let lanes = assign_lanes(&Vec::from_iter(stream.iter().map(|index| series[*index].writers)));
            if lanes.iter().any(|lane| *lane > 0) {
                writers.extend(stream.iter().copied().zip(lanes));
            }
        }
        if !spans(series, &group).is_sorted_by(|a, b| a.precedes(b, labels, sources)) {
            colliding.push(group);
        }
    }
    (colliding, writers)
}

/// Returns the stale markers that end series whose instance was deployed with another version, as (index into
/// `series`, time in milliseconds). Without them, both versions would be visible for the lookback delta.
pub(crate) fn version_ends(series: &[LeafSeries], sources: &[Labels]) -> Vec<(usize, i64)> {
    let has_promoted_version = |one: &LeafSeries| {
        let version = sources[one.source as usize].get(VERSION_LABEL);
        !one.is_synthesized() && !version.is_empty() && one.labels.get(VERSION_LABEL) == version
    };
    let mut versioned: Vec<usize> =
        (0..series.len()).filter(|index| has_promoted_version(&series[*index])).collect();
    let others = |index: &usize| series[*index].labels.iter().filter(|(name, _)| *name != VERSION_LABEL);
    versioned.sort_unstable_by(|a, b| others(a).cmp(others(b)));
    let mut markers = Vec::new();
    for group in versioned.chunk_by(|a, b| others(a).eq(others(b))).filter(|group| group.len() > 1) {
        for pair in spans(series, group).windows(2) {
            let old = &series[pair[0].index].labels;
            let new = &series[pair[1].index].labels;
            if old != new && pair[0].precedes(&pair[1], old, sources) {
                markers.push((pair[0].index, pair[1].first_ms));
            }
        }
    }
    markers
}

/// The time range of a stream's samples.
#[derive(Clone, Copy)]
struct Span {
    first_ms: i64,
    last_ms: i64,
    source: usize,
    /// The index of the series with the stream's last sample.
    index: usize,
}

impl Span {
    /// Returns whether `next` continues this stream after a restart or redeployment.
    fn precedes(&self, next: &Span, labels: &Labels, sources: &[Labels]) -> bool {
        self.last_ms < next.first_ms
            && self.source != next.source
            && is_successor(labels, &sources[self.source], &sources[next.source])
    }
}

/// Returns the span of each stream among the series with the indexes `group`, sorted by time. A stream has
/// several series if the shard count changed while it was being written.
fn spans(series: &[LeafSeries], group: &[usize]) -> Vec<Span> {
    let mut spans: BTreeMap<u64, Span> = BTreeMap::new();
    for (index, one) in group.iter().map(|index| (*index, &series[*index])) {
        let (Some(&first_ms), Some(&last_ms)) = (one.times.first(), one.times.last()) else { continue };
        let span =
            spans.entry(one.stream).or_insert(Span { first_ms, last_ms, source: one.source as usize, index });
        span.first_ms = span.first_ms.min(first_ms);
        if last_ms > span.last_ms {
            (span.last_ms, span.index) = (last_ms, index);
        }
    }
    let mut spans: Vec<Span> = spans.into_values().collect();
    spans.sort_by_key(|span| (span.first_ms, span.last_ms));
    spans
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
        // Partition refinement: a label splits each class of sources by its values. Only a strictly better
        // label replaces `best`, so the preferred one wins a tie.
        for name in &names {
            cancellation_point();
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
