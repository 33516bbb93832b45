//! Compiles a TraceQL query and evaluates it on the spans of one trace.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use oteld_columnar::model::{Attributes, SpanRow};
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::regexp::Regex;
use oteld_query_foundation::subquery::{TraceIds, span_key};
use oteld_query_foundation::text::value_text;
use oteld_query_foundation::text_search::TextSearch;

use super::ast::{Computed, Expr, Field, Op, Relation, SpanValue, Spanset, StructuralMode, Value};
use super::fields::{Parts, Subject};
use super::item::Item;
use super::pipeline::{Pipeline, SpanSelection, Stage};
use super::projection::SpanProjection;
use super::trace::TraceFacts;

/// A compiled TraceQL query.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) root: Set,
    /// The span data that the query reads.
    pub(super) projection: SpanProjection,
    /// The trace-level fields that the query reads.
    pub(super) trace_fields: BTreeSet<Field>,
    needs_whole: bool,
}

#[derive(Debug)]
pub(super) enum Set {
    Filter { condition: SpanPredicate, parts: Parts },
    And(Vec<Set>),
    Or(Vec<Set>),
    Related { left: Box<Set>, relation: Relation, choice: StructuralMode, right: Box<Set> },
    Pipeline { of: Box<Set>, stages: Vec<Stage> },
}

#[derive(Debug)]
pub(super) enum SpanPredicate {
    Const(bool),
    /// A comparison. `of_trace` is set if either side references a trace-level field.
    Compare {
        left: SpanValue,
        op: Op,
        right: SpanValue,
        of_trace: bool,
    },
    Regex {
        field: Field,
        regex: Regex,
        negated: bool,
    },
    Exists(Field),
    Text {
        key: String,
        value: String,
    },
    Contains(Box<TextSearch>),
    InTraces(TraceIds),
    /// The set has the [`span_key`] of the span.
    InSpans(TraceIds),
    Not(Box<SpanPredicate>),
    And(Vec<SpanPredicate>),
    Or(Vec<SpanPredicate>),
    /// The condition iterates over the span's events and links by itself.
    Any {
        condition: Box<SpanPredicate>,
        parts: Parts,
    },
}

impl Filter {
    /// Compiles a query. Fails if it contains an invalid regular expression.
    pub(super) fn new(query: &Spanset) -> Result<Self, QueryError> {
        let mut trace_fields = BTreeSet::new();
        query.fields(&mut |field| trace_fields.extend(field.is_trace_level().then(|| field.clone())));
        Ok(Filter {
            root: Set::new(query)?,
            projection: SpanProjection::of(query, []),
            trace_fields,
            needs_whole: query.needs_whole_traces(),
        })
    }

    /// Evaluates the query on a complete trace. Returns no spansets if the trace does not match.
    pub(super) fn sets(&self, facts: &TraceFacts<'_>) -> Vec<SpanSelection> {
        let all: Vec<usize> = (0..facts.spans.len()).collect();
        self.root.sets(facts, &all)
    }

    /// Returns the sorted indexes of all spans that the query selects.
    pub(super) fn select(&self, facts: &TraceFacts<'_>) -> Vec<usize> {
        union(self.sets(facts).into_iter().map(|set| set.spans))
    }

    /// Returns whether evaluation needs the complete trace, because a span's match can depend on other spans.
    pub(super) fn needs_whole(&self) -> bool {
        self.needs_whole
    }

    /// Returns whether a span may satisfy one of the query's span filters. A trace is found only through such
    /// *candidate* spans. One filter suffices even for `{a} && {b}`, as the other match may be out of range.
    pub(super) fn is_candidate(&self, row: &SpanRow) -> bool {
        self.root.is_candidate(row)
    }
}

/// Returns the sorted, deduplicated union of the lists.
pub(super) fn union(lists: impl Iterator<Item = Vec<usize>>) -> Vec<usize> {
    let mut all: Vec<usize> = lists.flatten().collect();
    all.sort_unstable();
    all.dedup();
    all
}

