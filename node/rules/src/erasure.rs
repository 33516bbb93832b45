//! Recognizes the alerts whose labels have text that a deletion has erased (`docs/design/derived-data.md`).

use std::collections::BTreeMap;

use oteld_query::promql::Labels;
use oteld_query::promql::copies::{hash_text, is_copied_alert_label};

/// The times of a deletion, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Erasure {
    /// An alert that begins later has its text from later rows.
    pub until_ms: i64,
    pub deleted_at_ms: i64,
}

/// The latest erasure of each text of a tenant, by the hash of the text.
#[derive(Clone, Debug, Default)]
pub struct Erasures(BTreeMap<u64, Erasure>);

impl Erasures {
    pub fn add(&mut self, hashes: impl IntoIterator<Item = u64>, erasure: Erasure) {
        for hash in hashes {
            let known = self.0.entry(hash).or_insert(erasure);
            *known = erasure.max(*known);
        }
    }

    /// Returns the erasure that applies to an alert which began at `began_ms`.
    pub(crate) fn of_alert(&self, labels: &Labels, began_ms: i64) -> Option<Erasure> {
        let copies = labels.iter().filter(|(name, _)| is_copied_alert_label(name));
        let erasures = copies.filter_map(|(_, value)| self.0.get(&hash_text(value)).copied());
        erasures.max().filter(|erasure| began_ms <= erasure.until_ms)
    }
}
