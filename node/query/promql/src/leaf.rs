//! The storage node side of PromQL: selects series, translates them to the Prometheus data model and extracts
//! samples.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::{Metric, Resource, Scope, Series, Signal, Window};
use oteld_columnar::scan::{
    PointProjection, ScanBudget, ScanScope, SelectSeries, SeriesPredicate, SeriesSamples, select_ha_replicas,
};
use oteld_columnar::series::NameWords;
use oteld_query_foundation::footprint::grow;
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};

use super::families::{Families, Family};
use super::labels::{LabelView, Labels, METRIC_NAME, Matchers};
use super::merge::insert_marker;
use super::model::doubts::{Doubt, keeps_decreasing, rollup_keeps_decreasing};
use super::model::ha_counters;
use super::model::instants::millis;
use super::model::writers::Arrival;
use super::model::{Lane, each_lane, with_margin};
use super::promotion::Promotion;
use super::rollup::{self, Access, Histories, History, RollupSpan};
use super::samples::{PART_LABELS, Parts};
use super::series_labels::{LabelReader, ResourceCache, SeriesLabels, StoredLabels, stream_of};
use super::streaming::{LabelHasher, PartialAggregate, StreamingAggregation};
use super::translate::{TARGET_INFO, source_labels};
use super::{
    Census, Evidence, LeafSeries, Newcomer, Run, SamplesBatch, SamplesReply, SamplesRequest, Selector,
    Windows, describe, samples, target_info,
};

/// Reads or aggregates the samples of each selector.
///
/// # Errors
/// [`QueryErrorKind::Limit`] if the series or sample limit is exceeded, and any scan error.
pub fn leaf(context: &LeafContext<'_>, request: &SamplesRequest) -> Result<SamplesReply, QueryError> {
    for selector in request.0.iter().filter(|selector| selector.inquiry.is_none()) {
        context.budget.profile().describe(|| describe::samples(selector));
    }
    reply(context, request, &mut SharedLabels::new(context))
}

/// Same as [`leaf`] for each request, but describes no plan.
pub fn batch(
    context: &LeafContext<'_>,
    SamplesBatch(requests): &SamplesBatch,
) -> Result<Vec<SamplesReply>, QueryError> {
    let mut shared = SharedLabels::new(context);
    requests.iter().map(|request| reply(context, request, &mut shared)).collect()
}

/// How resources become labels. Most selectors of a request read the same resources.
struct SharedLabels {
    promotion: Promotion,
    resources: ResourceCache,
}

impl SharedLabels {
    fn new(context: &LeafContext<'_>) -> Self {
        SharedLabels {
            promotion: Promotion::new(&context.limits.promoted_attributes),
            resources: ResourceCache::default(),
        }
    }
}

fn reply(
    context: &LeafContext<'_>,
    SamplesRequest(selectors): &SamplesRequest,
    shared: &mut SharedLabels,
) -> Result<SamplesReply, QueryError> {
    let mut state = ReplyState::default();
    let mut selected = Vec::new();
    let mut aggregates = Vec::new();
    let mut evidence = Evidence::default();
    for selector in selectors {
        if let Some(inquiry) = &selector.inquiry {
            evidence = inquiry.answer(context, selector.horizon_ms.map_or(u64::MAX, nanos_after))?;
            continue;
        }
        let (series, aggregate) = select(context, selector, shared, &mut state)?;
        selected.push(series);
        aggregates.extend(aggregate);
    }
    let ReplyState { warnings, sources, ended, censuses, newcomers, .. } = state;
    Ok(SamplesReply {
        selected,
        warnings,
        sources: sources.labels,
        aggregates,
        ended,
        censuses,
        newcomers,
        evidence,
    })
}

/// The parts of a reply that its selectors share.
#[derive(Default)]
struct ReplyState {
    used: Usage,
    sources: Sources,
    ended: Vec<(u64, i64)>,
    censuses: Vec<Census>,
    newcomers: BTreeSet<Newcomer>,
    warnings: BTreeSet<String>,
}

/// Running totals of the series and samples that a reply holds, for enforcing limits.
#[derive(Default)]
struct Usage {
    series: usize,
    samples: usize,
}

impl Usage {
    fn add(&mut self, context: &LeafContext<'_>, series: usize, samples: usize) -> Result<(), QueryError> {
        self.series += series;
        self.samples += samples;
        check_limit("series", self.series, context.limits.series_max)?;
        check_limit("samples", self.samples, context.limits.samples_max)
    }
}

