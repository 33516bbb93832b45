//! The reasons why rendering a template fails.

use thiserror::Error;

use super::value::Value;
use crate::QueryError;

/// A failure while a template is rendered. Users see its text in `__error_details__`, or in an alert.
///
/// Fields of type `&'static str` that describe a value hold the name of its Go type.
#[derive(Debug, PartialEq, Error)]
pub enum RenderError {
    // Resource limits.
    #[error("the template takes too long or produces too much output")]
    LimitExceeded,
    #[error("blocks and template calls are nested more than {depth_max} deep")]
    TooDeep { depth_max: usize },
    #[error("result exceeds the limit of {bytes_max} bytes of text")]
    TextTooLong { bytes_max: usize },
    #[error("the regular expression exceeds the limit of {bytes_max} bytes")]
    PatternTooLong { bytes_max: usize },
    #[error("the arguments are too large, or nested more than {depth_max} deep")]
    ArgumentsTooLarge { depth_max: usize },
    #[error("the templates of this rule run too many queries")]
    TooManyQueries,

    // Names and calls.
    #[error("template {0:?} not defined")]
    UndefinedTemplate(String),
    #[error("undefined variable: {0}")]
    UndefinedVariable(String),
    #[error("can't evaluate field {name} in type {receiver}")]
    UndefinedField { receiver: &'static str, name: String },
    #[error("{receiver} has no method {name} with {arguments} arguments")]
    UndefinedMethod { receiver: &'static str, name: String, arguments: usize },
    #[error("nil is not a command")]
    NilCommand,
    #[error("cannot pass arguments to a value that is not a function")]
    NotCallable,
    #[error("wrong number of arguments for {function}: {count}")]
    ArgumentCount { function: &'static str, count: usize },
    /// The function or method `name` failed.
    #[error("{name}: {cause}")]
    Call { name: String, cause: Box<RenderError> },

    // Types.
    #[error("expected {expected}, got {found}")]
    WrongType { expected: &'static str, found: &'static str },
    #[error("argument {position} is {found}, expected string")]
    NotText { position: usize, found: &'static str },
    #[error("incompatible types for comparison: {left}, {right}")]
    Incomparable { left: &'static str, right: &'static str },
    #[error("range can't iterate over {0}")]
    NotIterable(&'static str),
    #[error("range over an integer takes only one variable")]
    IntegerRangeWithKey,

    // Collections.
    #[error("{0} has no length")]
    NoLength(&'static str),
    #[error("cannot index nil")]
    NilIndexed,
    #[error("cannot index {collection} with {key}")]
    NotIndexable { collection: &'static str, key: &'static str },
    #[error("an index cannot be {0}")]
    IndexType(&'static str),
    #[error("index out of range: {0}")]
    IndexOutOfRange(i64),
    #[error("the indexes are not in ascending order")]
    UnorderedIndexes,
    #[error("cannot slice {collection} with {indexes} indexes")]
    NotSliceable { collection: &'static str, indexes: usize },
    #[error("the vector has no elements")]
    EmptyVector,

    // Values.
    #[error("{text:?} is not {expected}")]
    Unparsable { text: String, expected: &'static str },
    #[error("cannot divide by zero")]
    DivisionByZero,
    #[error("template function got a negative count")]
    NegativeCount,
    #[error("invalid URL escape")]
    UrlEscape,
    #[error(transparent)]
    Base64(#[from] base64::DecodeError),
    /// A regular expression is invalid, or the expression of a `query` call failed.
    #[error(transparent)]
    Query(#[from] QueryError),

    // Times.
    #[error("the current time is not available in this request")]
    NoCurrentTime,
    #[error("unknown time zone {0:?}")]
    UnknownTimeZone(String),
    #[error("the date is out of range")]
    DateOutOfRange,
    #[error("{} seconds cannot be represented in nanoseconds", Value::Float(*.0).show())]
    SecondsOutOfRange(f64),
}

impl RenderError {
    pub(super) fn wrong_type(expected: &'static str, found: &Value) -> Self {
        RenderError::WrongType { expected, found: found.kind() }
    }

    pub(super) fn unparsable(text: &str, expected: &'static str) -> Self {
        RenderError::Unparsable { text: text.to_owned(), expected }
    }

    /// Attributes the error to the function or method `name`.
    pub(super) fn in_call(self, name: &str) -> Self {
        RenderError::Call { name: name.to_owned(), cause: Box::new(self) }
    }
}
