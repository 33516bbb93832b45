//! Log records (opentelemetry/proto/logs/v1).

use std::sync::Arc;

use oteld_columnar::column::Scalar;
use oteld_columnar::column::canonical::value_bytes;
use oteld_columnar::model::{LogRecord, LogRow, RequestId, Signal, Stream, StreamId};
use oteld_columnar::page::{LogCells, LogKey, RecordBuilder, Records};
use oteld_types::record_uid::{ImportUid, UID_ATTRIBUTE};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::attributes::id;
use super::columns::{Columns, ROW_BYTES, WireValue};
use super::malformed::ITEM;
use super::rejects::Reason;
use super::wire::Reader;
use super::{DecodeError, Decoder, unknown};
use crate::identity::{FINGERPRINT_BYTES, Fingerprint, Notes};

/// The bits of an imported record's ordinal that hold its position. The others hold a hash of its content.
const IMPORT_INDEX_BITS: u32 = 10;

/// Decodes an `ExportLogsServiceRequest`. A row's ordinal is the index of its record in the request, unless the record
/// has a timestamp and a [`UID_ATTRIBUTE`]. Its key then does not depend on the request.
pub(super) fn decode(decoder: &mut Decoder<'_>, mut reader: Reader<'_>) -> Result<Records, DecodeError> {
    let mut columns = decoder.columns(Signal::Logs, reader.remaining().len())?;
    let mut record = LogCells::default();
    let mut fingerprints = Vec::new();
    let mut block = 0;
    let mut ordinal = 0;
    while let Some(key) = reader.key()? {
        if key.number != 1 {
            reader.skip(key)?;
            continue;
        }
        decoder.resource_group(Signal::Logs, reader.message(key)?, |decoder, origin, items| {
            let stream = origin.stream();
            let seed = stream.id.0 as u64 ^ origin.secret;
            if ordinal > 0 && oteld_env::mutant("ordinal-restarts-with-each-resource") {
                ordinal = 0;
            }
            for item in items {
                decoder.redaction.take();
                let decoded = decoder.log_record(&mut columns, &mut record, item);
                if decoder.isolate(decoded, item, ITEM)? == Some(true) {
                    decoder.ticket.charge(ROW_BYTES + FINGERPRINT_BYTES)?;
                    let builder = &mut columns.builder;
                    let mut fingerprint = Fingerprint {
                        block,
                        hash: builder.hash_log(&record, seed),
                        times_unix_nano: [record.time_unix_nano, record.observed_time_unix_nano],
                        has_uid: false,
                        has_secret: false,
                    };
                    // Records that differ only in removed text are no retries of each other.
                    let secret = decoder.take_secret(0, || xxh3_64(item.remaining()));
                    decoder.identify(
                        builder,
                        (stream.id, seed ^ secret),
                        &mut record,
                        &mut fingerprint,
                        ordinal,
                    );
                    fingerprint.hash ^= secret;
                    builder.push_log(&stream, &record);
                    fingerprints.push(fingerprint);
                }
                ordinal += 1;
            }
            Ok(())
        })?;
        block += 1;
    }
    decoder.notes = Notes::Records(fingerprints);
    columns.finish()
}

fn uid<'b>(builder: &'b RecordBuilder, record: &LogCells) -> Option<&'b str> {
    let mut attributes = record.attributes.iter().map(|attribute| builder.attribute(*attribute));
    let (_, value) = attributes.find(|(key, _)| *key == UID_ATTRIBUTE)?;
    match builder.value(value) {
        Scalar::Text(uid) if !uid.is_empty() => Some(uid),
        _ => None,
    }
}

/// Returns the key of an imported record. Neighbours share their id, so that it takes no space. The records of one file
/// never collide, and those of two files at one path only if they have the same position and time.
fn import_key(stream: StreamId, uid: ImportUid, fingerprint: &Fingerprint) -> LogKey {
    let group = [uid.source, uid.index >> IMPORT_INDEX_BITS].map(u64::to_le_bytes);
    let hash = xxh3_64_with_seed(group.as_flattened(), stream.0 as u64);
    LogKey {
        request: RequestId::of_content(hash, fingerprint.effective_time_unix_nano()),
        ordinal: (uid.index as u32) << (u32::BITS - IMPORT_INDEX_BITS)
            | fingerprint.hash as u32 >> IMPORT_INDEX_BITS,
    }
}

/// Hashes all fields of a record, so that a sender that reuses a uid loses no distinct record. The result does not depend
/// on the encoding or on the order of the attributes, unless `seed` does.
fn content_id(stream: StreamId, seed: u64, mut record: LogRecord) -> RequestId {
    let time_unix_nano = record.effective_time_unix_nano();
    record.attributes.0.sort_by(|(a, _), (b, _)| a.cmp(b));
    // The id stands for the resource and the scope, which can be large.
    let bare = Arc::new(Stream { id: stream, resource: Arc::default(), scope: Arc::default() });
    let bytes = value_bytes(&LogRow { stream: bare, request: RequestId(0), ordinal: 0, record });
    RequestId::of_content(xxh3_64_with_seed(&bytes, seed), time_unix_nano)
}

/// Returns whether the observed time is a separate reading of a clock that is finer than milliseconds. It then orders
/// records with equal timestamps, and storing the arrival time would waste space.
fn has_precise_observed_time(record: &LogCells) -> bool {
    let observed = record.observed_time_unix_nano;
    observed != record.time_unix_nano && !observed.is_multiple_of(1_000_000)
}

