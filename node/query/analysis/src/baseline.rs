//! Selects the default baseline of a window: the hour before it, or the hour before an incident that lasts into it.
//!
//! The time before the window is divided into slices, which are numbered backwards from 0. A slice that belongs to the same
//! incident looks like the window, so the incident began after the latest slice against which the window is anomalous.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::diagnosis::{EvidenceKind, Observation, rank_services};

const SLICE_NANOS: u64 = 15 * 60_000_000_000;
/// The slices of the hour before the window.
pub const LAST_HOUR: Range<usize> = 0..4;
/// The slices that are always compared with the window. The last two begin 2 and 6 hours before it; reading all slices
/// between would multiply the cost for a healthy window.
const PROBES: [usize; 6] = [0, 1, 2, 3, 7, 23];

/// If an incident began within this many slices, the hour before it may have another one.
const RELAPSE_SLICES_MAX: usize = 4;

/// A change: its service, kind and subject.
type Change = (String, EvidenceKind, String);

/// The number of a slice that must be observed before the selection can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingSlice(pub usize);

/// The observed slices before a window.
#[derive(Debug, Default)]
pub struct History(BTreeMap<usize, Observation>);

impl History {
    /// Returns the time range of `slices`, in Unix nanoseconds.
    pub fn time(window_start_unix_nano: u64, slices: &Range<usize>) -> Range<u64> {
        let before = |slices: usize| window_start_unix_nano.saturating_sub(slices as u64 * SLICE_NANOS);
        before(slices.end)..before(slices.start)
    }

    /// Adds the observation of a slice.
    pub fn insert(&mut self, slice: usize, observation: Observation) {
        self.0.insert(slice, observation);
    }

    /// Combines the observations of `slices`. Fails if one is missing.
    pub fn combine(&self, slices: impl IntoIterator<Item = usize>) -> Result<Observation, MissingSlice> {
        let mut total = Observation { lacks_logs: true, ..Observation::default() };
        for slice in slices {
            total.add(self.get(slice)?.clone());
        }
        Ok(total)
    }

    /// Combines the observed slices from the start of `baseline` to the window, unless the baseline has them all.
    pub fn since(&self, baseline: &Range<usize>) -> Option<Observation> {
        let observed = self.0.range(..baseline.end).map(|(slice, _)| *slice);
        (baseline.start > 0).then(|| self.combine(observed).expect("the slices have been observed"))
    }

    /// Returns the slices of the baseline of `window`. If it fails, the caller inserts the missing slice and calls it again.
    /// The slices of [`LAST_HOUR`] are requested first.
    pub fn select_baseline(&self, window: &Observation) -> Result<Range<usize>, MissingSlice> {
        PROBES.iter().try_for_each(|slice| self.get(*slice).map(drop))?;
        let recent = anomalies(window, &self.combine(LAST_HOUR)?);
        for (slice, mut onset) in self.find_onsets(window)?.into_iter().rev() {
            // The incident may have begun within the slice.
            let earlier = self.combine(slice + 1..slice + LAST_HOUR.len())?;
            let has_begun = !changes(self.get(slice)?, &earlier, false).is_disjoint(&onset);
            let first = slice + usize::from(has_begun);
            let mut hour = first..first + LAST_HOUR.len();

            // One slice can be quiet by chance. But the hour can also have an earlier incident, which hides a relapse.
            let mut found = anomalies(window, &self.combine(hour.clone())?);
            if found.is_disjoint(&onset) && slice < RELAPSE_SLICES_MAX {
                onset.retain(|(_, kind, _)| !kind.is_silence());
                let is_affected = anomalies(window, self.get(hour.end)?).is_disjoint(&onset);
                let first = hour.end + usize::from(is_affected);
                hour = first..first + LAST_HOUR.len();
                if hour.clone().any(|slice| self.get(slice).is_ok_and(Observation::is_empty)) {
                    continue;
                }
                found = anomalies(window, &self.combine(hour.clone())?);
            }

            // A job shows by its earlier pause.
            if onset.iter().any(|change| change.1.is_silence() && found.contains(change)) {
                self.get(slice + PROBES[PROBES.len() - 1])?;
            }

            // An earlier baseline must not hide what the last hour reveals.
            let is_kept = |(service, ..): &Change| found.iter().any(|(other, ..)| other == service);
            onset.retain(|change| found.contains(change) && !self.may_be_finished_job(change, slice, &hour));
            if !onset.is_empty()
                && recent.iter().all(is_kept)
                && self.has_lasted(onset, slice, &self.combine(hour.clone())?)?
            {
                return Ok(hour);
            }
        }
        Ok(LAST_HOUR)
    }

