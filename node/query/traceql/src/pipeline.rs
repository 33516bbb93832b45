//! Runs pipeline stages on the spansets selected from one trace.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use oteld_columnar::model::AnyValue;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::duration::duration_text;

use super::ast::{
    self, Aggregate, AggregateFunction, Computed, Op, SetValue, SpanValue, kind_name, status_name,
};
use super::fields::{Parts, Subject};
use super::filter::{Set, union};
use super::item::{Item, NIL, arithmetic};
use super::trace::TraceFacts;

/// A non-empty spanset: sorted indexes into one trace's spans.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct SpanSelection {
    pub(super) spans: Vec<usize>,
    /// The spanset's group values and aggregates, by names such as `by(resource.service.name)` or `count()`.
    pub(super) attributes: Vec<(String, AnyValue)>,
}

impl SpanSelection {
    /// Creates a spanset, or returns `None` if `spans` is empty.
    pub(super) fn from_spans(spans: Vec<usize>) -> Option<Self> {
        (!spans.is_empty()).then_some(SpanSelection { spans, attributes: Vec::new() })
    }
}

/// A compiled pipeline stage.
#[derive(Debug)]
pub(super) enum Stage {
    Filter(Set),
    By {
        name: String,
        value: SpanValue,
    },
    ByCondition {
        name: String,
        condition: Set,
    },
    Coalesce,
    Having {
        left: SetValue,
        op: Op,
        right: SetValue,
    },
    /// `select()`: a no-op here, since it only affects which fields are returned.
    Select,
}

impl Stage {
    /// Compiles a stage. Fails if it contains an invalid regular expression.
    pub(super) fn new(stage: &ast::Stage) -> Result<Self, QueryError> {
        Ok(match stage {
            ast::Stage::Filter(spanset) => Stage::Filter(Set::new(spanset)?),
            ast::Stage::By(value) => Stage::By { name: format!("by({value})"), value: value.clone() },
            ast::Stage::ByCondition(condition) => Stage::ByCondition {
                name: format!("by({condition})"),
                condition: Set::new(&ast::Spanset::Filter(condition.clone()))?,
            },
            ast::Stage::Coalesce => Stage::Coalesce,
            ast::Stage::Having { left, op, right } => {
                Stage::Having { left: left.clone(), op: *op, right: right.clone() }
            }
            ast::Stage::Select(_) => Stage::Select,
        })
    }
}

/// The evaluation of a pipeline on one trace.
#[derive(Clone, Copy)]
pub(super) struct Pipeline<'a> {
    pub(super) query: &'a Set,
    pub(super) facts: &'a TraceFacts<'a>,
}

