//! Function signatures and type checks. Later passes rely on the number and the types of arguments.

use std::ops::RangeInclusive;

use oteld_query_foundation::QueryError;

use super::super::ast::Kind::{self, Range, Scalar, String, Vector};
use super::super::ast::{Aggregation, Matching, Operator, Side};
use super::{Expr, Position, Syntax};

/// Space-separated function names, their parameters, their number of arguments, and their result. The last parameter
/// repeats.
type Signature = (&'static str, &'static [Kind], RangeInclusive<usize>, Kind);

static SIGNATURES: [Signature; 20] = [
    (
        "rate increase delta irate idelta changes resets deriv avg_over_time min_over_time max_over_time \
         sum_over_time count_over_time stddev_over_time stdvar_over_time mad_over_time first_over_time \
         last_over_time present_over_time absent_over_time ts_of_first_over_time ts_of_last_over_time \
         ts_of_min_over_time ts_of_max_over_time default_rollup",
        &[Range],
        1..=1,
        Vector,
    ),
    ("quantile_over_time", &[Scalar, Range], 2..=2, Vector),
    ("predict_linear", &[Range, Scalar], 2..=2, Vector),
    ("double_exponential_smoothing", &[Range, Scalar], 3..=3, Vector),
    ("histogram_quantile", &[Scalar, Vector], 2..=2, Vector),
    ("histogram_quantiles", &[Vector, String, Scalar], 3..=12, Vector),
    ("histogram_fraction", &[Scalar, Scalar, Vector], 3..=3, Vector),
    (
        "abs acos acosh asin asinh atan atanh ceil cos cosh deg exp floor ln log10 log2 rad sgn sin sinh sqrt \
         tan tanh absent sort sort_desc timestamp start_timestamp histogram_count histogram_sum histogram_avg \
         histogram_stddev histogram_stdvar",
        &[Vector],
        1..=1,
        Vector,
    ),
    ("year month day_of_month day_of_week day_of_year days_in_month hour minute", &[Vector], 0..=1, Vector),
    ("round", &[Vector, Scalar], 1..=2, Vector),
    ("clamp", &[Vector, Scalar], 3..=3, Vector),
    ("clamp_min clamp_max", &[Vector, Scalar], 2..=2, Vector),
    ("label_replace", &[Vector, String], 5..=5, Vector),
    ("label_join", &[Vector, String], 3..=usize::MAX, Vector),
    ("sort_by_label sort_by_label_desc", &[Vector, String], 1..=usize::MAX, Vector),
    ("info", &[Vector], 1..=2, Vector),
    ("vector", &[Scalar], 1..=1, Vector),
    ("scalar", &[Vector], 1..=1, Scalar),
    ("min_of max_of", &[Scalar], 2..=2, Scalar),
    ("time pi start end step range", &[], 0..=0, Scalar),
];

/// The functions that a duration expression can call. Their names are case-insensitive.
const DURATION_FUNCTIONS: [&str; 4] = ["step", "range", "min_of", "max_of"];

pub(super) fn signature(function: &str) -> Option<(&'static str, &'static Signature)> {
    SIGNATURES.iter().find_map(|entry| Some((entry.0.split(' ').find(|name| *name == function)?, entry)))
}

/// Returns the canonical name of a function; `None` if it is unknown.
pub(super) fn function_name(text: &str) -> Option<&'static str> {
    DURATION_FUNCTIONS
        .into_iter()
        .find(|name| name.eq_ignore_ascii_case(text))
        .or_else(|| Some(signature(text)?.0))
}

impl Expr {
    /// Checks the types of the operands, and determines the type of the result.
    pub(super) fn new(at: Position, syntax: Syntax) -> Result<Expr, QueryError> {
        let kind = match &syntax {
            Syntax::Number { .. } => Scalar,
            Syntax::String(_) => String,
            Syntax::Selector(_) => Vector,
            Syntax::Parentheses(inner) => inner.kind,
            Syntax::Subquery(subquery) => match subquery.expr.kind {
                Vector => Range,
                other => {
                    return Err(
                        at.error(format!("subquery is only allowed on instant vector, got {other} instead"))
                    );
                }
            },
            Syntax::Sign { operand, .. } => numeric(operand, "unary")?,
            Syntax::Call { function, args } => {
                let (_, (_, parameters, counts, result)) =
                    signature(function).expect("the parser found the name");
                check_arguments(at, function, args, parameters, counts).map(|()| *result)?
            }
            Syntax::Aggregate { op, args, .. } => {
                use Aggregation::*;
                let parameters: &[Kind] = match op {
                    Sum | Avg | Min | Max | Count | Group | Stddev | Stdvar => &[Vector],
                    Topk | Bottomk | Quantile | Limitk | LimitRatio => &[Scalar, Vector],
                    CountValues => &[String, Vector],
                };
                check_arguments(at, op.name(), args, parameters, &(parameters.len()..=parameters.len()))?;
                Vector
            }
            Syntax::Binary { op, lhs, rhs, matching } => {
                let operands = [numeric(lhs, "binary")?, numeric(rhs, "binary")?];
                check_operator(at, *op, operands, matching)?;
                if operands.contains(&Vector) { Vector } else { Scalar }
            }
        };
        Ok(Expr { syntax: Box::new(syntax), kind, at })
    }
}

