//! Evaluates a TraceQL query on the vectors of a batch, in three-valued logic.
//!
//! Vectors decide most conditions. Only the spans that remain undecided are materialized for the row interpreter.

use std::cell::Cell;
use std::ops::Range;

use oteld_columnar::scan::{self, ColumnBatch, Counter, FormatError, Profile, Projection};
use oteld_env::cancellation_point;
use oteld_query_foundation::subquery::span_key;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::text_search::TextSearch;
use oteld_query_foundation::vectorized::combine;

use super::ast::{Aggregate, AttributeScope, Computed, Field, Op, StructuralMode};
use super::columns::{Column, may_have};
use super::filter::{Filter, Quantifier, Set, SpanPredicate};
use super::item::Item;
use super::pipeline::Stage;
use super::stream_fields;

impl Filter {
    /// Returns [`Filter::is_candidate`] of each span. This is the query's result unless it needs whole traces.
    pub(super) fn candidates(
        &self,
        batch: &ColumnBatch<'_>,
        profile: &Profile,
    ) -> Result<Vec<bool>, FormatError> {
        let needs_rows = &Cell::new(false);
        let mut mask = Evaluator { batch, trace_columns: &[], needs_rows }.candidates(&self.root)?;
        if needs_rows.get() {
            let spans = self.projection.read(&batch.subset(&mask))?;
            profile.add(Counter::RowsMaterialized, spans.len() as u64);
            mask.iter_mut()
                .filter(|passes| **passes)
                .zip(spans)
                .for_each(|(passes, row)| *passes = self.is_candidate(&row));
        }
        Ok(mask)
    }

    /// Returns false for the spans that cannot satisfy `part`, one of the query's span filters.
    pub(super) fn may_satisfy(&self, part: &Set, batch: &ColumnBatch<'_>) -> Result<Vec<bool>, FormatError> {
        Evaluator { batch, trace_columns: &[], needs_rows: &Cell::default() }.candidates(part)
    }

    /// Returns false for each of `traces` that cannot match, provided that the batch has all of its spans.
    pub(super) fn may_match(
        &self,
        batch: &ColumnBatch<'_>,
        traces: &[Range<usize>],
    ) -> Result<Vec<bool>, FormatError> {
        let mut trace_columns = Vec::new();
        for field in &self.trace_fields {
            trace_columns.extend(Column::of_traces(batch, traces, field)?.map(|column| (field, column)));
        }
        let evaluator = Evaluator { batch, trace_columns: &trace_columns, needs_rows: &Cell::default() };
        Ok(evaluator.selected_max(&self.root, traces)?.into_iter().map(|count| count > 0).collect())
    }
}

#[derive(Clone, Copy)]
struct Evaluator<'a, 'p> {
    batch: &'a ColumnBatch<'p>,
    trace_columns: &'a [(&'a Field, Column)],
    /// Set if a condition was undecided that a materialized span would decide.
    needs_rows: &'a Cell<bool>,
}

impl Evaluator<'_, '_> {
    fn candidates(self, set: &Set) -> Result<Vec<bool>, FormatError> {
        if let Set::Filter { condition, .. } = set {
            return self.evaluate(condition, true);
        }
        let mut any = vec![false; self.batch.len()];
        for operand in set.operands() {
            combine(&mut any, &self.candidates(operand)?, |a, b| a | b);
        }
        Ok(any)
    }

    /// Returns an upper bound of the number of spans that `set` selects in each trace.
    fn selected_max(self, set: &Set, traces: &[Range<usize>]) -> Result<Vec<usize>, FormatError> {
        if let Set::Filter { condition, .. } = set {
            let mask = self.evaluate(condition, true)?;
            return Ok(traces
                .iter()
                .map(|rows| mask[rows.clone()].iter().filter(|passes| **passes).count())
                .collect());
        }
        let operands = set
            .operands()
            .map(|operand| self.selected_max(operand, traces))
            .collect::<Result<Vec<_>, _>>()?;
        let bound = |trace: usize| {
            let mut counts = operands.iter().map(|counts| counts[trace]);
            let sum = counts.clone().sum();
            let may_match = match set {
                Set::Related { choice: StructuralMode::Unrelated, .. } => operands[1][trace] > 0,
                Set::And(_) | Set::Related { .. } => counts.all(|count| count > 0),
                Set::Pipeline { stages, .. } => stages.iter().all(|stage| may_pass(stage, sum)),
                Set::Filter { .. } | Set::Or(_) => true,
            };
            if may_match { sum } else { 0 }
        };
        Ok((0..traces.len()).map(bound).collect())
    }

