//! Carries the "disk full" condition through openraft's errors. openraft stops a member on any storage error
//! and keeps only its text, but a full disk is recoverable, so such errors are tagged.

use std::error::Error;
use std::io;

use openraft::AnyError;

/// `AnyError` type tag that marks a disk-full error.
const NO_SPACE: &str = "no space";

/// Converts a storage error to openraft's error type, tagging it if the disk was full.
pub(super) fn disk_error(error: &(dyn Error + 'static)) -> AnyError {
    AnyError::from_dyn(error, is_disk_full(error).then(|| NO_SPACE.to_owned()))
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
        let kept = error.downcast_ref::<AnyError>();
        if io.is_some_and(oteld_env::is_full) || kept.is_some_and(|error| error.get_type() == Some(NO_SPACE))
        {
            return true;
        }
        next = error.source();
    }
    false
}
