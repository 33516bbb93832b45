//! Collects the points of a scan in columnar form, and merges those of each series.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use oteld_columnar::column::canonical::{dedup_points, point_supersedes};
use oteld_columnar::model::{MetricKind, Series};
use oteld_columnar::page::Samples;
use oteld_columnar::scan::{ScanBudget, ScanError, SeriesSamples};
use oteld_env::cancellation_point;

/// Consecutive rows of one chunk that belong to the same series, sorted by time.
struct Run {
    slot: u32,
    chunk: u32,
    rows: Range<u32>,
    first_unix_nano: u64,
    /// Whether the times increase strictly.
    is_ascending: bool,
}

impl Run {
    fn rows(&self) -> Range<usize> {
        self.rows.start as usize..self.rows.end as usize
    }

    fn times<'a>(&self, chunks: &'a [Samples]) -> &'a [u64] {
        &chunks[self.chunk as usize].times[self.rows()]
    }
}

/// The points of one pass: the columns read from pages and heads, and the rows of each series in them.
#[derive(Default)]
pub(super) struct SampleSet {
    chunks: Vec<Samples>,
    runs: Vec<Run>,
    /// Whether each slot has a point, and the number of slots that do.
    has_points: Vec<bool>,
    series_count: usize,
    /// The deleted time ranges of the slots that have any.
    deleted: BTreeMap<u32, Vec<Range<u64>>>,
}

impl SampleSet {
    /// Adds a chunk. `ends` has the slot of each run and where it ends. Returns the memory growth in bytes.
    pub(super) fn add(&mut self, ends: impl IntoIterator<Item = (u32, usize)>, samples: Samples) -> usize {
        if samples.times.is_empty() {
            return 0;
        }
        let chunk = self.chunks.len() as u32;
        let mut start = 0;
        let mut bytes = samples.memory_bytes();
        for (slot, end) in ends {
            let rows = std::mem::replace(&mut start, end as u32)..end as u32;
            if rows.is_empty() {
                continue;
            }
            let times = &samples.times[rows.start as usize..end];
            let is_ascending = times.iter().zip(&times[1..]).fold(true, |all, (a, b)| all & (a < b));
            self.runs.push(Run { slot, chunk, rows, first_unix_nano: times[0], is_ascending });
            bytes += 2 * size_of::<Run>();
            let slot = slot as usize;
            if self.has_points.len() <= slot {
                self.has_points.resize(slot + 1, false);
            }
            self.series_count += usize::from(!std::mem::replace(&mut self.has_points[slot], true));
        }
        self.chunks.push(samples);
        bytes + 2 * size_of::<Samples>()
    }

    /// Hides the points of a series in a range of Unix nanoseconds.
    pub(super) fn delete(&mut self, slot: u32, time_unix_nano: Range<u64>) {
        self.deleted.entry(slot).or_default().push(time_unix_nano);
    }

    /// Returns the number of series with at least one point.
    pub(super) fn series_count(&self) -> usize {
        self.series_count
    }

    fn sort_runs(&mut self) {
        self.runs.sort_by_key(|run| (run.slot, run.first_unix_nano));
    }

    /// Returns whether a series has different histograms, start times or flags at one timestamp. The fields outside the
    /// projection could then decide which point wins.
    pub(super) fn has_conflicting_histograms(&mut self) -> bool {
        if self.chunks.iter().all(|chunk| chunk.values.histograms.counts.is_empty()) {
            return false;
        }
        self.sort_runs();
        let chunks = &self.chunks;
        self.runs.chunk_by(|a, b| a.slot == b.slot).filter(|runs| !is_ascending(chunks, runs)).any(|runs| {
            let rows = runs.iter().flat_map(|run| run.rows().map(|row| (&chunks[run.chunk as usize], row)));
            let mut rows: Vec<(&Samples, usize)> = rows.collect();
            rows.sort_by_key(|(chunk, row)| chunk.times[*row]);
            rows.windows(2).any(|pair| {
                let [(a, first), (b, second)] = [pair[0], pair[1]];
                a.times[first] == b.times[second] && {
                    let a = a.point(first);
                    let b = b.point(second);
                    point_supersedes(&a, &b) || point_supersedes(&b, &a)
                }
            })
        })
    }

    /// Visits the merged points of each series. `series` is indexed by slot.
    pub(super) fn each_series(
        mut self,
        series: &[Arc<Series>],
        budget: &ScanBudget,
        visit: &mut dyn FnMut(SeriesSamples<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ScanError> {
        self.sort_runs();
        let chunks = &mut self.chunks;
        let mut merged = Samples::default();
        let mut memory = budget.reservation();
        for runs in self.runs.chunk_by(|a, b| a.slot == b.slot) {
            cancellation_point();
            let series = &series[runs[0].slot as usize];
            let is_ascending = is_ascending(chunks, runs);
            let deleted = self.deleted.get(&runs[0].slot);
            let found = match runs {
                [run] if is_ascending && deleted.is_none() => {
                    SeriesSamples::new(series, &chunks[run.chunk as usize], run.rows())
                }
                runs => {
                    merged.clear();
                    runs.iter().for_each(|run| merged.append(&mut chunks[run.chunk as usize], run.rows()));
                    memory.resize(memory.bytes().max(merged.memory_bytes()))?;
                    if !is_ascending {
                        merged = sort_and_deduplicate(merged, series.metric.kind);
                    }
                    if let Some(deleted) = deleted {
                        let is_live =
                            |row: &usize| !deleted.iter().any(|of| of.contains(&merged.times[*row]));
                        let rows = Vec::from_iter((0..merged.len()).filter(is_live));
                        merged = take_rows(merged, &rows);
                    }
                    SeriesSamples::new(series, &merged, 0..merged.len())
                }
            };
            if !found.rows().is_empty() && visit(found).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Returns whether the concatenated times of `runs` increase strictly.
fn is_ascending(chunks: &[Samples], runs: &[Run]) -> bool {
    runs.iter().all(|run| run.is_ascending)
        && runs.windows(2).all(|pair| pair[0].times(chunks).last() < Some(&pair[1].first_unix_nano))
}

fn sort_and_deduplicate(all: Samples, kind: MetricKind) -> Samples {
    let mut rows: Vec<usize> = (0..all.len()).collect();
    dedup_points(&mut rows, kind, |row| all.times[*row], |row| Cow::Owned(all.point(*row)));
    take_rows(all, &rows)
}

fn take_rows(mut all: Samples, rows: &[usize]) -> Samples {
    let mut kept = Samples::with_capacity(rows.len());
    for run in rows.chunk_by(|a, b| a + 1 == *b) {
        kept.append(&mut all, run[0]..run[0] + run.len());
    }
    kept
}
