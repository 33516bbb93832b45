//! The operand of a semi-join: a query in the other language, which stands for the ids of the traces that it selects.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use foldhash::{HashMap, HashSet};
use oteld_columnar::scan::Predicate;
use serde::{Deserialize, Serialize};

use crate::QueryError;

/// Maximum number of traces that a subquery yields. Their ids are sent to every storage node.
pub const TRACES_MAX: usize = 100_000;

/// With more ids than this, nearly every page has one of them.
const PRUNING_TRACES_MAX: usize = 4096;

pub type TraceIds = Arc<HashSet<[u8; 16]>>;

/// The argument of LogQL's `traces()` or of TraceQL's `logs()` or `exceptions()`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Subquery {
    pub text: String,
    /// Whether `text` is a filter of exception records, and the ids are [span keys](span_key).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub selects_exceptions: bool,
    /// `None` until the front has run the subquery.
    ids: Option<Arc<BTreeSet<[u8; 16]>>>,
    /// The same ids, for the filters of all partitions of a leaf.
    #[serde(skip)]
    hashed: Arc<OnceLock<TraceIds>>,
}

impl PartialEq for Subquery {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
            && self.selects_exceptions == other.selects_exceptions
            && self.ids == other.ids
    }
}

impl Subquery {
    pub fn new(text: String) -> Self {
        Subquery { text, selects_exceptions: false, ids: None, hashed: Arc::default() }
    }

    /// Creates the subquery for the spans whose exception records pass a LogQL filter.
    pub fn of_exceptions(filter: String) -> Self {
        Subquery { selects_exceptions: true, ..Subquery::new(filter) }
    }

    pub fn set_result(&mut self, ids: BTreeSet<[u8; 16]>) {
        self.ids = Some(Arc::new(ids));
        self.hashed = Arc::default();
    }

    pub fn has_result(&self) -> bool {
        self.ids.is_some()
    }

    /// Fails if the subquery has not run, because the caller has no time range for it.
    pub fn result(&self) -> Result<TraceIds, QueryError> {
        let unsupported = || QueryError::not_supported("a semi-join in a deletion or an export");
        let ids = self.ids.as_ref().ok_or_else(unsupported)?;
        Ok(self.hashed.get_or_init(|| Arc::new(ids.iter().copied().collect())).clone())
    }
}

/// Combines the ids of a span to the size of a trace id. The spans of one trace have distinct keys.
pub fn span_key(trace_id: [u8; 16], span_id: [u8; 8]) -> [u8; 16] {
    // An odd factor is a bijection, and spreads sequential ids over all bits.
    const FACTOR: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
    let spread = u128::from(u64::from_be_bytes(span_id)).wrapping_mul(FACTOR);
    (u128::from_be_bytes(trace_id) ^ spread).to_be_bytes()
}

/// Returns a predicate that holds for the rows whose stored trace id is among `ids`.
pub fn predicate<'a>(ids: &TraceIds) -> Predicate<'a> {
    if ids.len() <= PRUNING_TRACES_MAX {
        Predicate::TraceIds(ids.iter().copied().collect())
    } else {
        Predicate::True
    }
}

/// Collects the traces with the newest rows, in bounded memory.
pub struct NewestTraces {
    limit: usize,
    latest_unix_nano: HashMap<[u8; 16], u64>,
    /// Older rows cannot enter the result.
    cutoff_unix_nano: u64,
}

impl NewestTraces {
    pub fn new(limit: usize) -> Self {
        NewestTraces { limit, latest_unix_nano: HashMap::default(), cutoff_unix_nano: 0 }
    }

    pub fn add(&mut self, trace_id: [u8; 16], time_unix_nano: u64) {
        if time_unix_nano < self.cutoff_unix_nano {
            return;
        }
        let latest = self.latest_unix_nano.entry(trace_id).or_default();
        *latest = time_unix_nano.max(*latest);
        if self.latest_unix_nano.len() > 2 * self.limit {
            let kept = self.take();
            self.cutoff_unix_nano = kept.last().map_or(0, |(_, time)| *time);
            self.latest_unix_nano.extend(kept);
        }
    }

    pub fn cutoff_unix_nano(&self) -> u64 {
        self.cutoff_unix_nano
    }

    /// Includes the list that [`Self::take`] builds.
    pub fn memory_bytes(&self) -> usize {
        3 * self.latest_unix_nano.capacity() * size_of::<([u8; 16], u64)>()
    }

    /// Removes all traces, and returns the `limit` newest with their times.
    pub fn take(&mut self) -> Vec<([u8; 16], u64)> {
        let mut traces = Vec::from_iter(self.latest_unix_nano.drain());
        traces.sort_unstable_by_key(|(id, time)| (Reverse(*time), *id));
        traces.truncate(self.limit);
        traces
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_newest_traces_do_not_depend_on_evictions(
            rows in prop::collection::vec((0..30_u8, 0..20_u64), 0..100),
            limit in 1..8_usize,
        ) {
            let mut newest = NewestTraces::new(limit);
            let mut model = BTreeMap::new();
            for (id, time) in rows {
                newest.add([id; 16], time);
                let latest = model.entry([id; 16]).or_insert(time);
                *latest = time.max(*latest);
            }
            let mut expected = Vec::from_iter(model);
            expected.sort_by_key(|(id, time)| (Reverse(*time), *id));
            expected.truncate(limit);
            prop_assert_eq!(newest.take(), expected);
        }
    }
}
