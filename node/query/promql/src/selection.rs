//! Selects the stored series of a deletion or an export.

use std::ops::ControlFlow;

use oteld_columnar::model::{Metric, MetricKind, Resource, Series, TENANT_LABEL};
use oteld_columnar::scan::{ScanError, ScanScope, SelectSeries, SeriesListing};
use oteld_query_foundation::{LeafContext, Limits, QueryError};

use super::index_selector::{ExemplarSelector, IndexSelector, ResourceSelector};
use super::labels::{LabelPredicate, METRIC_NAME, MatchOp, Matchers};
use super::model::stream_label::STREAM_LABEL;
use super::promotion::Promotion;
use super::samples::{Names, PART_LABELS};
use super::translate::{TARGET_INFO, target_info_labels};

/// A series selector that selects stored series. A histogram or summary is selected as a whole, by any of its names.
pub struct SeriesSelection {
    matchers: Matchers,
    /// The `=` and `=~` matchers among them.
    positive: Matchers,
    promotion: Promotion,
    needs_all_names: bool,
}

impl SeriesSelection {
    pub fn parse(text: &str, promoted_attributes: &[String], limits: &Limits) -> Result<Self, QueryError> {
        let mut written = super::parse_selector(text, limits)?;
        let matchers = Matchers::new(&written)?;
        if let Some(label) = PART_LABELS.iter().find(|label| matchers.references(label)) {
            return Err(QueryError::bad(format!(
                "a histogram or summary can only be selected as a whole; remove the matcher of `{label}`"
            )));
        }
        written.retain(|matcher| matches!(matcher.op, MatchOp::Equal | MatchOp::Regex));
        let positive = Matchers::new(&written)?;
        let promotion = Promotion::new(promoted_attributes);
        Ok(SeriesSelection { matchers, positive, promotion, needs_all_names: false })
    }

    /// Selects a histogram or summary only if the selector matches all of its names.
    #[must_use]
    pub fn needing_all_names(self) -> Self {
        SeriesSelection { needs_all_names: true, ..self }
    }

    /// Rejects the matchers of labels that a query adds to its result. No stored series has them, so they would select other
    /// series here.
    pub fn check_labels(&self) -> Result<(), QueryError> {
        if self.matchers.references(STREAM_LABEL) {
            return Err(QueryError::bad(format!(
                "`{STREAM_LABEL}` is not stored, and depends on the range of a query; add the attribute that it names to \
                 `query.promote_resource_attributes` and match that label, or remove the matcher to select all streams"
            )));
        }
        if self.matchers.references(TENANT_LABEL) {
            return Err(QueryError::bad(format!(
                "`{TENANT_LABEL}` is not stored; remove its matcher, and name the tenant in the request"
            )));
        }
        Ok(())
    }

    /// Returns whether the selector asks for a derived `target_info` that would outlive the selected series, because it does
    /// not ask for all series of that resource. Negative matchers only exempt series, and ask for nothing.
    pub fn asks_for_target_info(
        &self,
        context: &LeafContext<'_>,
        scope: &ScanScope,
    ) -> Result<bool, ScanError> {
        if !self.matchers.matches_name(TARGET_INFO) {
            return Ok(false);
        }
        let mut search =
            OtherSeries { asked: IndexSelector::new(&self.positive, &self.promotion), is_found: false };
        let has_match = |resource: &Resource| {
            target_info_labels(resource, &self.promotion).is_some_and(|labels| self.matchers.matches(&labels))
        };
        context.scan.list_series(
            scope,
            context.budget,
            &mut ResourceSelector::new(&has_match),
            &mut search,
        )?;
        Ok(search.is_found)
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
            let is_partial = self.needs_all_names
                && !series.metric.kind.is_scalar()
                && !self.unmatched_names(&series.metric).is_empty();
            !is_checkpoint && !is_partial && filter(series)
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

/// Searches for a series that `asked` does not select.
struct OtherSeries<'a> {
    asked: IndexSelector<'a>,
    is_found: bool,
}

impl SeriesListing for OtherSeries<'_> {
    fn needs_metric(&self, _: &Metric) -> bool {
        true
    }

    fn add(&mut self, series: &Series) -> ControlFlow<()> {
        self.is_found |= !(self.asked.matches_metric(&series.metric) && self.asked.matches(series));
        if self.is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}
