//! The failures of a restore: those that reject the request, and those that end its stream of progress reports.

use std::io;

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use oteld_api::admin::ErrorBody;
use oteld_api::admin::backup::SEGMENT_TYPE;
use oteld_columnar::model::Shard;
use oteld_query::QueryError;
use oteld_store::segment::{CopyError, SegmentError};
use thiserror::Error;

use crate::write::request::WriteError;

/// The reason why a request is rejected before any row is restored.
#[derive(Debug, Error)]
pub(super) enum Refusal {
    #[error("the Content-Type of a restore request has to be {SEGMENT_TYPE}")]
    ContentType,
    #[error("cannot restore: {0}")]
    InvalidParameter(&'static str),
    #[error("cannot read the body: {0}")]
    Body(axum::Error),
    #[error("cannot write a temporary restore file: {0}")]
    TemporaryFile(io::Error),
    #[error("the file is corrupt: {cause}")]
    Corrupt { cause: String },
    #[error("the file is corrupt: it is not the segment that the backup lists")]
    WrongChecksum,
    #[error("cannot restore the file: {cause}")]
    Incompatible { cause: String },
    #[error(transparent)]
    Unreadable(SegmentError),
}

impl From<SegmentError> for Refusal {
    fn from(error: SegmentError) -> Self {
        match error {
            SegmentError::Corrupt { source, .. } => Refusal::Corrupt { cause: source.to_string() },
            SegmentError::Incompatible { source, .. } => Refusal::Incompatible { cause: source.to_string() },
            error => Refusal::Unreadable(error),
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = match self {
            Refusal::ContentType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Refusal::InvalidParameter(_) | Refusal::Body(_) | Refusal::Incompatible { .. } => {
                StatusCode::BAD_REQUEST
            }
            Refusal::TemporaryFile(_) => StatusCode::INSUFFICIENT_STORAGE,
            Refusal::Corrupt { .. } | Refusal::WrongChecksum => StatusCode::UNPROCESSABLE_ENTITY,
            Refusal::Unreadable(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, Json(ErrorBody { error: self.to_string() })).into_response()
    }
}

/// The reason why a restore ends early. Some rows may have been restored.
#[derive(Debug, Error)]
pub(super) enum RestoreError {
    #[error("shard {0} is not writable yet")]
    NotWritable(Shard),
    #[error("no majority of the replicas stored the segment ({})", .failures.join("; "))]
    NoQuorum { failures: Vec<String> },
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Segment(#[from] SegmentError),
    #[error(transparent)]
    Extract(#[from] CopyError),
    #[error("cannot look up the traces that tail sampling has retained: {0}")]
    Lookup(#[from] QueryError),
    #[error(transparent)]
    Write(#[from] WriteError),
}
