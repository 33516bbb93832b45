//! Collects the samples of a series within a slice, and packs series into remote write requests.

use std::ops::Range;

use oteld_api::chunks::SampleSink;
use oteld_api::prompb::{Histogram, Label};
use oteld_query::labels::METRIC_NAME;
use oteld_query::promql::STALE;
use prost::encoding::{bytes, message};

use super::sink::{Queue, REQUEST_BYTES, Tally, Write};
use super::slices::MILLISECOND_NANOS;
use super::source::SERIES_TOO_LARGE;

const SERIES_BYTES_MAX: usize = 64 << 20;

struct Point {
    time_ms: i64,
    /// The float, or the sum of the histogram.
    value_bits: u64,
    histogram: Option<Box<Histogram>>,
}

/// The samples of a series within a time range. Sources can return samples outside of it, and some more than once.
pub(super) struct Series {
    pub labels: Vec<Label>,
    time_ms: Range<i64>,
    points: Vec<Point>,
    /// The memory of `points`.
    bytes: usize,
}

impl SampleSink for Series {
    fn add_float(&mut self, time_ms: i64, value_bits: u64) -> Result<(), &'static str> {
        self.add(Point { time_ms, value_bits, histogram: None }, 0)
    }

    fn add_histogram(&mut self, of: Histogram) -> Result<(), &'static str> {
        let numbers = (of.positive_spans.len() + of.positive_deltas.len() + of.positive_counts.len())
            + (of.negative_spans.len() + of.negative_deltas.len() + of.negative_counts.len())
            + of.custom_bounds.len();
        let point = Point { time_ms: of.time_ms, value_bits: of.sum_bits, histogram: Some(Box::new(of)) };
        self.add(point, size_of::<Histogram>() + 8 * numbers)
    }
}

impl Series {
    fn add(&mut self, point: Point, heap_bytes: usize) -> Result<(), &'static str> {
        if self.time_ms.start <= point.time_ms && point.time_ms < self.time_ms.end {
            self.points.push(point);
            self.bytes += size_of::<Point>() + heap_bytes;
        }
        if self.bytes > SERIES_BYTES_MAX { Err(SERIES_TOO_LARGE) } else { Ok(()) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.points.is_empty()
    }
}

/// Sends and counts the series of a slice.
pub(super) struct SeriesWriter<'a> {
    queue: &'a Queue,
    pub time_ms: Range<i64>,
    pub tally: Tally,
    /// An incomplete `WriteRequest`, and the number of its samples.
    request: Vec<u8>,
    request_rows: u64,
}

impl<'a> SeriesWriter<'a> {
    /// The bounds of the slice are whole milliseconds.
    pub(super) fn new(queue: &'a Queue, slice: Range<u64>) -> Self {
        let [start_ms, end_ms] = [slice.start, slice.end].map(|time| (time / MILLISECOND_NANOS) as i64);
        SeriesWriter {
            queue,
            time_ms: start_ms..end_ms,
            tally: Tally::new(slice),
            request: Vec::new(),
            request_rows: 0,
        }
    }

    pub(super) fn series(&self, labels: Vec<Label>) -> Series {
        Series { labels, time_ms: self.time_ms.clone(), points: Vec::new(), bytes: 0 }
    }

    pub(super) async fn write(&mut self, Series { labels, mut points, .. }: Series) {
        // oteld stores one sample per timestamp. The choice must not depend on the order in the source, and the count
        // depends on whether it is a stale marker.
        points.sort_by_key(|point| (point.time_ms, point.value_bits == STALE, !point.value_bits));
        points.dedup_by_key(|point| point.time_ms);
        self.count(&labels, &points);

        let mut encoded = Vec::new();
        labels.iter().for_each(|label| message::encode(1, label, &mut encoded));
        let labels_bytes = encoded.len();
        let mut points = points.into_iter();
        while points.len() > 0 {
            encoded.truncate(labels_bytes);
            for Point { time_ms, value_bits, histogram } in points.by_ref() {
                match histogram {
                    Some(histogram) => message::encode(4, &*histogram, &mut encoded),
                    None => encode_float(time_ms, value_bits, &mut encoded),
                }
                self.request_rows += 1;
                if encoded.len() >= labels_bytes + REQUEST_BYTES {
                    break;
                }
            }
            bytes::encode(1, &encoded, &mut self.request);
            if self.request.len() >= REQUEST_BYTES {
                self.flush().await;
            }
        }
    }

    fn count(&mut self, labels: &[Label], points: &[Point]) {
        let stale_markers = points.iter().filter(|point| point.value_bits == STALE).count() as u64;
        let samples = points.len() as u64 - stale_markers;
        self.tally.stale_markers += stale_markers;
        self.tally.rows += samples;
        if samples > 0
            && let Some(name) = labels.iter().find(|label| label.name == METRIC_NAME)
        {
            *self.tally.metrics.entry(String::from_utf8_lossy(&name.value).into_owned()).or_default() +=
                samples;
        }
    }

    async fn flush(&mut self) {
        if self.request.is_empty() {
            return;
        }
        let body = snap::raw::Encoder::new().compress_vec(&self.request).expect("a request is below 4 GiB");
        self.request.clear();
        self.queue.write(Write::Series(body.into()), std::mem::take(&mut self.request_rows)).await;
    }

    pub(super) async fn finish(mut self) -> Tally {
        self.flush().await;
        self.tally
    }
}

/// Appends the field `samples` of a `TimeSeries`. prost appends byte by byte, which would take most of a migration's CPU.
fn encode_float(time_ms: i64, value_bits: u64, to: &mut Vec<u8>) {
    // The key and length of the message, the key and bytes of the value, and the key and varint of the time.
    let [a, b, c, d, e, f, g, h] = value_bits.to_le_bytes();
    let mut field = [0x12, 0, 0x09, a, b, c, d, e, f, g, h, 0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let mut last = 12;
    let mut rest = time_ms as u64;
    while rest >= 0x80 {
        field[last] = rest as u8 | 0x80;
        rest >>= 7;
        last += 1;
    }
    field[last] = rest as u8;
    field[1] = last as u8 - 1;
    to.extend_from_slice(&field[..last + 1]);
}
