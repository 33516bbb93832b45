//! Repeats the requests of long transfers while the cluster is unavailable or overloaded.

use std::time::Duration;

use indicatif::ProgressBar;
use oteld_client::ClientError;
use tokio::time::{Instant, sleep};

use crate::time::now_unix_nano;

const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(8);

pub(crate) fn is_retryable(status: u16) -> bool {
    matches!(status, 408 | 429 | 502..=504)
}

/// Calls `send` until its result is final or `retry_for` has passed since the first failure. Shows the cause of a retry in
/// `bar`.
pub(crate) async fn with_retries<T>(
    retry_for: Duration,
    bar: &ProgressBar,
    send: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut first_failure = None;
    let mut backoff = BACKOFF_MIN;
    loop {
        let error = match send().await {
            Err(error @ ClientError::NoResponse { .. }) => error,
            Err(error @ ClientError::Refused { status, .. }) if is_retryable(status) => error,
            result => {
                bar.set_message("");
                return result;
            }
        };
        if first_failure.get_or_insert_with(Instant::now).elapsed() >= retry_for {
            return Err(error);
        }
        if bar.is_hidden() && bar.message().is_empty() {
            eprintln!("retrying: {}", error.cause());
        }
        bar.set_message(format!("(retrying: {})", error.cause()));
        let jitter = (now_unix_nano() / 1000 % 100) as f64 / 100.0;
        sleep(backoff.mul_f64(1.0 + jitter)).await;
        backoff = (2 * backoff).min(BACKOFF_MAX);
    }
}
