//! Labels the streams and writers that have equal labels but are different senders. Runs on the front node; see
//! `docs/design/query-semantics.md`.

use std::collections::BTreeSet;

use foldhash::{HashMap, HashMapExt};
use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::streams::are_consecutive;
use super::writers::assign_lanes;
use crate::LeafSeries;
use crate::labels::{Labels, label_bytes};
use crate::translate::SCOPE_NAME;

/// The label that distinguishes concurrent streams with equal labels. Its value lists the resource or scope
/// attributes that differ, as in `room=a`. If none differ, as for the point attributes `user.id=1` and
/// `user_id=1`, it holds the stream's id. It also numbers the concurrent writers of one stream, as in `writer=2`.
pub(crate) const STREAM_LABEL: &str = "otel_stream";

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

/// Adds [`STREAM_LABEL`] to the colliding series of one selector. `sources` holds the series' resource and
/// scope labels. Returns whether any collide.
pub(crate) fn disambiguate(
    series: &mut [LeafSeries],
    sources: &[Labels],
    memory: &mut MemoryReservation<'_>,
) -> Result<bool, QueryError> {
    let (mut colliding, mut writers) = collisions(series, sources);
    if colliding.is_empty() && writers.is_empty() {
        return Ok(false);
    }
    // Running totals do not continue a cumulative counter, but the streams of each temporality may continue each other.
    let is_mixed =
        |group: &&Vec<usize>| group.iter().any(|index| series[*index].delta != series[group[0]].delta);
    let mixed = Vec::from_iter(colliding.iter().filter(is_mixed).flatten().copied());
    for &index in &mixed {
        let temporality = if series[index].delta { "delta" } else { "cumulative" };
        extend_stream_label(&mut series[index].labels, "temporality", temporality, memory)?;
    }
    if !mixed.is_empty() {
        (colliding, writers) = collisions(series, sources);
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
    for mut group in by_labels.into_values().filter(|group| group.len() > 1) {
        group.sort_by_key(|index| series[*index].stream);
        for stream in group.chunk_by(|a, b| series[*a].stream == series[*b].stream) {
            let lanes = assign_lanes(&Vec::from_iter(stream.iter().map(|index| series[*index].writers)));
            if lanes.iter().any(|lane| *lane > 0) {
                writers.extend(stream.iter().copied().zip(lanes));
            }
        }
        if !are_consecutive(series, &group, sources) {
            colliding.push(group);
        }
    }
    (colliding, writers)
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
}
