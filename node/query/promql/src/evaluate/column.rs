//! One series of an instant vector at all steps, and its memory accounting.

use std::sync::Arc;

use oteld_columnar::scan::MemoryReservation;
use oteld_query_foundation::QueryError;
use serde::{Deserialize, Serialize};

use super::{Histograms, Labels, NativeHistogram, Sample};

/// Memory per series besides labels and values: the [`Column`], spare vector capacity, and the series' entry
/// in an operator's index or sort buffer.
const COLUMN_OVERHEAD_BYTES: usize = 2 * size_of::<Column>() + 32;

/// One series of an instant vector: for each step a float, a histogram or neither.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Column {
    pub(crate) labels: Labels,
    pub(crate) values: Vec<Option<f64>>,
    /// The histogram at each step. Either empty or as long as `values`.
    pub(crate) histograms: Histograms,
}

impl Column {
    pub(crate) fn floats(labels: Labels, values: Vec<Option<f64>>) -> Self {
        Column { labels, values, histograms: Vec::new() }
    }

    /// Charges and creates a series without samples.
    pub(crate) fn empty(
        labels: Labels,
        steps: usize,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<Self, QueryError> {
        memory.add(Column::float_bytes(steps) + labels.shallow_bytes())?;
        Ok(Column::floats(labels, vec![None; steps]))
    }

    /// Charges and creates a series from one optional sample per step.
    pub(crate) fn of(
        labels: Labels,
        samples: impl ExactSizeIterator<Item = Option<Sample>>,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<Self, QueryError> {
        let mut column = Column::empty(labels, samples.len(), memory)?;
        for (step, sample) in samples.enumerate() {
            if let Some(sample) = sample {
                column.insert(step, sample, memory)?;
            }
        }
        Ok(column)
    }

    /// Sets the sample of a step that has none, and charges it if it is a new histogram.
    #[inline]
    pub(crate) fn insert(
        &mut self,
        step: usize,
        sample: Sample,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<(), QueryError> {
        match sample {
            Sample::Float(value) => self.values[step] = Some(value),
            Sample::Histogram(histogram) => self.insert_histogram(step, histogram, memory)?,
        }
        Ok(())
    }

    fn insert_histogram(
        &mut self,
        step: usize,
        histogram: Arc<NativeHistogram>,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<(), QueryError> {
        if self.histograms.is_empty() {
            memory.add(self.values.len() * size_of_val(&histogram))?;
            self.histograms = vec![None; self.values.len()];
        }
        if Arc::strong_count(&histogram) == 1 {
            memory.add(histogram.bytes())?;
        }
        self.histograms[step] = Some(histogram);
        Ok(())
    }

    pub(crate) fn at(&self, step: usize) -> Option<Sample> {
        let histogram = || self.histogram(step).cloned().map(Sample::Histogram);
        self.values[step].map(Sample::Float).or_else(histogram)
    }

    pub(crate) fn histogram(&self, step: usize) -> Option<&Arc<NativeHistogram>> {
        self.histograms.get(step)?.as_ref()
    }

    pub(crate) fn has_histograms(&self) -> bool {
        self.histograms.iter().any(Option::is_some)
    }

    pub(crate) fn is_at(&self, step: usize) -> bool {
        self.values[step].is_some() || self.histogram(step).is_some()
    }

    pub(crate) fn set(&mut self, step: usize, sample: Option<Sample>) {
        self.values[step] = None;
        if !self.histograms.is_empty() || matches!(sample, Some(Sample::Histogram(_))) {
            self.histograms.resize(self.values.len(), None);
            self.histograms[step] = None;
        }
        match sample {
            Some(Sample::Float(value)) => self.values[step] = Some(value),
            Some(Sample::Histogram(histogram)) => self.histograms[step] = Some(histogram),
            None => {}
        }
    }

    /// Returns the memory size of a series without labels and histograms.
    pub(crate) fn float_bytes(steps: usize) -> usize {
        COLUMN_OVERHEAD_BYTES + steps * size_of::<Option<f64>>()
    }

    /// Estimates the memory size without the text of the labels.
    pub(super) fn bytes(&self) -> usize {
        let histograms: usize = self.histograms.iter().flatten().map(NativeHistogram::share_bytes).sum();
        let slots = size_of_val(&self.histograms[..]);
        Column::float_bytes(self.values.len()) + self.labels.shallow_bytes() + slots + histograms
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values.iter().all(Option::is_none) && self.histograms.iter().all(Option::is_none)
    }
}
