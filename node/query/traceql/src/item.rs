//! TraceQL scalar values, with their comparison and arithmetic rules.

use std::cmp::Ordering;

use super::ast::{ArithmeticOp, Op, Value};

/// The text that stands for a missing value in a response, as in Tempo.
pub(super) const NIL: &str = "nil";

/// A scalar value of a field or spanset aggregate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Item<'a> {
    Text(&'a str),
    Bool(bool),
    Int(i64),
    Float(f64),
    /// A duration in nanoseconds. Differences between span timestamps can overflow `i64`.
    Duration(i128),
    Status(u8),
    Kind(u8),
}

impl<'a> From<&'a Value> for Item<'a> {
    fn from(value: &'a Value) -> Self {
        match value {
            Value::Text(text) => Item::Text(text),
            Value::Int(value) => Item::Int(*value),
            Value::Float(value) => Item::Float(*value),
            Value::Duration(nanos) => Item::Duration(i128::from(*nanos)),
            Value::Bool(value) => Item::Bool(*value),
            Value::Status(code) => Item::Status(*code),
            Value::Kind(kind) => Item::Kind(*kind),
        }
    }
}

impl Item<'_> {
    /// Evaluates `self op other`. Returns `None` if the types are not comparable.
    #[inline(always)]
    pub(super) fn is(self, op: Op, other: Item<'_>) -> Option<bool> {
        let ordering = match (self, other) {
            (Item::Text(left), Item::Text(right)) => left.cmp(right),
            (Item::Bool(left), Item::Bool(right)) => left.cmp(&right),
            (Item::Status(left), Item::Status(right)) | (Item::Kind(left), Item::Kind(right)) => {
                left.cmp(&right)
            }
            (left, right) => match (left.integer(), right.integer()) {
                (Some(left), Some(right)) => left.cmp(&right),
                _ => left.number()?.partial_cmp(&right.number()?)?,
            },
        };
        Some(is(op, ordering))
    }

    /// Returns a number or a duration; `None` for other types.
    #[inline]
    pub(super) fn numeric(self) -> Option<Item<'static>> {
        match self {
            Item::Int(value) => Some(Item::Int(value)),
            Item::Float(value) => Some(Item::Float(value)),
            Item::Duration(nanos) => Some(Item::Duration(nanos)),
            _ => None,
        }
    }

    /// The value of an integer, or a duration in nanoseconds.
    #[inline]
    fn integer(self) -> Option<i128> {
        match self {
            Item::Int(value) => Some(i128::from(value)),
            Item::Duration(nanos) => Some(nanos),
            _ => None,
        }
    }

    /// Converts a number or duration (in nanoseconds) to `f64`. Returns `None` for other types.
    #[inline]
    pub(super) fn number(self) -> Option<f64> {
        match self {
            Item::Int(value) => Some(value as f64),
            Item::Float(value) => Some(value),
            // Converting 128 bits is a slow library call.
            Item::Duration(nanos) => {
                Some(i64::try_from(nanos).map_or_else(|_| wide_to_float(nanos), |nanos| nanos as f64))
            }
            _ => None,
        }
    }
}

#[inline]
fn is(op: Op, ordering: Ordering) -> bool {
    match op {
        Op::Eq => ordering.is_eq(),
        Op::Ne => ordering.is_ne(),
        Op::Lt => ordering.is_lt(),
        Op::Le => ordering.is_le(),
        Op::Gt => ordering.is_gt(),
        Op::Ge => ordering.is_ge(),
        // Constant patterns are compiled separately, and the parser rejects non-constant ones.
        Op::Regex | Op::NotRegex => false,
    }
}

#[cold]
#[inline(never)]
fn wide_to_float(nanos: i128) -> f64 {
    nanos as f64
}

/// Applies an arithmetic operator. Returns `None` if an operand is not numeric or the result is not finite.
/// Two integers yield an integer if it fits, so their division truncates, as in Tempo.
/// Adding to or scaling a duration yields a duration.
pub(super) fn arithmetic(op: ArithmeticOp, left: Item<'_>, right: Item<'_>) -> Option<Item<'static>> {
    if let (Item::Int(left), Item::Int(right)) = (left, right) {
        let exact = match op {
            ArithmeticOp::Add => left.checked_add(right),
            ArithmeticOp::Sub => left.checked_sub(right),
            ArithmeticOp::Mul => left.checked_mul(right),
            ArithmeticOp::Mod => left.checked_rem(right),
            ArithmeticOp::Div => left.checked_div(right),
            ArithmeticOp::Pow => right.try_into().ok().and_then(|exponent| left.checked_pow(exponent)),
        };
        if exact.is_some() {
            return exact.map(Item::Int);
        }
    }
    let a = left.number()?;
    let b = right.number()?;
    let result = match op {
        ArithmeticOp::Add => a + b,
        ArithmeticOp::Sub => a - b,
        ArithmeticOp::Mul => a * b,
        ArithmeticOp::Div => a / b,
        ArithmeticOp::Mod => a % b,
        ArithmeticOp::Pow => a.powf(b),
    };
    let is_duration = |item| matches!(item, Item::Duration(_));
    let stays = match op {
        ArithmeticOp::Add | ArithmeticOp::Sub => is_duration(left) || is_duration(right),
        ArithmeticOp::Mul => is_duration(left) != is_duration(right),
        ArithmeticOp::Div | ArithmeticOp::Mod => is_duration(left) && !is_duration(right),
        ArithmeticOp::Pow => false,
    };
    if result.is_finite() {
        if stays { Some(Item::Duration(result.round() as i128)) } else { Some(Item::Float(result)) }
    } else {
        None
    }
}

/// Folds an arithmetic operation on two constants.
pub(super) fn constant(op: ArithmeticOp, left: &Value, right: &Value) -> Option<Value> {
    Some(match arithmetic(op, left.into(), right.into())? {
        Item::Int(value) => Value::Int(value),
        Item::Float(value) => Value::Float(value),
        Item::Duration(nanos) => Value::Duration(i64::try_from(nanos).ok()?),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_promotes_numeric_types() {
        let int = Item::Int;
        let duration = Item::Duration;
        let table = [
            (ArithmeticOp::Add, int(2), int(3), Some(int(5))),
            (ArithmeticOp::Add, int(i64::MAX), int(1), Some(Item::Float(9_223_372_036_854_775_808.0))),
            (ArithmeticOp::Div, int(7), int(2), Some(int(3))),
            (ArithmeticOp::Div, int(7), Item::Float(2.0), Some(Item::Float(3.5))),
            (ArithmeticOp::Pow, int(2), int(-1), Some(Item::Float(0.5))),
            (ArithmeticOp::Div, int(7), int(0), None),
            (ArithmeticOp::Mod, int(7), int(0), None),
            (ArithmeticOp::Pow, int(2), int(10), Some(int(1024))),
            (ArithmeticOp::Mul, int(2), duration(500), Some(duration(1000))),
            (ArithmeticOp::Sub, duration(500), duration(800), Some(duration(-300))),
            (ArithmeticOp::Div, duration(500), duration(250), Some(Item::Float(2.0))),
            (ArithmeticOp::Add, int(1), Item::Text("1"), None),
        ];
        for (op, left, right, result) in table {
            assert_eq!(arithmetic(op, left, right), result, "{left:?} {op:?} {right:?}");
        }
    }
}
