//! The contradictions in a sender's points, and the warnings that report them.

use oteld_columnar::scan::SeriesSamples;
use oteld_env::cancellation_point;

use super::is_cumulative_counter;
use super::neighbours::{Step, steps};
use crate::LeafSeries;

/// A counter is suspect if it decreases without a restart this often within [`DECREASES_STEPS`] steps.
const DECREASES_MIN: usize = 3;
const DECREASES_STEPS: usize = 12;

/// It is also suspect if it drops by this factor, and is back within this many points.
const REBOUND_RATIO_MIN: f64 = 5.0;
const REBOUND_POINTS_MAX: usize = 2;

/// A situation that the points do not explain. The result has the reading that adds the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Doubt {
    /// The first value of a counter is too large for the time since its start.
    FirstValue,
    /// A counter that its writer's previous export lacked appears with a value that is too large for one interval.
    OldTotal,
    /// A counter has a new start time, but its value continues.
    ContinuedValue,
    /// A counter restarts with a value that is too large for the time since its start. As in Prometheus, only the values count.
    LargeReset,
    /// The start time of a counter varies without a restart.
    VaryingStart,
    /// A counter keeps decreasing without a new start time.
    MixedWriters,
    /// A sender has appeared before another one missed a point. It may be a restart or a second replica.
    MayHaveEnded,
    /// Streams with one instance id take turns, and their start times do not confirm that they are one sender.
    VaryingResource,
    /// The intervals of deltas that arrived with different resources overlap. All of them count.
    OverlappingDeltas,
    /// Streams without an instance id have one metric with one start time. Counters are merged if their values agree.
    SharedStart,
    /// The deltas of an up-down counter do not tell its level.
    UnknownLevel,
}

impl Doubt {
    /// Returns whether this changes the result of a selector, given whether the query treats it as a counter.
    pub(crate) fn affects(self, is_counter: bool) -> bool {
        match self {
            Doubt::FirstValue
            | Doubt::OldTotal
            | Doubt::ContinuedValue
            | Doubt::LargeReset
            | Doubt::MixedWriters => is_counter,
            Doubt::MayHaveEnded | Doubt::UnknownLevel => !is_counter,
            Doubt::VaryingStart | Doubt::VaryingResource | Doubt::OverlappingDeltas | Doubt::SharedStart => {
                true
            }
        }
    }

    /// Returns the warning for a series with the given metric name.
    pub(crate) fn warning(self, name: &str) -> String {
        const REMEDY: &str = "if several processes send it, give each its own `service.instance.id`";
        match self {
            Doubt::FirstValue => format!(
                "the first value of the counter {name:?} is too large for the time since its start, so it does not \
                 count as an increase: its sender probably reports the total of another program"
            ),
            Doubt::OldTotal => format!(
                "the counter {name:?} appears with a value that is too large for one export interval, so it does not \
                 count as a sudden increase: its earlier points were probably filtered out or rejected"
            ),
            Doubt::ContinuedValue => format!(
                "the counter {name:?} has a new start time although its value continues, so that does not count as a \
                 reset: its sender probably reports the total of another program, and has restarted"
            ),
            Doubt::LargeReset => format!(
                "the counter {name:?} restarts with a value that is too large for the time since its start, so its \
                 rates can be too high: {REMEDY}"
            ),
            Doubt::VaryingStart => format!(
                "the start time of the counter {name:?} varies without a restart, so its rates can be wrong: {REMEDY}"
            ),
            Doubt::OverlappingDeltas => format!(
                "the deltas of {name:?} arrive with one `service.instance.id` but varying resources, and their \
                 intervals overlap, so events can count twice: make all Collectors add the same attributes"
            ),
            Doubt::MixedWriters => format!(
                "the counter {name:?} keeps decreasing without a new start time, so its rates are wrong: {REMEDY}"
            ),
            Doubt::MayHaveEnded => format!(
                "{name:?} has a new sender, and the previous one counts too until it misses a point: set \
                 `service.instance.id` to tell a restart from a second replica"
            ),
            Doubt::SharedStart => format!(
                "{name:?} has the same start time in several resources, which may be one process or several: set \
                 `service.instance.id`, or make all Collectors add the same attributes"
            ),
            Doubt::UnknownLevel => format!(
                "{name:?} is an up-down counter that is sent as deltas, so its value is only the change since an even \
                 hour in UTC: send it with cumulative temporality"
            ),
            Doubt::VaryingResource => format!(
                "{name:?} arrives with one `service.instance.id` but varying resources or scopes, and counts as one \
                 series: {REMEDY}; otherwise, make all Collectors add the same attributes"
            ),
        }
    }
}

