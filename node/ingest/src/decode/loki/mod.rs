//! Loki push (grafana.com/docs/loki, "Loki HTTP API", "Ingest logs"; `docs/ingest-loki.md`).
//!
//! Stream labels become resource attributes, and structured metadata becomes record attributes. The entries of one stream
//! form a block for [`crate::identity`], wherever they are in the request.

mod json;
mod labels;
mod protobuf;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use oteld_columnar::batch::WriteRows;
use oteld_columnar::column::Scalar;
use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{AnyValue, Attributes, Resource, Scope, Signal, Stream};
use oteld_columnar::page::LogCells;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::columns::{Columns, ROW_BYTES, WireValue};
use super::redact::Redaction;
use super::rejects::Reason;
use super::service::SERVICE_LABELS;
use super::wire::Reader;
use super::{DecodeContext, DecodeError, DecodedRequest, Decoder, SERVICE_ATTRIBUTE};
use crate::admit::Ticket;
use crate::identity::{FINGERPRINT_BYTES, Fingerprint, Notes};

/// The encoding of an uncompressed push request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushFormat {
    Protobuf,
    Json,
}

/// Decodes a Loki push request into log rows, and charges their memory to `ticket`. An entry without a valid timestamp has
/// only an observed time.
///
/// # Errors
/// If the syntax is invalid, the request has only unknown content, or memory runs out. Malformed labels and entries are rejected individually.
pub fn decode_loki_push(
    format: PushFormat,
    context: DecodeContext<'_>,
    message: &[u8],
    ticket: &mut Ticket,
) -> Result<DecodedRequest, DecodeError> {
    let mut decoder = Decoder::new(context, ticket);
    let mut push = Push {
        columns: decoder.columns(Signal::Logs, message.len())?,
        decoder,
        scope: Arc::new(Scope { name: Scope::LOKI_PUSH.into(), ..Scope::default() }),
        streams: HashMap::new(),
        fingerprints: Vec::new(),
    };
    match format {
        PushFormat::Protobuf => protobuf::request(&mut push, Reader::new(message))?,
        PushFormat::Json => json::request(&mut push, message)?,
    }
    push.decoder.notes = Notes::Entries(push.fingerprints);
    push.decoder.finish(WriteRows::Records(push.columns.finish()?))
}

/// The names and values of labels or structured metadata, before redaction.
type Pairs<'m> = Vec<(Cow<'m, str>, Cow<'m, str>)>;

/// An entry as it was sent.
#[derive(Default)]
struct Entry<'m> {
    /// 0 if the timestamp is missing or invalid.
    time_unix_nano: u64,
    line: Cow<'m, str>,
    metadata: Pairs<'m>,
}

#[derive(Clone)]
struct PushedStream {
    stream: Arc<Stream>,
    /// The seed of its entries' hashes.
    seed: u64,
    /// How the rules have changed its labels.
    redaction: Redaction,
}

/// The state of decoding one request.
struct Push<'a> {
    decoder: Decoder<'a>,
    scope: Arc<Scope>,
    /// The streams by the source text of their labels. Some clients repeat the labels for every entry.
    streams: HashMap<String, Option<PushedStream>>,
    fingerprints: Vec<Fingerprint>,
    columns: Columns<'static>,
}

