//! The `unwrap` stage: a label's value becomes the sample.

use oteld_columnar::model::LogRow;
use oteld_query_foundation::QueryError;

use super::super::ast::{Conversion, RangeAggregation};
use super::filter::{CompiledFilter, convert};
use super::{LabelSink, RowLabels};

/// The `__error__` value for a label that `unwrap` cannot parse.
pub(super) const UNWRAP_ERROR: &str = "SampleExtractionErr";

pub(in super::super) struct CompiledUnwrap {
    pub(super) label: String,
    pub(super) conversion: Conversion,
    pub(super) filters: Vec<CompiledFilter>,
    /// Whether the aggregation groups by the unwrapped label, which is otherwise removed.
    pub(super) keeps_label: bool,
}

impl CompiledUnwrap {
    pub(in super::super) fn of_range(range: &RangeAggregation) -> Result<Option<Self>, QueryError> {
        let Some(unwrap) = &range.unwrap else { return Ok(None) };
        let keeps_label =
            range.grouping.as_ref().is_some_and(|by| !by.without && by.labels.contains(&unwrap.label));
        let filters = unwrap.filters.iter().map(CompiledFilter::new).collect::<Result<_, _>>()?;
        Ok(Some(CompiledUnwrap {
            label: unwrap.label.clone(),
            conversion: unwrap.conversion,
            filters,
            keeps_label,
        }))
    }

    /// Yields the names of the labels that the stage and its filters read.
    pub(in super::super) fn labels(&self) -> impl Iterator<Item = &str> {
        self.filters.iter().flat_map(CompiledFilter::labels).chain([self.label.as_str()])
    }

    /// Parses the unwrapped label as the row's sample. Returns `None` if the label is
    /// missing or a subsequent filter drops the row.
    pub(in super::super) fn sample(&self, labels: &mut RowLabels, row: &LogRow) -> Option<f64> {
        let text = labels.get(&self.label).filter(|text| !text.is_empty())?.to_owned();
        let value = convert(&text, self.conversion);
        if value.is_none() {
            labels.fail(UNWRAP_ERROR, || format!("cannot parse value {text:?} of label {}", self.label));
        }
        // The filters may read the unwrapped label.
        let passes = self.filters.iter().all(|filter| filter.matches(labels, row));
        if value.is_some() && !self.keeps_label {
            labels.remove(&self.label);
        }
        passes.then(|| value.unwrap_or(0.0))
    }
}
