//! Decodes OTLP requests in a single pass over the protobuf bytes: points into rows, and log records and spans into
//! columns. JSON is transcoded to protobuf first. The labels of a series are decoded only if the series cache lacks it.
//!
//! Fields follow opentelemetry-proto 1.x. As in proto3, duplicate sub-messages are merged, duplicate scalars
//! keep the last value, and unknown fields are skipped. String-table indexes (`*_strindex`), which only profiles may
//! use, are dropped, and the type of a span becomes an attribute. Invalid UTF-8 is replaced by U+FFFD. Unknown enum
//! numbers become 0 (unspecified). Log records without a timestamp get the arrival time supplied by the
//! caller, and logs and spans without a service name get one. Everything else is a pure function of the bytes and the redaction rules.
//!
//! These items are rejected and reported in `partial_success`:
//! - points of unnamed metrics;
//! - points and spans without a timestamp (they would be at the Unix epoch, below every retention floor);
//! - spans with invalid ids;
//! - number points with neither a value nor the no-recorded-value flag;
//! - histograms with inconsistent buckets and bounds, and histograms and summaries with negative counts;
//! - items that do not match the schema, or whose resource, scope or metric does not;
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
mod malformed;
mod metrics;
mod points;
mod redact;
mod redact_json;
mod rejects;
mod remote_write;
mod series_key;
mod service;
mod traces;
mod unknown;

use std::cell::Cell;
use std::sync::Arc;

use oteld_columnar::batch::{SeriesCache, SeriesLookup, WriteRows};
use oteld_columnar::model::{RecentStrings, Signal, Tenant};
use oteld_types::policy::Redactor;
use thiserror::Error;

use crate::admit::{AdmitError, Ticket};
use crate::identity::{Evidence, Notes};
use crate::{Occurrence, Rejection};
pub use json::{JsonError, schema};
use json::{Mismatch, TranscodedRequest};
pub use loki::{PushFormat, decode_loki_push};
use redact::Redaction;
use rejects::{Reason, Rejects};
pub use remote_write::{RemoteWriteOptions, RemoteWriteVersion, WrittenCounts, decode_remote_write};
use series_key::SeriesKey;
use service::SERVICE_ATTRIBUTE;
use wire::{Key, Reader};
pub use wire::{WireError, WireErrorKind};

/// The decoded rows of a request, and a summary of the rejected items.
#[derive(Clone, Debug, PartialEq)]
pub struct DecodedRequest {
    pub rows: WriteRows,
    /// The number of rejected items, and the reasons.
    pub rejection: Option<Rejection>,
    /// Whether any log record or metric metadata had no timestamp and was assigned the arrival time.
    pub uses_arrival_time: bool,
    /// Until it has identified the rows, log records have the keys of this request, and deltas their original times.
    pub evidence: Evidence,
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
    /// False while a storage node would drop them.
    pub keeps_entity_refs: bool,
}

/// Decodes the protobuf bytes of an `Export{Metrics,Logs,Trace}ServiceRequest`. Memory is charged to `ticket`.
pub fn decode_protobuf(
    signal: Signal,
    context: DecodeContext<'_>,
    message: &[u8],
    ticket: &mut Ticket,
) -> Result<DecodedRequest, DecodeError> {
    let mut decoder = Decoder::new(context, ticket);
    let rows = decoder.otlp(signal, message)?;
    decoder.finish(rows)
}

/// Decodes a JSON `Export{Metrics,Logs,Trace}ServiceRequest`. Produces the same rows as its protobuf
/// encoding.
pub fn decode_json(
    signal: Signal,
    context: DecodeContext<'_>,
    text: &[u8],
    ticket: &mut Ticket,
) -> Result<DecodedRequest, DecodeError> {
    let mut decoder = Decoder::new(context, ticket);
    let text = decoder.utf8(text)?;
    let TranscodedRequest { wire, mismatch, misplaced } = json::to_wire(signal, &text, decoder.ticket)?;
    // The transcoder has marked each value that does not match the schema, so that the decoder rejects its items.
    decoder.malformed_reason = Reason::Json;
    if let Some(Mismatch { error, .. }) = &mismatch {
        decoder.rejects.add_described(Reason::Json, 0, error.to_string());
    }
    if let Some(error) = misplaced {
        decoder.rejects.add_described(Reason::Json, 1, error.to_string());
        decoder.rejects.set_service(None);
    }
    let rows = decoder.otlp(signal, &wire)?;
    decoder.first_malformed = mismatch.filter(|found| !found.is_in_item).map(|found| found.error.into());
    decoder.finish(rows)
}

