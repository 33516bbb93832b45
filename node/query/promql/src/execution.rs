//! Executes a query on the front node: issues leaf requests in rounds, and merges their replies.
//!
//! Most queries need one round. If the label hashes of a pushed-down aggregation contain duplicates, its partial
//! aggregates are discarded. The following rounds cover the hash space in batches: storage nodes aggregate the
//! unique series of a batch, and return the duplicates as raw samples, which the front merges and aggregates.
//! A batch limits the number of raw series, so memory is bounded even if every series is a duplicate, as after
//! a change of the shard count. The first round is also repeated if its [census](super::model::census) requires that,
//! or if further rounds find the births of its [newcomers](super::model::newcomers).

use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::{Limits, QueryError};

use super::evaluate::{Aggregator, Annotations, Evaluator, QueryOutput};
use super::leaf::check_limit;
use super::merge::{Series, merge};
use super::plan::Plan;
use super::push_down::{Batch, PushedDown};
use super::streaming::{PREFIX_MASK, PartialAggregate};
use super::{BirthSearch, Census, SamplesReply, SamplesRequest, Selector};

/// Maximum number of raw series in a batch, and the number of raw samples that a batch aims for.
const BATCH_SERIES_MAX: usize = 1 << 15;
const BATCH_SAMPLES_MAX: usize = 4 << 20;

/// Maximum number of consecutive rounds without progress, after which a query falls back to raw samples. After
/// the first round, only concurrent writes can create new duplicates.
const STALLED_ROUNDS_MAX: usize = 4;

/// A query in progress. Send [`Execution::request`] to all storage nodes and pass their replies to
/// [`Execution::advance`], until that returns the result.
pub struct Execution {
    plan: Plan,
    /// The state of each selector that has a pushed-down aggregation.
    aggregations: Vec<Option<Progress>>,
    stalled_rounds: usize,
    /// The samples of the completed batches.
    samples_read: usize,
    notes: Annotations,
    suspended: Option<SuspendedRound>,
}

/// The first round, while it awaits the births of its newcomers.
struct SuspendedRound {
    search: BirthSearch,
    /// `None` if the round must be repeated in any case.
    replies: Option<Vec<SamplesReply>>,
}

/// The state of one pushed-down aggregation.
struct Progress {
    /// The aggregate of the series whose hashes are below `next`.
    aggregator: Aggregator,
    /// The first hash of the next batch; `None` if the aggregation is complete.
    next: Option<u64>,
    /// The sorted hashes of the remaining series that must be fetched as raw samples, one entry per series.
    duplicates: Vec<u64>,
    /// The number of entries of `duplicates` that fit into a batch. Positive.
    batch_series: usize,
}

/// Whether the replies of a round can be used, or the round must be repeated.
#[derive(PartialEq, Eq)]
enum Replies {
    Valid,
    Invalid,
}

impl Execution {
    pub fn new(plan: Plan) -> Self {
        let progress = |pushed: &PushedDown| Progress {
            aggregator: Aggregator::new(pushed),
            next: Some(0),
            duplicates: Vec::new(),
            batch_series: 1,
        };
        let aggregations = plan.selectors.iter().map(|selector| selector.aggregation.as_ref().map(progress));
        Execution {
            aggregations: aggregations.collect(),
            plan,
            stalled_rounds: 0,
            samples_read: 0,
            notes: Annotations::default(),
            suspended: None,
        }
    }

    /// Returns the request of the next round; `None` if the query needs no samples.
    pub fn request(&self) -> Option<SamplesRequest> {
        if let Some(suspended) = &self.suspended {
            return suspended.search.request();
        }
        let (_, selectors) = self.round();
        (!selectors.is_empty()).then_some(SamplesRequest(selectors))
    }

