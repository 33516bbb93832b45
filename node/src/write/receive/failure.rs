//! Maps request failures to gRPC and HTTP statuses, which tell the client whether to retry (OTLP
//! specification 1.x, "Failures").

use std::time::Duration;

use http::StatusCode;
use oteld_columnar::model::Tenant;
use prost::Message;
use serde_json::json;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt, pb};

use crate::quota::{Discard, DiscardReason};
use crate::write::request::WriteError;
use oteld_ingest::admit::{AdmitError, RETRY_AFTER};
use oteld_ingest::decode::DecodeError;
use oteld_ingest::decompress::DecompressError;

/// gRPC metadata key for a `google.rpc.RetryInfo`. The Python exporter reads this instead of the status
/// details.
const RETRY_INFO: &str = "google.rpc.retryinfo-bin";

/// A failed request, with both its gRPC and its HTTP status.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Failure {
    pub(super) reason: DiscardReason,
    pub(super) code: Code,
    pub(super) http: StatusCode,
    pub(super) message: String,
    /// Retry delay; `None` if the failure is not retryable.
    pub(super) retry_after: Option<Duration>,
}

impl Failure {
    /// Creates a failure that is not retryable. Its reason follows from the statuses.
    pub(super) fn receive(code: Code, http: StatusCode, message: impl Into<String>) -> Self {
        let reason = match (code, http) {
            (Code::DeadlineExceeded | Code::Cancelled, _) => DiscardReason::Incomplete,
            (_, StatusCode::UNSUPPORTED_MEDIA_TYPE) => DiscardReason::UnsupportedFormat,
            (_, StatusCode::PAYLOAD_TOO_LARGE) => DiscardReason::TooLarge,
            (_, StatusCode::CONFLICT) => DiscardReason::Conflict,
            _ => DiscardReason::Malformed,
        };
        Failure { reason, code, http, message: message.into(), retry_after: None }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Failure::receive(Code::InvalidArgument, StatusCode::BAD_REQUEST, message)
    }

    /// Creates a retryable failure: this node cannot accept the request now, but another node might.
    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        let failure = Failure::receive(Code::Unavailable, StatusCode::SERVICE_UNAVAILABLE, message);
        Failure { reason: DiscardReason::Unavailable, retry_after: Some(RETRY_AFTER), ..failure }
    }

    /// Adds the tenant to the message of a refusal for lack of memory.
    pub(super) fn of_tenant(self, Tenant(tenant): &Tenant) -> Self {
        if self.reason != DiscardReason::Overloaded {
            return self;
        }
        Failure { message: format!("cannot admit the request of tenant {tenant}: {}", self.message), ..self }
    }

    /// Whether the client may still be sending the request body.
    pub(super) fn leaves_a_body(&self) -> bool {
        self.reason != DiscardReason::Incomplete
    }

    /// Converts to a gRPC status. Retryable failures include `google.rpc.RetryInfo`, without which OTLP
    /// clients do not retry `RESOURCE_EXHAUSTED`.
    pub(super) fn to_status(&self) -> Status {
        let details = match self.retry_after {
            Some(delay) => ErrorDetails::with_retry_info(Some(delay)),
            None => ErrorDetails::new(),
        };
        let mut status = Status::with_error_details(self.code, &self.message, details);
        if let Some(delay) = self.retry_after {
            let info = pb::RetryInfo { retry_delay: delay.try_into().ok() };
            status.metadata_mut().insert_bin(RETRY_INFO, MetadataValue::from_bytes(&info.encode_to_vec()));
        }
        status
    }

    /// The failure as a `google.rpc.Status` in the protobuf JSON form.
    pub(super) fn to_json(&self) -> serde_json::Value {
        let mut status = json!({ "code": self.code as i32, "message": self.message });
        if let Some(delay) = self.retry_after {
            status["details"] = json!([{
                "@type": "type.googleapis.com/google.rpc.RetryInfo",
                "retryDelay": format!("{}s", delay.as_secs_f64()),
            }]);
        }
        status
    }
}

impl From<AdmitError> for Failure {
    fn from(error: AdmitError) -> Self {
        let message = error.to_string();
        match error {
            // Not 429 or `RESOURCE_EXHAUSTED`: some exporters drop their data on those.
            AdmitError::Overloaded { .. } => {
                Failure { reason: DiscardReason::Overloaded, ..Failure::unavailable(message) }
            }
            AdmitError::TooLarge { .. } | AdmitError::TooLargeDecoded { .. } => {
                Failure::receive(Code::ResourceExhausted, StatusCode::PAYLOAD_TOO_LARGE, message)
            }
        }
    }
}

impl From<Discard> for Failure {
    /// Converts the refusal of a tenant's write, which is retryable.
    fn from(refusal: Discard) -> Self {
        Failure { reason: refusal.reason, ..Failure::unavailable(refusal.message) }
    }
}

impl From<DecompressError> for Failure {
    fn from(error: DecompressError) -> Self {
        match error {
            DecompressError::Admit(error) => error.into(),
            error => Failure::invalid(error.to_string()),
        }
    }
}

impl From<DecodeError> for Failure {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Admit(error) => error.into(),
            error => Failure::invalid(error.to_string()),
        }
    }
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        let message = error.to_string();
        match error {
            WriteError::Unavailable { .. } => Failure::unavailable(message),
            WriteError::TooLarge { .. } => {
                Failure::receive(Code::ResourceExhausted, StatusCode::PAYLOAD_TOO_LARGE, message)
            }
            WriteError::Conflict { .. } => {
                Failure::receive(Code::AlreadyExists, StatusCode::CONFLICT, message)
            }
        }
    }
}
