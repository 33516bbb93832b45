//! Selects the stored series of a deletion or an export.

use oteld_columnar::model::{MetricKind, Series};
use oteld_columnar::scan::{ScanError, SelectSeries};
use oteld_query_foundation::{Limits, QueryError};

use super::index_selector::{ExemplarSelector, IndexSelector};
use super::labels::Matchers;
use super::promotion::Promotion;
use super::samples::PART_LABELS;

/// A series selector that selects stored series. A histogram or summary is selected as a whole, by any of its names.
pub struct SeriesSelection {
    matchers: Matchers,
    promotion: Promotion,
}

impl SeriesSelection {
    pub fn parse(text: &str, promoted_attributes: &[String], limits: &Limits) -> Result<Self, QueryError> {
        let matchers = Matchers::new(&super::parse_selector(text, limits)?)?;
        if let Some(label) = PART_LABELS.iter().find(|label| matchers.references(label)) {
            return Err(QueryError::bad(format!(
                "a histogram or summary can only be selected as a whole; remove the matcher of `{label}`"
            )));
        }
        Ok(SeriesSelection { matchers, promotion: Promotion::new(promoted_attributes) })
    }

    /// Returns whether the selector matches a series whose labels are `arbitrary`.
    pub fn selects_any(&self, arbitrary: &str) -> bool {
        self.matchers.as_written().iter().all(|(_, predicate)| predicate.matches(arbitrary))
    }

    /// Returns the selector of the matching series that pass `filter`.
    pub fn selector(&self, mut filter: impl FnMut(&Series) -> bool) -> impl SelectSeries {
        // Checkpoints are no data. If they were deleted, background jobs would derive the deleted data again and again.
        IndexSelector::new(&self.matchers, &self.promotion).filtered(move |series: &Series| {
            let is_checkpoint =
                series.scope.name.starts_with("oteld.") && series.metric.name.ends_with("_checkpoint");
            !is_checkpoint && filter(series)
        })
    }

    /// Visits the selector of the series, and then that of the exemplars which remote write stores beside them.
    pub fn each_selector(
        &self,
        visit: &mut dyn FnMut(&mut dyn SelectSeries) -> Result<(), ScanError>,
    ) -> Result<(), ScanError> {
        visit(&mut self.selector(|_| true))?;
        visit(&mut ExemplarSelector { matchers: &self.matchers, promotion: &self.promotion })
    }

    /// Formats the labels of a series for a preview.
    pub fn describe(&self, series: &Series) -> String {
        let name = super::translate::family_name(&series.metric).unwrap_or_default();
        // Show a name that selects the series.
        let has_parts = matches!(series.metric.kind, MetricKind::Histogram { .. } | MetricKind::Summary);
        let suffix = if has_parts { "_count" } else { "" };
        format!("{name}{suffix}{}", self.promotion.series_labels(series))
    }
}