    /// Returns the selectors of the next round, and their indexes in the plan.
    fn round(&self) -> (Vec<usize>, Vec<Selector>) {
        let batches: Vec<Option<Batch>> =
            self.aggregations.iter().map(|state| state.as_ref()?.batch()).collect();
        // Selectors without an aggregation are fetched last, so that their samples are not held between rounds.
        let is_last = batches.iter().flatten().all(|batch| batch.last == u64::MAX);
        let selectors = self.plan.selectors.iter().zip(batches).enumerate();
        let selectors = selectors.filter_map(|(index, (selector, batch))| {
            let aggregation = match &selector.aggregation {
                Some(pushed) => Some(PushedDown { batch: batch?, ..pushed.clone() }),
                None if is_last => None,
                None => return None,
            };
            Some((index, Selector { aggregation, ..selector.clone() }))
        });
        selectors.unzip()
    }

    /// Returns the memory that the query holds between rounds, in bytes.
    pub fn bytes(&self) -> usize {
        let bytes = |state: &Progress| state.aggregator.charged_bytes() + size_of_val(&state.duplicates[..]);
        let suspended = self.suspended.as_ref().map_or(0, |SuspendedRound { search, replies }| {
            search.bytes() + replies.iter().flatten().map(SamplesReply::bytes).sum::<usize>()
        });
        let births: usize = self.plan.selectors.iter().map(|selector| selector.births().bytes()).sum();
        self.aggregations.iter().flatten().map(bytes).sum::<usize>() + suspended + births
    }

    /// Merges the replies to [`Self::request`]. Returns the result, or `None` if another round is needed.
    /// Blocking: do not call it on an async runtime thread.
    ///
    /// `budget` tracks the memory of this round. The caller charges the replies to it. The
    /// state from earlier rounds and the result stay charged until it is dropped.
    ///
    /// # Errors
    /// [`oteld_query_foundation::QueryErrorKind::BadQuery`] if the data does not allow an operation (such as many-to-many
    /// matching) or [`oteld_query_foundation::QueryErrorKind::Limit`].
    pub fn advance(
        &mut self,
        replies: Vec<SamplesReply>,
        limits: &Limits,
        budget: &ScanBudget,
    ) -> Result<Option<QueryOutput>, QueryError> {
        budget.reserve(self.bytes())?;
        let Some(mut replies) = self.usable_replies(replies) else { return Ok(None) };
        let (indexes, selectors) = self.round();
        let pushed = indexes
            .iter()
            .zip(&selectors)
            .filter_map(|(index, one)| Some((*index, one.aggregation.as_ref()?)));
        let pushed: Vec<(usize, &PushedDown)> = pushed.collect();
        let partials = partials_by_aggregation(&mut replies, pushed.len())?;
        let mut memory = budget.reservation();
        let mut merged = merge(replies, &selectors, limits, &mut memory)?;
        self.notes.warnings.append(&mut merged.warnings);
        self.notes.is_range_dependent |= merged.has_collisions;
        let mut selected = vec![Vec::new(); self.plan.selectors.len()];
        indexes.iter().zip(merged.selected).for_each(|(index, series)| selected[*index] = series);

        // Half of the series limit is left for the groups and the other selectors.
        let batch_series_max = limits.series_max / (2 * pushed.len().max(1));
        self.stalled_rounds += 1;
        for ((index, pushed), partials) in pushed.into_iter().zip(partials) {
            let state = progress_of(&mut self.aggregations, index);
            // Partial aggregates with duplicates would count a series twice. Discard them, and request the
            // duplicates as raw samples in the next round.
            if state.find_duplicates(&partials, budget)? {
                state.batch_series = batch_series(&partials, pushed, limits).min(batch_series_max).max(1);
            } else {
                self.add_batch(index, partials, &selected, limits, budget)?;
                progress_of(&mut self.aggregations, index).complete(&pushed.batch);
                self.stalled_rounds = 0;
            }
            selected[index] = Vec::new();
        }
        let aggregators = self.aggregations.iter().flatten().map(|state| &state.aggregator);
        let held = aggregators.filter(|aggregator| !aggregator.is_intermediate).map(Aggregator::series_count);
        check_limit("series", held.chain(selected.iter().map(Vec::len)).sum(), limits.series_max)?;

        // New duplicates can appear in every round, so bound the rounds without progress.
        if self.aggregations.iter().flatten().any(|state| state.next.is_some()) {
            if self.stalled_rounds >= STALLED_ROUNDS_MAX {
                self.fall_back();
            }
            return Ok(None);
        }

        let aggregated: Vec<_> =
            self.aggregations.iter().map(|state| Some(&state.as_ref()?.aggregator)).collect();
        let mut evaluator = Evaluator::new(&self.plan, &selected, &aggregated, limits, budget);
        evaluator.notes = std::mem::take(&mut self.notes);
        let samples_read =
            self.samples_read + selected.iter().map(|series| sample_count(series)).sum::<usize>();
        Ok(Some(QueryOutput { samples_read, ..evaluator.finish(&self.plan)? }))
    }

