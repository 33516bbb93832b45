//! Divides time into the ranges of requests, and shortens them if a server cannot answer for that much time.

use std::ops::Range;
use std::time::Duration;

use indicatif::ProgressBar;
use oteld_client::ClientError;

use crate::retry::with_retries;
use crate::time::WINDOW_NANOS;

pub(super) const MILLISECOND_NANOS: u64 = 1_000_000;

/// 28.125 s. Half of it is not a whole number of milliseconds.
const WIDTH_NANOS_MIN: u64 = WINDOW_NANOS >> 8;

/// The words with which servers report that a query is too large, in lower case.
const LIMIT_WORDS: [&str; 6] = ["limit", "exceed", "too many", "larger than max", "timed out", "timeout"];

/// A *slice* is a time range within one of oteld's windows. Its width starts as that of the window, and never grows.
pub(super) struct Slices<'a> {
    width_nanos: u64,
    retry_for: Duration,
    bar: &'a ProgressBar,
}

impl<'a> Slices<'a> {
    pub(super) fn new(retry_for: Duration, bar: &'a ProgressBar) -> Self {
        Slices { width_nanos: WINDOW_NANOS, retry_for, bar }
    }

    /// Calls `request` for the first slice of `range`, with retries. Returns the end of that slice and the result.
    pub(super) async fn first<T>(
        &mut self,
        range: Range<u64>,
        request: impl AsyncFn(Range<u64>) -> Result<T, ClientError>,
    ) -> Result<(u64, T), ClientError> {
        loop {
            let end = (range.start + 1).next_multiple_of(self.width_nanos).min(range.end);
            let can_shrink = self.width_nanos > WIDTH_NANOS_MIN;
            let attempt = async || match request(range.start..end).await {
                Err(error) if can_shrink && exceeds_limit(&error) => Ok(None),
                result => result.map(Some),
            };
            match with_retries(self.retry_for, self.bar, attempt).await? {
                Some(result) => return Ok((end, result)),
                None => self.width_nanos /= 2,
            }
        }
    }
}

/// Returns whether a request may succeed for a shorter time range. Servers have no status for that.
fn exceeds_limit(error: &ClientError) -> bool {
    let cause = error.cause().to_lowercase();
    match error {
        ClientError::Refused { status: 400 | 413 | 422 | 504, .. } => {
            LIMIT_WORDS.iter().any(|words| cause.contains(words))
        }
        // Rate limits use this status too, and need a pause instead.
        ClientError::Refused { status: 503, .. } => cause.contains("query timed out"),
        ClientError::NoResponse { .. } => cause.contains("larger than max"),
        ClientError::Unexpected { .. } => cause.starts_with("limit exceeded"),
        _ => false,
    }
}