    /// Evaluates a condition. Spans for which vectors cannot decide it get the result `unknown`.
    fn evaluate(self, condition: &SpanPredicate, unknown: bool) -> Result<Vec<bool>, FormatError> {
        cancellation_point();
        let all = |value| Ok(vec![value; self.batch.len()]);
        match condition {
            SpanPredicate::Const(value) => all(*value),
            SpanPredicate::Compare {
                left: Computed::Of(field), op, right: Computed::Value(value), ..
            } => {
                let op = *op;
                let value = Item::from(value);
                self.test(field, unknown, |column| {
                    quantify(
                        column,
                        op == Op::Ne,
                        #[inline(always)]
                        move |item| item.is(op, value),
                    )
                })
            }
            SpanPredicate::Compare { of_trace, .. } => {
                self.needs_rows.set(self.needs_rows.get() || !of_trace);
                all(unknown)
            }
            SpanPredicate::Regex { field, regex, negated } => self.test(field, unknown, |column| {
                quantify(column, *negated, |item| {
                    if let Item::Text(text) = item { Some(regex.is_match(text) != *negated) } else { None }
                })
            }),
            SpanPredicate::Exists(field) => {
                self.test(field, unknown, |column| column.vector.map(|value| value.is_some()))
            }
            SpanPredicate::Text { key, value } => self.tag(key, value, unknown),
            SpanPredicate::Contains(search) => self.contains(search, unknown),
            SpanPredicate::InTraces(_) if self.batch.is_empty() => all(false),
            SpanPredicate::InTraces(ids) => self.batch.test_traces(|id| ids.contains(&id)),
            SpanPredicate::InSpans(keys) if keys.is_empty() || self.batch.is_empty() => all(false),
            SpanPredicate::InSpans(keys) => {
                let ids = self.batch.trace_ids()?.into_iter().zip(self.batch.span_ids()?);
                Ok(ids.map(|(trace_id, span_id)| keys.contains(&span_key(trace_id, span_id))).collect())
            }
            SpanPredicate::Not(inner) => {
                Ok(self.evaluate(inner, !unknown)?.into_iter().map(|passes| !passes).collect())
            }
            // Vectors decide a condition only if its result is the same for all events and links of the span.
            SpanPredicate::Any { condition, .. } => self.evaluate(condition, unknown),
            SpanPredicate::And(parts) => self.conjunction(parts, unknown),
            SpanPredicate::Or(parts) => parts.iter().try_fold(all(false)?, |mut any, part| {
                combine(&mut any, &self.evaluate(part, unknown)?, |a, b| a | b);
                Ok(any)
            }),
        }
    }

    fn conjunction(self, parts: &[SpanPredicate], unknown: bool) -> Result<Vec<bool>, FormatError> {
        let mut all = vec![true; self.batch.len()];
        // Status and kind are the cheapest columns to test, and the other columns are then read for fewer rows.
        let is_cheap = |part: &&SpanPredicate| {
            matches!(part, SpanPredicate::Compare { left: Computed::Of(Field::Status | Field::Kind), .. })
        };
        for part in parts.iter().filter(is_cheap).chain(parts.iter().filter(|part| !is_cheap(part))) {
            let passing = all.iter().map(|passes| u32::from(*passes)).sum::<u32>() as usize;
            if passing == 0 {
                break;
            } else if passing * 8 > all.len() || !self.trace_columns.is_empty() {
                combine(&mut all, &self.evaluate(part, unknown)?, |a, b| a & b);
            } else {
                let results =
                    Evaluator { batch: &self.batch.subset(&all), ..self }.evaluate(part, unknown)?;
                all.iter_mut()
                    .filter(|passes| **passes)
                    .zip(results)
                    .for_each(|(passes, result)| *passes = result);
            }
        }
        Ok(all)
    }