    /// Returns the replies to [`Self::round`], unless the senders that they reveal need another round.
    fn usable_replies(&mut self, mut replies: Vec<SamplesReply>) -> Option<Vec<SamplesReply>> {
        let round = match self.suspended.take() {
            Some(mut round) => {
                round.search.advance(replies);
                round
            }
            None => {
                let are_valid = self.draw_conclusions(&mut replies) == Replies::Valid;
                let newcomers = replies.iter_mut().flat_map(|reply| std::mem::take(&mut reply.newcomers));
                let horizon_ms = self.plan.selectors.first().and_then(|selector| selector.horizon_ms);
                let search = BirthSearch::new(newcomers.collect(), horizon_ms);
                SuspendedRound { search, replies: are_valid.then_some(replies) }
            }
        };
        if !round.search.is_complete() {
            self.suspended = Some(round);
            return None;
        }
        let births = round.search.finish();
        if births.is_empty() {
            return round.replies;
        }
        for selector in self.plan.selectors.iter_mut().filter(|selector| selector.is_counter) {
            selector.conclusions.get_or_insert_default().births = births.clone();
        }
        None
    }

    /// Evaluates the censuses of the first round, which has all selectors.
    fn draw_conclusions(&mut self, replies: &mut [SamplesReply]) -> Replies {
        let mut outcome = Replies::Valid;
        let selectors = self.plan.selectors.iter_mut().enumerate();
        for (index, selector) in selectors.filter(|(_, selector)| selector.conclusions.is_none()) {
            let mut census = Census::default();
            for part in replies.iter_mut().filter_map(|reply| reply.censuses.get_mut(index)) {
                census.merge(std::mem::take(part));
            }
            let conclusions = census.conclude(selector, &mut self.notes.warnings);
            if conclusions.invalidate(selector) {
                outcome = Replies::Invalid;
            }
            selector.conclusions = Some(conclusions);
        }
        outcome
    }

    /// Adds the partial aggregates and the raw series of one batch to a selector's aggregation.
    fn add_batch(
        &mut self,
        selector: usize,
        mut partials: Vec<PartialAggregate>,
        selected: &[Vec<Series>],
        limits: &Limits,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        let Execution { plan, aggregations, notes, samples_read, .. } = self;
        *samples_read += sample_count(&selected[selector]);
        let aggregator = &mut progress_of(aggregations, selector).aggregator;
        // Floating-point results must not depend on the order of the replies.
        partials.sort_by(|a, b| a.hashes.cmp(&b.hashes));
        for partial in partials {
            *samples_read = samples_read.saturating_add(partial.samples);
            notes.extend(partial.notes);
            aggregator.merge(partial.groups, notes)?;
        }
        if !selected[selector].is_empty() {
            let (input, timeline) = &plan.aggregation_inputs[&selector];
            let mut evaluator = Evaluator::new(plan, selected, &[], limits, budget);
            for column in evaluator.vector(input, timeline)? {
                let values: Vec<_> = (0..timeline.steps()).map(|step| column.at(step)).collect();
                aggregator.add(&column.labels, &values, notes, budget)?;
            }
            notes.extend(evaluator.notes);
        }
        aggregator.prune();
        Ok(())
    }