    /// Returns whether a change is the silence of something that was also silent before `hour`, or that has been silent for
    /// longer than it was observed.
    fn may_be_finished_job(&self, change: &Change, onset_slice: usize, hour: &Range<usize>) -> bool {
        let (service, kind, subject) = change;
        let observed =
            |slices: Range<usize>| self.0.range(slices).map(|(_, of)| of).filter(|of| !of.is_empty());
        let is_intermittent =
            observed(hour.end..usize::MAX).any(|of| !of.has_activity(service, *kind, subject));
        let is_brief = observed(hour.clone()).count() < onset_slice.min(LAST_HOUR.len());
        (kind.is_silence() && is_intermittent) || (*kind == EvidenceKind::MissingRequests && is_brief)
    }

    /// Returns whether any of the `anomalies`, which began in `onset_slice` or in the slice after it, is in every later
    /// observed slice. Otherwise a quiet hour could turn a daily cycle, or the usual bursts, into an incident.
    fn has_lasted(
        &self,
        mut anomalies: BTreeSet<Change>,
        onset_slice: usize,
        baseline: &Observation,
    ) -> Result<bool, MissingSlice> {
        (onset_slice.saturating_sub(2)..onset_slice).try_for_each(|slice| self.get(slice).map(drop))?;
        for (_, slice) in self.0.range(..onset_slice.saturating_sub(1)) {
            anomalies = &anomalies & &changes(slice, baseline, false);
        }
        Ok(!anomalies.is_empty())
    }

    /// Returns each slice that reveals anomalies of `window` that no later slice does, with these anomalies.
    fn find_onsets(&self, window: &Observation) -> Result<Vec<(usize, BTreeSet<Change>)>, MissingSlice> {
        let mut onsets = Vec::new();
        let mut known = BTreeSet::new();
        let mut unexamined = 0;
        for probe in PROBES {
            let reveals = |slice| self.get(slice).map(|slice| &anomalies(window, slice) - &known);
            // The probe may also precede all data, and the onset lie between. After an outage, empty slices follow it.
            let has_later_data = unexamined == 0 || !self.get(unexamined - 1)?.is_empty();
            let is_before_onset =
                |slice| Ok((has_later_data && self.get(slice)?.is_empty()) || !reveals(slice)?.is_empty());
            let mut slice = probe;
            if is_before_onset(probe)? {
                while unexamined < slice {
                    let middle = unexamined.midpoint(slice);
                    if is_before_onset(middle)? { slice = middle } else { unexamined = middle + 1 }
                }
            }
            let found = reveals(slice)?;
            known.extend(found.clone());
            onsets.extend((!found.is_empty()).then_some((slice, found)));
            unexamined = probe + 1;
        }
        Ok(onsets)
    }

    fn get(&self, slice: usize) -> Result<&Observation, MissingSlice> {
        self.0.get(&slice).ok_or(MissingSlice(slice))
    }
}

fn anomalies(window: &Observation, baseline: &Observation) -> BTreeSet<Change> {
    changes(window, baseline, true)
}

fn changes(window: &Observation, baseline: &Observation, only_anomalies: bool) -> BTreeSet<Change> {
    let mut changes = BTreeSet::new();
    // Against no data, every error log would be a change.
    for suspect in rank_services(window, baseline, None).into_iter().filter(|_| !baseline.is_empty()) {
        // Depending on the baseline, one slowdown shows in a request or in its parts, so all slowdowns share a change.
        if suspect.evidence.iter().any(|of| of.is_anomaly && of.kind.is_latency()) {
            changes.insert((String::new(), EvidenceKind::RequestLatency, String::new()));
        }
        let evidence = suspect.evidence.into_iter().filter(|of| of.is_anomaly || !only_anomalies);
        changes.extend(evidence.map(|of| (suspect.service.clone(), of.kind, of.subject)));
    }
    changes
}