/// Fails if `used` exceeds `limit`. `what` names the resource in the error message.
pub(crate) fn check_limit(what: &str, used: usize, limit: usize) -> Result<(), QueryError> {
    if used <= limit {
        return Ok(());
    }
    let setting = if what == "series" { "query.series_max" } else { "query.samples_max" };
    let remedy = format!("select fewer series or a shorter time range, or raise `{setting}`");
    Err(QueryError::new(
        QueryErrorKind::Limit,
        format!("the query reached its limit of {limit} {what}: {remedy}"),
    ))
}

/// Converts the time range `(start_ms, end_ms]` to Unix nanoseconds.
pub(crate) fn event_times(start_ms: i64, end_ms: i64) -> Range<u64> {
    nanos_after(start_ms)..nanos_after(end_ms)
}

/// Returns the first Unix nanosecond after a millisecond.
pub(crate) fn nanos_after(time_ms: i64) -> u64 {
    u64::try_from(time_ms.saturating_add(1)).unwrap_or(0).saturating_mul(1_000_000)
}

/// Builds the scan scope for the time range `(start_ms, end_ms]`.
pub fn scope(context: &LeafContext<'_>, start_ms: i64, end_ms: i64) -> ScanScope {
    context.scope(&event_times(start_ms, end_ms))
}

/// A resource and scope, with their index in the reply's `sources` table.
type Source = (Arc<Resource>, Arc<Scope>, u32);

/// The deduplicated table of resource and scope labels for a reply.
#[derive(Default)]
struct Sources {
    labels: Vec<Labels>,
    indexes: HashMap<Labels, u32>,
    /// Caches each (resource, scope) pair's index in the reply's label table, keyed by the addresses of the
    /// two `Arc`s. Each entry holds the `Arc`s to prevent reuse of the addresses.
    by_address: HashMap<(usize, usize), Source>,
}

impl Sources {
    fn intern(&mut self, series: &Series, budget: &ScanBudget) -> Result<u32, QueryError> {
        let address = (Arc::as_ptr(&series.resource) as usize, Arc::as_ptr(&series.scope) as usize);
        if let Some((_, _, slot)) = self.by_address.get(&address) {
            return Ok(*slot);
        }
        let labels = source_labels(&series.resource, &series.scope);
        let next = self.labels.len() as u32;
        let slot = *self.indexes.entry(labels.clone()).or_insert(next);
        budget.reserve(4 * size_of::<Source>())?;
        if slot == next {
            budget.reserve(4 * size_of::<Labels>() + labels.shallow_bytes() + labels.bytes())?;
            self.labels.push(labels);
        }
        self.by_address.insert(address, (series.resource.clone(), series.scope.clone(), slot));
        Ok(slot)
    }
}

/// State for matching series against a selector, first by metric name and then by labels.
struct SeriesMatcher<'m> {
    families: Families<'m>,
    labels: LabelReader<'m>,
    matchers: &'m Matchers,
    /// Whether a histogram or summary matched the selector's metric name. The first scan reads only gauges
    /// and sums, so these types need a second scan.
    matched_distributions: bool,
    /// Whether a metric with delta temporality matched it.
    matched_deltas: bool,
    /// Set if the request covers only a range of label hashes.
    batch: Option<LabelHasher<'m>>,
}

/// The series filter of one scan: of gauges and sums, or of histograms and summaries.
struct ScanFilter<'a, 'm> {
    matcher: &'a RefCell<SeriesMatcher<'m>>,
    is_for_distributions: bool,
    /// If set, the scan is only for delta series, or only for the others.
    is_for_deltas: Option<bool>,
}

impl SelectSeries for ScanFilter<'_, '_> {
    fn name_words(&self) -> NameWords {
        self.matcher.borrow().families.name_words
    }

    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        let matcher = &mut *self.matcher.borrow_mut();
        let is_distribution = !metric.kind.is_scalar();
        let is_match = matcher.families.matches(metric);
        matcher.matched_distributions |= is_match && is_distribution;
        let is_delta = metric.kind.is_delta();
        matcher.matched_deltas |= is_match && is_delta;
        is_match && is_distribution == self.is_for_distributions && self.is_for_deltas != Some(!is_delta)
    }

    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        self.matcher.borrow().labels.each_predicate(self.is_for_distributions, visit);
    }

    fn matches(&mut self, series: &Series) -> bool {
        let SeriesMatcher { families, labels, batch, .. } = &mut *self.matcher.borrow_mut();
        labels.matches(series, self.is_for_distributions)
            && batch.is_none_or(|batch| {
                batch.may_cover(families.of(&series.metric).name.get(METRIC_NAME), &labels.of(series))
            })
    }
}