    /// Restarts the query with raw samples for all selectors.
    fn fall_back(&mut self) {
        self.plan.selectors.iter_mut().for_each(|selector| selector.conclusions = None);
        *self = Execution::new(self.plan.clone().without_push_down());
    }
}

fn sample_count(series: &[Series]) -> usize {
    series.iter().map(|one| one.times.len()).sum()
}

fn progress_of(aggregations: &mut [Option<Progress>], selector: usize) -> &mut Progress {
    aggregations[selector].as_mut().expect("the selector has an aggregation")
}

impl Progress {
    /// Returns the next batch; `None` if the aggregation is complete.
    fn batch(&self) -> Option<Batch> {
        let is_split = self.duplicates.len() > self.batch_series;
        let last = if is_split { self.duplicates[self.batch_series - 1] } else { u64::MAX };
        let mut raw = self.duplicates[..self.duplicates.partition_point(|hash| *hash <= last)].to_vec();
        raw.dedup();
        Some(Batch { first: self.next?, last, raw })
    }

    fn complete(&mut self, batch: &Batch) {
        self.duplicates.retain(|hash| *hash > batch.last);
        self.next = batch.last.checked_add(1);
    }

    /// Records the aggregated series that share their labels with another stream, or that a stale marker in
    /// another shard may end. Returns whether there are any.
    fn find_duplicates(
        &mut self,
        partials: &[PartialAggregate],
        budget: &ScanBudget,
    ) -> Result<bool, QueryError> {
        let mut memory = budget.reservation();
        let words = partials.iter().map(|partial| partial.hashes.as_chunks::<8>().0);
        let count = words.clone().map(<[_]>::len).sum();
        memory.add(8 * (count + partials.iter().map(|partial| partial.ended.len()).sum::<usize>()))?;
        let mut hashes = Vec::with_capacity(count);
        hashes.extend(words.flatten().map(|word| u64::from_le_bytes(*word)));
        hashes.sort_unstable();
        let mut ended: Vec<u64> = partials.iter().flat_map(|partial| partial.ended.iter().copied()).collect();
        ended.sort_unstable();
        let is_duplicate =
            |same: &&[u64]| same.len() > 1 || ended.binary_search(&(same[0] & PREFIX_MASK)).is_ok();
        let found = || hashes.chunk_by(|a, b| a == b).filter(is_duplicate).flatten();
        let count = found().count();
        if count > 0 {
            budget.reserve(8 * count)?;
            self.duplicates.reserve_exact(count);
            self.duplicates.extend(found());
            self.duplicates.sort_unstable();
        }
        Ok(count > 0)
    }
}

/// Removes the partial aggregates from the replies, which must have `count` each, and returns them by aggregation.
fn partials_by_aggregation(
    replies: &mut [SamplesReply],
    count: usize,
) -> Result<Vec<Vec<PartialAggregate>>, QueryError> {
    let mut all = vec![Vec::new(); count];
    for SamplesReply { aggregates, .. } in replies {
        if aggregates.len() != count {
            return Err(QueryError::wrong_reply());
        }
        all.iter_mut().zip(std::mem::take(aggregates)).for_each(|(all, partial)| all.push(partial));
    }
    Ok(all)
}

/// Returns how many raw series of average length fit into a batch.
fn batch_series(partials: &[PartialAggregate], pushed: &PushedDown, limits: &Limits) -> usize {
    let series: usize = partials.iter().map(|partial| partial.hashes.len() / 8).sum();
    let samples = partials.iter().fold(0_usize, |sum, partial| sum.saturating_add(partial.samples));
    let length = samples.div_ceil(series.max(1)).max(pushed.timeline.steps());
    (BATCH_SAMPLES_MAX.min(limits.samples_max / 4) / length).min(BATCH_SERIES_MAX)
}
