//! Runs pipeline stages on the vectors of a batch. Results equal those of the row interpreter.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::AnyValue;
use oteld_columnar::scan::{
    ColumnBatch, FormatError, Projection, Scalar, ScanError, TextVectorBuilder, Vector,
};
use oteld_env::cancellation_point;
use oteld_query_foundation::template::Template;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::text_search::parse_trace_id;
use oteld_query_foundation::vectorized::{Distinct, combine, text_vector};

use super::super::ast::Conversion;
use super::super::view::may_become;
use super::batch_plan::Step;
use super::elements::ElementFilter;
use super::filter::{self, CompiledFilter, FILTER_ERROR};
use super::frame::is_empty;
use super::json::JSON_ERROR;
use super::line_filter::CompiledLine;
use super::parser::Parser;
use super::unwrap::UNWRAP_ERROR;
use super::{
    BatchPlan, CompiledSource, CompiledStage, CompiledUnwrap, Demand, ERROR, Frame, LabelSink, RowLabels,
    TEMPLATE_ERROR,
};

/// Collects the labels in use from a parser.
pub(super) struct VectorSink<'a> {
    pub(super) row: usize,
    labels: Vec<(&'a str, TextVectorBuilder)>,
}

impl<'a> VectorSink<'a> {
    pub(super) fn new(names: &BTreeSet<&'a str>, rows: usize) -> Self {
        VectorSink {
            row: 0,
            labels: names.iter().map(|name| (*name, TextVectorBuilder::new(rows))).collect(),
        }
    }

    /// Returns the labels in the order of their names.
    pub(super) fn finish(self) -> Vec<Vector> {
        self.labels.into_iter().map(|(_, builder)| builder.finish()).collect()
    }
}

impl LabelSink for VectorSink<'_> {
    #[inline]
    fn wants(&self, key: &str) -> bool {
        cancellation_point();
        self.labels.iter().any(|(label, _)| may_become(key, label))
    }

    fn insert(&mut self, name: &str, value: &str) {
        if let Some((_, builder)) = self.labels.iter_mut().find(|(label, _)| *label == name) {
            builder.set(self.row, value);
        }
    }

    fn fail(&mut self, error: &str, _: impl FnOnce() -> String) {
        self.insert(ERROR, error);
    }
}

/// Same as [`filter::convert`] on the value's text, without formatting numbers.
#[inline(always)]
fn convert(value: Scalar<'_>, conversion: Conversion) -> Option<f64> {
    match (value, conversion) {
        (Scalar::Int(number), Conversion::None) => Some(number as f64),
        (Scalar::Double(number), Conversion::None) => Some(number),
        _ => filter::convert(&scalar_text(Some(value)), conversion),
    }
}

