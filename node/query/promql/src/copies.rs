//! The series in which oteld keeps copies of text from other rows, and the tombstones that erase these copies
//! (`docs/design/derived-data.md`).
//!
//! The query of such a tombstone has hashes instead of the text. It is stored, so its form and meaning must never change.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::metric::STATISTICS_SCOPE;
use oteld_columnar::model::remote_write::{Auxiliary, NAME_KEY};
use oteld_columnar::model::tombstone::Deletion;
use oteld_columnar::model::{Metric, Series, Signal};
use oteld_columnar::scan::SelectSeries;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::promotion::Promotion;

/// No series selector starts like this.
const QUERY_PREFIX: &str = "(copies) ";

/// The key in the metadata of a metric that marks the result of a rule. It is stored, so it must never change.
pub const RULE_RESULT_KEY: &str = "oteld.rule_result";

/// The labels of the service statistics whose values come from rows.
const STATISTICS_LABELS: [&str; 4] = ["service", "span_name", "client", "server"];

/// A kind of series with text from other rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Holder {
    SpanStatistics,
    LogStatistics,
    /// The recorded series, and `ALERTS` and `ALERTS_FOR_STATE`, which are also the alert history.
    Rules,
    /// The metadata of remote write. Its text is the name of the metric family.
    Metadata,
}

impl Holder {
    const ALL: [Holder; 4] = [Holder::SpanStatistics, Holder::LogStatistics, Holder::Rules, Holder::Metadata];

    fn name(self) -> &'static str {
        match self {
            Holder::SpanStatistics => "span-statistics",
            Holder::LogStatistics => "log-statistics",
            Holder::Rules => "rules",
            Holder::Metadata => "metadata",
        }
    }

    /// Returns the signals whose text these series can have.
    pub fn sources(self) -> &'static [Signal] {
        match self {
            Holder::SpanStatistics => &[Signal::Traces],
            Holder::LogStatistics => &[Signal::Logs],
            Holder::Rules => &Signal::ALL,
            Holder::Metadata => &[Signal::Metrics],
        }
    }

    /// Yields the holders that can have text of `signal`.
    pub fn of_source(signal: Signal) -> impl Iterator<Item = Holder> {
        Holder::ALL.into_iter().filter(move |holder| holder.sources().contains(&signal))
    }

    pub fn is_statistics(self) -> bool {
        matches!(self, Holder::SpanStatistics | Holder::LogStatistics)
    }

    /// Returns the holder of a metric, as far as that does not depend on the scope of the series.
    pub fn of_metric(metric: &Metric) -> Option<Self> {
        match &*metric.name {
            "ALERTS" | "ALERTS_FOR_STATE" => Some(Holder::Rules),
            _ if metric.metadata.get(RULE_RESULT_KEY).is_some() => Some(Holder::Rules),
            name if name.starts_with("traces_") => Some(Holder::SpanStatistics),
            name if name.starts_with("logs_") => Some(Holder::LogStatistics),
            _ => (Auxiliary::of(metric) == Some(Auxiliary::Metadata)).then_some(Holder::Metadata),
        }
    }

    /// Returns `None` for a series of a client.
    pub fn of(series: &Series) -> Option<Self> {
        Holder::of_metric(&series.metric)
            .filter(|holder| !holder.is_statistics() || *series.scope.name == *STATISTICS_SCOPE)
    }

    /// Returns the holder whose copies a deletion erases; `None` for the deletion of an operator.
    pub fn of_deletion(deletion: &Deletion) -> Option<Self> {
        let query =
            deletion.query.strip_prefix(QUERY_PREFIX).filter(|_| deletion.signal == Signal::Metrics)?;
        let (name, _) = query.split_once(' ')?;
        Holder::ALL.into_iter().find(|holder| holder.name() == name)
    }

    /// Returns the texts in a series of this holder that may come from other rows.
    pub fn texts(self, series: &Series) -> Vec<String> {
        let keys: &[&str] = match self {
            Holder::SpanStatistics | Holder::LogStatistics => &STATISTICS_LABELS,
            Holder::Metadata => &[NAME_KEY],
            Holder::Rules => {
                let labels = Promotion::new(&[]).series_labels(series);
                let copies = labels.iter().filter(|(name, _)| is_copied_alert_label(name));
                return copies.map(|(_, value)| value.to_owned()).collect();
            }
        };
        keys.iter().filter_map(|key| series.attributes.get_str(key)).map(str::to_owned).collect()
    }
}

/// Returns whether the value of a label of a rule's result can be text from the rows that the rule reads. The bounds of
/// histograms are numbers, which any deleted line may have by accident.
pub fn is_copied_alert_label(name: &str) -> bool {
    !matches!(name, "__name__" | "alertname" | "alertstate" | "le" | "quantile")
}

/// Returns the number that stands for a text in a tombstone.
pub fn hash_text(text: &str) -> u64 {
    xxh3_64(text.as_bytes())
}

/// Selects the series of a holder that have any of some texts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopySelection {
    pub holder: Holder,
    /// The results of [`hash_text`]. Not empty.
    pub hashes: BTreeSet<u64>,
}

impl CopySelection {
    /// Returns `None` for the deletion of an operator.
    pub fn of_deletion(deletion: &Deletion) -> Option<Self> {
        let holder = Holder::of_deletion(deletion)?;
        let hashes = deletion.query.split(' ').skip(2).map(|word| u64::from_str_radix(word, 16).ok());
        Some(CopySelection { holder, hashes: hashes.collect::<Option<_>>()? })
    }

    pub fn selects(&self, series: &Series) -> bool {
        Holder::of(series) == Some(self.holder)
            && self.holder.texts(series).iter().any(|text| self.hashes.contains(&hash_text(text)))
    }

    /// Returns the query of a tombstone of metrics.
    pub fn to_query(&self) -> String {
        let hashes = Vec::from_iter(self.hashes.iter().map(|hash| format!("{hash:x}")));
        format!("{QUERY_PREFIX}{} {}", self.holder.name(), hashes.join(" "))
    }
}

impl SelectSeries for &CopySelection {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        Holder::of_metric(metric) == Some(self.holder)
    }

    fn matches(&mut self, series: &Series) -> bool {
        self.selects(series)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_query_keeps_its_meaning() {
        let selection = CopySelection { holder: Holder::Rules, hashes: [7, hash_text("")].into() };
        let query = "(copies) rules 7 2d06800538d394c2".to_owned();
        assert_eq!(selection.to_query(), query);
        let deletion = Deletion { signal: Signal::Metrics, query, ..Deletion::default() };
        assert_eq!(CopySelection::of_deletion(&deletion), Some(selection));
        assert!(crate::parse_selector(&deletion.query, &Default::default()).is_err());
    }
}
