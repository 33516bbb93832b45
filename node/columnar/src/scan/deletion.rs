//! The interface through which a store evaluates the query of a deletion (`docs/design/retention.md`).

use oteld_types::tombstone::Deletion;

use super::{ColumnBatch, Scan, ScanBudget, ScanError, ScanScope, SelectSeries};

/// Passes the rows of `scope` that any query of some deletions of one signal selects to the sink, possibly repeatedly. The
/// store knows no query language, so its user provides this function. It must scan without deduplication.
pub type DeletionMatcher =
    fn(&[&Deletion], &dyn Scan, &ScanScope, &ScanBudget, &mut dyn MatchSink) -> Result<(), ScanError>;

/// Receives the rows that a deletion selects.
pub trait MatchSink {
    /// Receives log records or spans. Spans may start before the scope.
    fn add_records(&mut self, batch: &ColumnBatch<'_>) -> Result<(), ScanError>;

    /// Receives the selector of the series.
    fn add_series(&mut self, select: &mut dyn SelectSeries) -> Result<(), ScanError>;
}
