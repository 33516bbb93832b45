//! Log patterns. Storage nodes count lines by masked text, and the front clusters the distinct texts in sorted order, so
//! the patterns depend on neither the arrival order nor the sharding.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use foldhash::HashMap;
use oteld_columnar::model::conventions::{EVENT_NAME, EXCEPTION_TYPE};
use oteld_columnar::scan::{Field, ScanBudget, Vector};
use oteld_env::cancellation_point;
use oteld_logql as logql;
use oteld_logql::ast::{LogQuery, Query};
use oteld_logql::leaf::scan_lines;
use oteld_query_foundation::footprint::btree_bytes;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::timeline::bucket_origin;
use oteld_query_foundation::vectorized::Distinct;
use oteld_query_foundation::{LeafContext, Limits, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::drain::Drain;
use super::mask::{mask, with_sorted_fields};

/// Maximum number of distinct masked texts in one reply. Lines with further texts are only counted in total.
const TEXTS_MAX: usize = 20_000;
/// Memory per token of a cluster's template, and per cluster, in bytes.
const TOKEN_BYTES: usize = 64;
const CLUSTER_BYTES: usize = 256;

/// A request for the patterns of the lines that pass a log query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PatternsRequest {
    pub query: LogQuery,
    pub time_unix_nano: Range<u64>,
    step_nanos: u64,
}

impl PatternsRequest {
    /// Parses a LogQL log query. Lines are counted in intervals of `step_nanos` from the [`bucket_origin`] on.
    ///
    /// # Errors
    /// If the query is invalid or a metric query, or if the step is zero or yields too many intervals.
    pub fn new(
        text: &str,
        time_unix_nano: Range<u64>,
        step_nanos: u64,
        limits: &Limits,
    ) -> Result<Self, QueryError> {
        let Query::Logs(query) = logql::parse(text, limits.query_length_max)? else {
            return Err(QueryError::bad("patterns need a log query, not a metric query"));
        };
        let steps = time_unix_nano.end.saturating_sub(time_unix_nano.start).checked_div(step_nanos);
        if steps.ok_or_else(|| QueryError::bad("step must be positive"))? > limits.steps_max as u64 {
            let message = format!("the range exceeds the limit of {} steps: increase step", limits.steps_max);
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        }
        Ok(PatternsRequest { query, time_unix_nano, step_nanos })
    }
}

/// Line counts by the start of their interval in Unix nanoseconds.
pub type Counts = BTreeMap<u64, u64>;

/// The lines of some shards, counted by detected level and masked text.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LineCounts {
    by_level: BTreeMap<String, BTreeMap<String, Counts>>,
    /// The number of lines that exceeded the limit on distinct texts.
    pub unclassified: u64,
}

/// A template of similar log lines.
#[derive(Clone, Debug, PartialEq)]
pub struct Pattern {
    /// The template in the syntax of LogQL's `|>` filter, with `<_>` for the variable parts.
    pub pattern: String,
    pub level: String,
    pub counts: Counts,
}

fn add(counts: &mut Counts, more: &Counts) {
    more.iter().for_each(|(start, count)| *counts.entry(*start).or_default() += count);
}

impl Merge for LineCounts {
    fn merge(&mut self, other: Self) {
        self.unclassified += other.unclassified;
        for (level, texts) in other.by_level {
            let all = self.by_level.entry(level).or_default();
            texts.into_iter().for_each(|(text, counts)| add(all.entry(text).or_default(), &counts));
        }
    }
}

impl LineCounts {
    pub fn memory_bytes(&self) -> usize {
        let bytes =
            |(text, counts): (&String, &Counts)| 128 + text.len() + btree_bytes::<u64, u64>(counts.len());
        self.by_level.values().flatten().map(bytes).sum()
    }

    /// Clusters the texts. Returns the patterns, the most frequent first.
    ///
    /// # Errors
    /// If the query is cancelled or exceeds its memory budget.
    pub fn into_patterns(self, budget: &ScanBudget) -> Result<Vec<Pattern>, QueryError> {
        let mut patterns = Vec::new();
        budget.reserve(self.memory_bytes())?;
        for (level, texts) in self.by_level {
            let texts = merge_field_orders(texts, budget)?;
            let by_pattern = cluster(texts.iter().map(|(text, counts)| (&**text, counts)), add, budget)?;
            let pattern = |(pattern, counts)| Pattern { pattern, level: level.clone(), counts };
            patterns.extend(by_pattern.into_iter().map(pattern));
        }
        patterns.sort_by_cached_key(|pattern| Reverse(pattern.counts.values().sum::<u64>()));
        Ok(patterns)
    }
}

