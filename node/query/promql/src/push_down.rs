//! Plans aggregations that storage nodes compute while they scan (`docs/design/query-execution.md`).
//!
//! A storage node evaluates each series, adds it to a partial aggregate and discards it
//! ([`super::streaming`]). The front merges the partial aggregates ([`super::execution`]).

use oteld_query_foundation::timeline::Timeline;
use oteld_query_foundation::{Limits, QueryError};
use serde::{Deserialize, Serialize};

use super::ast::{Aggregation, Extension, Grouping, Node, Operator, Range, RangeFunction, Shift};
use super::evaluate::{Stage, constant};
use super::syntax::Position;

/// An aggregation over the series of one selector, as storage nodes compute it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PushedDown {
    /// The range function to apply; `None` for an instant selector.
    pub(crate) function: Option<RangeFunction>,
    /// The scalar argument of the range function, if it takes one.
    pub(crate) argument: Option<f64>,
    pub(crate) shift: Shift,
    pub(crate) timeline: Timeline,
    /// The element-wise operations between the selector and the aggregation, innermost first.
    pub(crate) stages: Vec<Stage>,
    pub(crate) op: Aggregation,
    pub(crate) grouping: Grouping,
    /// The parameter of `topk` and `bottomk`; otherwise 0.
    pub(crate) k: usize,
    /// The parameter of `count_values`.
    pub(crate) value_label: Option<String>,
    /// Whether the groups are aggregated again. The series limit then applies only to the query's result.
    pub(crate) is_intermediate: bool,
    pub(crate) batch: Batch,
    pub(crate) extension: Option<Extension>,
    pub(crate) positions: Positions,
}

/// The positions at which the annotations of a pushed-down aggregation point.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Positions {
    pub(crate) function: Position,
    /// One position per stage.
    pub(crate) stages: Vec<Position>,
    pub(crate) aggregation: Position,
}

impl PartialEq for Positions {
    /// Always true, so that an aggregation that occurs twice in a query is computed once.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The series that one request covers, identified by the hashes of their labels.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// The inclusive range of hashes. Other series are skipped.
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The sorted hashes of the series to return as raw samples instead of aggregating them.
    pub(crate) raw: Vec<u64>,
}

impl Batch {
    /// Covers all series, and aggregates all of them.
    pub(crate) const ALL: Batch = Batch { first: 0, last: u64::MAX, raw: Vec::new() };
}

impl PushedDown {
    /// Plans the aggregation of `expr`. Returns `None` unless `expr` evaluates each series of one selector
    /// independently and the aggregation has a mergeable state.
    pub(crate) fn plan(
        (op, grouping): (Aggregation, &Grouping),
        (expr, at): (&Node, Position),
        param: Option<&Node>,
        timeline: Timeline,
        limits: &Limits,
    ) -> Option<Self> {
        // Leaves can prune to the top `k` only if it is the same at every step.
        let k = match op {
            Aggregation::Topk | Aggregation::Bottomk => {
                constant(param?).filter(|k| (1.0..=limits.series_max as f64).contains(k))? as usize
            }
            _ => 0,
        };

        // Invalid and reserved names are left to the front.
        let value_label = match (op, param) {
            (Aggregation::CountValues, Some(Node::String(name)))
                if !name.is_empty() && !name.starts_with("__") =>
            {
                Some(name.clone())
            }
            _ => None,
        };

        // Peel off the per-series operations from the outside in. Leaves apply them in the opposite order.
        let mut stages = Vec::new();
        let mut node = expr;
        let mut positions = Positions { aggregation: at, ..Positions::default() };
        while let Some((stage, input)) = stage_of(node) {
            stages.insert(0, stage);
            positions.stages.insert(0, if let Node::Binary { at, .. } = node { *at } else { at });
            node = input;
        }

        // The rest must be a selector, or a range function directly over one.
        let (function, argument, shift, extension) = match node {
            Node::Select { shift, .. } => (None, None, *shift, None),
            Node::OverRange { function, range: Range::Select { shift, extension, .. }, args, at }
                if args.len() <= 1 =>
            {
                positions.function = *at;
                // The front warns of an invalid quantile even if there are no series.
                let is_valid =
                    |value: &f64| *function != RangeFunction::Quantile || (0.0..=1.0).contains(value);
                let argument = match args.first() {
                    Some(arg) => Some(constant(arg).filter(is_valid)?),
                    None => None,
                };
                (Some(*function), argument, *shift, *extension)
            }
            _ => return None,
        };

        let grouping = grouping.clone();
        let batch = Batch::ALL;
        let pushed = PushedDown {
            function,
            argument,
            shift,
            timeline,
            stages,
            op,
            grouping,
            k,
            value_label,
            is_intermediate: false,
            batch,
            extension,
            positions,
        };
        pushed.check(limits).is_ok().then_some(pushed)
    }

    /// Validates an aggregation received from the front node.
    pub(crate) fn check(&self, limits: &Limits) -> Result<(), QueryError> {
        let Timeline { start_ms, end_ms, step_ms } = self.timeline;
        if step_ms <= 0
            || end_ms < start_ms
            || end_ms.saturating_sub(start_ms) / step_ms > limits.steps_max as i64
        {
            return Err(QueryError::bad("the query's step width or step count is out of range"));
        }
        if matches!(self.op, Aggregation::Limitk | Aggregation::LimitRatio)
            || (self.op == Aggregation::CountValues) != self.value_label.is_some()
        {
            return Err(QueryError::not_supported(format!("{} on a storage node", self.op.name())));
        }
        Ok(())
    }

    /// Returns whether the aggregation's input still has the metric name.
    pub(crate) fn keeps_name(&self) -> bool {
        self.function.is_none_or(RangeFunction::keeps_name) && self.stages.iter().all(Stage::keeps_name)
    }
}

/// If `node` is an element-wise operation with constant arguments, returns the operation and its input.
fn stage_of(node: &Node) -> Option<(Stage, &Node)> {
    let scalar =
        |op, scalar, scalar_first, return_bool| Stage::Scalar { op, scalar, scalar_first, return_bool };
    match node {
        Node::Negate(input) => Some((scalar(Operator::Mul, -1.0, false, false), input)),
        Node::Binary { op, lhs, rhs, matching, .. } => match constant(lhs) {
            Some(value) => Some((scalar(*op, value, true, matching.return_bool), rhs)),
            None => Some((scalar(*op, constant(rhs)?, false, matching.return_bool), lhs)),
        },
        Node::Call { function, args, .. } => {
            let (input, rest) = args.split_first()?;
            let arguments = rest.iter().map(constant).collect::<Option<_>>()?;
            Some((Stage::call(function, arguments)?, input))
        }
        _ => None,
    }
}

/// Returns the selector index of an expression that [`PushedDown::plan`] accepted.
pub(crate) fn selector_of(node: &mut Node) -> Option<&mut usize> {
    match node {
        Node::Select { selector, .. } | Node::OverRange { range: Range::Select { selector, .. }, .. } => {
            Some(selector)
        }
        Node::Negate(input) => selector_of(input),
        Node::Binary { lhs, rhs, .. } => selector_of(lhs).or_else(|| selector_of(rhs)),
        Node::Call { args, .. } => selector_of(args.first_mut()?),
        _ => None,
    }
}
