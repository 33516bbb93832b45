//! Decodes OTLP requests in a single pass over the protobuf bytes: points into rows, and log records and spans into
//! columns. JSON is transcoded to protobuf first. The labels of a series are decoded only if the series cache lacks it.
//!
//! Fields follow opentelemetry-proto 1.x. As in proto3, duplicate sub-messages are merged, duplicate scalars
//! keep the last value, and unknown fields are skipped. Fields that the data model cannot represent are
//! dropped: `entity_refs`, and string-table indexes (`*_strindex`), which only profiles may use. Unknown enum
//! numbers become 0 (unspecified). Log records without a timestamp get the arrival time supplied by the
//! caller, and logs and spans without a service name get one. Everything else is a pure function of the bytes and the redaction rules.
//!
//! These items are rejected and reported in `partial_success`:
//! - points of unnamed metrics;
//! - points and spans without a timestamp (they would be at the Unix epoch, below every retention floor);
//! - spans with invalid ids;
//! - number points with neither a value nor the no-recorded-value flag;
//! - histograms with inconsistent buckets and bounds;
//! - JSON items that do not match the schema;
//! - messages with an unknown field in place of their content. If the request has nothing else, it fails.
//!
//! Invalid ids of log records and exemplars are treated as absent, as opentelemetry-proto specifies; a span
//! link with an invalid id counts as dropped. Items that are accepted but modified or inconsistent produce a
//! warning: a `partial_success` with 0 rejected items.

mod json;

mod wire;

mod attribute_cache;
mod attributes;
mod columns;
mod logs;
mod loki;
mod metrics;
mod points;
mod redact;
mod rejects;
mod remote_write;
mod series_key;
mod service;
mod traces;
mod unknown;

use std::sync::Arc;

use oteld_columnar::batch::{SeriesCache, SeriesLookup, WriteRows};
use oteld_columnar::model::{RecentStrings, Signal, Tenant};
use oteld_types::policy::Redactor;
use thiserror::Error;

use crate::admit::{AdmitError, Ticket};
use crate::{Occurrence, Rejection};
pub use json::JsonError;
use json::TranscodedRequest;
pub use loki::{PushFormat, PushTimes, decode_loki_push};
use rejects::{Reason, Rejects};
pub use remote_write::{RemoteWriteOptions, RemoteWriteVersion, WrittenCounts, decode_remote_write};
use series_key::SeriesKey;
use service::SERVICE_ATTRIBUTE;
use wire::Reader;
pub use wire::{WireError, WireErrorKind};

/// The decoded rows of a request, and a summary of the rejected items.
#[derive(Clone, Debug, PartialEq)]
pub struct DecodedRequest {
    pub rows: WriteRows,
    /// The number of rejected items, and the reasons.
    pub rejection: Option<Rejection>,
    /// Whether any log record or metric metadata had no timestamp and was assigned the arrival time.
    pub uses_arrival_time: bool,
}