/// Accumulates the series that match one selector.
struct SeriesCollector<'a> {
    context: &'a LeafContext<'a>,
    selector: &'a Selector,
    /// The samples that the current scan extracts. Running totals need earlier points than the selector's windows.
    windows: Windows,
    used: &'a mut Usage,
    sources: &'a mut Sources,
    ended: &'a mut Vec<(u64, i64)>,
    census: Census,
    newcomers: &'a mut BTreeSet<Newcomer>,
    series: Vec<LeafSeries>,
    aggregation: Option<StreamingAggregation<'a>>,
    /// The number of the aggregation's series that `used` includes.
    aggregated_series: usize,
    warnings: &'a mut BTreeSet<String>,
}

impl SeriesCollector<'_> {
    /// Reports a stale marker that is the first point of its series in this scan. If the shard count changed at the
    /// start of the marker's window, the samples that it ends are in another shard.
    fn add_leading_marker(
        &mut self,
        found: &Series,
        labels: &StoredLabels<'_>,
        time_unix_nano: u64,
    ) -> Result<(), QueryError> {
        if millis(Window::of(time_unix_nano).start_unix_nano()) > self.selector.windows.start_ms() {
            grow(self.ended, 1, self.context.budget)?;
            self.ended.push((stream_of(found), millis(time_unix_nano)));
            self.aggregation.iter_mut().try_for_each(|aggregation| aggregation.add_leading_marker(labels))?;
        }
        Ok(())
    }

    /// Aggregates a series, or adds its samples to the reply. `samples` is a scratch buffer that the caller must
    /// refill before reuse. It was extracted from `lane`, or else from rollups.
    fn add(
        &mut self,
        found: &Series,
        labels: &SeriesLabels<'_>,
        lane: Option<&Lane<'_>>,
        samples: &mut LeafSeries,
    ) -> Result<(), QueryError> {
        if let Some(conclusions) = &self.selector.conclusions {
            for time_ms in conclusions.ends_of(labels, samples) {
                insert_marker(samples, time_ms, &mut self.context.budget.reservation())?;
            }
        }
        if let Some(aggregation) = &mut self.aggregation
            && aggregation.add(found, labels, samples)?
        {
            let new = aggregation.aggregator.series_count().saturating_sub(self.aggregated_series);
            self.aggregated_series += new;
            let series = if aggregation.aggregator.is_intermediate { 0 } else { new };
            return self.used.add(self.context, series, new * aggregation.aggregator.steps());
        }
        self.used.add(self.context, 1, samples.sample_count())?;
        let stored_hash = labels.stored.identity_hash(self.selector);
        let identity = labels.identity_hash(stored_hash, labels.derived.get(METRIC_NAME));
        let labels = labels.materialize();
        let budget = self.context.budget;
        let stream = stream_of(found);
        let source = self.sources.intern(found, budget)?;
        let writers = lane.map_or(samples.writers, Lane::extent);
        let runs = lane.map_or(Vec::new(), Lane::runs);
        budget.reserve(labels.bytes() + samples.heap_bytes() + runs.capacity() * size_of::<Run>())?;
        grow(&mut self.series, 1, budget)?;
        self.series.push(LeafSeries { labels, stream, source, writers, identity, runs, ..samples.to_wire() });
        Ok(())
    }

    /// Same as [`Self::add`], for samples that were extracted from the raw points of `lane`.
    #[inline]
    fn add_raw(
        &mut self,
        lane: &Lane<'_>,
        labels: &SeriesLabels<'_>,
        samples: &mut LeafSeries,
    ) -> Result<(), QueryError> {
        if samples.times.is_empty() {
            return Ok(());
        }
        self.warn(lane.doubts, labels.derived);
        self.report(lane.newcomers)?;
        if self.selector.is_counter && samples.is_counter && keeps_decreasing(&lane.context, samples) {
            self.warnings.insert(Doubt::MixedWriters.warning(labels.derived.get(METRIC_NAME)));
        }
        if samples.delta && !samples.is_counter && self.selector.totals.is_some_and(|totals| totals.restart())
        {
            self.warnings.insert(Doubt::UnknownLevel.warning(labels.derived.get(METRIC_NAME)));
        }
        if self.selector.access == Access::StartTime {
            samples::use_start_times(&lane.points, samples);
        }
        self.add(lane.points.series, labels, Some(lane), samples)
    }

    /// Adds a stored series to the census, if this round takes one.
    #[inline]
    fn count(
        &mut self,
        found: &SeriesSamples<'_>,
        labels: &StoredLabels<'_>,
        families: &Families<'_>,
    ) -> Result<(), QueryError> {
        if self.selector.conclusions.is_some() {
            return Ok(());
        }
        self.census.add(found, labels, self.selector, families.is_one_name(), self.context.budget)
    }

    /// Adds newcomers to the reply, if their births matter and this round takes a census.
    #[inline]
    fn report(&mut self, newcomers: &[Newcomer]) -> Result<(), QueryError> {
        if self.selector.is_counter && self.selector.conclusions.is_none() {
            for newcomer in newcomers {
                if self.newcomers.insert(*newcomer) {
                    self.context.budget.reserve(Newcomer::BYTES)?;
                }
            }
        }
        Ok(())
    }

    /// Reports the doubts that affect the selector. `derived` has the metric name.
    #[inline]
    fn warn(&mut self, doubts: &[(i64, Doubt)], derived: &Labels) {
        let range = self.windows.start_ms()..=self.windows.last_ms;
        let mut reported = None;
        for (time_ms, doubt) in doubts {
            if range.contains(time_ms)
                && doubt.affects(self.selector.is_counter)
                && reported.replace(doubt) != Some(doubt)
            {
                self.warnings.insert(doubt.warning(derived.get(METRIC_NAME)));
            }
        }
    }

    /// Adds the series derived from the rollups of a stored series, followed by its raw points in a range, if it has any.
    fn add_history(
        &mut self,
        SeriesMatcher { families, labels, matchers, .. }: &mut SeriesMatcher<'_>,
        history: &History,
        raw: Option<(&SeriesSamples<'_>, &Range<u64>)>,
    ) -> Result<(), QueryError> {
        let series = raw.map_or(&history.series, |(raw, _)| raw.series);
        let Family { names: Some(names), without_buckets, .. } = families.of(&series.metric) else {
            return Ok(());
        };
        self.warnings.extend(without_buckets.as_deref().map(bucket_warning));
        let stored = labels.of(series);
        let mut scratch = self.context.budget.reservation();
        let is_selected = |derived: &Labels| {
            series.metric.kind.is_scalar() || matches_part(matchers, &SeriesLabels { stored, derived })
        };
        if let Some(raw) =
            raw.and_then(|(raw, range)| raw.within(range)).filter(|raw| samples::is_marker(raw, 0))
        {
            self.add_leading_marker(series, &stored, raw.times_unix_nano[0])?;
        }
        let memory = (self.context.budget, &mut scratch);
        let read = history.read(names, raw, is_selected, self.selector, memory)?;
        self.report(&read.newcomers)?;
        self.census.add_rollups(&read.periods, &stored, self.context.budget)?;
        for (derived, mut samples) in read.series {
            if rollup::restrict(&mut samples, self.selector, &mut scratch)? {
                self.warnings.insert(rollup::APPROXIMATE.to_owned());
            }
            if !samples.times.is_empty() {
                self.warn(&read.doubts, &derived);
                // Negative observations decrease the sum of a distribution.
                let is_sum = !series.metric.kind.is_scalar() && derived.get(METRIC_NAME).ends_with("_sum");
                let must_rise = samples.is_counter && !samples.delta && !is_sum;
                if self.selector.is_counter && must_rise && rollup_keeps_decreasing(&samples) {
                    self.warnings.insert(Doubt::MixedWriters.warning(derived.get(METRIC_NAME)));
                }
                self.add(series, &SeriesLabels { stored, derived: &derived }, None, &mut samples)?;
            }
        }
        Ok(())
    }
}

