//! Decides on the front node which stored series, the *streams*, are from one sender.
//!
//! Streams are compared if they have the same [`Identity`]. Those that take turns are one sender whose resource varies, and
//! are merged. A stream that another one succeeds, as after a restart or a deployment, ends at the successor's first point.
//! Matchers on the labels that this affects are applied afterwards ([`crate::Selector::deferred`]).

use std::collections::BTreeSet;

use itertools::Itertools;
use oteld_columnar::model::Series;
use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::census::Conclusions;
use super::doubts::Doubt;
use super::gateways;
use super::resets::is_receiver;
use super::runs::{Run, SIMULTANEOUS_MS};
use crate::LeafSeries;
use crate::labels::{Labels, METRIC_NAME};
use crate::translate::{INSTANCE, SCOPE_NAME};

/// The labels of the resource attributes `service.version` and `service.instance.id`.
pub(crate) const VERSION_LABEL: &str = "service_version";
pub(super) const ID_LABEL: &str = "service_instance_id";

/// The labels that say where a service runs. Instance ids such as `web-0` repeat in other sites.
pub(super) const SITE_LABELS: [&str; 5] = [
    "deployment_environment",
    "deployment_environment_name",
    "cloud_region",
    "k8s_cluster_name",
    "k8s_namespace_name",
];
pub(super) const PID_LABEL: &str = "process_pid";

/// The most runs that are tried as the successor of one.
const CANDIDATES_MAX: usize = 16;

/// Which of the promoted resource attributes are part of a sender's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    AllAttributes,
    WithoutVersion,
    /// `job` and `instance` name one process, whatever Collectors add to its resource.
    NoAttributes,
}

impl Identity {
    /// `has_id` says whether the resource has a `service.instance.id`.
    #[inline]
    pub(crate) fn of(series: &Series, has_id: bool, ends_old_versions: bool) -> Self {
        // A receiver reports many resources, such as pods, with the id of the one target that it scrapes.
        if has_id && !is_receiver(&series.scope.name) {
            Identity::NoAttributes
        } else if ends_old_versions {
            Identity::WithoutVersion
        } else {
            Identity::AllAttributes
        }
    }

    #[inline]
    pub(crate) fn includes(self, promoted_label: &str) -> bool {
        match self {
            Identity::AllAttributes => true,
            Identity::WithoutVersion => promoted_label != VERSION_LABEL,
            Identity::NoAttributes => false,
        }
    }
}

/// What [`reconcile`] found.
#[derive(Default)]
pub(crate) struct Reconciliation {
    /// The index of each series that a successor ends, and the time of that in Unix milliseconds.
    pub ends: Vec<(usize, i64)>,
    /// Each with the metric name.
    pub doubts: BTreeSet<(Doubt, String)>,
    /// Whether the outcome may be different for a part of the time range.
    pub is_range_dependent: bool,
}

impl Reconciliation {
    pub(super) fn doubt(&mut self, doubt: Doubt, series: &LeafSeries) {
        self.doubts.insert((doubt, series.labels.get(METRIC_NAME).to_owned()));
        self.is_range_dependent = true;
    }
}

/// Makes the streams of one sender a single stream, and finds the ends of those that have a successor. `sources` holds the
/// resource and scope labels of `series`, which are those of one selector.
pub(crate) fn reconcile(
    series: &mut [LeafSeries],
    sources: &[Labels],
    conclusions: &Conclusions,
    memory: &mut MemoryReservation<'_>,
) -> Result<Reconciliation, QueryError> {
    let identities = series.iter().enumerate().map(|(index, one)| (one.identity, one.stream, index));
    let mut order = Vec::from_iter(identities.filter(|(identity, ..)| *identity != 0));
    order.sort_unstable();
    let mut found = Reconciliation::default();
    for same in order.chunk_by(|a, b| a.0 == b.0).filter(|same| same[0].1 != same[same.len() - 1].1) {
        cancellation_point();
        let group = Vec::from_iter(same.iter().map(|(.., index)| *index));
        gateways::merge_senders(series, &group, sources, conclusions, &mut found, memory)?;
        gateways::complete_labels(series, &group, sources, &mut found, memory)?;
        find_successors(series, &group, sources, &mut found);
    }
    Ok(found)
}

