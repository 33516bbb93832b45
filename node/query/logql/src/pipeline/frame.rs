//! The lines and labels of a batch as vectors: the columnar counterpart of [`StreamView::metadata`].

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use oteld_columnar::model::LogRow;
use oteld_columnar::model::conventions::{exception_keys, is_blank};
use oteld_columnar::scan::{
    AttributeColumn, ColumnBatch, Counter, Field, MemoryReservation, Projection, Scalar, ScanBudget,
    ScanError, Vector, retain_by_mask,
};
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::vectorized::{hex_vector, text_vector};

use super::super::level;
use super::super::selector::StreamSelector;
use super::super::view::{self, EXTRACTED, LEVEL, StreamView};
use super::add_originals;

/// A batch on its way through a pipeline. Stored labels and lines are decoded on first use.
pub(in super::super) struct Frame<'a, 'p> {
    pub(in super::super) batch: ColumnBatch<'p>,
    selector: &'a StreamSelector<'a>,
    /// The labels that were decoded or changed. Null means that a row lacks the label.
    pub(super) labels: BTreeMap<&'a str, Vector>,
    pub(super) lines: Option<Vector>,
    /// The output of `unwrap`.
    pub(in super::super) samples: Option<Vec<f64>>,
    pub(super) budget: &'a ScanBudget,
    /// Reservation for the text that stages generate.
    pub(super) memory: MemoryReservation<'a>,
}

impl<'a, 'p> Frame<'a, 'p> {
    /// Creates a frame of the rows that match `selector`.
    pub(in super::super) fn new(
        mut batch: ColumnBatch<'p>,
        selector: &'a StreamSelector<'a>,
        budget: &'a ScanBudget,
    ) -> Result<Self, ScanError> {
        selector.filter(&mut batch)?;
        Ok(Frame {
            batch,
            selector,
            labels: BTreeMap::new(),
            lines: None,
            samples: None,
            budget,
            memory: budget.reservation(),
        })
    }

    pub(in super::super) fn len(&self) -> usize {
        self.batch.len()
    }

    /// Keeps the rows at which `mask` is true.
    pub(in super::super) fn retain(&mut self, mask: &[bool]) {
        self.batch.retain(mask);
        if self.len() < mask.len() {
            self.labels.values_mut().chain(&mut self.lines).for_each(|vector| vector.retain(mask));
            self.samples.iter_mut().for_each(|samples| retain_by_mask(samples, mask));
        }
    }

    pub(in super::super) fn label(&mut self, name: &'a str) -> Result<&Vector, ScanError> {
        let vector = self.take_label(name)?;
        Ok(self.labels.entry(name).or_insert(vector))
    }

    /// Moves a label out of the frame. It reverts to its stored value unless the caller inserts a new one.
    pub(in super::super) fn take_label(&mut self, name: &str) -> Result<Vector, ScanError> {
        self.labels.remove(name).map_or_else(|| self.stored_label(name), Ok)
    }

    pub(super) fn lines(&mut self) -> Result<&Vector, ScanError> {
        let lines = self.lines.take().map_or_else(|| self.batch.bodies(), Ok)?;
        Ok(self.lines.insert(lines))
    }

    /// Returns the length of each line in bytes.
    pub(in super::super) fn line_lengths(&mut self) -> Result<Vec<f64>, ScanError> {
        Ok(match if self.lines.is_none() { self.batch.body_lengths()? } else { None } {
            Some(lengths) => lengths.into_iter().map(|len| len as f64).collect(),
            None => self.lines()?.map(|line| scalar_text(line).len() as f64),
        })
    }

    /// Materializes the stored rows. If `labels` is set, attributes that cannot affect them are omitted.
    pub(in super::super) fn rows(
        &self,
        labels: Option<&BTreeSet<String>>,
        body: bool,
    ) -> Result<impl ExactSizeIterator<Item = (LogRow, Rc<StreamView>)>, ScanError> {
        self.budget.profile().add(Counter::RowsMaterialized, self.len() as u64);
        let matches = |key: &str| labels.is_none_or(|labels| view::may_affect(key, labels));
        let rows = self.batch.logs(&Projection { body, attributes: Some(&matches), ..Projection::ALL })?;
        let mut views = vec![None; self.batch.streams()?.streams.len()];
        let indices = &self.batch.streams()?.indices;
        for index in indices.iter() {
            if views[*index as usize].is_none() {
                views[*index as usize] = Some(self.view(*index)?);
            }
        }
        let view = move |index: &u32| views[*index as usize].clone().expect("every row's stream has a view");
        Ok(rows.into_iter().zip(indices.iter().map(view)))
    }

    /// Returns the view of one of [`ColumnBatch::streams`].
    pub(in super::super) fn view(&self, stream: u32) -> Result<Rc<StreamView>, ScanError> {
        self.selector.view(self.batch.streams()?.streams[stream as usize])
    }