fn select(
    context: &LeafContext<'_>,
    selector: &Selector,
    SharedLabels { promotion, resources }: &mut SharedLabels,
    ReplyState { used, sources, ended, censuses, newcomers, warnings }: &mut ReplyState,
) -> Result<(Vec<LeafSeries>, Option<PartialAggregate>), QueryError> {
    selector.aggregation.iter().try_for_each(|pushed| pushed.check(context.limits))?;
    let matchers = Matchers::new(&selector.matchers)?;
    // The series that feed an aggregation are not held, so they do not count.
    let series_max = if selector.aggregation.is_some() { usize::MAX } else { context.limits.series_max };
    let budget = context.budget.with_series_max(series_max);
    let hasher = LabelHasher::of(selector);
    let mut labels = LabelReader::new(&matchers, promotion);
    labels.resources = std::mem::take(resources);
    let matcher = RefCell::new(SeriesMatcher {
        families: Families::new(&matchers),
        labels,
        matchers: &matchers,
        matched_distributions: false,
        matched_deltas: false,
        batch: hasher.filter(LabelHasher::is_selective),
    });
    let series = Vec::new();
    let aggregation = StreamingAggregation::of(selector, context.budget)?;
    let mut selected = SeriesCollector {
        context,
        selector,
        windows: selector.windows,
        used,
        sources,
        ended,
        census: Census::default(),
        newcomers,
        series,
        aggregation,
        aggregated_series: 0,
        warnings,
    };
    select_kind(&budget, &matcher, false, &mut selected)?;
    if matcher.borrow().matched_distributions {
        select_kind(&budget, &matcher, true, &mut selected)?;
    }
    *resources = matcher.into_inner().labels.resources;
    let SeriesCollector { used, mut series, aggregation, census, .. } = selected;
    censuses.push(census);
    if matchers.matches_name(TARGET_INFO)
        && selector.access != Access::StartTime
        && hasher.is_none_or(|hasher| hasher.covers_target_info())
    {
        let scope = scope(context, selector.windows.start_ms(), selector.windows.last_ms);
        for one in target_info::leaf(context, &matchers, promotion, selector, &scope)? {
            used.add(context, 1, one.sample_count())?;
            context.budget.reserve(one.heap_bytes())?;
            grow(&mut series, 1, context.budget)?;
            series.push(one);
        }
    }
    Ok((series, aggregation.map(StreamingAggregation::finish)))
}

