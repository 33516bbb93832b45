//! Transcodes Prometheus remote write 1.0 (<https://prometheus.io/docs/specs/prw/remote_write_spec/>) to OTLP
//! protobuf, so that both protocols produce the same rows.
//!
//! `job` and `instance` identify the resource, as in OpenTelemetry's "Prometheus and OpenMetrics
//! Compatibility"; other labels become point attributes. Every series becomes a gauge of type `unknown`,
//! which preserves its name. Type metadata is ignored because it arrives in separate requests, long after the
//! samples. Exemplars are ignored too. Native histograms are rejected.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use super::DecodeError;
use super::rejects::{Reason, Rejects};
use super::wire::Reader;
use crate::admit::Ticket;

/// Bit pattern of the NaN that Prometheus uses as a staleness marker.
const STALE_MARKER: u64 = 0x7ff0_0000_0000_0002;
/// OTLP's `DATA_POINT_FLAGS_NO_RECORDED_VALUE_MASK`: marks a point without a value.
const NO_RECORDED_VALUE: u64 = 1;
const NANOS_PER_MILLI: u64 = 1_000_000;
/// Protobuf field numbers of `NumberDataPoint`.
const TIME: u32 = 3;
const VALUE: u32 = 4;
const ATTRIBUTES: u32 = 7;
const FLAGS: u32 = 8;
/// Multiplier for memory accounting. During transcoding, a data point can be in three buffers at once: those
/// of its metric, its scrape target and the whole request.
const COPIES: usize = 3;

/// Transcodes a `prometheus.WriteRequest` to an `ExportMetricsServiceRequest`, charging memory to `ticket`.
pub(super) fn to_wire(
    message: &[u8],
    rejects: &mut Rejects,
    ticket: &mut Ticket,
) -> Result<Vec<u8>, DecodeError> {
    let mut reader = Reader::new(message);
    let (mut targets, mut places) = (Vec::new(), HashMap::new());
    let mut series = Series::default();
    while let Some(key) = reader.key()? {
        if key.number != 1 {
            reader.skip(key)?;
            continue;
        }
        series.read(reader.message(key)?, rejects, ticket)?;
        let target = match places.entry((series.job, series.instance)) {
            Entry::Occupied(place) => &mut targets[*place.get()],
            Entry::Vacant(place) => {
                ticket.charge(2 * size_of::<Target<'_>>())?;
                place.insert(targets.len());
                targets.push(Target::new(series.job, series.instance));
                targets.last_mut().expect("the target was just pushed")
            }
        };
        target.add(&series, ticket)?;
    }
    let mut wire = Vec::new();
    targets.into_iter().for_each(|target| target.write(&mut wire));
    Ok(wire)
}

/// One decoded `prometheus.TimeSeries`. Its buffers are reused for the next series.
#[derive(Default)]
struct Series<'a> {
    name: &'a str,
    job: &'a str,
    instance: &'a str,
    /// Labels other than `__name__`, `job` and `instance`, encoded as `NumberDataPoint` attributes.
    attributes: Vec<u8>,
    /// Pairs of a timestamp in Unix milliseconds and the bits of an `f64` value.
    samples: Vec<(i64, u64)>,
}

impl<'a> Series<'a> {
    fn read(
        &mut self,
        mut reader: Reader<'a>,
        rejects: &mut Rejects,
        ticket: &mut Ticket,
    ) -> Result<(), DecodeError> {
        (self.name, self.job, self.instance) = Default::default();
        self.attributes.clear();
        self.samples.clear();
        let mut histograms = 0;
        while let Some(key) = reader.key()? {
            match key.number {
                1 => self.label(reader.message(key)?, ticket)?,
                2 => {
                    ticket.charge(size_of::<(i64, u64)>())?;
                    self.samples.push(sample(reader.message(key)?)?);
                }
                4 => {
                    reader.skip(key)?;
                    histograms += 1;
                }
                _ => reader.skip(key)?,
            }
        }
        if histograms > 0 {
            rejects.add(Reason::NativeHistogram, histograms, self.name);
        }
        Ok(())
    }

    fn label(&mut self, mut reader: Reader<'a>, ticket: &mut Ticket) -> Result<(), DecodeError> {
        let (mut name, mut value) = ("", "");
        while let Some(key) = reader.key()? {
            match key.number {
                1 => name = reader.string(key)?,
                2 => value = reader.string(key)?,
                _ => reader.skip(key)?,
            }
        }
        match name {
            // An empty label is equivalent to an absent one.
            _ if value.is_empty() => {}
            "__name__" => self.name = value,
            "job" => self.job = value,
            "instance" => self.instance = value,
            _ => {
                ticket.charge(attribute_len(name, value))?;
                attribute(&mut self.attributes, ATTRIBUTES, name, value);
            }
        }
        Ok(())
    }
}

