//! Tells the operator when a result is truncated by a limit, or is partial.

use std::process::ExitCode;

use oteld_api::data::PARTIAL_WARNING_PREFIX;
use oteld_client::ClientError;

use super::exit::EXIT_PARTIAL;
use super::warn;

/// Prints the warnings of a response, and returns the exit status of its command.
pub(crate) fn report(warnings: &[String]) -> ExitCode {
    warn(warnings);
    let is_partial = warnings.iter().any(|warning| warning.starts_with(PARTIAL_WARNING_PREFIX));
    ExitCode::from(if is_partial { EXIT_PARTIAL } else { 0 })
}

/// Returns the warning for a list of `items`, such as "traces", that has more than `limit` entries.
pub(crate) fn truncated(limit: usize, items: &str) -> String {
    format!("the list of {items} is truncated at the limit of {limit}; raise --limit to see more")
}

/// Returns whether a request's limit was too high. Every API then names `query.entries_max`, or Loki's equivalent.
pub(crate) fn exceeds_entries_max(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { message, .. } if message.contains("entries_max") || message.contains("max_entries_limit"))
}

/// The number of entries to show of each list in a response.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) shown: usize,
    requested: usize,
}

impl Limit {
    /// Sends a request for one entry more than `shown`, because most APIs do not tell whether there are more.
    pub(crate) async fn request<T>(
        shown: usize,
        send: impl AsyncFn(usize) -> Result<T, ClientError>,
    ) -> Result<(T, Limit), ClientError> {
        // The server explains that 0 is invalid.
        let requested = if shown == 0 { 0 } else { shown.saturating_add(1) };
        match send(requested).await {
            Err(error) if exceeds_entries_max(&error) => {
                Ok((send(shown).await?, Limit { shown, requested: shown }))
            }
            response => Ok((response?, Limit { shown, requested })),
        }
    }

    /// Returns a warning if a response with `count` entries may not have them all.
    pub(crate) fn warning(self, count: usize, items: &str) -> Option<String> {
        let Limit { shown, requested } = self;
        if count > shown {
            return Some(truncated(shown, items));
        }
        (count == requested).then(|| {
            format!("the list of {items} may be truncated at the server's limit of {shown}; narrow the query")
        })
    }

    /// Removes the extra entry from the end of a list, and returns a warning if there may be more.
    pub(crate) fn apply<T>(self, list: &mut Vec<T>, items: &str) -> Option<String> {
        let warning = self.warning(list.len(), items);
        list.truncate(self.shown);
        warning
    }
}
