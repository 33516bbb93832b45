//! The `unwrap` stage: a label's value becomes the sample.

use super::super::ast::{Conversion, Unwrap};
use super::super::quantity;
use super::RowLabels;
use super::filter::CompiledFilter;
use crate::QueryError;
use crate::duration::duration_seconds;

pub(in super::super) struct CompiledUnwrap {
    label: String,
    conversion: Conversion,
    filters: Vec<CompiledFilter>,
}

impl CompiledUnwrap {
    pub(in super::super) fn new(unwrap: &Unwrap) -> Result<Self, QueryError> {
        let filters = unwrap.filters.iter().map(CompiledFilter::new).collect::<Result<_, _>>()?;
        Ok(CompiledUnwrap { label: unwrap.label.clone(), conversion: unwrap.conversion, filters })
    }

    /// Parses the unwrapped label as the row's sample and removes the label. Returns `None` if the label is
    /// missing or a subsequent filter drops the row.
    pub(in super::super) fn sample(&self, labels: &mut RowLabels) -> Option<f64> {
        let text = labels.get(&self.label).filter(|text| !text.is_empty())?.to_owned();
        let value = match self.conversion {
            Conversion::None => text.parse().ok(),
            Conversion::Duration => duration_seconds(&text),
            Conversion::Bytes => quantity::bytes(&text),
        };
        match value {
            Some(_) => labels.remove(&self.label),
            None => labels.fail("SampleExtractionErr", || {
                format!("cannot parse value {text:?} of label {}", self.label)
            }),
        }
        self.filters.iter().all(|filter| filter.matches(labels)).then(|| value.unwrap_or(0.0))
    }
}