impl<'a> Frame<'a, '_> {
    pub(in super::super) fn run(&mut self, plan: &BatchPlan<'a>) -> Result<(), ScanError> {
        let (label_filters, others) = plan.steps.split_at(plan.leading_label_filters());
        self.run_steps(label_filters)?;
        for filter in plan.contains {
            self.verify(|batch| filter.evaluate(batch))?;
        }
        self.run_steps(others)
    }

    fn run_steps(&mut self, steps: &[Step<'a>]) -> Result<(), ScanError> {
        for Step { stage, outputs } in steps {
            cancellation_point();
            match stage {
                _ if self.batch.is_empty() => break,
                CompiledStage::Line(filter) => self.filter_lines(filter)?,
                CompiledStage::Filter(filter) => self.filter_labels(filter)?,
                CompiledStage::Parser(parser) => self.parse(parser, outputs)?,
                CompiledStage::AcceptPartialJson(names) => self.accept_partial_json(names)?,
                CompiledStage::LineFormat(template) => {
                    let lines = self.render(template)?;
                    self.replace_lines(lines)?;
                }
                CompiledStage::LabelFormat(assignments) => {
                    assignments.iter().try_for_each(|(name, source)| self.assign(name, source))?;
                }
                CompiledStage::Drop(picks) | CompiledStage::Keep(picks) => {
                    for name in &outputs.labels {
                        let label = if stage.always_removes(name) {
                            Vector::nulls(self.len())
                        } else {
                            self.take_label(name)?
                        };
                        let is_picked = |value: &str| picks.iter().any(|pick| pick.matches(name, value));
                        let drops = matches!(stage, CompiledStage::Drop(_));
                        self.labels.insert(
                            name,
                            label.null_if(|value| is_picked(&scalar_text(Some(value))) == drops),
                        );
                    }
                }
            }
        }
        Ok(())
    }

    fn filter_lines(&mut self, filter: &CompiledLine) -> Result<(), ScanError> {
        if let Some(lines) = &self.lines {
            self.retain(&lines.map(|line| filter.matches(&scalar_text(line))));
            return Ok(());
        }
        self.verify(|batch| filter.evaluate(batch))
    }

    /// Applies a filter that is part of the scan's predicate to the rows that the indexes have not decided.
    fn verify(
        &mut self,
        filter: impl FnOnce(&ColumnBatch<'_>) -> Result<Vec<bool>, FormatError>,
    ) -> Result<(), ScanError> {
        let Some(is_unverified) = self.batch.unverified_bodies() else { return Ok(()) };
        let mut passes = filter(&self.batch.subset(&is_unverified))?.into_iter();
        self.retain(&Vec::from_iter(
            is_unverified.iter().map(|is_open| !is_open || passes.next() == Some(true)),
        ));
        Ok(())
    }

    fn filter_labels(&mut self, filter: &'a CompiledFilter) -> Result<(), ScanError> {
        if let CompiledFilter::And(parts) = filter {
            return parts.iter().try_for_each(|part| self.filter_labels(part));
        }
        let mask = self.evaluate(filter, vec![true; self.len()])?;
        self.retain(&mask);
        Ok(())
    }

    /// Returns the `active` rows that pass. Other rows get no error label, as in short-circuit evaluation.
    fn evaluate(
        &mut self,
        filter: &'a CompiledFilter,
        mut active: Vec<bool>,
    ) -> Result<Vec<bool>, ScanError> {
        cancellation_point();
        let passes = match filter {
            CompiledFilter::Any => return Ok(active),
            CompiledFilter::Matches(matcher) => self.label(&matcher.name)?.map(
                #[inline(always)]
                |value| matcher.matches(&scalar_text(value)),
            ),
            CompiledFilter::Ip { name, negative, range } => self
                .label(name)?
                .map(|value| value.is_some() && range.matches(&scalar_text(value)) != *negative),
            CompiledFilter::InTraces { name, ids } => self
                .label(name)?
                .map(|value| parse_trace_id(&scalar_text(value)).is_some_and(|id| ids.contains(&id))),
            CompiledFilter::Compare { name, op, value } => {
                let (conversion, operand) = filter::operand(value);
                let results = self.label(name)?.map(|value| match value {
                    Some(value) => {
                        convert(value, conversion).map(|number| filter::compare(*op, number, operand))
                    }
                    None => Some(false),
                });
                let failed =
                    results.iter().zip(&active).map(|(result, is_active)| result.is_none() & is_active);
                self.fail(FILTER_ERROR, &failed.collect::<Vec<_>>())?;
                results.into_iter().map(|result| result.unwrap_or(true)).collect()
            }
            CompiledFilter::Element(filter) => self.test_elements(filter)?,
            CompiledFilter::And(parts) => {
                return parts.iter().try_fold(active, |active, part| self.evaluate(part, active));
            }
            CompiledFilter::Or(parts) => {
                let mut undecided = active.clone();
                for part in parts {
                    let passes = self.evaluate(part, undecided.clone())?;
                    combine(&mut undecided, &passes, |is_undecided, passes| is_undecided & !passes);
                }
                undecided.into_iter().map(|is_undecided| !is_undecided).collect()
            }
        };
        combine(&mut active, &passes, |is_active, passes| is_active & passes);
        Ok(active)
    }

    /// Returns the rows that pass `any()`. Only those whose label may be a matching array are materialized.
    fn test_elements(&mut self, filter: &'a ElementFilter) -> Result<Vec<bool>, ScanError> {
        let label = self.label(&filter.name)?;
        let mut passes = label.map(|value| filter.accepts(&scalar_text(value)));
        let is_open = label.map(|value| match value {
            Some(Scalar::Other(AnyValue::Array(elements))) => filter.accepts_element(elements),
            Some(Scalar::Text(text)) => text.starts_with('['),
            _ => false,
        });
        if is_open.contains(&true) {
            let is_source = |key: &str| may_become(key, &filter.name);
            let projection = Projection { body: false, attributes: Some(&is_source), ..Projection::ALL };
            let rows = self.batch.subset(&is_open).logs(&projection)?;
            let label = self.label(&filter.name)?;
            for (index, row) in (0..passes.len()).filter(|index| is_open[*index]).zip(&rows) {
                passes[index] |= filter.accepts_array(&scalar_text(label.get(index)), row);
            }
        }
        Ok(passes.into_iter().map(|passes| passes != filter.negative).collect())
    }

    /// Sets the error label of the rows at which `failed` is true, unless they already have one.
    fn fail(&mut self, error: &str, failed: &[bool]) -> Result<(), ScanError> {
        if failed.iter().fold(false, |any, failed| any | failed) {
            let errors = self
                .take_label(ERROR)?
                .coalesce(text_vector(failed.iter().map(|failed| failed.then_some(error))));
            self.labels.insert(ERROR, errors);
        }
        Ok(())
    }

    /// Parses the lines that lack one of the `outputs`. An existing label takes precedence over a parsed one.
    fn parse(&mut self, parser: &Parser, outputs: &Demand<'a>) -> Result<(), ScanError> {
        let len = self.len();
        let reserved = self.memory.bytes();
        let mut is_needed = vec![outputs.line; len];
        for name in &outputs.labels {
            is_needed
                .iter_mut()
                .zip(self.label(name)?.codes())
                .for_each(|(is_needed, code)| *is_needed |= *code == 0);
        }
        if is_needed.contains(&true) {
            self.parse_fields(parser, outputs, &mut is_needed)?;
        }
        if !is_needed.contains(&true) {
            return Ok(());
        }
        let mut sink = VectorSink::new(&outputs.labels, len);
        let mut changed = TextVectorBuilder::new(len);
        let lines = if self.lines.is_none() && is_needed.contains(&false) {
            self.batch.subset(&is_needed).bodies()?.scatter(&is_needed)
        } else {
            self.lines()?.clone()
        };
        for row in (0..len).filter(|row| is_needed[*row]) {
            cancellation_point();
            sink.row = row;
            if let Some(line) = parser.run(&scalar_text(lines.get(row)), &mut sink) {
                changed.set(row, &line);
            }
            self.memory
                .resize(reserved + sink.labels.iter().map(|(_, builder)| builder.bytes()).sum::<usize>())?;
        }
        self.add_labels(outputs, sink.finish())?;
        self.memory.add(changed.bytes())?;
        if parser.writes_line() { self.replace_lines(changed.finish()) } else { Ok(()) }
    }

    /// Parses the bodies that the page stores as columns, and clears `is_needed` for them.
    fn parse_fields(
        &mut self,
        parser: &Parser,
        outputs: &Demand<'a>,
        is_needed: &mut [bool],
    ) -> Result<(), ScanError> {
        if self.lines.is_some() || !parser.reads_fields() {
            return Ok(());
        }
        let formats = self.batch.body_fields()?.into_iter();
        let results = formats.filter_map(|bodies| parser.run_on_fields(&bodies, &outputs.labels).transpose());
        for stored in results.collect::<Result<Vec<_>, _>>()? {
            combine(is_needed, &stored.is_parsed, |is_needed, is_parsed| is_needed & !is_parsed);
            self.add_labels(outputs, stored.labels)?;
        }
        Ok(())
    }

    /// Gives the rows that lack one of the `outputs` its value in `labels`.
    fn add_labels(&mut self, outputs: &Demand<'a>, labels: Vec<Vector>) -> Result<(), ScanError> {
        for (name, values) in outputs.labels.iter().zip(labels) {
            let label = self.take_label(name)?.coalesce(values);
            self.labels.insert(name, label);
        }
        Ok(())
    }

    fn accept_partial_json(&mut self, names: &'a BTreeSet<String>) -> Result<(), ScanError> {
        let mut is_accepted = self.label(ERROR)?.map(|error| error == Some(Scalar::Text(JSON_ERROR)));
        if is_accepted.contains(&true) {
            for name in names {
                let is_present = self.label(name)?.map(|value| value.is_some());
                combine(&mut is_accepted, &is_present, |is_accepted, is_present| is_accepted & is_present);
            }
            let is_kept: Vec<bool> = is_accepted.into_iter().map(|is_accepted| !is_accepted).collect();
            let mut errors = self.take_label(ERROR)?;
            errors.retain(&is_kept);
            self.labels.insert(ERROR, errors.scatter(&is_kept));
        }
        Ok(())
    }

    /// Replaces the lines for which `lines` is not null.
    fn replace_lines(&mut self, lines: Vector) -> Result<(), ScanError> {
        self.lines = Some(if lines.has_nulls() { lines.coalesce(self.lines()?.clone()) } else { lines });
        Ok(())
    }

    /// Runs one assignment of `label_format`.
    fn assign(&mut self, name: &'a str, source: &'a CompiledSource) -> Result<(), ScanError> {
        let values = match source {
            CompiledSource::Template(template) => self.render(template)?,
            CompiledSource::Rename(from) => {
                let values = self.take_label(from)?;
                self.labels.insert(from, Vector::nulls(self.len()));
                values
            }
        };
        let label = values.coalesce(self.take_label(name)?);
        self.labels.insert(name, label);
        Ok(())
    }

    /// Renders a template once per distinct input. Rows on which it fails are null and get an error label.
    fn render(&mut self, template: &'a Template) -> Result<Vector, ScanError> {
        let len = self.len();
        let reserved = self.memory.bytes();
        let inputs = template.labels.iter().flatten().map(|name| Ok((name, self.label(name)?.clone())));
        let inputs: Vec<_> = inputs.collect::<Result<_, ScanError>>()?;
        let lines = if template.may_read_line { self.lines()?.clone() } else { Vector::nulls(len) };
        let times = if template.may_read_time { self.batch.times()?.to_vec() } else { vec![0; len] };
        let by_time = Vector::from_ints(times.iter().map(|time| *time as i64).collect());
        let distinct = Distinct::new(len, inputs.iter().map(|(_, label)| label).chain([&lines, &by_time]));
        let mut texts = TextVectorBuilder::new(distinct.rows.len());
        let stream = Arc::default();
        for (index, row) in distinct.rows.into_iter().enumerate() {
            cancellation_point();
            let labels = inputs.iter().filter_map(|(name, label)| {
                Some(((*name).clone(), scalar_text(Some(label.get(row)?)).into()))
            });
            let labels = RowLabels::new(Arc::clone(&stream), labels.collect());
            if let Ok(text) = template.render(&scalar_text(lines.get(row)), times[row], &labels) {
                texts.set(index, &text);
                self.memory.resize(reserved + texts.bytes())?;
            }
        }
        let texts = texts.finish().gather(&distinct.indices.into_vec());
        self.fail(TEMPLATE_ERROR, &texts.map(|text| text.is_none()))?;
        Ok(texts)
    }

    /// Sets the samples as [`CompiledUnwrap::sample`] does, and drops the rows without one.
    pub(in super::super) fn unwrap(&mut self, unwrap: &'a CompiledUnwrap) -> Result<(), ScanError> {
        let is_present = self.label(&unwrap.label)?.map(|value| value.is_some_and(|value| !is_empty(value)));
        self.retain(&is_present);
        let samples = self.label(&unwrap.label)?.map(|value| convert(value?, unwrap.conversion));
        self.samples = Some(samples.iter().map(|sample| sample.unwrap_or(0.0)).collect());
        let has_failures = samples.iter().any(Option::is_none);
        if has_failures {
            self.fail(UNWRAP_ERROR, &samples.iter().map(Option::is_none).collect::<Vec<_>>())?;
        }
        unwrap.filters.iter().try_for_each(|filter| self.filter_labels(filter))?;
        if unwrap.keeps_label {
            return Ok(());
        }
        let unparsed = if has_failures {
            self.take_label(&unwrap.label)?.null_if(|value| convert(value, unwrap.conversion).is_some())
        } else {
            Vector::nulls(self.len())
        };
        self.labels.insert(&unwrap.label, unparsed);
        Ok(())
    }
}
