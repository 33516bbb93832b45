//! Decodes OTLP requests into rows in a single pass over the protobuf bytes. JSON and Prometheus remote write
//! are transcoded to protobuf first.
//!
//! Fields follow opentelemetry-proto 1.x. As in proto3, duplicate sub-messages are merged, duplicate scalars
//! keep the last value, and unknown fields are skipped. Fields that the data model cannot represent are
//! dropped: `entity_refs`, and string-table indexes (`*_strindex`), which only profiles may use. Unknown enum
//! numbers become 0 (unspecified). Log records without a timestamp get the arrival time supplied by the
//! caller; everything else is a pure function of the bytes.
//!
//! These items are rejected and reported in `partial_success`:
//! - points of unnamed metrics;
//! - points and spans without a timestamp (they would be at the Unix epoch, below every retention floor);
//! - spans with invalid ids;
//! - number points with neither a value nor the no-recorded-value flag;
//! - histograms with inconsistent buckets and bounds;
//! - JSON items that do not match the schema.
//!
//! Invalid ids of log records and exemplars are treated as absent, as opentelemetry-proto specifies; a span
//! link with an invalid id counts as dropped. Items that are accepted but modified or inconsistent produce a
//! warning: a `partial_success` with 0 rejected items.

mod json;

mod remote_write;

mod wire;

mod attributes;
mod logs;
mod metrics;
mod points;
mod rejects;
mod traces;

use std::sync::Arc;

use oteld_store::model::{Rows, Signal, Tenant};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use crate::Occurrence;
use crate::Rejection;
use crate::admit::{AdmitError, Ticket};
pub use json::JsonError;
use json::TranscodedRequest;
use rejects::{Reason, Rejects};
use wire::Reader;
pub use wire::{WireError, WireErrorKind};

/// The decoded rows of a request, and a summary of the rejected items.
#[derive(Clone, Debug, PartialEq)]
pub struct DecodedRequest {
    pub rows: Rows,
    /// The number of rejected items, and the reasons.
    pub rejection: Option<Rejection>,
    /// Whether any log record had no timestamp and was assigned the arrival time.
    pub uses_arrival_time: bool,
}

/// Decoding errors that fail the entire request.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DecodeError {
    #[error("the request is not a valid protobuf message: {0}")]
    Protobuf(#[from] WireError),
    #[error("the request is not valid OTLP/JSON: {0}")]
    Json(#[from] JsonError),
    #[error("{0}")]
    Admit(#[from] AdmitError),
}

/// Decodes the protobuf bytes of an `Export{Metrics,Logs,Trace}ServiceRequest`. Memory is charged to `ticket`.
pub fn decode_protobuf(
    signal: Signal,
    tenant: &Tenant,
    occurrence: Occurrence,
    message: &[u8],
    ticket: &mut Ticket,
) -> Result<DecodedRequest, DecodeError> {
    decode(signal, tenant, occurrence, message, ticket, Rejects::default())
}

/// Decodes protobuf bytes. `rejects` holds the items already rejected during transcoding.
fn decode(
    signal: Signal,
    tenant: &Tenant,
    occurrence: Occurrence,
    message: &[u8],
    ticket: &mut Ticket,
    rejects: Rejects,
) -> Result<DecodedRequest, DecodeError> {
    let strings = Strings::new();
    let mut decoder = Decoder { tenant, occurrence, strings, ticket, rejects, uses_arrival_time: false };
    let reader = Reader::new(message);
    let rows = match signal {
        Signal::Metrics => Rows::Metrics(metrics::decode(&mut decoder, reader)?),
        Signal::Logs => Rows::Logs(logs::decode(&mut decoder, reader)?),
        Signal::Traces => Rows::Traces(traces::decode(&mut decoder, reader)?),
    };
    let Decoder { rejects, uses_arrival_time: is_dated, .. } = decoder;
    Ok(DecodedRequest { rows, rejection: rejects.into_rejection(signal), uses_arrival_time: is_dated })
}

/// Decodes a JSON `Export{Metrics,Logs,Trace}ServiceRequest`. Produces the same rows as its protobuf
/// encoding.
pub fn decode_json(
    signal: Signal,
    tenant: &Tenant,
    occurrence: Occurrence,
    text: &[u8],
    ticket: &mut Ticket,
) -> Result<DecodedRequest, DecodeError> {
    let TranscodedRequest { wire, invalid } = json::to_wire(signal, text, ticket)?;
    let mut rejects = Rejects::default();
    if let Some((items, error)) = invalid {
        rejects.add_described(Reason::Json, items, error.to_string());
    }
    decode(signal, tenant, occurrence, &wire, ticket, rejects)
}

/// Decodes a `prometheus.WriteRequest`. Produces the same rows as the equivalent OTLP request.
pub fn decode_remote_write(
    tenant: &Tenant,
    occurrence: Occurrence,
    message: &[u8],
    ticket: &mut Ticket,
) -> Result<DecodedRequest, DecodeError> {
    let mut rejects = Rejects::default();
    let wire = remote_write::to_wire(message, &mut rejects, ticket)?;
    decode(Signal::Metrics, tenant, occurrence, &wire, ticket, rejects)
}

/// The state of decoding one request.
struct Decoder<'a> {
    tenant: &'a Tenant,
    occurrence: Occurrence,
    strings: Strings,
    ticket: &'a mut Ticket,
    rejects: Rejects,
    uses_arrival_time: bool,
}

impl Decoder<'_> {
    /// Copies `text` into an `Arc<str>`. Short strings are interned per request.
    fn string(&mut self, text: &str) -> Result<Arc<str>, DecodeError> {
        if text.is_empty() {
            return Ok(self.strings.empty.clone());
        }
        if text.len() > INTERNED_LENGTH_MAX {
            self.ticket.charge(text.len() + ARC_BYTES)?;
            return Ok(text.into());
        }
        let slot = &mut self.strings.slots[xxh3_64(text.as_bytes()) as usize % STRING_SLOTS];
        match slot {
            Some(shared) if **shared == *text => Ok(shared.clone()),
            _ => {
                self.ticket.charge(text.len() + ARC_BYTES)?;
                let shared: Arc<str> = text.into();
                *slot = Some(shared.clone());
                Ok(shared)
            }
        }
    }

    /// Appends `element` to `list` and charges its size to the memory budget.
    fn push<T>(&mut self, list: &mut Vec<T>, element: T) -> Result<(), DecodeError> {
        self.ticket.charge(size_of::<T>())?;
        list.push(element);
        Ok(())
    }
}

/// Maximum length of an interned string, in bytes.
const INTERNED_LENGTH_MAX: usize = 64;
/// Overhead of an `Arc` in bytes: reference counts and allocator metadata.
const ARC_BYTES: usize = 24;
const STRING_SLOTS: usize = 512;

/// A per-request string interner. A hash collision just evicts the older string, so hash flooding is
/// harmless.
struct Strings {
    empty: Arc<str>,
    slots: Vec<Option<Arc<str>>>,
}

impl Strings {
    fn new() -> Self {
        Strings { empty: "".into(), slots: vec![None; STRING_SLOTS] }
    }
}
