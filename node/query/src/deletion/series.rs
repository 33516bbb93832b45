//! Finds how a deletion of metrics differs from the raw points that its selector returns: by other series of the same
//! histograms and summaries, by `target_info`, and by rollups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use oteld_columnar::model::tombstone::Deletion;
use oteld_columnar::model::{Metric, Resolution, Series, Tenant, Window};
use oteld_columnar::scan::{PointProjection, ScanScope, SelectSeries, SeriesListing};
use oteld_promql::copies::CopySelection;
use oteld_promql::rollup::{Day, rollup_tenant};
use oteld_promql::selection::SeriesSelection;
use oteld_promql::translate::TARGET_INFO;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

/// The search for unmatched names ends when it has found so many.
const NAMES_MAX: usize = 8;

fn selection(context: &LeafContext<'_>, deletion: &Deletion) -> Result<SeriesSelection, QueryError> {
    SeriesSelection::parse(&deletion.query, &deletion.promoted_attributes, context.limits)
}

/// A request for the [`UnmatchedNames`] of a deletion of metrics, in its raw points and its rollups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UnmatchedNamesRequest(pub Deletion);

/// Some of the series names for which a deletion and a query with its selector disagree. It is empty only if there is none.
/// A histogram or summary is one stored series with three names, and can only be deleted whole. A derived `target_info` is
/// not stored at all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UnmatchedNames(pub BTreeSet<String>);

impl Merge for UnmatchedNames {
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
        while self.0.len() > NAMES_MAX {
            self.0.pop_last();
        }
    }
}

struct NameListing<'a> {
    selection: &'a SeriesSelection,
    names: BTreeSet<String>,
}

impl SeriesListing for NameListing<'_> {
    fn needs_metric(&self, metric: &Metric) -> bool {
        self.selection.unmatched_names(metric).iter().any(|name| !self.names.contains(name))
    }

    fn add(&mut self, series: &Series) -> ControlFlow<()> {
        self.names.extend(self.selection.unmatched_names(&series.metric));
        if self.names.len() < NAMES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }
}

pub(crate) fn unmatched_names(
    context: &LeafContext<'_>,
    UnmatchedNamesRequest(deletion): &UnmatchedNamesRequest,
) -> Result<UnmatchedNames, QueryError> {
    let selection = &selection(context, deletion)?;
    if selection.asks_for_target_info(context, &context.scope(&deletion.extent()))? {
        return Ok(UnmatchedNames([TARGET_INFO.to_owned()].into()));
    }
    if !selection.restricts_names() {
        return Ok(UnmatchedNames::default());
    }
    let mut listing = NameListing { selection, names: BTreeSet::new() };
    for (tenant, time_unix_nano) in deletion.scopes(deletion.extent()) {
        let scope = &ScanScope { tenant: Tenant::new(&tenant), ..context.scope(&time_unix_nano) };
        context.scan.list_series(scope, context.budget, &mut selection.selector(|_| true), &mut listing)?;
    }
    Ok(UnmatchedNames(listing.names))
}

/// A request for the [`RollupDays`] of the series that a deletion selects, within its `time_unix_nano`, which must consist of
/// whole days.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RollupDaysRequest(pub Deletion);

/// The number of stored series that have a rollup, by day and resolution. A series counts twice for a day on which the number
/// of shards changed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RollupDays(BTreeMap<(Day, Resolution), u64>);

impl RollupDays {
    /// Returns the days that have a rollup at any resolution.
    pub fn days(&self) -> BTreeSet<Day> {
        self.0.keys().map(|(day, _)| *day).collect()
    }

    /// Returns the greatest number of series of one day.
    pub fn series_max(&self) -> u64 {
        self.0.values().copied().max().unwrap_or(0)
    }
}

impl Merge for RollupDays {
    fn merge(&mut self, other: Self) {
        for (key, series) in other.0 {
            *self.0.entry(key).or_default() += series;
        }
    }
}

pub(crate) fn rollup_days(
    context: &LeafContext<'_>,
    RollupDaysRequest(deletion): &RollupDaysRequest,
) -> Result<RollupDays, QueryError> {
    match CopySelection::of_deletion(deletion) {
        Some(copies) => count_rollups(context, deletion, &mut &copies),
        None => count_rollups(context, deletion, &mut selection(context, deletion)?.selector(|_| true)),
    }
}

fn count_rollups(
    context: &LeafContext<'_>,
    deletion: &Deletion,
    select: &mut dyn SelectSeries,
) -> Result<RollupDays, QueryError> {
    let mut counts = RollupDays::default();
    for resolution in Resolution::ALL {
        let tenant = rollup_tenant(&context.tenant, resolution);
        let scope = &ScanScope { tenant, ..context.scope(&deletion.time_unix_nano) };
        context.scan.samples(scope, context.budget, PointProjection::Count, select, &mut |blocks| {
            // A day can also have superseded blocks.
            let times = &blocks.times_unix_nano[blocks.rows()];
            for day in BTreeSet::from_iter(times.iter().map(|time| Day::of(Window::of(*time)))) {
                *counts.0.entry((day, resolution)).or_default() += 1;
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(counts)
}