/// Reads the gauges and sums that match the selector, or the histograms and summaries.
fn select_kind(
    budget: &ScanBudget,
    matcher: &RefCell<SeriesMatcher<'_>>,
    is_for_distributions: bool,
    selected: &mut SeriesCollector<'_>,
) -> Result<(), QueryError> {
    let context = selected.context;
    let selector = selected.selector;
    let filter = |is_for_deltas| ScanFilter { matcher, is_for_distributions, is_for_deltas };
    let start_unix_nano = event_times(selector.windows.start_ms(), selector.windows.last_ms).start;
    let has_raw = || context.scan.retention_floor(Signal::Metrics, &context.tenant) <= start_unix_nano;
    let Some(totals) = selector.totals.filter(|_| selector.rollups.is_empty() || has_raw()) else {
        return select_from(&selector.rollups, budget, &mut filter(None), selected);
    };
    select_from(&selector.rollups, budget, &mut filter(Some(false)), selected)?;
    // After a change of the shard count, these shards can have only the earlier points.
    if matcher.borrow().matched_deltas || totals.is_shared(&selector.windows) {
        selected.windows = totals.windows(&selector.windows);
        select_from(&[], budget, &mut filter(Some(true)), selected)?;
        selected.windows = selector.windows;
    }
    Ok(())
}

/// Reads the rollups in `spans`, and the later raw points, of the series that pass `filter`.
fn select_from(
    spans: &[RollupSpan],
    budget: &ScanBudget,
    filter: &mut ScanFilter<'_, '_>,
    selected: &mut SeriesCollector<'_>,
) -> Result<(), QueryError> {
    let context = selected.context;
    let windows = selected.windows;
    let matcher = filter.matcher;
    let raw_after_ms = spans.last().map_or(i64::MIN, |span| span.time_ms().end - 1);
    let mut scope = scope(context, windows.start_ms().max(raw_after_ms), windows.last_ms);
    Histories::each_batch(context, spans, budget, filter, &mut |histories, shards, filter| {
        scope.shards = shards;
        if !scope.time_unix_nano.is_empty() {
            select_raw(&scope, budget, filter, histories, selected)?;
        }
        while let Some(history) = histories.pop() {
            selected.add_history(&mut matcher.borrow_mut(), &history, None)?;
        }
        Ok(())
    })
}

