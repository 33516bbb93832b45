//! Collects scalar samples (gauge and sum points) in columnar form, without materializing points.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use super::pin_rows::Gather;
use super::{ScanBudget, ScanError, SeriesPoints};
use crate::column::FormatError;
use crate::column::canonical::{dedup_rows, point_supersedes};
use crate::memtable::{Head, HeadFilter};
use crate::model::Series;
use crate::page::{Number, OpenPage, PageSamples, PointFilter, ScalarSamples, SlotRanges};

/// Samples of one gauge or sum series as parallel slices, sorted and deduplicated by time, without exemplars.
#[derive(Clone, Copy, Debug)]
pub struct ScalarSeries<'a> {
    pub series: &'a Arc<Series>,
    /// Sample timestamps in nanoseconds since the Unix epoch.
    pub times_unix_nano: &'a [u64],
    /// Start of each sample's aggregation interval; 0 if unset.
    pub start_times_unix_nano: &'a [u64],
    pub flags: &'a [u32],
    pub values: &'a [Number],
}

impl<'a> ScalarSeries<'a> {
    fn new(series: &'a Arc<Series>, numbers: &'a ScalarSamples, rows: Range<usize>) -> Self {
        ScalarSeries {
            series,
            times_unix_nano: &numbers.times[rows.clone()],
            start_times_unix_nano: &numbers.start_times[rows.clone()],
            flags: &numbers.flags[rows.clone()],
            values: &numbers.values[rows],
        }
    }

    /// Converts the points of a gauge or sum to columnar form and passes them to `visit`.
    pub(super) fn visit_points<T>(points: &SeriesPoints, visit: impl FnOnce(ScalarSeries<'_>) -> T) -> T {
        let points_of = &points.points;
        let numbers = ScalarSamples {
            times: points_of.iter().map(|point| point.time_unix_nano).collect(),
            start_times: points_of.iter().map(|point| point.start_time_unix_nano).collect(),
            flags: points_of.iter().map(|point| point.flags).collect(),
            values: points_of.iter().map(|point| Number::of(&point.value).unwrap_or(Number::None)).collect(),
        };
        visit(ScalarSeries::new(&points.series, &numbers, 0..points_of.len()))
    }
}

/// Consecutive rows of one page that belong to the same series.
struct Run {
    slot: u32,
    page: u32,
    rows: Range<u32>,
}

impl Run {
    fn rows(&self) -> Range<usize> {
        self.rows.start as usize..self.rows.end as usize
    }
}

/// The scalar samples collected by a scan: decoded page columns, and the row ranges of each series.
#[derive(Default)]
pub(super) struct ScalarSampleSet {
    pages: Vec<ScalarSamples>,
    runs: Vec<Run>,
    /// For each selected series, whether the scan has found at least one sample.
    seen: Vec<bool>,
    count: usize,
    grown: usize,
}

impl Gather for ScalarSampleSet {
    fn add_page(
        &mut self,
        page: &OpenPage<'_>,
        placed: Option<&SlotRanges>,
        filter: &PointFilter<'_>,
    ) -> Result<(), FormatError> {
        let PageSamples { slots, samples: numbers } = page.scalar_samples(placed, filter)?;
        let mut end = 0;
        let runs = slots.chunk_by(|a, b| a == b).map(|run| {
            end += run.len();
            (run[0], end)
        });
        self.add(runs, numbers);
        Ok(())
    }

    fn add_head(
        &mut self,
        head: &Head,
        slots: &[(u32, u32)],
        filter: &HeadFilter,
        points_max: usize,
    ) -> Result<(usize, usize), FormatError> {
        let (ends, samples) = head.read_scalars(slots.iter().map(|(entry, _)| *entry), filter, points_max);
        let counts = (ends.len(), samples.times.len());
        self.add(slots.iter().map(|(_, slot)| *slot).zip(ends), samples);
        Ok(counts)
    }

    fn series_count(&self) -> usize {
        self.count
    }

    fn take_grown(&mut self) -> usize {
        std::mem::take(&mut self.grown)
    }
}

impl ScalarSampleSet {
    fn add(&mut self, runs: impl Iterator<Item = (u32, usize)>, samples: ScalarSamples) {
        let (page, mut start) = (self.pages.len() as u32, 0);
        for (slot, end) in runs {
            let rows = std::mem::replace(&mut start, end as u32)..end as u32;
            if rows.is_empty() {
                continue;
            }
            self.runs.push(Run { slot, page, rows });
            self.grown += 2 * size_of::<Run>();
            let slot = slot as usize;
            if self.seen.len() <= slot {
                self.seen.resize(slot + 1, false);
            }
            self.count += usize::from(!std::mem::replace(&mut self.seen[slot], true));
        }
        if !samples.times.is_empty() {
            self.grown += samples.times.capacity() * ScalarSamples::POINT_BYTES;
            self.pages.push(samples);
        }
    }

    /// Visits the merged samples of each series. `series` lists the scan's series in the order of their
    /// selection.
    pub(super) fn each_series(
        mut self,
        series: &[Arc<Series>],
        budget: &ScanBudget,
        visit: &mut dyn FnMut(ScalarSeries<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ScanError> {
        let (pages, mut merged) = (&self.pages, ScalarSamples::default());
        self.runs.sort_by_key(|run| run.slot);
        for runs in self.runs.chunk_by_mut(|a, b| a.slot == b.slot) {
            budget.check()?;
            let series = &series[runs[0].slot as usize];
            let found = match runs {
                [run] if is_ascending(&pages[run.page as usize].times[run.rows()]) => {
                    ScalarSeries::new(series, &pages[run.page as usize], run.rows())
                }
                runs => {
                    merge(pages, runs, &mut merged);
                    ScalarSeries::new(series, &merged, 0..merged.times.len())
                }
            };
            if visit(found).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

fn is_ascending(times: &[u64]) -> bool {
    times.is_sorted_by(|a, b| a < b)
}

/// Merges one series' samples from several page ranges (`runs`) into `merged`, sorted and deduplicated by
/// time.
fn merge(pages: &[ScalarSamples], runs: &mut [Run], merged: &mut ScalarSamples) {
    runs.sort_by_key(|run| pages[run.page as usize].times[run.rows.start as usize]);
    merged.clear();
    runs.iter().for_each(|run| merged.extend(&pages[run.page as usize], run.rows()));
    if is_ascending(&merged.times) {
        return;
    }
    let all = &*merged;
    let mut rows: Vec<usize> = (0..all.times.len()).collect();
    rows.sort_by_key(|row| all.times[*row]);
    dedup_rows(
        &mut rows,
        |row| all.times[*row],
        |new, held| {
            let [new, held] = [*new, *held].map(|row| all.point(row));
            new != held && point_supersedes(&new, &held)
        },
    );
    *merged = all.gather(&rows);
}