/// Counts the logfmt texts that differ only in the order of their fields under the least of them.
fn merge_field_orders(
    texts: BTreeMap<String, Counts>,
    budget: &ScanBudget,
) -> Result<Vec<(String, Counts)>, QueryError> {
    let mut merged = Vec::with_capacity(texts.len());
    let mut positions = HashMap::<String, usize>::default();
    let mut memory = budget.reservation();
    for (text, counts) in texts {
        cancellation_point();
        let mut position = merged.len();
        if let Some(sorted) = with_sorted_fields(&text) {
            memory.add(sorted.len() + 3 * size_of::<(String, usize)>())?;
            position = *positions.entry(sorted).or_insert(position);
        }
        match merged.get_mut(position) {
            Some((_, known)) => add(known, &counts),
            None => merged.push((text, counts)),
        }
    }
    Ok(merged)
}

/// Clusters sorted masked texts, and sums the values of each pattern with `add`.
pub fn cluster<'a, T: Default + 'a>(
    texts: impl Iterator<Item = (&'a str, &'a T)>,
    add: impl Fn(&mut T, &T),
    budget: &ScanBudget,
) -> Result<BTreeMap<String, T>, QueryError> {
    let mut drain = Drain::default();
    let mut clusters = Vec::new();
    let mut memory = budget.reservation();
    for (text, value) in texts {
        cancellation_point();
        let cluster = drain.add(text);
        if cluster == clusters.len() {
            memory.add(CLUSTER_BYTES + TOKEN_BYTES * text.split_ascii_whitespace().count())?;
            clusters.push(T::default());
        }
        add(&mut clusters[cluster], value);
    }
    // Clusters with different token counts can have the same pattern.
    let mut by_pattern = BTreeMap::<String, T>::new();
    for (pattern, value) in drain.patterns().into_iter().zip(clusters) {
        add(by_pattern.entry(pattern).or_default(), &value);
    }
    Ok(by_pattern)
}

pub fn leaf(context: &LeafContext<'_>, request: &PatternsRequest) -> Result<LineCounts, QueryError> {
    let budget = context.budget;
    let step_nanos = request.step_nanos.max(1);
    // A key is the masked text, a line break and the level.
    let mut ids = HashMap::<String, usize>::default();
    let mut counts = Vec::<Counts>::new();
    let mut key = String::new();
    let mut reply = LineCounts::default();
    let time = request.time_unix_nano.clone();
    let origin_unix_nano = bucket_origin(time.start, step_nanos);
    scan_lines(context, &request.query, time, "count by masked line", &mut |batch, levels| {
        let mut lines = batch.bodies()?;
        // An event needs no body.
        if lines.has_nulls() || !lines.lacks_empty_values() {
            let without_empty = |texts: Vector| texts.null_if(|text| text.text().is_empty());
            lines = without_empty(lines).coalesce(without_empty(batch.field(Field::EventName)?));
            for key in EVENT_NAME.iter().chain(EXCEPTION_TYPE) {
                if lines.has_nulls() {
                    lines = lines.coalesce(without_empty(batch.attribute_at(key)?));
                }
            }
        }
        let distinct = Distinct::new(batch.len(), [&lines, levels]);
        let mut of_distinct = Vec::with_capacity(distinct.rows.len());
        let mut bytes = 0;
        for row in distinct.rows {
            mask(&scalar_text(lines.get(row)), &mut key);
            key.extend(["\n", &scalar_text(levels.get(row))]);
            of_distinct.push(ids.get(&key).copied().or_else(|| {
                (ids.len() < TEXTS_MAX).then(|| {
                    bytes += 2 * key.len() + 256 + btree_bytes::<u64, u64>(1);
                    counts.push(Counts::new());
                    *ids.entry(key.clone()).or_insert(counts.len() - 1)
                })
            }));
        }
        for (index, time) in distinct.indices.into_vec().into_iter().zip(batch.times()?) {
            let Some(id) = of_distinct[index as usize] else {
                reply.unclassified += 1;
                continue;
            };
            *counts[id].entry(time - time.saturating_sub(origin_unix_nano) % step_nanos).or_insert_with(
                || {
                    bytes += 4 * size_of::<u64>();
                    0
                },
            ) += 1;
        }
        Ok(budget.reserve(bytes)?)
    })?;
    for (key, id) in ids {
        let (text, level) = key.split_once('\n').expect("a key has a line break");
        reply
            .by_level
            .entry(level.to_owned())
            .or_default()
            .insert(text.to_owned(), std::mem::take(&mut counts[id]));
    }
    Ok(reply)
}
