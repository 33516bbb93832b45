//! The write path of a front node: receive → admit → decode → sample → route → replicate. Admission, decoding
//! and routing are in [`oteld_ingest`].

pub mod receive;
pub mod request;
pub mod head_sampling;
pub(crate) mod deleted;
pub mod remote_sampling;
pub mod replicate;
pub mod restore;

pub use request::{Ingest, IngestOutcome, WriteError, WriteOutcome, WriteRequest};
