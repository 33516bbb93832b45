//! Sends chunks with retries, and attributes the server's rejections to lines.

use std::time::Duration;

use indicatif::ProgressBar;
use oteld_client::import::{ImportRequest, PartialSuccess};
use oteld_client::{Client, ClientError};
use oteld_types::Signal;

use super::reader::{Chunk, Payload};
use super::report::{Items, Problem};
use super::text::TextBatch;
use crate::retry::{is_retryable, with_retries};

/// The number of rejected items of an invalid or oversized request.
const REQUEST_REJECTED: usize = usize::MAX;

/// Sends an empty request, so that a wrong endpoint, token or tenant is neither retried nor blamed on lines.
pub(super) async fn check_access(client: &Client) -> Result<(), ClientError> {
    let empty = ImportRequest { signal: Signal::Logs, idempotency_key: String::new(), body: "{}".into() };
    match client.import(&empty).await {
        Err(ClientError::Refused { url, status: 404, .. }) => Err(ClientError::Unexpected {
            url,
            cause: "the node is not a front that supports imports".to_owned(),
        }),
        Err(ClientError::Refused { status, .. }) if is_retryable(status) => Ok(()),
        result => result.map(drop),
    }
}

pub(super) struct Sender<'a> {
    pub(super) client: &'a Client,
    pub(super) retry_for: Duration,
    pub(super) bar: &'a ProgressBar,
}

impl Sender<'_> {
    /// Sends a chunk, and adds its accepted items and rejected lines to it. An error ends the import.
    pub(super) async fn send(&self, mut chunk: Chunk) -> Result<Chunk, ClientError> {
        match &chunk.payload {
            Payload::Otlp { line, request, items } => match self.send_with_retries(request).await? {
                Some(PartialSuccess { rejected: rejected @ 1.., error_message }) => {
                    // The server does not tell which items it rejected, so the times of the others are unknown.
                    chunk.stored.add(request.signal, items.count().saturating_sub(rejected as u64), None);
                    chunk.problems.push(Problem::failure(*line, error_message));
                }
                warning => {
                    chunk.stored = *items;
                    chunk
                        .problems
                        .extend(warning.map(|partial| Problem::warning(*line, partial.error_message)));
                }
            },
            Payload::Text(batch) => chunk.problems.extend(self.send_text(batch, &mut chunk.stored).await?),
        }
        Ok(chunk)
    }

    /// Bisects a batch until each range is entirely accepted or entirely rejected. That also splits a batch that is too
    /// large or spans too many windows. The server deduplicates the records that are sent again.
    async fn send_text(&self, batch: &TextBatch, stored: &mut Items) -> Result<Vec<Problem>, ClientError> {
        let mut ranges = Vec::from_iter(Some(0..batch.records.len()));
        let mut problems = Vec::new();
        while let Some(range) = ranges.pop().filter(|range| !range.is_empty()) {
            let partial = self.send_with_retries(&batch.request(range.clone())).await?;
            let rejected = partial.as_ref().map_or(0, |partial| partial.rejected);
            if range.len() > 1 && rejected != 0 && rejected != range.len() {
                let middle = range.start.midpoint(range.end);
                ranges.extend([middle..range.end, range.start..middle]);
                continue;
            }
            let records = &batch.records[range];
            let mut failed = 0;
            for record in records {
                if rejected == 0 {
                    stored.add(Signal::Logs, 1, Some(record.time_unix_nano));
                } else {
                    failed += record.line_count;
                }
            }
            let lines = *records[0].lines.start()..=*records[records.len() - 1].lines.end();
            problems.extend(partial.map(|partial| Problem::new(lines, failed, partial.error_message)));
        }
        Ok(problems)
    }

    /// Returns the rejected items, which are [`REQUEST_REJECTED`] for an invalid or oversized request.
    async fn send_with_retries(
        &self,
        request: &ImportRequest,
    ) -> Result<Option<PartialSuccess>, ClientError> {
        match with_retries(self.retry_for, self.bar, async || self.client.import(request).await).await {
            Err(ClientError::Refused { status: 400 | 413, message, .. }) => {
                Ok(Some(PartialSuccess { rejected: REQUEST_REJECTED, error_message: message }))
            }
            result => result,
        }
    }
}
