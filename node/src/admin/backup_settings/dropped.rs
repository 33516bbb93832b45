//! The reasons why a setting of a backup is not restored.

use oteld_api::saved::DocumentError;
use oteld_cluster::command::Rejected;
use oteld_types::policy::{GrantError, RedactionError};
use oteld_types::sampling::PolicyError;
use thiserror::Error;

use crate::gatherer::CHANGE_BYTES_MAX;

/// The reason why a setting is dropped. Its text follows the setting's name.
#[derive(Debug, Error)]
pub(super) enum DropReason {
    #[error("the tenant name is invalid")]
    InvalidTenant,
    #[error("{objection}; --yes restores it")]
    Unconfirmed { objection: String },
    #[error("other tenants use another key, so new hashes will differ from the restored ones")]
    HashKeyInUse,
    #[error("this cluster has issued another token with its id")]
    TokenIdInUse,
    #[error("it is corrupt: {cause}")]
    Corrupt { cause: String },
    #[error("it exceeds {} KiB", CHANGE_BYTES_MAX >> 10)]
    TooLarge,
    #[error(
        "it is lifted in the backup but not here, so the rows that were written since would be \
         skipped; run `otelctl delete lift {id}` first"
    )]
    NotLiftedHere { id: u64 },
    #[error("it cannot be restored")]
    NotPortable,
    #[error("{0}")]
    Limit(serde_json::Error),
    #[error("{0}")]
    Sampling(PolicyError),
    #[error(transparent)]
    Redaction(#[from] RedactionError),
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error(transparent)]
    Grant(#[from] GrantError),
    #[error(transparent)]
    Rejected(#[from] Rejected),
}

impl DropReason {
    pub(super) fn corrupt(cause: impl std::fmt::Display) -> Self {
        DropReason::Corrupt { cause: cause.to_string() }
    }
}