fn numeric(operand: &Expr, arity: &str) -> Result<Kind, QueryError> {
    match operand.kind {
        Scalar | Vector => Ok(operand.kind),
        _ => Err(operand
            .at
            .error(format!("{arity} expression must contain only scalar and instant vector types"))),
    }
}

fn check_arguments(
    at: Position,
    function: &str,
    args: &[Expr],
    parameters: &[Kind],
    counts: &RangeInclusive<usize>,
) -> Result<(), QueryError> {
    if !counts.contains(&args.len()) {
        let expected = match (*counts.start(), *counts.end()) {
            (min, max) if min == max => min.to_string(),
            (min, _) if args.len() < min => format!("at least {min}"),
            (_, max) => format!("at most {max}"),
        };
        return Err(
            at.error(format!("expected {expected} argument(s) in call to {function:?}, got {}", args.len()))
        );
    }
    for (index, Expr { kind, at, .. }) in args.iter().enumerate() {
        let expected = parameters[index.min(parameters.len() - 1)];
        if *kind != expected {
            return Err(
                at.error(format!("expected type {expected} in call to function {function:?}, got {kind}"))
            );
        }
    }
    Ok(())
}

fn check_operator(
    at: Position,
    op: Operator,
    operands: [Kind; 2],
    matching: &Matching,
) -> Result<(), QueryError> {
    let has_scalar = operands.contains(&Scalar);
    let has_vector = operands.contains(&Vector);
    let Matching { on, ref labels, side, ref include, return_bool, .. } = *matching;
    if let Some(label) = include.iter().find(|label| on && labels.contains(label)) {
        return Err(at.error(format!("label {label:?} must not occur in ON and GROUP clause at once")));
    }
    if has_scalar && op.is_set() {
        return Err(
            at.error(format!("set operator {:?} not allowed in binary scalar expression", op.symbol()))
        );
    }
    let violations = [
        (return_bool && !op.is_comparison(), "bool modifier can only be used on comparison operators"),
        (
            !return_bool && op.is_comparison() && !has_vector,
            "comparisons between scalars must use BOOL modifier",
        ),
        (op.is_trim() && !has_vector, "trim operators not allowed between scalars"),
        (has_scalar && !labels.is_empty(), "vector matching only allowed between instant vectors"),
        (has_scalar && matching.fills(), "filling in missing series only allowed between instant vectors"),
        (op.is_set() && side != Side::Neither, "no grouping allowed for set operators"),
        (op.is_set() && matching.fills(), "filling in missing series not allowed for set operators"),
    ];
    violations.iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, message)| Err(at.error(message)))
}

/// Returns `expr` if it is a duration expression, whose value is known before the query runs.
pub(super) fn duration(expr: Expr) -> Result<Expr, QueryError> {
    fn check(expr: &Expr) -> Result<(), QueryError> {
        use Operator::{Add, Div, Mod, Mul, Pow, Sub};
        match &*expr.syntax {
            Syntax::Number { value, .. } if value.is_finite() => Ok(()),
            Syntax::Parentheses(operand) | Syntax::Sign { operand, .. } => check(operand),
            Syntax::Binary { op: Add | Sub | Mul | Div | Mod | Pow, lhs, rhs, .. } => {
                check(lhs).and(check(rhs))
            }
            Syntax::Call { function, args } if DURATION_FUNCTIONS.contains(function) => {
                args.iter().try_for_each(check)
            }
            _ => Err(expr.at.error("expected a duration, a number, step(), range(), min_of() or max_of()")),
        }
    }
    check(&expr).map(|()| expr)
}
