//! Clears the anomalies that belong to a daily schedule, such as the end of a nightly job.

use std::ops::Range;

use super::{EvidenceKind, MINUTE_NANOS, Observation, Suspect, rank_services, sort};

const DAY_NANOS: u64 = 24 * 60 * MINUTE_NANOS;
/// A job may end this much earlier than on the previous day.
const JITTER_NANOS: u64 = 30 * MINUTE_NANOS;
/// A daily change becomes an anomaly if it is twice as large as on the previous day.
const SCORE_TOLERANCE: f64 = 1.0;

/// The periods of a diagnosis, a day earlier.
#[derive(Debug)]
pub struct PreviousDay {
    pub window: Observation,
    pub baseline: Observation,
    /// The window, delayed by the time by which the end of a job can vary.
    pub later: Observation,
}

impl PreviousDay {
    /// Returns the time ranges of the fields in Unix nanoseconds, in their order.
    pub fn times(window: &Range<u64>, baseline: &Range<u64>) -> [Range<u64>; 3] {
        let before =
            |time: &Range<u64>, nanos| time.start.saturating_sub(nanos)..time.end.saturating_sub(nanos);
        [before(window, DAY_NANOS), before(baseline, DAY_NANOS), before(window, DAY_NANOS - JITTER_NANOS)]
    }

    /// Marks the anomalies of `suspects` that this day had too as daily, and ranks the suspects again. Failed spans are
    /// never daily: two outages at the same time of day are still outages.
    pub fn excuse(&self, suspects: &mut [Suspect]) {
        let previous = rank_services(&self.window, &self.baseline, None);
        for Suspect { service, evidence, .. } in suspects.iter_mut() {
            let of_service = previous.iter().filter(|other| other.service == *service);
            let earlier = Vec::from_iter(of_service.flat_map(|other| &other.evidence));
            for change in evidence.iter_mut().filter(|of| of.is_anomaly && of.kind != EvidenceKind::Failures)
            {
                let had_change = earlier.iter().any(|other| {
                    (other.kind, &other.subject) == (change.kind, &change.subject)
                        && other.score >= change.score - SCORE_TOLERANCE
                });
                let has_activity = |of: &Observation| of.has_activity(service, change.kind, &change.subject);
                let had_ended =
                    change.kind.is_silence() && has_activity(&self.baseline) && !has_activity(&self.later);
                change.is_daily = had_change || had_ended;
                change.is_anomaly = !change.is_daily;
            }
        }
        sort(suspects);
    }
}