impl Decoder<'_> {
    /// Sets the deduplication key of the record at `ordinal` in the request, and the times that come from its arrival.
    /// Notes in `fingerprint` whether a uid determines the key. `seed` stands for the stream and for all removed text.
    fn identify(
        &mut self,
        builder: &RecordBuilder,
        (stream, seed): (StreamId, u64),
        record: &mut LogCells,
        fingerprint: &mut Fingerprint,
        ordinal: u32,
    ) {
        record.request = self.occurrence.id;
        record.ordinal = ordinal;
        if record.time_unix_nano == 0 && record.observed_time_unix_nano == 0 {
            // The collector sets the observed time (OpenTelemetry logs data model, "Field: `ObservedTimestamp`").
            record.observed_time_unix_nano = self.occurrence.arrived_unix_nano;
            record.request = self.occurrence.id_with_time();
            self.uses_arrival_time = true;
            return;
        }
        if let Some(uid) = uid(builder, record) {
            fingerprint.has_uid = true;
            let key = match ImportUid::parse(uid) {
                Some(uid) => {
                    // The uid would only take space, and make each record a series of its own in LogQL.
                    record.attributes.retain(|attribute| builder.attribute(*attribute).0 != UID_ATTRIBUTE);
                    import_key(stream, uid, fingerprint)
                }
                None => {
                    LogKey { request: content_id(stream, seed, builder.materialize_log(record)), ordinal: 0 }
                }
            };
            record.request = key.request;
            record.ordinal = key.ordinal;
        }
        if !has_precise_observed_time(record) {
            // Each block can get its own id, so the arrival time must keep their order.
            record.arrival_unix_nano = self.occurrence.arrived_unix_nano + fingerprint.block;
        }
    }

    /// Rejects a record whose body is empty if the record or its body has only unknown fields. Returns whether it did.
    fn reject_unknown_record(&mut self, mut record: Reader<'_>) -> Result<bool, DecodeError> {
        if self.reject_if_unknown(&unknown::LOG_RECORD, record)? {
            return Ok(true);
        }
        // An event needs no body, so an unknown field beside known ones only causes a warning.
        if let Some(field) = unknown::LOG_RECORD_BODY.unknown_field(record)? {
            self.report_unknown(Reason::UnknownWithoutBody, &unknown::LOG_RECORD_BODY, &field)?;
        }
        while let Some(key) = record.key()? {
            if key.number == 5 {
                return self.reject_if_unknown(&unknown::BODY, record.message(key)?);
            }
            record.skip(key)?;
        }
        Ok(false)
    }

    /// Replaces `record`, whose list of attributes is reused. Returns false if the record was rejected.
    fn log_record<'m>(
        &mut self,
        columns: &mut Columns<'m>,
        record: &mut LogCells,
        message: Reader<'m>,
    ) -> Result<bool, DecodeError> {
        let mut reader = message;
        record.attributes.clear();
        *record = LogCells { attributes: std::mem::take(&mut record.attributes), ..LogCells::default() };
        let mut body = WireValue::default();
        let mut severity = 0;
        let mut trace_id = Some([0; 16]);
        let mut span_id = Some([0; 8]);
        while let Some(key) = reader.key()? {
            match key.number {
                1 => record.time_unix_nano = reader.fixed64(key)?,
                2 => severity = reader.int32(key)?,
                3 => record.severity_text = self.add_utf8(&mut columns.builder, reader.bytes(key)?)?,
                5 => self.merge_value(&mut body, reader.message(key)?)?,
                6 => self.add_key_value(columns, &mut record.attributes, reader.message(key)?)?,
                7 => record.dropped_attributes_count = reader.uint32(key)?,
                8 => record.flags = reader.fixed32(key)?,
                9 => trace_id = id(reader.bytes(key)?),
                10 => span_id = id(reader.bytes(key)?),
                11 => record.observed_time_unix_nano = reader.fixed64(key)?,
                12 => record.event_name = self.add_utf8(&mut columns.builder, reader.bytes(key)?)?,
                _ => reader.skip(key)?,
            }
        }
        record.body = self.add_body(&mut columns.builder, body)?;
        let is_known = (0..=24).contains(&severity);
        record.severity_number = if is_known { severity as u8 } else { 0 };
        // According to opentelemetry-proto, an invalid id means that the record belongs to no trace.
        record.trace_id = trace_id.unwrap_or_default();
        record.span_id = span_id.unwrap_or_default();
        for (reason, is_wrong) in [
            (Reason::Severity, !is_known),
            (Reason::ItemTraceId, trace_id.is_none()),
            (Reason::ItemSpanId, span_id.is_none()),
        ] {
            if is_wrong {
                self.rejects.add(reason, 0, columns.builder.text(record.event_name));
            }
        }
        Ok(columns.builder.value(record.body) != Scalar::EMPTY || !self.reject_unknown_record(message)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record that is resent across an upgrade must keep its id.
    #[test]
    fn content_ids_are_pinned() {
        let record = LogRecord {
            time_unix_nano: 1_700_000_000_000_000_001,
            observed_time_unix_nano: 1_700_000_000_000_000_002,
            severity_number: 9,
            severity_text: "INFO".into(),
            event_name: "order".into(),
            body: "placed".into(),
            attributes: [("user", "7"), (UID_ATTRIBUTE, "a")].into_iter().collect(),
            dropped_attributes_count: 1,
            flags: 1,
            trace_id: [3; 16],
            span_id: [4; 8],
            arrival_unix_nano: 5,
        };
        assert_eq!(
            format!("{:032x}", content_id(StreamId(6), 6, record).0),
            "5c336f0975427f34636f6e74656e7402"
        );
    }
}
