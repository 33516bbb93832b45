//! The write path of a front: receive → admit → decode → route → replicate. `retry_detection` distinguishes
//! retries from separate requests with identical bodies. The three middle stages are in [`oteld_ingest`].

pub mod receive;
pub mod retry_detection;
pub mod request;
pub mod replicate;
pub mod restore;

pub use request::{Ingest, IngestOutcome, Rejection, WriteError, WriteOutcome, WriteRequest};
