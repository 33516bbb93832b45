//! The per-row stages of the write path on a front node: [`admit`], [`decompress`], [`decode`], [`identity`] and
//! [`route`]. Performs no I/O.

pub mod admit;
pub mod decompress;
pub mod decode;
pub mod identity;
pub mod route;

use oteld_columnar::model::RequestId;

/// Identity of one logical request, shared by all its retries: the request id, and the arrival time assigned
/// to log records without a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Occurrence {
    pub id: RequestId,
    pub arrived_unix_nano: u64,
}

impl Occurrence {
    /// Returns the request id combined with the arrival time. Log records without a timestamp carry this id, so
    /// that one record identity never has two timestamps. The low 64 bits, which select the shard, are unchanged.
    pub fn id_with_time(self) -> RequestId {
        RequestId(self.id.0 ^ u128::from(self.arrived_unix_nano) << 64)
    }
}

/// The rejected items of an acknowledged request; OTLP's `partial_success`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// Number of rejected points, log records or spans. If 0, the message is a warning.
    pub rejected: u64,
    /// The rejection reasons, each with an item count and an example.
    pub message: String,
    /// The service of the first rejected item, after redaction; empty if it is unknown.
    pub service: String,
}