impl Set {
    pub(super) fn new(query: &Spanset) -> Result<Self, QueryError> {
        let all = |parts: &[Spanset]| parts.iter().map(Set::new).collect::<Result<Vec<_>, _>>();
        Ok(match query {
            Spanset::Filter(expr) => {
                Set::Filter { condition: SpanPredicate::new(expr)?, parts: parts_of(expr) }
            }
            Spanset::And(parts) => Set::And(all(parts)?),
            Spanset::Or(parts) => Set::Or(all(parts)?),
            Spanset::Related { left, relation, choice, right } => Set::Related {
                left: Box::new(Set::new(left)?),
                relation: *relation,
                choice: *choice,
                right: Box::new(Set::new(right)?),
            },
            Spanset::Pipeline { of, stages } => Set::Pipeline {
                of: Box::new(Set::new(of)?),
                stages: stages.iter().map(Stage::new).collect::<Result<_, _>>()?,
            },
        })
    }

    /// Evaluates this expression on the spans at the indexes `among` and returns the resulting spansets.
    fn sets(&self, facts: &TraceFacts<'_>, among: &[usize]) -> Vec<SpanSelection> {
        match self {
            Set::Pipeline { of, stages } => {
                Pipeline { query: self, facts }.run(stages, of.sets(facts, among))
            }
            _ => SpanSelection::from_spans(self.select(facts, among)).into_iter().collect(),
        }
    }

    /// Returns the sorted indexes, from `among`, of the spans that this expression selects.
    pub(super) fn select(&self, facts: &TraceFacts<'_>, among: &[usize]) -> Vec<usize> {
        cancellation_point();
        match self {
            Set::Filter { condition, parts } => {
                let holds = |index: &usize| {
                    condition.matches_any(*parts, Subject::of_trace(facts, *index)) == Some(true)
                };
                among.iter().copied().filter(holds).collect()
            }
            Set::And(parts) => {
                let mut selected = Vec::new();
                for part in parts {
                    let of_part = part.select(facts, among);
                    if of_part.is_empty() {
                        return Vec::new();
                    }
                    selected.push(of_part);
                }
                union(selected.into_iter())
            }
            Set::Or(parts) => union(parts.iter().map(|part| part.select(facts, among))),
            Set::Related { left, relation, choice, right } => {
                let left = left.select(facts, among);
                let right = right.select(facts, among);
                facts.tree().select(&left, *relation, *choice, &right)
            }
            Set::Pipeline { .. } => union(self.sets(facts, among).into_iter().map(|set| set.spans)),
        }
    }

    fn is_candidate(&self, row: &SpanRow) -> bool {
        match self {
            Set::Filter { condition, parts } => {
                condition.matches_any(*parts, Subject::alone(row)) != Some(false)
            }
            set => set.operands().any(|operand| operand.is_candidate(row)),
        }
    }

    /// Like [`Parts::each`] for a selected span, but skips the events and links that the query does not match, unless
    /// it matches none of them. `{ event:name = "retry" } | by(event.attempt)` thus refers to one event.
    pub(super) fn each_matching<'a>(
        &self,
        parts: Parts,
        subject: Subject<'a>,
        visit: &mut dyn FnMut(Subject<'a>) -> ControlFlow<()>,
    ) {
        let mut has_match = false;
        if parts != Parts::default() {
            let _ = parts.each(subject, &mut |subject| {
                if !self.matches_current(parts, subject) {
                    return ControlFlow::Continue(());
                }
                has_match = true;
                visit(subject)
            });
        }
        if !has_match {
            let _ = parts.each(subject, visit);
        }
    }

    /// Returns whether the current event or link satisfies a span filter that references it and can select its span.
    fn matches_current(&self, current: Parts, subject: Subject<'_>) -> bool {
        cancellation_point();
        let matches = |set: &Set| set.matches_current(current, subject);
        match self {
            Set::Filter { condition, parts } => {
                parts.overlaps(current) && condition.matches_any(*parts, subject) == Some(true)
            }
            Set::Related { choice, right, .. } if *choice != StructuralMode::Both => matches(right),
            Set::Pipeline { of, stages } => {
                matches(of) || stages.iter().any(|stage| matches!(stage, Stage::Filter(set) if matches(set)))
            }
            set => set.operands().any(matches),
        }
    }

