//! The error type for failed queries.

use std::fmt;

use oteld_columnar::scan::ScanError;
use serde::{Deserialize, Serialize};

/// Category of a query error. Each API maps it to its own HTTP status and error type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryErrorKind {
    /// The query or one of its parameters is invalid.
    BadQuery,
    /// The query is valid but uses a feature that oteld does not support.
    NotSupported,
    /// The query exceeded a limit, which the message names.
    Limit,
    Timeout,
    /// No replica could be reached or had the capacity to run the query.
    Unavailable,
    Internal,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueryError {
    pub kind: QueryErrorKind,
    pub message: String,
}

impl QueryError {
    pub fn new(kind: QueryErrorKind, message: impl Into<String>) -> Self {
        QueryError { kind, message: message.into() }
    }

    pub fn bad(message: impl Into<String>) -> Self {
        QueryError::new(QueryErrorKind::BadQuery, message)
    }

    /// Creates an error saying that the query language feature `what` is not supported.
    pub fn not_supported(what: impl fmt::Display) -> Self {
        QueryError::new(QueryErrorKind::NotSupported, format!("{what} is not supported"))
    }

    /// Creates the error for a reply that does not match its request.
    pub fn wrong_reply() -> Self {
        QueryError::new(QueryErrorKind::Internal, "a storage node sent a reply of the wrong type or shape")
    }
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for QueryError {}

impl From<ScanError> for QueryError {
    fn from(error: ScanError) -> Self {
        let kind = match &error {
            ScanError::Limit { .. } | ScanError::TooLarge { .. } => QueryErrorKind::Limit,
            ScanError::Busy { .. } => QueryErrorKind::Unavailable,
            ScanError::Corrupt { .. } | ScanError::Column(_) => QueryErrorKind::Internal,
        };
        QueryError::new(kind, error.to_string())
    }
}