impl Pipeline<'_> {
    /// Runs `stages` on the spansets in `first` and returns the resulting spansets.
    pub(super) fn run(self, stages: &[Stage], first: Vec<SpanSelection>) -> Vec<SpanSelection> {
        stages.iter().fold(first, |sets, stage| match stage {
            Stage::Filter(filter) => {
                let filtered = sets
                    .into_iter()
                    .map(|set| SpanSelection { spans: filter.select(self.facts, &set.spans), ..set });
                filtered.filter(|set| !set.spans.is_empty()).collect()
            }
            Stage::By { name, value } => split(sets, name, |index| self.group_value(value, index)),
            Stage::ByCondition { name, condition } => split(sets, name, |index| {
                Some(AnyValue::Bool(!condition.select(self.facts, &[index]).is_empty()))
            }),
            Stage::Coalesce => {
                let spans = union(sets.into_iter().map(|set| set.spans));
                SpanSelection::from_spans(spans).into_iter().collect()
            }
            Stage::Having { left, op, right } => {
                sets.into_iter().filter_map(|set| self.having(left, *op, right, set)).collect()
            }
            Stage::Select => sets,
        })
    }

    /// Returns the value by which span `index` is grouped. As in Tempo, an array of one element equals that element.
    fn group_value(self, value: &SpanValue, index: usize) -> Option<AnyValue> {
        let subject = Subject::of_trace(self.facts, index);
        let mut values = Vec::new();
        self.query.each_matching(Parts::of_value(value), subject, &mut |subject| {
            subject.values(value, &mut |item| values.push(any_value(item)));
            if values.is_empty() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if values.len() > 1 { Some(AnyValue::Array(values)) } else { values.pop() }
    }

    /// Applies an aggregate filter. If the spanset passes, returns it with the aggregates added to its
    /// attributes.
    fn having(
        self,
        left: &SetValue,
        op: Op,
        right: &SetValue,
        mut set: SpanSelection,
    ) -> Option<SpanSelection> {
        let mut numbers = Vec::new();
        let left = self.of_set(left, &set, &mut numbers);
        let right = self.of_set(right, &set, &mut numbers);
        if !left?.is(op, right?)? {
            return None;
        }
        for (name, value) in numbers {
            if set.attributes.iter().all(|(known, _)| *known != name) {
                set.attributes.push((name, value));
            }
        }
        Some(set)
    }

    /// Evaluates an aggregate expression on a spanset, appending each aggregate's name and value to `numbers`.
    /// Returns `None` if no span has a value to aggregate.
    fn of_set<'v>(
        self,
        value: &'v SetValue,
        set: &SpanSelection,
        numbers: &mut Vec<(String, AnyValue)>,
    ) -> Option<Item<'v>> {
        match value {
            Computed::Value(value) => Some(value.into()),
            Computed::Of(of) => {
                let item = self.aggregate(of, set)?;
                numbers.push((of.to_string(), any_value(item)));
                Some(item)
            }
            Computed::Arithmetic { op, left, right } => {
                let left = self.of_set(left, set, numbers);
                let right = self.of_set(right, set, numbers);
                arithmetic(*op, left?, right?)
            }
        }
    }

    fn aggregate(self, aggregate: &Aggregate, set: &SpanSelection) -> Option<Item<'static>> {
        let Some(of) = &aggregate.of else { return Some(Item::Int(set.spans.len() as i64)) };
        let parts = Parts::of_value(of);
        let mut count = 0_u32;
        let mut result = None;
        for index in &set.spans {
            cancellation_point();
            self.query.each_matching(parts, Subject::of_trace(self.facts, *index), &mut |subject| {
                subject.values(of, &mut |item| {
                    let Some(item) = item.numeric() else { return };
                    count += 1;
                    // A sum that is no longer finite must not start again at the next span.
                    result = match count {
                        1 => Some(item),
                        _ => result.and_then(|before| combine(aggregate.function, before, item)),
                    };
                });
                ControlFlow::Continue(())
            });
        }
        match (aggregate.function, result?) {
            (AggregateFunction::Avg, Item::Duration(sum)) => Some(Item::Duration(sum / i128::from(count))),
            (AggregateFunction::Avg, sum) => Some(Item::Float(sum.number()? / f64::from(count))),
            _ => result,
        }
    }
}

/// Splits each spanset into one group per distinct value, in order of first occurrence.
fn split(
    sets: Vec<SpanSelection>,
    name: &str,
    value_of: impl Fn(usize) -> Option<AnyValue>,
) -> Vec<SpanSelection> {
    let mut groups: Vec<SpanSelection> = Vec::new();
    for set in sets {
        // Key by the `Debug` form so that the string "1" and the number 1 form different groups.
        let mut slots: BTreeMap<String, usize> = BTreeMap::new();
        for index in set.spans {
            cancellation_point();
            let value = value_of(index);
            let slot = *slots.entry(format!("{value:?}")).or_insert_with(|| {
                let own = (name.to_owned(), value.unwrap_or_else(|| NIL.into()));
                let attributes = set.attributes.iter().cloned().chain([own]).collect();
                groups.push(SpanSelection { spans: Vec::new(), attributes });
                groups.len() - 1
            });
            groups[slot].spans.push(index);
        }
    }
    groups
}

fn combine(function: AggregateFunction, one: Item<'static>, other: Item<'static>) -> Option<Item<'static>> {
    let op = match function {
        AggregateFunction::Min => Op::Lt,
        AggregateFunction::Max => Op::Gt,
        _ => return arithmetic(ast::ArithmeticOp::Add, one, other),
    };
    Some(if other.is(op, one) == Some(true) { other } else { one })
}

/// Converts a value for the response. Durations become strings, as in Tempo.
pub(super) fn any_value(item: Item<'_>) -> AnyValue {
    match item {
        Item::Text(text) => AnyValue::from(text),
        Item::Bool(value) => AnyValue::Bool(value),
        Item::Int(value) => AnyValue::Int(value),
        Item::Float(value) => AnyValue::Double(value),
        Item::Duration(nanos) => AnyValue::from(duration_text(nanos).as_str()),
        Item::Status(code) => AnyValue::from(status_name(code)),
        Item::Kind(kind) => AnyValue::from(kind_name(kind)),
    }
}
