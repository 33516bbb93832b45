//! The failure of a call to a replica, for callers that only report it.

use oteld_rpc::node::Refusal;
use thiserror::Error;
use tonic::Status;

/// The reason why a call to a replica has no result.
#[derive(Debug, Error)]
pub(crate) enum CallError {
    #[error("the replica's address is unknown")]
    UnknownAddress,
    #[error("{}", .0.message())]
    Failed(#[from] Status),
    #[error("{message}")]
    Refused { message: String },
}

impl From<Refusal> for CallError {
    fn from(refusal: Refusal) -> Self {
        CallError::Refused { message: refusal.message }
    }
}
