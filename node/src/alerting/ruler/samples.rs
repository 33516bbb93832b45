//! Encodes the results of rules as remote write 1.0, so that they continue the series that Prometheus recorded before a
//! migration.

use oteld_query::promql::{BucketCounts, Labels, NativeHistogram, Sample};
use prost::encoding::{WireType, double, encode_key, encode_varint, int64, sint32, uint32};

/// `prometheus.Histogram.ResetHint.GAUGE`.
const GAUGE_HINT: u32 = 3;

/// Returns an uncompressed `prometheus.WriteRequest`. Times are Unix milliseconds.
pub(super) fn encode(samples: &[(Labels, i64, Sample)]) -> Vec<u8> {
    let mut request = Vec::new();
    for (labels, time_ms, sample) in samples {
        nested(1, &mut request, |series| {
            for (name, value) in labels.iter() {
                nested(1, series, |label| {
                    nested(1, label, |text| text.extend_from_slice(name.as_bytes()));
                    nested(2, label, |text| text.extend_from_slice(value.as_bytes()));
                });
            }
            match sample {
                Sample::Float(value) => nested(2, series, |sample| {
                    double::encode(1, value, sample);
                    int64::encode(2, time_ms, sample);
                }),
                Sample::Histogram(value) => nested(4, series, |sample| histogram(value, *time_ms, sample)),
            }
        });
    }
    request
}

/// Encodes the fields of a `prometheus.Histogram` with float counts.
fn histogram(histogram: &NativeHistogram, time_ms: i64, out: &mut Vec<u8>) {
    double::encode(2, &histogram.count, out);
    double::encode(3, &histogram.sum, out);
    sint32::encode(4, &histogram.schema, out);
    double::encode(5, &histogram.zero_threshold, out);
    double::encode(7, &histogram.zero_count, out);
    buckets(8, 10, &histogram.negative, out);
    buckets(11, 13, &histogram.positive, out);
    if histogram.is_gauge {
        uint32::encode(14, &GAUGE_HINT, out);
    }
    int64::encode(15, &time_ms, out);
    double::encode_packed(16, &histogram.custom_bounds, out);
}

/// Encodes each bucket as a span of its own.
fn buckets(spans_field: u32, counts_field: u32, buckets: &BucketCounts, out: &mut Vec<u8>) {
    let mut next = 0;
    for index in buckets.indexes() {
        nested(spans_field, out, |span| {
            sint32::encode(1, &index.saturating_sub(next), span);
            uint32::encode(2, &1, span);
        });
        next = index.saturating_add(1);
    }
    double::encode_packed(counts_field, &Vec::from_iter(buckets.counts()), out);
}

/// Appends a field with the length of what `fill` appends.
fn nested(field: u32, out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    encode_key(field, WireType::LengthDelimited, out);
    // Most lengths take one byte.
    let length_at = out.len();
    out.push(0);
    fill(out);
    match out.len() - length_at - 1 {
        length @ ..0x80 => out[length_at] = length as u8,
        length => {
            let mut varint = Vec::new();
            encode_varint(length as u64, &mut varint);
            out.splice(length_at..=length_at, varint);
        }
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::batch::SeriesCache;
    use oteld_columnar::model::{PointValue, RequestId, Rows, Tenant};
    use oteld_ingest::Occurrence;
    use oteld_ingest::admit::Admission;
    use oteld_ingest::decode::{DecodeContext, decode_remote_write};

    use super::*;

    #[test]
    fn histograms_are_stored_unchanged() {
        let custom = NativeHistogram {
            schema: -53,
            zero_threshold: 0.0,
            zero_count: 0.0,
            count: 2.0,
            sum: 9.0,
            positive: [(0, 0.5), (2, 1.5)].into(),
            negative: BucketCounts::default(),
            custom_bounds: vec![1.0, 5.0],
            is_gauge: true,
        };
        let negative = [(-7, 1.0), (-6, 1.0), (40, 1.0)].into();
        let exponential = NativeHistogram {
            schema: 3,
            zero_threshold: 0.01,
            zero_count: 1.0,
            count: 6.0,
            negative,
            custom_bounds: Vec::new(),
            is_gauge: false,
            ..custom.clone()
        };
        for histogram in [custom, exponential] {
            let expected = PointValue::NativeHistogram(histogram.to_stored().into());
            let message =
                encode(&[(Labels::from_iter([("__name__", "a")]), 5, Sample::Histogram(histogram.into()))]);
            let occurrence = Occurrence { id: RequestId(1), arrived_unix_nano: 1 };
            let context = DecodeContext {
                tenant: &Tenant::default(),
                occurrence,
                series_cache: &SeriesCache::new(0),
                redactor: None,
                keeps_entity_refs: true,
            };
            let mut ticket = Admission::new(Default::default()).ticket();
            let decoded = decode_remote_write(context, &Default::default(), &message, &mut ticket).unwrap();
            let Rows::Metrics(rows) = decoded.rows.materialize().unwrap() else { panic!("expected points") };
            assert_eq!((rows[0].point.time_unix_nano, &rows[0].point.value), (5_000_000, &expected));
        }
    }
}
