//! Carries the "disk full" condition through openraft's errors. openraft stops a member on any storage error
//! and by default keeps only its text, but a full disk is recoverable.

use std::error::Error;
use std::io;

use openraft::errors::ErrorSource;

/// The cause of an openraft error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ErrorCause {
    message: String,
    is_disk_full: bool,
}

impl ErrorSource for ErrorCause {
    fn from_error<E: Error + 'static>(error: &E) -> Self {
        ErrorCause { message: error.to_string(), is_disk_full: is_disk_full(error) }
    }

    fn from_string(message: impl ToString) -> Self {
        ErrorCause { message: message.to_string(), is_disk_full: false }
    }
}

/// Returns whether `error` or any of its sources is a disk-full error.
pub(crate) fn is_disk_full(error: &(dyn Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        let sled = error.downcast_ref::<sled::Error>().and_then(|error| match error {
            sled::Error::Io(error) => Some(error),
            _ => None,
        });
        let io = error.downcast_ref::<io::Error>().or(sled);
        let cause = error.downcast_ref::<ErrorCause>();
        if io.is_some_and(oteld_env::is_full) || cause.is_some_and(|cause| cause.is_disk_full) {
            return true;
        }
        next = error.source();
    }
    false
}