/// Scans the raw points of the series that pass `filter`. Those that have a history continue it.
fn select_raw(
    scope: &ScanScope,
    budget: &ScanBudget,
    filter: &mut ScanFilter<'_, '_>,
    histories: &mut Histories<'_>,
    selected: &mut SeriesCollector<'_>,
) -> Result<(), QueryError> {
    let matcher = filter.matcher;
    let projection = if filter.is_for_distributions {
        matcher.borrow().families.projection()
    } else {
        PointProjection::Values
    };
    let range = &scope.time_unix_nano;
    let mut scanned = ScanScope { time_unix_nano: with_margin(range), ..scope.clone() };
    if let Some(horizon_ms) = selected.selector.horizon_ms {
        scanned.time_unix_nano.end = nanos_after(horizon_ms).clamp(range.end, scanned.time_unix_nano.end);
    }
    let scan = selected.context.scan;
    let mut reader = RawReader {
        range,
        budget,
        histories,
        selected,
        scalars: LeafSeries::default(),
        parts: Parts::default(),
    };
    let mut result = Ok(());
    scan.samples(&scanned, budget, projection, filter, &mut |found| {
        result = reader.add(found, &mut matcher.borrow_mut());
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result
}

/// Turns the stored series of one scan into Prometheus series.
struct RawReader<'r, 'h, 's> {
    /// The requested range of Unix nanoseconds, without the margins.
    range: &'r Range<u64>,
    budget: &'r ScanBudget,
    histories: &'r mut Histories<'h>,
    selected: &'r mut SeriesCollector<'s>,
    /// Buffers for the samples of a gauge or sum, and for those of a distribution.
    scalars: LeafSeries,
    parts: Parts,
}

impl RawReader<'_, '_, '_> {
    fn add(&mut self, found: SeriesSamples<'_>, matcher: &mut SeriesMatcher<'_>) -> Result<(), QueryError> {
        let RawReader { range, budget, histories, selected, scalars, parts } = self;
        let series = found.series;
        let is_scalar = series.metric.kind.is_scalar();
        let is_counter = selected.selector.is_counter;
        let selection = if is_scalar { select_ha_replicas(&found, is_counter, budget)? } else { None };
        let found = selection.as_ref().map_or(found, |selection| selection.samples());
        let stored = matcher.labels.of(series);
        selected.count(&found, &stored, &matcher.families)?;

        let Some(points) = found.within(range) else { return Ok(()) };
        if is_counter && selection.is_some() {
            selected.warnings.extend(ha_counters::failover_warning(&points));
        }
        if let Some(history) = histories.remove(series.id) {
            return selected.add_history(matcher, &history, Some((&found, range)));
        }
        let Family { names: Some(names), name, without_buckets } = matcher.families.of(&series.metric) else {
            return Ok(());
        };
        // Warn only for series with data: the scan may also test metrics that have none.
        if let Some(family) = without_buckets {
            selected.warnings.insert(bucket_warning(family));
        }
        if samples::is_marker(&points, 0) {
            selected.add_leading_marker(series, &stored, points.times_unix_nano[0])?;
        }

        let windows = selected.windows;
        let is_selected =
            |derived: &Labels| matches_part(matcher.matchers, &SeriesLabels { stored, derived });
        each_lane(&found, range, selected.selector.births(), Arrival::Ongoing, budget, |lane| {
            let mut scratch = budget.reservation();
            if is_scalar {
                samples::extract_scalars(lane, &windows, scalars, &mut scratch)?;
                return selected.add_raw(lane, &SeriesLabels { stored, derived: name }, scalars);
            }
            parts.extract(names, lane, is_selected, &windows, &mut scratch)?;
            parts.selected().try_for_each(|(derived, samples)| {
                selected.add_raw(lane, &SeriesLabels { stored, derived }, samples)
            })
        })
    }
}

/// Tests the labels in which the series derived from one histogram or summary differ.
fn matches_part(matchers: &Matchers, labels: &SeriesLabels<'_>) -> bool {
    matchers.matches_on(labels, &[METRIC_NAME, PART_LABELS[0], PART_LABELS[1]])
}

fn bucket_warning(family: &str) -> String {
    format!("{family:?} has native histograms, which have no series {family}_bucket: query {family} itself")
}