    /// Applies `test`, which must fail for a span without the field.
    fn test(
        self,
        field: &Field,
        unknown: bool,
        test: impl Fn(&Column) -> Vec<bool>,
    ) -> Result<Vec<bool>, FormatError> {
        if field.is_trace_level() {
            let column = self.trace_columns.iter().find(|(other, _)| *other == field);
            return Ok(column.map_or_else(|| vec![unknown; self.batch.len()], |(_, column)| test(column)));
        }
        Ok(match Column::stored(self.batch, field)? {
            Some(column) => test(&column),
            None => self.undecided(may_have(self.batch, field)?, unknown),
        })
    }

    /// Returns `unknown` for the spans in `mask`, and false for the others.
    fn undecided(self, mask: Vec<bool>, unknown: bool) -> Vec<bool> {
        self.needs_rows.set(self.needs_rows.get() || mask.contains(&true));
        if unknown { mask } else { vec![false; mask.len()] }
    }

    fn contains(self, search: &TextSearch, unknown: bool) -> Result<Vec<bool>, FormatError> {
        let fields = [scan::Field::SpanName, scan::Field::StatusMessage];
        let Some(mut found) = search.search_columns(self.batch, &fields)? else {
            return Ok(self.undecided(vec![true; self.batch.len()], unknown));
        };
        let mut is_open = may_have(self.batch, &Field::EventName)?;
        combine(&mut is_open, &found, |has_events, is_found| has_events & !is_found);
        if is_open.contains(&true) {
            // Few spans have events, so only those are materialized.
            let spans = self.batch.subset(&is_open).spans(&Projection::ALL)?;
            let open = found.iter_mut().zip(is_open).filter(|(_, is_open)| *is_open);
            open.zip(&spans).for_each(|((is_found, _), row)| *is_found = search.is_in_span(row));
        }
        Ok(found)
    }

    fn tag(self, key: &str, wanted: &str, unknown: bool) -> Result<Vec<bool>, FormatError> {
        let elsewhere = if self.batch.repeats_attribute(key)? {
            vec![true; self.batch.len()]
        } else {
            may_have(self.batch, &Field::Attribute { scope: AttributeScope::Event, key: key.to_owned() })?
        };
        let mut any = self.batch.attribute(key)?.map(|value| value.is_some() && scalar_text(value) == wanted);
        combine(&mut any, &self.undecided(elsewhere, unknown), |a, b| a | b);
        let of_resource = stream_fields::have_tag(self.batch.stream_list()?, key, wanted);
        for (passes, stream) in any.iter_mut().zip(&*self.batch.streams()?.indices) {
            *passes |= of_resource[*stream as usize];
        }
        Ok(any)
    }
}

/// Tests the value of each span. An array passes if any element does, or all of them if `for_every`.
#[inline]
fn quantify(column: &Column, for_every: bool, test: impl Fn(Item<'_>) -> Option<bool>) -> Vec<bool> {
    column.vector.map(
        #[inline(always)]
        |value| {
            let mut result = Quantifier { for_every, holds: None };
            column.items(
                value,
                #[inline(always)]
                |item| result.add(test(item)),
            );
            result.holds == Some(true)
        },
    )
}

/// Returns false if `stage` rejects every spanset of at most `count` spans.
fn may_pass(stage: &Stage, count: usize) -> bool {
    let Stage::Having { left: Computed::Of(Aggregate { of: None, .. }), op, right: Computed::Value(value) } =
        stage
    else {
        return true;
    };
    match op {
        Op::Gt => Item::Int(count as i64).is(Op::Gt, value.into()) != Some(false),
        Op::Ge | Op::Eq => Item::Int(count as i64).is(Op::Ge, value.into()) != Some(false),
        _ => true,
    }
}