    /// Returns the span filters that every matching trace satisfies.
    pub(super) fn required_filters(&self) -> Vec<&Set> {
        match self {
            Set::Filter { .. } => vec![self],
            Set::Or(_) => Vec::new(),
            Set::Related { choice: StructuralMode::Unrelated, right, .. } => right.required_filters(),
            set => set.operands().flat_map(Set::required_filters).collect(),
        }
    }

    /// Yields the spansets that this expression combines.
    pub(super) fn operands(&self) -> impl Iterator<Item = &Set> {
        let (first, rest): (Option<&Set>, &[Set]) = match self {
            Set::Filter { .. } => (None, &[]),
            Set::And(parts) | Set::Or(parts) => (None, parts),
            Set::Related { left, right, .. } => (Some(left), std::slice::from_ref(right)),
            Set::Pipeline { of, .. } => (Some(of), &[]),
        };
        first.into_iter().chain(rest)
    }
}

/// Returns whether a condition references events or links outside of `any()`.
fn parts_of(expr: &Expr) -> Parts {
    fn add(expr: &Expr, parts: &mut Parts) {
        match expr {
            Expr::Any(_) => {}
            Expr::Not(inner) => add(inner, parts),
            Expr::And(operands) | Expr::Or(operands) => {
                operands.iter().for_each(|operand| add(operand, parts))
            }
            _ => expr.fields(&mut |field| parts.add(field)),
        }
    }
    let mut parts = Parts::default();
    add(expr, &mut parts);
    parts
}

impl SpanPredicate {
    fn new(expr: &Expr) -> Result<Self, QueryError> {
        let all = |parts: &[Expr]| parts.iter().map(SpanPredicate::new).collect::<Result<Vec<_>, _>>();
        let compare = |left: SpanValue, op, right: SpanValue| {
            let mut of_trace = false;
            left.each(&mut |field| of_trace |= field.is_trace_level());
            right.each(&mut |field| of_trace |= field.is_trace_level());
            SpanPredicate::Compare { left, op, right, of_trace }
        };
        Ok(match expr {
            Expr::Const(value) => SpanPredicate::Const(*value),
            Expr::Compare { field, op: op @ (Op::Regex | Op::NotRegex), value } => {
                let Value::Text(pattern) = value else {
                    return Err(QueryError::bad("a regular expression must be a string"));
                };
                let regex = oteld_query_foundation::regexp::whole(pattern)?;
                SpanPredicate::Regex { field: field.clone(), regex, negated: *op == Op::NotRegex }
            }
            Expr::Compare { field, op, value } => {
                compare(Computed::Of(field.clone()), *op, Computed::Value(value.clone()))
            }
            Expr::CompareComputed { left, op, right } => compare(left.clone(), *op, right.clone()),
            Expr::Exists(field) => SpanPredicate::Exists(field.clone()),
            Expr::Text { key, value } => SpanPredicate::Text { key: key.clone(), value: value.clone() },
            Expr::Contains(text) => SpanPredicate::Contains(TextSearch::new(text)?.into()),
            Expr::InLogs(logs) => SpanPredicate::InTraces(logs.result()?),
            Expr::InExceptions(filter) => SpanPredicate::InSpans(filter.result()?),
            Expr::Not(inner) => SpanPredicate::Not(Box::new(SpanPredicate::new(inner)?)),
            Expr::And(parts) => SpanPredicate::And(all(parts)?),
            Expr::Or(parts) => SpanPredicate::Or(all(parts)?),
            Expr::Any(inner) => {
                SpanPredicate::Any { condition: Box::new(SpanPredicate::new(inner)?), parts: parts_of(inner) }
            }
        })
    }

    /// Returns whether the span matches for any of its events and links, or `None` if that cannot be decided
    /// without the complete trace.
    fn matches_any(&self, parts: Parts, subject: Subject<'_>) -> Option<bool> {
        let mut result = Some(false);
        let found = parts.each(subject, &mut |subject| match self.matches(subject) {
            Some(true) => ControlFlow::Break(()),
            Some(false) => ControlFlow::Continue(()),
            None => {
                result = None;
                ControlFlow::Continue(())
            }
        });
        if found.is_break() { Some(true) } else { result }
    }

