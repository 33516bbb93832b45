//! Recognizes the alerts whose labels or annotations may have text that a deletion has erased (`docs/design/derived-data.md`).

use std::collections::BTreeMap;

use oteld_query::promql::Labels;
use oteld_query::promql::copies::{hash_text, is_copied_alert_label};
use serde::{Deserialize, Serialize};

use crate::group::Rule;

/// An evaluation up to this long after a deletion was created may still have read its rows.
const COMMIT_MS_MAX: i64 = 5000;

/// The annotations of an alert whose templates run queries. They can quote any row, in any form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct QueriedAnnotations {
    pub evaluated_at_ms: i64,
    pub names: Vec<String>,
}

impl QueriedAnnotations {
    /// Returns `None` if no annotation of the rule runs a query.
    pub(crate) fn of(rule: &Rule, evaluated_at_ms: i64) -> Option<Self> {
        let queried = rule.annotations.iter().filter(|(_, template)| calls_query(template));
        let names = Vec::from_iter(queried.map(|(name, _)| name.clone()));
        (!names.is_empty()).then_some(QueriedAnnotations { evaluated_at_ms, names })
    }
}

/// Returns whether a template has the word `query` in an action.
pub(crate) fn calls_query(template: &str) -> bool {
    let mut actions = template.split("{{").skip(1).filter_map(|rest| rest.rsplit_once("}}"));
    actions.any(|(action, _)| action.split(|c: char| !c.is_alphanumeric()).any(|word| word == "query"))
}

/// The times of a deletion, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Erasure {
    /// An alert that begins later has its text from later rows.
    pub until_ms: i64,
    pub deleted_at_ms: i64,
}

/// The deletions of a tenant.
#[derive(Clone, Debug, Default)]
pub struct Erasures {
    /// The latest erasure of each text, by the hash of the text.
    texts: BTreeMap<u64, Erasure>,
    last_deleted_at_ms: Option<i64>,
}

impl Erasures {
    pub fn add(&mut self, hashes: impl IntoIterator<Item = u64>, erasure: Erasure) {
        self.last_deleted_at_ms = self.last_deleted_at_ms.max(Some(erasure.deleted_at_ms));
        for hash in hashes {
            let known = self.texts.entry(hash).or_insert(erasure);
            *known = erasure.max(*known);
        }
    }

    /// Removes the `queried` ones among `annotations` if they may quote deleted rows.
    pub(crate) fn erase_queried(&self, annotations: &mut Labels, queried: &mut Option<QueriedAnnotations>) {
        let until_ms = self.last_deleted_at_ms.map(|time_ms| time_ms + COMMIT_MS_MAX);
        if let Some(erased) = queried.take_if(|of| Some(of.evaluated_at_ms) <= until_ms) {
            *annotations = annotations.without(&erased.names);
        }
    }

    /// Returns the erasure that applies to an alert which began at `began_ms`.
    pub(crate) fn of_alert(&self, labels: &Labels, began_ms: i64) -> Option<Erasure> {
        let copies = labels.iter().filter(|(name, _)| is_copied_alert_label(name));
        let erasures = copies.filter_map(|(_, value)| self.texts.get(&hash_text(value)).copied());
        erasures.max().filter(|erasure| began_ms <= erasure.until_ms)
    }
}