impl Push<'_> {
    /// Returns the stream whose labels `parse` reads from `source`; `None` if they are malformed.
    fn stream<'m>(
        &mut self,
        source: &'m str,
        parse: fn(&mut Decoder<'_>, &'m str) -> Result<Option<Pairs<'m>>, DecodeError>,
    ) -> Result<Option<PushedStream>, DecodeError> {
        if let Some(stream) = self.streams.get(source) {
            return Ok(stream.clone());
        }
        let overhead = 2 * size_of::<(String, PushedStream, Stream, Resource)>();
        self.decoder.ticket.charge(source.len() + overhead)?;
        let stream = parse(&mut self.decoder, source)?.map(|labels| self.new_stream(labels)).transpose()?;
        self.streams.insert(source.to_owned(), stream.clone());
        Ok(stream)
    }

    fn new_stream(&mut self, mut labels: Pairs<'_>) -> Result<PushedStream, DecodeError> {
        let decoder = &mut self.decoder;
        let mut resource = Resource::default();
        normalize(&mut labels);
        let has_attribute = labels.iter().any(|(name, _)| name == SERVICE_ATTRIBUTE);
        decoder.redaction.take();
        for (name, value) in &labels {
            let key = if name == SERVICE_LABELS[0] && !has_attribute { SERVICE_ATTRIBUTE } else { name };
            add_attribute(decoder, &mut resource.attributes, key, value)?;
        }
        let redaction = decoder.redaction.get();
        decoder.ensure_service(&mut resource.attributes)?;
        let id = stream_id(decoder.tenant, &resource, &self.scope);
        let stream = Arc::new(Stream { id, resource: Arc::new(resource), scope: self.scope.clone() });
        Ok(PushedStream { stream, seed: hash_pairs(hash_text(0, "") ^ id.0 as u64, &labels), redaction })
    }

    /// Adds the row of an entry, or rejects the entry if it or its stream is malformed.
    fn add(&mut self, stream: Option<&PushedStream>, entry: Option<Entry<'_>>) -> Result<(), DecodeError> {
        let decoder = &mut self.decoder;
        let (Some(PushedStream { stream, seed, redaction }), Some(mut entry)) = (stream, entry) else {
            decoder.rejects.add(
                if stream.is_none() { Reason::StreamLabels } else { Reason::EntryShape },
                1,
                "",
            );
            decoder
                .rejects
                .set_service(stream.and_then(|of| of.stream.resource.attributes.get_str(SERVICE_ATTRIBUTE)));
            return Ok(());
        };
        decoder.redaction.set(*redaction);
        let builder = &mut self.columns.builder;
        let mut record = LogCells {
            request: decoder.occurrence.id,
            ordinal: builder.row_count() as u32,
            time_unix_nano: entry.time_unix_nano,
            body: decoder.add_body(builder, WireValue::Borrowed(Scalar::Text(&entry.line)))?,
            // A content id does not keep the order within the request, so the arrival time must.
            arrival_unix_nano: decoder.occurrence.arrived_unix_nano + builder.row_count() as u64,
            ..LogCells::default()
        };
        if entry.time_unix_nano == 0 {
            record.observed_time_unix_nano = decoder.occurrence.arrived_unix_nano;
            record.request = decoder.occurrence.id_with_time();
            decoder.uses_arrival_time = true;
        }
        normalize(&mut entry.metadata);
        let mut attributes = Attributes::default();
        for (name, value) in &entry.metadata {
            add_attribute(decoder, &mut attributes, name, value)?;
        }
        record.trace_id = take_id(&mut attributes, "trace_id");
        record.span_id = take_id(&mut attributes, "span_id");
        for (key, value) in attributes.iter() {
            record.attributes.push(decoder.add_attribute(builder, key, WireValue::Borrowed(value.into()))?);
        }

        // The hash precedes redaction, which can make different entries equal.
        let hash = xxh3_64_with_seed(&entry.time_unix_nano.to_le_bytes(), *seed);
        let hash = hash_pairs(hash_text(hash, &entry.line), &entry.metadata);
        let times_unix_nano = [entry.time_unix_nano, 0];
        decoder.ticket.charge(ROW_BYTES + FINGERPRINT_BYTES)?;
        self.fingerprints.push(Fingerprint {
            block: *seed,
            hash,
            times_unix_nano,
            has_uid: false,
            has_secret: decoder.redaction.get() != Redaction::Unchanged,
        });
        builder.push_log(stream, &record);
        Ok(())
    }
}

/// Removes empty and repeated pairs, and sorts the rest, because a retry may list them in another order.
fn normalize(pairs: &mut Pairs<'_>) {
    pairs.retain(|(name, value)| !name.is_empty() && !value.is_empty());
    pairs.sort_unstable();
    pairs.dedup();
}

fn hash_text(seed: u64, text: &str) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), seed)
}

fn hash_pairs(seed: u64, pairs: &Pairs<'_>) -> u64 {
    pairs.iter().fold(seed, |hash, (name, value)| hash_text(hash_text(hash, name), value))
}

/// Appends an attribute after redaction.
fn add_attribute(
    decoder: &mut Decoder<'_>,
    to: &mut Attributes,
    key: &str,
    value: &str,
) -> Result<(), DecodeError> {
    let attribute = (decoder.string(key)?, AnyValue::String(decoder.string(value)?));
    decoder.push_attribute(to, attribute)
}

/// Removes and returns the id in the attribute `key`, if queries would show the record's field with the same text. The
/// field is smaller, and links the record to its trace.
fn take_id<const N: usize>(attributes: &mut Attributes, key: &str) -> [u8; N] {
    let mut id = [0; N];
    let Some(index) = attributes.iter().position(|(name, _)| name == key) else { return id };
    let text = attributes.get_str(key).unwrap_or_default();
    if text.contains(char::is_uppercase) || hex::decode_to_slice(text, &mut id).is_err() || id == [0; N] {
        return [0; N];
    }
    attributes.0.remove(index);
    id
}