    fn matches(&self, subject: Subject<'_>) -> Option<bool> {
        cancellation_point();
        let unknown = |field: &Field| subject.facts.is_none() && field.is_trace_level();
        match self {
            SpanPredicate::Const(value) => Some(*value),
            SpanPredicate::Compare { of_trace: true, .. } if subject.facts.is_none() => None,
            SpanPredicate::Regex { field, .. } | SpanPredicate::Exists(field) if unknown(field) => None,
            SpanPredicate::Compare { left, op, right, .. } => {
                let mut all = Quantifier { for_every: *op == Op::Ne, holds: None };
                subject.values(left, &mut |left| {
                    cancellation_point();
                    subject.values(right, &mut |right| all.add(left.is(*op, right)));
                });
                Some(all.holds == Some(true))
            }
            SpanPredicate::Regex { field, regex, negated } => {
                let mut all = Quantifier { for_every: *negated, holds: None };
                subject.items(field, &mut |item| {
                    let Item::Text(text) = item else { return };
                    all.add(Some(regex.is_match(text) != *negated));
                });
                Some(all.holds == Some(true))
            }
            SpanPredicate::Exists(Field::Attribute { scope, key }) => {
                Some(subject.attribute(*scope, key).is_some())
            }
            SpanPredicate::Exists(field) => {
                let mut found = false;
                subject.items(field, &mut |_| found = true);
                Some(found)
            }
            SpanPredicate::Text { key, value } => Some(has_text(subject.row, key, value)),
            SpanPredicate::Contains(search) => Some(search.is_in_span(subject.row)),
            SpanPredicate::InTraces(ids) => Some(ids.contains(&subject.row.span.trace_id)),
            SpanPredicate::InSpans(keys) => {
                Some(keys.contains(&span_key(subject.row.span.trace_id, subject.row.span.span_id)))
            }
            SpanPredicate::Not(inner) => inner.matches(subject).map(|holds| !holds),
            SpanPredicate::And(parts) => kleene(parts, subject, false),
            SpanPredicate::Or(parts) => kleene(parts, subject, true),
            SpanPredicate::Any { condition, parts } => {
                // A new subject has no current event or link.
                let of_trace = subject.facts.map(|facts| Subject::of_trace(facts, subject.index));
                condition.matches_any(*parts, of_trace.unwrap_or(Subject::alone(subject.row)))
            }
        }
    }
}

/// Evaluates AND (`absorbing` is false) or OR (`absorbing` is true) in three-valued logic, with `None` as
/// unknown.
fn kleene(parts: &[SpanPredicate], subject: Subject<'_>, absorbing: bool) -> Option<bool> {
    let mut result = Some(!absorbing);
    for part in parts {
        match part.matches(subject) {
            Some(value) if value == absorbing => return Some(absorbing),
            Some(_) => {}
            None => result = None,
        }
    }
    result
}

/// Combines test results over a field's values: all must pass if `for_every`, otherwise any. The result is
/// `None` if no value has a comparable type.
pub(super) struct Quantifier {
    pub(super) for_every: bool,
    pub(super) holds: Option<bool>,
}

impl Quantifier {
    #[inline]
    pub(super) fn add(&mut self, one: Option<bool>) {
        let Some(one) = one else { return };
        self.holds = Some(match self.holds {
            None => one,
            Some(before) if self.for_every => before && one,
            Some(before) => before || one,
        });
    }
}

fn has_text(row: &SpanRow, key: &str, wanted: &str) -> bool {
    let events = row.span.events.iter().map(|event| &event.attributes);
    [&row.span.attributes, &row.stream.resource.attributes]
        .into_iter()
        .chain(events)
        .any(|attributes| has_tag(attributes, key, wanted))
}

/// Returns whether any value of the attribute `key` has the text `wanted`.
pub(super) fn has_tag(attributes: &Attributes, key: &str, wanted: &str) -> bool {
    attributes.iter().any(|(other, value)| other == key && value_text(value) == wanted)
}
