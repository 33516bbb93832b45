//! Selects the stored series of a deletion or an export.

use oteld_columnar::model::{Metric, MetricKind, Series};
use oteld_columnar::scan::{ScanError, SelectSeries};
use oteld_query_foundation::{Limits, QueryError};

use super::index_selector::{ExemplarSelector, IndexSelector};
use super::labels::{LabelPredicate, METRIC_NAME, Matchers};
use super::promotion::Promotion;
use super::samples::{Names, PART_LABELS};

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

    /// Returns whether the selector matches a series whose labels are each `arbitrary` or absent.
    pub fn selects_any(&self, arbitrary: &str) -> bool {
        let mut predicates = self.matchers.as_written().iter().map(|(_, predicate)| predicate);
        predicates.all(|predicate| predicate.matches(arbitrary) || predicate.matches(""))
    }

    /// Returns the label of an `=` or `=~` matcher that accepts the empty value, and so every series without that label.
    pub fn optional_label(&self) -> Option<&str> {
        let is_optional = |predicate: &LabelPredicate| {
            matches!(predicate, LabelPredicate::Equal(_) | LabelPredicate::Regex(_)) && predicate.matches("")
        };
        let mut matchers = self.matchers.as_written().iter();
        matchers.find(|(_, predicate)| is_optional(predicate)).map(|(label, _)| label.as_str())
    }

    /// Returns whether the selector has a matcher of the metric name. If not, no metric has unmatched names.
    pub fn restricts_names(&self) -> bool {
        self.matchers.references(METRIC_NAME)
    }

    /// Returns the series names of `metric` that the selector does not match. They share their stored series with the others.
    pub fn unmatched_names(&self, metric: &Metric) -> Vec<String> {
        let matchers = self.matchers.for_metric(metric);
        let mut names = Names::of(metric).map(|names| names.all()).unwrap_or_default();
        names.retain(|name| !matchers.matches_name(name));
        names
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
        // Show a name that a query can find.
        let has_parts = matches!(series.metric.kind, MetricKind::Histogram { .. } | MetricKind::Summary);
        let suffix = if has_parts { "_count" } else { "" };
        format!("{name}{suffix}{}", self.promotion.series_labels(series))
    }
}
