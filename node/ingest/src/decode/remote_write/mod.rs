//! Prometheus remote write 1.0 and 2.0 (<https://prometheus.io/docs/specs/prw/remote_write_spec_2_0/>).
//!
//! `job` and `instance` identify the resource, as in OpenTelemetry's "Prometheus and OpenMetrics Compatibility"; other
//! labels become point attributes. Every series becomes a gauge of type `unknown`, so its id depends only on its labels.
//! [`oteld_columnar::model::remote_write`] defines the representation of exemplars, metadata and HA replicas.

mod v1;
mod v2;

mod histogram;
mod rows;
mod series;

use std::sync::Arc;

use oteld_columnar::batch::WriteRows;
use oteld_columnar::model::metric::FLAG_NO_RECORDED_VALUE;
use oteld_columnar::model::{Point, PointValue};
use oteld_types::policy::Redactor;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::rows::RowBuilder;
use super::wire::Reader;
use super::{DecodeContext, DecodeError, DecodedRequest, Decoder};
use crate::admit::Ticket;

/// Bit pattern of the NaN that Prometheus uses as a staleness marker.
const STALE_MARKER: u64 = 0x7ff0_0000_0000_0002;
const NANOS_PER_MILLI: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RemoteWriteVersion {
    /// `prometheus.WriteRequest`.
    #[default]
    V1,
    /// `io.prometheus.write.v2.Request`.
    V2,
}

/// The settings on which the rows of a remote write request depend.
#[derive(Clone, Debug, Default)]
pub struct RemoteWriteOptions {
    pub version: RemoteWriteVersion,
    /// The names of the labels that identify the replica of an HA pair. They are removed from the series.
    pub ha_replica_labels: Arc<[String]>,
    /// A key to set in the metadata of every metric. It does not affect the ids of the series.
    pub metadata_flag: Option<&'static str>,
}

impl RemoteWriteOptions {
    /// Hashes the options. The same bytes can decode to other rows under another fingerprint.
    pub fn fingerprint(&self) -> u64 {
        let flag = self.metadata_flag.map_or(0, |key| xxh3_64_with_seed(key.as_bytes(), 0));
        let seed = xxh3_64_with_seed(&[self.version as u8], flag);
        self.ha_replica_labels.iter().fold(seed, |hash, label| xxh3_64_with_seed(label.as_bytes(), hash))
    }
}

/// Decodes an uncompressed remote write request. Each sample, histogram, exemplar and separate metadata entry becomes one
/// row. Memory is charged to `ticket`.
///
/// # Errors
/// If the list of series is malformed, the message has only malformed or unknown content, or it exceeds the memory budget.
/// Other invalid items are only counted in the result.
pub fn decode_remote_write(
    context: DecodeContext<'_>,
    options: &RemoteWriteOptions,
    message: &[u8],
    ticket: &mut Ticket,
) -> Result<DecodedRequest, DecodeError> {
    let mut decoder = Decoder::new(context, ticket);
    let salt = options.fingerprint() ^ context.redactor.map_or(0, Redactor::fingerprint);
    decoder.series = decoder.series.with_salt(salt);
    let mut builder = RowBuilder::new(decoder, options);
    match options.version {
        RemoteWriteVersion::V1 => v1::decode(&mut builder, Reader::new(message))?,
        RemoteWriteVersion::V2 => v2::decode(&mut builder, Reader::new(message))?,
    }
    builder.decoder.finish(WriteRows::Points(builder.rows))
}

/// The numbers that a response reports in its `X-Prometheus-Remote-Write-*-Written` headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WrittenCounts {
    pub samples: u64,
    pub histograms: u64,
    pub exemplars: u64,
}

impl WrittenCounts {
    /// Counts rows from [`decode_remote_write`], except those before the retention floor.
    pub fn of(rows: &WriteRows, floor_unix_nano: u64) -> Self {
        let mut counts = WrittenCounts::default();
        let WriteRows::Points(rows) = rows else { return counts };
        for point in rows.iter().map(|row| &row.point).filter(|point| point.time_unix_nano >= floor_unix_nano)
        {
            match point.value {
                PointValue::NativeHistogram(_) => counts.histograms += 1,
                PointValue::None if point.flags & FLAG_NO_RECORDED_VALUE == 0 => {
                    counts.exemplars += point.exemplars.len() as u64;
                }
                _ => counts.samples += 1,
            }
        }
        counts
    }
}

/// A label's name and value.
type Label<'m> = (&'m str, &'m str);

/// The type, help text and unit that a sender declares. The default declares nothing.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Metadata<'m> {
    /// A `MetricType`, which both versions number alike.
    type_code: u64,
    help: &'m str,
    unit: &'m str,
}

impl Metadata<'_> {
    fn type_name(&self) -> &'static str {
        const NAMES: [&str; 8] =
            ["unknown", "counter", "gauge", "histogram", "gaugehistogram", "summary", "info", "stateset"];
        NAMES.get(self.type_code as usize).copied().unwrap_or(NAMES[0])
    }
}

/// Converts an `int64` of milliseconds. A negative timestamp becomes 0, which counts as missing.
#[inline]
fn unix_nanos(varint: u64) -> u64 {
    u64::try_from(varint as i64).unwrap_or(0).saturating_mul(NANOS_PER_MILLI)
}

#[inline]
fn empty_point(time_unix_nano: u64) -> Point {
    Point {
        time_unix_nano,
        start_time_unix_nano: 0,
        flags: 0,
        value: PointValue::None,
        exemplars: Vec::new(),
    }
}