/// Decoding errors that fail the entire request.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DecodeError {
    #[error("the request is not a valid protobuf message: {0}")]
    Protobuf(#[from] WireError),
    #[error("the request is not valid remote write 2.0: {0}")]
    RemoteWrite(&'static str),
    #[error("the request is not valid OTLP/JSON: {0}")]
    Json(#[from] JsonError),
    #[error("the request is not valid JSON for Loki push: {0}")]
    PushJson(JsonError),
    /// The request has no valid items, and has unknown fields in their place.
    #[error("the content of the request is not understood: {0}")]
    Unknown(String),
    #[error("{0}")]
    Admit(#[from] AdmitError),
}

/// What decoding needs besides the body.
#[derive(Clone, Copy, Debug)]
pub struct DecodeContext<'a> {
    pub tenant: &'a Tenant,
    pub occurrence: Occurrence,
    pub series_cache: &'a SeriesCache,
    pub redactor: Option<&'a Redactor>,
}

/// Decodes the protobuf bytes of an `Export{Metrics,Logs,Trace}ServiceRequest`. Memory is charged to `ticket`.
pub fn decode_protobuf(
    signal: Signal,
    context: DecodeContext<'_>,
    message: &[u8],
    ticket: &mut Ticket,
) -> Result<DecodedRequest, DecodeError> {
    Decoder::new(context, ticket).otlp(signal, message)
}

/// Decodes a JSON `Export{Metrics,Logs,Trace}ServiceRequest`. Produces the same rows as its protobuf
/// encoding.
pub fn decode_json(
    signal: Signal,
    context: DecodeContext<'_>,
    text: &[u8],
    ticket: &mut Ticket,
) -> Result<DecodedRequest, DecodeError> {
    let TranscodedRequest { wire, invalid } = json::to_wire(signal, text, ticket)?;
    let mut decoder = Decoder::new(context, ticket);
    if let Some((items, error)) = invalid {
        // The items are gone from `wire`, so the decoder would attribute them to the first resource.
        let is_in_first_resource =
            error.path.split('.').next().is_some_and(|resource| resource.ends_with("[0]"));
        decoder.rejects.add_described(Reason::Json, items, error.to_string());
        if !is_in_first_resource {
            decoder.rejects.set_service(None);
        }
    }
    decoder.otlp(signal, &wire)
}

/// The state of decoding one request.
struct Decoder<'a> {
    tenant: &'a Tenant,
    occurrence: Occurrence,
    redactor: Option<&'a Redactor>,
    strings: RecentStrings,
    empty_string: Arc<str>,
    series: SeriesLookup<'a>,
    /// The key of the series that is being decoded.
    series_key: SeriesKey,
    ticket: &'a mut Ticket,
    rejects: Rejects,
    uses_arrival_time: bool,
}

impl<'a> Decoder<'a> {
    fn new(
        DecodeContext { tenant, occurrence, series_cache, redactor }: DecodeContext<'a>,
        ticket: &'a mut Ticket,
    ) -> Self {
        let series = series_cache.lookup(tenant).with_salt(redactor.map_or(0, Redactor::fingerprint));
        let (series_key, rejects) = Default::default();
        Decoder {
            tenant,
            occurrence,
            redactor,
            strings: RecentStrings::default(),
            empty_string: "".into(),
            series,
            series_key,
            ticket,
            rejects,
            uses_arrival_time: false,
        }
    }

    fn otlp(mut self, signal: Signal, message: &[u8]) -> Result<DecodedRequest, DecodeError> {
        let reader = Reader::new(message);
        self.reject_if_unknown(&unknown::otlp_request(signal), reader)?;
        let rows = match signal {
            Signal::Metrics => WriteRows::Points(metrics::decode(&mut self, reader)?),
            Signal::Logs => WriteRows::Records(logs::decode(&mut self, reader)?),
            Signal::Traces => WriteRows::Records(traces::decode(&mut self, reader)?),
        };
        self.finish(rows)
    }

    fn finish(self, rows: WriteRows) -> Result<DecodedRequest, DecodeError> {
        // A JSON error explains more, because an item that the transcoder removed leaves its container without content.
        if rows.is_empty()
            && let Some(unknown) = self.rejects.description(Reason::Unknown)
        {
            return Err(DecodeError::Unknown(
                self.rejects.description(Reason::Json).unwrap_or(unknown).to_owned(),
            ));
        }
        let rejection = self.rejects.into_rejection(rows.signal());
        Ok(DecodedRequest { rows, rejection, uses_arrival_time: self.uses_arrival_time })
    }

    /// Copies `text` into an `Arc<str>`. Short strings are interned per request.
    fn string(&mut self, text: &str) -> Result<Arc<str>, DecodeError> {
        if text.is_empty() {
            return Ok(self.empty_string.clone());
        }
        self.strings.intern(text.as_bytes(), || {
            self.ticket.charge(text.len() + ARC_BYTES)?;
            Ok(text.into())
        })
    }

    /// Appends `element` to `list` and charges its size to the memory budget.
    fn push<T>(&mut self, list: &mut Vec<T>, element: T) -> Result<(), DecodeError> {
        self.ticket.charge(size_of::<T>())?;
        list.push(element);
        Ok(())
    }
}

/// Overhead of an `Arc` in bytes: reference counts and allocator metadata.
const ARC_BYTES: usize = 24;