/// The state of decoding one request.
struct Decoder<'a> {
    tenant: &'a Tenant,
    occurrence: Occurrence,
    redactor: Option<&'a Redactor>,
    /// The strongest change that the rules have made since it was last taken.
    redaction: Cell<Redaction>,
    /// The [secrets](Decoder::take_secret) of the deltas of the current resource, by the index of their row.
    delta_secrets: Vec<(usize, u64)>,
    strings: RecentStrings,
    empty_string: Arc<str>,
    series: SeriesLookup<'a>,
    /// The key of the series that is being decoded.
    series_key: SeriesKey,
    ticket: &'a mut Ticket,
    rejects: Rejects,
    uses_arrival_time: bool,
    keeps_entity_refs: bool,
    notes: Notes,
    /// The reason that is given for malformed items, and the error of the first.
    malformed_reason: Reason,
    first_malformed: Option<DecodeError>,
}

impl<'a> Decoder<'a> {
    fn new(
        DecodeContext { tenant, occurrence, series_cache, redactor, keeps_entity_refs }: DecodeContext<'a>,
        ticket: &'a mut Ticket,
    ) -> Self {
        let series = series_cache.lookup(tenant).with_salt(redactor.map_or(0, Redactor::fingerprint));
        let (series_key, rejects) = Default::default();
        Decoder {
            tenant,
            occurrence,
            redactor,
            redaction: Cell::default(),
            delta_secrets: Vec::new(),
            strings: RecentStrings::default(),
            empty_string: "".into(),
            series,
            series_key,
            ticket,
            rejects,
            uses_arrival_time: false,
            keeps_entity_refs,
            notes: Notes::None,
            malformed_reason: Reason::Malformed,
            first_malformed: None,
        }
    }

    fn otlp(&mut self, signal: Signal, message: &[u8]) -> Result<WriteRows, DecodeError> {
        let reader = Reader::new(message);
        self.reject_if_unknown(&unknown::otlp_request(signal), reader)?;
        Ok(match signal {
            Signal::Metrics => WriteRows::Points(metrics::decode(self, reader)?),
            Signal::Logs => WriteRows::Records(logs::decode(self, reader)?),
            Signal::Traces => WriteRows::Records(traces::decode(self, reader)?),
        })
    }

    fn finish(self, rows: WriteRows) -> Result<DecodedRequest, DecodeError> {
        // Such a request is probably of another signal or protocol, and many senders do not show a partial success.
        if rows.is_empty() {
            if let Some(error) = self.first_malformed {
                return Err(error);
            }
            if let Some(unknown) = self.rejects.description(Reason::Unknown) {
                return Err(DecodeError::Unknown(unknown.to_owned()));
            }
        }
        let rejection = self.rejects.into_rejection(rows.signal());
        let evidence = Evidence(self.notes);
        Ok(DecodedRequest { rows, rejection, uses_arrival_time: self.uses_arrival_time, evidence })
    }

    /// Reads a string field into an `Arc<str>`.
    fn read_string(&mut self, reader: &mut Reader<'_>, key: Key) -> Result<Arc<str>, DecodeError> {
        let text = self.utf8(reader.bytes(key)?)?;
        self.string(&text)
    }

    /// Same as [`Decoder::read_string`], but applies the masks.
    fn read_masked(&mut self, reader: &mut Reader<'_>, key: Key) -> Result<Arc<str>, DecodeError> {
        let text = self.utf8(reader.bytes(key)?)?;
        self.masked(&text)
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
