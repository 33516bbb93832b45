//! The model of the rows that a tenant has. It knows only what its client has sent and what was acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A log record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    /// Unique within a tenant.
    pub(super) time_unix_nano: u64,
    pub(super) user: u64,
}

/// The rows that a policy covers.
#[derive(Clone, Debug)]
pub(super) struct Coverage {
    pub(super) time_unix_nano: Range<u64>,
    /// `None` for all.
    pub(super) user: Option<u64>,
}

impl Coverage {
    pub(super) fn has(&self, row: &Row) -> bool {
        self.time_unix_nano.contains(&row.time_unix_nano) && self.user.is_none_or(|user| user == row.user)
    }
}

/// Whether a complete response has a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Required,
    /// A write or a policy was sent, and may or may not have taken effect.
    Unknown,
    Forbidden,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    rows: BTreeMap<Row, Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    presence: Presence,
    /// Tells a row that was deleted and written again from one that never changed.
    changes: u32,
}

/// A row that contradicts a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contradiction {
    Vanished(Row),
    Returned(Row),
}

impl Model {
    pub(super) fn set(&mut self, rows: &[Row], presence: Presence) {
        for row in rows {
            let changes = self.rows.get(row).map_or(0, |entry| entry.changes + 1);
            self.rows.insert(*row, Entry { presence, changes });
        }
    }

    /// Allows the covered rows to vanish.
    pub(super) fn release(&mut self, coverage: &Coverage) {
        let required =
            self.rows.iter().filter(|(row, entry)| coverage.has(row) && entry.presence == Presence::Required);
        self.set(&Vec::from_iter(required.map(|(row, _)| *row)), Presence::Unknown);
    }

    pub(super) fn forbid(&mut self, coverage: &Coverage) {
        self.set(
            &Vec::from_iter(self.rows.keys().copied().filter(|row| coverage.has(row))),
            Presence::Forbidden,
        );
    }

    /// Returns the model of a backup that began in this state and ended in the state `later`.
    pub(super) fn during_backup(&self, later: &Model) -> Model {
        let unchanged = self.rows.iter().filter(|(row, entry)| later.rows.get(row) == Some(entry));
        Model { rows: unchanged.map(|(row, entry)| (*row, *entry)).collect() }
    }

    /// Compares the event times in a complete response with the model.
    pub(super) fn contradiction(&self, found: &BTreeSet<u64>) -> Option<Contradiction> {
        self.rows.iter().find_map(|(row, entry)| {
            match (entry.presence, found.contains(&row.time_unix_nano)) {
                (Presence::Required, false) => Some(Contradiction::Vanished(*row)),
                (Presence::Forbidden, true) => Some(Contradiction::Returned(*row)),
                _ => None,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sent_policy_allows_a_loss_and_acknowledged_policy_requires_it() {
        let rows = [(1, 7), (2, 8), (3, 7)].map(|(time_unix_nano, user)| Row { time_unix_nano, user });
        let coverage = &Coverage { time_unix_nano: 0..3, user: Some(7) };
        let mut model = Model::default();
        model.set(&rows, Presence::Required);
        let before = model.clone();
        let judge = |model: &Model| {
            [&[1, 2, 3][..], &[2, 3], &[2]].map(|found| model.contradiction(&found.iter().copied().collect()))
        };
        let [first, _, last] = rows.map(|row| Some(Contradiction::Vanished(row)));
        assert_eq!(judge(&model), [None, first, first]);
        model.release(coverage);
        assert_eq!(judge(&model), [None, None, last]);
        model.forbid(coverage);
        assert_eq!(judge(&model), [Some(Contradiction::Returned(rows[0])), None, last]);
        assert_eq!(judge(&before.during_backup(&model)), [None, None, last]);
    }
}