fn sample(mut reader: Reader<'_>) -> Result<(i64, u64), DecodeError> {
    let (mut millis, mut value) = (0, 0);
    while let Some(key) = reader.key()? {
        match key.number {
            1 => value = reader.double(key)?.to_bits(),
            2 => millis = reader.varint(key)? as i64,
            _ => reader.skip(key)?,
        }
    }
    Ok((millis, value))
}

/// All metrics of one `job` and `instance`.
struct Target<'a> {
    job: &'a str,
    instance: &'a str,
    /// The encoded fields of this target's `ScopeMetrics` message.
    metrics: Vec<u8>,
    /// Name of the metric being built. Consecutive series with this name append to the encoded `points`.
    name: &'a str,
    points: Vec<u8>,
}

impl<'a> Target<'a> {
    fn new(job: &'a str, instance: &'a str) -> Self {
        Target { job, instance, metrics: Vec::new(), name: "", points: Vec::new() }
    }

    fn add(&mut self, series: &Series<'a>, ticket: &mut Ticket) -> Result<(), DecodeError> {
        if series.name != self.name {
            self.end_metric();
            self.name = series.name;
        }
        for (millis, value) in &series.samples {
            let is_stale = *value == STALE_MARKER;
            let len = series.attributes.len() + 9 + if is_stale { 2 } else { 9 };
            ticket.charge(COPIES * (len + 4))?;
            let out = &mut self.points;
            encode_key(1, WireType::LengthDelimited, out);
            encode_varint(len as u64, out);
            out.extend_from_slice(&series.attributes);
            encode_key(TIME, WireType::SixtyFourBit, out);
            // A negative timestamp becomes 0, which the decoder rejects as missing.
            let nanos = u64::try_from(*millis).unwrap_or(0).saturating_mul(NANOS_PER_MILLI);
            out.extend_from_slice(&nanos.to_le_bytes());
            if is_stale {
                encode_key(FLAGS, WireType::Varint, out);
                encode_varint(NO_RECORDED_VALUE, out);
            } else {
                encode_key(VALUE, WireType::SixtyFourBit, out);
                out.extend_from_slice(&value.to_le_bytes());
            }
        }
        Ok(())
    }

    fn end_metric(&mut self) {
        if self.points.is_empty() {
            return;
        }
        let (key, value) = ("prometheus.type", "unknown");
        let len = with_header(self.name.len()) + with_header(self.points.len()) + attribute_len(key, value);
        let out = &mut self.metrics;
        encode_key(2, WireType::LengthDelimited, out);
        encode_varint(len as u64, out);
        field(out, 1, self.name.as_bytes());
        field(out, 5, &self.points);
        attribute(out, 12, key, value);
        self.points.clear();
    }

    /// Appends this target to `wire` as a `ResourceMetrics` message.
    fn write(mut self, wire: &mut Vec<u8>) {
        self.end_metric();
        drop(self.points);
        let mut resource = Vec::new();
        let parts = self.job.split_once('/');
        // Do not split the job name if either side of the slash is empty.
        let parts = parts.filter(|(namespace, service)| !namespace.is_empty() && !service.is_empty());
        let (namespace, service) = parts.unwrap_or(("", self.job));
        for (name, value) in [
            ("service.namespace", namespace),
            ("service.name", service),
            ("service.instance.id", self.instance),
        ] {
            if !value.is_empty() {
                attribute(&mut resource, 1, name, value);
            }
        }
        encode_key(1, WireType::LengthDelimited, wire);
        encode_varint((with_header(resource.len()) + with_header(self.metrics.len())) as u64, wire);
        field(wire, 1, &resource);
        field(wire, 2, &self.metrics);
    }
}

/// Writes a length-delimited protobuf field.
fn field(out: &mut Vec<u8>, number: u32, content: &[u8]) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(content.len() as u64, out);
    out.extend_from_slice(content);
}

/// Encoded size of a length-delimited field with `len` bytes of content. Assumes a field number of at most
/// 15.
fn with_header(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

/// Writes a `KeyValue` message with a string value.
fn attribute(out: &mut Vec<u8>, number: u32, key: &str, value: &str) {
    let any_value = with_header(value.len());
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint((with_header(key.len()) + with_header(any_value)) as u64, out);
    field(out, 1, key.as_bytes());
    encode_key(2, WireType::LengthDelimited, out);
    encode_varint(any_value as u64, out);
    field(out, 1, value.as_bytes());
}

/// Number of bytes that [`attribute`] writes for this key and value.
fn attribute_len(key: &str, value: &str) -> usize {
    with_header(with_header(key.len()) + with_header(with_header(value.len())))
}