    /// Decodes a label from its sources in order of precedence, until every row has a value.
    fn stored_label(&self, name: &str) -> Result<Vector, ScanError> {
        let label = self.batch.stream_field(view::label_field(name))?;
        if !label.has_nulls() {
            return Ok(label);
        }
        let (Some(attribute), Some(field)) = (self.attribute(name)?, self.record_field(name)?) else {
            return Ok(label.coalesce(self.metadata_of_rows(name)?));
        };
        let mut label = label.coalesce(attribute).coalesce(field);
        if label.has_nulls() {
            label = label.coalesce(self.batch.stream_field(view::label_or_metadata_field(name))?);
        }
        if name == LEVEL { self.detect_levels(label) } else { Ok(label) }
    }

    /// Returns `None` if the label depends on whole maps or on colliding keys.
    fn attribute(&self, name: &str) -> Result<Option<Vector>, ScanError> {
        let mut columns = self.batch.attribute_columns(|path| view::may_become(path, name))?;
        // Each key of a path decides for itself whether it keeps letters that are not ASCII.
        let needs_rows =
            |column: &AttributeColumn| column.is_map() || column.is_nested() && !column.path.is_ascii();
        if name.ends_with(EXTRACTED) || columns.iter().any(needs_rows) {
            return Ok(None);
        }
        columns.retain(|column| !column.is_group() && view::label_name(&column.path) == name);
        let values = self.batch.attribute_values(&columns)?;
        Ok(values.map(|values| if values.lacks_empty_values() { values } else { values.null_if(is_empty) }))
    }

    /// Returns `None` for the rarely used fields that have no vector.
    fn record_field(&self, name: &str) -> Result<Option<Vector>, ScanError> {
        Ok(Some(match name {
            "event_name" => self.batch.field(Field::EventName)?.null_if(is_empty),
            "severity_text" => self.batch.field(Field::SeverityText)?.null_if(is_empty),
            "severity_number" => {
                self.batch.field(Field::SeverityNumber)?.null_if(|number| number == Scalar::Int(0))
            }
            "span_id" => hex_vector(&self.batch.span_ids()?, true),
            "trace_id" => hex_vector(&self.batch.trace_ids()?, true),
            "dropped_attributes_count" | "flags" | "observed_timestamp" => return Ok(None),
            _ => Vector::nulls(self.len()),
        }))
    }

    fn metadata_of_rows(&self, name: &str) -> Result<Vector, ScanError> {
        let mut names = BTreeSet::from([name.to_owned()]);
        add_originals(&mut names);
        let rows = self.rows(Some(&names), names.contains(LEVEL))?;
        Ok(text_vector(rows.map(|(row, view)| {
            view.metadata(&row, &view::line(&row.record.body), Some(&names)).remove(name)
        })))
    }

    /// Fills the nulls of `levels` by the rules of [`level::detect`].
    fn detect_levels(&self, levels: Vector) -> Result<Vector, ScanError> {
        let numbers = self.batch.field(Field::SeverityNumber)?;
        let mut levels =
            levels.coalesce(names_of(&numbers, |number| level::of_severity_number(number as u8)));
        for field in level::FIELDS {
            if !levels.has_nulls() {
                return Ok(levels);
            }
            let is_absent = field != "severity_text"
                && self.batch.stream_list()?.field(view::label_or_metadata_field(field)).code_count() == 1
                && self.batch.attribute_columns(|key| view::may_become(key, field))?.is_empty();
            if is_absent {
                continue;
            }
            let label = self.stored_label(field)?;
            let names = label.map_codes(|value| {
                let text = scalar_text(Some(value?));
                Some(level::of_name(&text).map_or(text, Into::into))
            });
            levels = levels.coalesce(text_vector(names.into_iter()).gather(label.codes()));
        }
        for (_, values) in self.batch.attributes_at(&Vec::from_iter(exception_keys()))? {
            let is_exception = values.map(|value| !is_blank(&scalar_text(value)));
            levels = levels.coalesce(self.levels_of_lines(&is_exception, level::of_exception)?);
        }
        if let Some(classes) = self.batch.record_classes(level::LEVEL_CLASSIFIER)? {
            return Ok(levels.coalesce(names_of(&classes, level::of_class)));
        }
        let is_missing = levels.map(|level| level.is_none());
        Ok(levels.coalesce(self.levels_of_lines(&is_missing, level::of_line)?))
    }

    /// Applies `detect` to the stored lines at which `mask` is true. The other rows are null.
    fn levels_of_lines(
        &self,
        mask: &[bool],
        detect: impl Fn(&str) -> &'static str,
    ) -> Result<Vector, ScanError> {
        let names = self.batch.subset(mask).bodies()?.map(|line| Some(detect(&scalar_text(line))));
        Ok(text_vector(names.into_iter()).scatter(mask))
    }
}

/// Maps a vector of integers to their names.
fn names_of(numbers: &Vector, name: impl Fn(i64) -> Option<&'static str>) -> Vector {
    let names =
        numbers.map_codes(|number| if let Some(Scalar::Int(number)) = number { name(number) } else { None });
    text_vector(names.into_iter()).gather(numbers.codes())
}

/// Returns whether a value's text is empty.
#[inline]
pub(super) fn is_empty(value: Scalar<'_>) -> bool {
    match value {
        Scalar::Text(text) => text.is_empty(),
        Scalar::Other(_) => scalar_text(Some(value)).is_empty(),
        Scalar::Bool(_) | Scalar::Int(_) | Scalar::Double(_) => false,
    }
}