/// Returns the warning for two metrics of one process whose names have the same translation.
pub(super) fn shared_name_warning(one: &str, other: &str) -> String {
    format!(
        "one process sends both {:?} and {:?}, which have the same name in PromQL, so a sum includes both: rename or drop \
         one, or select it by its labels",
        one.min(other),
        one.max(other)
    )
}

/// Returns whether a cumulative counter keeps decreasing without a new start time. Its writers then have equal start times,
/// or none. `samples` were extracted from `points`.
#[inline]
pub(crate) fn keeps_decreasing(points: &SeriesSamples<'_>, samples: &LeafSeries) -> bool {
    let kind = points.series.metric.kind;
    let values = &samples.values;
    let decreases =
        || values.iter().zip(&values[1..]).fold(false, |any, (before, value)| any | (value < before));
    if !(is_cumulative_counter(kind) && decreases()) {
        return false;
    }
    let is_unexplained = |step: &Step| step.decreases() && !step.claims_restart();
    let mut recent = RecentSteps::default();
    let mut last_drop: Option<Step> = None;
    for step in steps(points, points.rows()) {
        cancellation_point();
        // A counter that was reset does not return to a much higher total at once.
        let rebounds = last_drop.is_some_and(|drop| {
            step.to.row <= drop.to.row + REBOUND_POINTS_MAX
                && step.to.count >= drop.from.count
                && drop.from.count > REBOUND_RATIO_MIN * (drop.to.count + 1.0)
        });
        // An unchanged start time says that there was no reset at all.
        let decreases_min = DECREASES_MIN - usize::from(step.to.start_ms.is_some());
        if rebounds || recent.push(is_unexplained(&step)) >= decreases_min && is_unexplained(&step) {
            return true;
        }
        last_drop = Some(step).filter(is_unexplained).or(last_drop);
    }
    false
}

/// Same as [`keeps_decreasing`] for the samples of a counter that were read from rollups.
pub(crate) fn rollup_keeps_decreasing(samples: &LeafSeries) -> bool {
    let LeafSeries { times, values, births, omitted, .. } = samples;
    let is_unexplained = |at: usize| {
        let next_birth = || births.get(births.partition_point(|birth_ms| *birth_ms <= times[at - 1]));
        values[at] < values[at - 1] && next_birth().is_none_or(|birth_ms| *birth_ms >= times[at])
    };
    let hides_decreases = |resets: usize, count: usize| {
        resets >= DECREASES_MIN && resets * DECREASES_STEPS >= count * DECREASES_MIN
    };
    // The samples that a summary stands for lie between the decreases around it.
    let omitted_before = |at: usize| {
        let found = omitted.binary_search_by_key(&times[at], |omitted| omitted.before_ms);
        found.map_or(0, |index| DECREASES_STEPS.min(omitted[index].count as usize))
    };
    let steps = (1..values.len())
        .flat_map(|at| std::iter::repeat_n(false, omitted_before(at)).chain([is_unexplained(at)]));
    omitted.iter().any(|omitted| hides_decreases(omitted.hidden_resets as usize, omitted.count as usize))
        || (1..values.len()).any(is_unexplained) && are_frequent(steps)
}

/// Returns whether some consecutive steps have so many of the marked ones that they are no isolated events.
pub(super) fn are_frequent(mut steps: impl Iterator<Item = bool>) -> bool {
    let mut recent = RecentSteps::default();
    steps.any(|is_marked| recent.push(is_marked) >= DECREASES_MIN)
}

/// One bit for each of the last [`DECREASES_STEPS`] steps.
#[derive(Default)]
struct RecentSteps(u32);

impl RecentSteps {
    /// Adds a step, and returns the number of marked ones.
    fn push(&mut self, is_marked: bool) -> usize {
        self.0 = (self.0 << 1 | u32::from(is_marked)) % (1 << DECREASES_STEPS);
        self.0.count_ones() as usize
    }
}
