//! Serializes JSON response bodies within a query's memory budget.

use std::io;
use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header;
use oteld_columnar::scan::{ScanBudget, ScanError};
use oteld_env::cancellation_point;
use oteld_query::footprint::grow;
use oteld_query::{QueryError, QueryErrorKind};
use serde::{Serialize, Serializer};

/// Serializes `value`, charging the buffer as it grows. The returned bytes own `budget`, so a slow client's
/// response stays charged until it is sent.
pub(super) fn json_body(value: &impl Serialize, budget: Arc<ScanBudget>) -> Result<Bytes, QueryError> {
    let mut buffer = Buffer { bytes: Vec::new(), budget };
    let Err(error) = serde_json::to_writer(&mut buffer, value) else { return Ok(Bytes::from_owner(buffer)) };
    Err(match io::Error::from(error).downcast::<ScanError>() {
        Ok(error) => error.into(),
        Err(error) => {
            QueryError::new(QueryErrorKind::Internal, format!("cannot serialize the response: {error}"))
        }
    })
}

/// Same as [`json_body`], as a response with status 200.
pub(super) fn json_response(value: &impl Serialize, budget: Arc<ScanBudget>) -> Result<Response, QueryError> {
    Ok(([(header::CONTENT_TYPE, "application/json")], json_body(value, budget)?).into_response())
}

/// Returns a body that keeps `budget`, to which the caller has charged `bytes`, until it is sent.
pub(super) fn charged_body(bytes: Vec<u8>, budget: Arc<ScanBudget>) -> Bytes {
    Bytes::from_owner(Buffer { bytes, budget })
}

/// Returns a list whose items are built one at a time while it is serialized. The JSON model of a span is several
/// times larger than the span, and the budget does not cover it.
pub(super) fn lazy_list(items: impl Iterator<Item: Serialize> + Clone) -> impl Serialize {
    LazyList(items)
}

struct LazyList<I>(I);

impl<I: Iterator<Item: Serialize> + Clone> Serialize for LazyList<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

struct Buffer {
    bytes: Vec<u8>,
    budget: Arc<ScanBudget>,
}

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        cancellation_point();
        grow(&mut self.bytes, bytes.len(), &self.budget).map_err(io::Error::other)?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::scan::QueryMemory;

    use super::*;

    #[test]
    fn a_body_is_charged_until_it_is_dropped() {
        let pool = Arc::new(QueryMemory::new("limit", 10_000));
        let budget = || Arc::new(ScanBudget::with_memory(0, 0, pool.clone()));
        let body = json_body(&vec![1; 2000], budget()).unwrap();
        assert!(pool.bytes() >= body.len() as u64);
        drop(body);
        assert_eq!(pool.bytes(), 0);
        assert_eq!(json_body(&vec![1; 6000], budget()).unwrap_err().kind, QueryErrorKind::Limit);
    }
}