fn find_successors(
    series: &mut [LeafSeries],
    group: &[usize],
    sources: &[Labels],
    found: &mut Reconciliation,
) {
    let all = appearances(series, group, sources);
    for earlier in &all {
        cancellation_point();
        let later = &all[all.partition_point(|other| other.run.first_ms <= earlier.run.last_ms)..];
        let mut candidates =
            later.iter().take(CANDIDATES_MAX).take_while(|next| next.stream != earlier.stream);
        if let Some(next) = candidates.clone().find(|next| next.succession(earlier) == Succession::Succeeds) {
            found.ends.push((earlier.series, next.run.first_ms));
            if next.run.start_ms == earlier.run.start_ms
                && series[next.series].labels != series[earlier.series].labels
            {
                // The counter goes on under other labels, and its beginning has been counted.
                let counted = next.run.start_ms.unwrap_or(next.run.first_ms)..next.run.first_ms;
                series[next.series].births.retain(|birth_ms| !counted.contains(birth_ms));
            }
        } else if candidates.any(|next| next.succession(earlier) == Succession::Undecided) {
            found.doubt(Doubt::MayHaveEnded, &series[earlier.series]);
        }
    }
}

/// Returns whether the streams of a group succeed each other, so that they form one series.
pub(super) fn are_consecutive(series: &[LeafSeries], group: &[usize], sources: &[Labels]) -> bool {
    let follows = |earlier: &Appearance<'_>, next: &Appearance<'_>| {
        next.stream == earlier.stream
            || next.is_delta == earlier.is_delta && next.succession(earlier) == Succession::Succeeds
    };
    let all = appearances(series, group, sources);
    let Some((mut latest, rest)) = all.split_first() else { return true };
    rest.iter().all(|next| {
        let is_consecutive = follows(latest, next);
        if next.run.last_ms > latest.run.last_ms {
            latest = next;
        }
        is_consecutive
    })
}

/// A run of one of the series of a selector.
struct Appearance<'a> {
    run: Run,
    /// The index of the series.
    series: usize,
    stream: u64,
    is_delta: bool,
    has_instance: bool,
    source: &'a Labels,
}

/// How a run relates to an earlier one of another stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Succession {
    Succeeds,
    /// It succeeds the earlier one unless that sends its next point.
    Undecided,
    Concurrent,
}

impl Appearance<'_> {
    fn succession(&self, earlier: &Appearance<'_>) -> Succession {
        let Run { first_ms, last_ms, start_ms, .. } = self.run;
        let end_ms = earlier.run.last_ms;
        let differs = |name: &str| self.source.get(name) != earlier.source.get(name);
        let has_id = !self.source.get(ID_LABEL).is_empty();
        let started_before = start_ms.is_some_and(|ms| ms < end_ms) && start_ms != earlier.run.start_ms;
        // The scopes of one process are exported one after another.
        let is_same_export = differs(SCOPE_NAME) && first_ms - end_ms < SIMULTANEOUS_MS;
        let is_same_process = has_id && start_ms.is_some() && start_ms == earlier.run.start_ms;
        let is_elsewhere = !is_same_process
            && SITE_LABELS.iter().any(|name| have_different_values([self.source, earlier.source], name));
        if first_ms <= end_ms
            || is_same_export
            || is_elsewhere
            || started_before && (!has_id || differs(PID_LABEL))
        {
            return Succession::Concurrent;
        }
        if has_id || self.has_instance && differs(VERSION_LABEL) {
            return Succession::Succeeds;
        }
        match earlier.run.due_ms() {
            Some(due_ms) if last_ms >= due_ms => Succession::Succeeds,
            Some(_) => Succession::Undecided,
            // Jobs send one point each. Joining them changes no increase.
            None if self.is_delta || start_ms.is_some() => Succession::Succeeds,
            None if differs(VERSION_LABEL) => Succession::Undecided,
            None => Succession::Concurrent,
        }
    }
}

/// Returns whether a label has several values. A missing one is no difference, because only some Collectors may add it.
pub(super) fn have_different_values<'a>(sources: impl IntoIterator<Item = &'a Labels>, name: &str) -> bool {
    !sources.into_iter().map(|source| source.get(name)).filter(|value| !value.is_empty()).all_equal()
}

/// Returns the runs of the series with the indexes `group`, sorted by time.
fn appearances<'a>(series: &[LeafSeries], group: &[usize], sources: &'a [Labels]) -> Vec<Appearance<'a>> {
    let mut all = Vec::with_capacity(group.len());
    for &index in group {
        let one = &series[index];
        let of_samples =
            (one.runs.is_empty() && !one.times.is_empty()).then(|| Run::over(one.times.iter().copied()));
        all.extend(one.runs.iter().copied().chain(of_samples).map(|run| Appearance {
            run,
            series: index,
            stream: one.stream,
            is_delta: one.delta,
            has_instance: !one.labels.get(INSTANCE).is_empty(),
            source: &sources[one.source as usize],
        }));
    }
    all.sort_by_key(|appearance| (appearance.run, appearance.stream));
    all
}

/// Returns whether two streams of a group report at the same time.
pub(super) fn overlap(series: &[LeafSeries], group: &[usize], sources: &[Labels]) -> bool {
    let all = appearances(series, group, sources);
    all.windows(2).any(|pair| pair[0].stream != pair[1].stream && pair[1].run.first_ms <= pair[0].run.last_ms)
}
