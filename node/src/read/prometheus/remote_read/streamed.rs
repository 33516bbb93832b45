//! The response type `STREAMED_XOR_CHUNKS`: a sequence of frames, each with chunks of one series.
//!
//! The response is complete before it is sent, because the protocol cannot report an error after the first frame.

use axum::response::{IntoResponse, Response};
use crc_fast::{CrcAlgorithm, checksum};
use http::header::CONTENT_TYPE;
use oteld_api::chunks::{CHUNK_SAMPLES_MAX, float_chunks, histogram_chunks};
use oteld_api::prompb::{Chunk, ChunkedReadResponse, ChunkedSeries, Query};
use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query::QueryError;
use oteld_query::footprint::grow;
use oteld_query::labels::cancellable_cmp;
use oteld_query::promql::MatrixSeries;
use prost::Message;

use super::{float_histogram, label_list, matcher};
use crate::read::execute::promql::read_samples;
use crate::read::json_body::charged_body;
use crate::read::leaf_client::ReadState;
use crate::read::prometheus::error::ApiError;
use crate::tenancy::TenantView;

const MEDIA_TYPE: &str = "application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse";

/// A series continues in another frame after this many bytes of chunks. Prometheus rejects frames above 50 MB by default,
/// but takes each frame for a series of its own, so the limit is high.
const FRAME_BYTES: usize = 32 << 20;

/// The longest varint and a checksum.
const FRAME_HEADER_BYTES_MAX: usize = 14;

pub(super) async fn respond(
    state: &ReadState,
    tenant: &TenantView,
    queries: Vec<Query>,
) -> Result<Response, ApiError> {
    let budget = state.leaf_client.budget(tenant);
    let mut body = Vec::new();
    for (index, Query { start_ms, end_ms, matchers }) in queries.into_iter().enumerate() {
        let matchers = matchers.into_iter().map(matcher).collect::<Result<_, _>>()?;
        let budget = budget.clone();
        let add = move |all: Vec<MatrixSeries>| {
            add_result(&mut body, all, index as i64, FRAME_BYTES, &budget).map(|()| body)
        };
        let added = read_samples(state, tenant, matchers, start_ms..=end_ms, add).await;
        body = added.map_err(ApiError::planning)?;
    }
    Ok(([(CONTENT_TYPE, MEDIA_TYPE)], charged_body(body, budget)).into_response())
}

/// Appends the frames of one query. The protocol requires the series in the order of their labels.
fn add_result(
    body: &mut Vec<u8>,
    mut all: Vec<MatrixSeries>,
    query_index: i64,
    frame_bytes: usize,
    budget: &ScanBudget,
) -> Result<(), QueryError> {
    all.sort_unstable_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
    for series in &all {
        let mut pending = chunks(series).peekable();
        while pending.peek().is_some() {
            // Covers the chunks of a frame and their copy in its message.
            let mut memory = budget.reservation();
            let mut chunks = Vec::new();
            let mut bytes = 0;
            while bytes < frame_bytes
                && let Some(chunk) = pending.next()
            {
                memory.add(2 * size_of::<Chunk>() + 3 * chunk.data.len())?;
                bytes += chunk.encoded_len();
                chunks.push(chunk);
            }
            let part = ChunkedSeries { labels: label_list(&series.labels), chunks };
            add_frame(body, &ChunkedReadResponse { series: vec![part], query_index }, budget)?;
        }
    }
    Ok(())
}

/// Encodes the floats and the histograms of a series in the order of time.
fn chunks(series: &MatrixSeries) -> impl Iterator<Item = Chunk> {
    let mut floats = &series.samples[..];
    let mut histograms = &series.histograms[..];
    let next_run = move || {
        cancellation_point();
        let next_float_ms = floats.first().map(|(time_ms, _)| *time_ms);
        let next_histogram_ms = histograms.first().map(|(time_ms, _)| *time_ms);
        if next_float_ms.is_some_and(|time_ms| time_ms <= next_histogram_ms.unwrap_or(i64::MAX)) {
            return Some(Vec::from_iter(float_chunks(take_run(&mut floats, next_histogram_ms))));
        }
        let run = take_run(&mut histograms, next_float_ms);
        let run = Vec::from_iter(run.iter().map(|(time_ms, stored)| float_histogram(*time_ms, stored)));
        (!run.is_empty()).then(|| Vec::from_iter(histogram_chunks(&run)))
    };
    std::iter::from_fn(next_run).flatten()
}

/// Removes and returns the first samples, up to the time `last_ms` and the size of a chunk.
fn take_run<'a, T>(samples: &mut &'a [(i64, T)], last_ms: Option<i64>) -> &'a [(i64, T)] {
    let all: &'a [(i64, T)] = samples;
    let last_ms = last_ms.unwrap_or(i64::MAX);
    let length = all.iter().take(CHUNK_SAMPLES_MAX).take_while(|(time_ms, _)| *time_ms <= last_ms).count();
    *samples = &all[length..];
    &all[..length]
}

/// Appends the length of a message as a varint, its CRC32C in big-endian order, and the message.
fn add_frame(
    body: &mut Vec<u8>,
    message: &ChunkedReadResponse,
    budget: &ScanBudget,
) -> Result<(), QueryError> {
    let message = message.encode_to_vec();
    grow(body, FRAME_HEADER_BYTES_MAX + message.len(), budget)?;
    prost::encode_length_delimiter(message.len(), body).expect("a vector grows as needed");
    body.extend((checksum(CrcAlgorithm::Crc32Iscsi, &message) as u32).to_be_bytes());
    body.extend_from_slice(&message);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Buf;
    use oteld_api::chunks::decoder;
    use oteld_api::prompb::TimeSeries;
    use oteld_query::promql::{NativeHistogram, STALE};

    use super::*;

    /// Encodes a result as that of the second query, and returns the series of each frame.
    fn frames(all: Vec<MatrixSeries>, frame_bytes: usize) -> Vec<ChunkedSeries> {
        let mut body = Vec::new();
        add_result(&mut body, all, 1, frame_bytes, &ScanBudget::unlimited()).unwrap();
        let mut rest = &body[..];
        let mut frames = Vec::new();
        while !rest.is_empty() {
            let length = prost::decode_length_delimiter(&mut rest).unwrap();
            assert_eq!(u64::from(rest.get_u32()), checksum(CrcAlgorithm::Crc32Iscsi, &rest[..length]));
            let message = ChunkedReadResponse::decode(&rest[..length]).unwrap();
            assert_eq!((message.query_index, message.series.len()), (1, 1));
            frames.extend(message.series);
            rest = &rest[length..];
        }
        frames
    }

    fn floats(name: &str, count: i64) -> MatrixSeries {
        MatrixSeries {
            labels: [("__name__", name)].into_iter().collect(),
            samples: (0..count).map(|time_ms| (time_ms, 0.5)).collect(),
            histograms: Vec::new(),
        }
    }

    #[test]
    fn series_are_sorted_and_only_large_ones_are_split() {
        for (frame_bytes, expected) in [(FRAME_BYTES, "a:2 b:1"), (1, "a:1 a:1 b:1")] {
            let all = vec![floats("b", 1), floats("empty", 0), floats("a", 121)];
            let found = frames(all, frame_bytes).into_iter().map(|series| {
                format!("{}:{}", String::from_utf8_lossy(&series.labels[0].value), series.chunks.len())
            });
            assert_eq!(Vec::from_iter(found).join(" "), expected);
        }
    }

    #[test]
    fn floats_and_histograms_with_custom_buckets_alternate_by_time() {
        let stored = Arc::new(NativeHistogram {
            schema: -53,
            count: 7.0,
            sum: 2.5,
            positive: [(0, 5.0), (2, 2.0)].into(),
            custom_bounds: vec![0.1, 1.0],
            ..NativeHistogram::default()
        });
        let series = MatrixSeries {
            samples: vec![(1, 0.5), (4, f64::from_bits(STALE))],
            histograms: Vec::from([2, 3, 5].map(|time_ms| (time_ms, stored.clone()))),
            ..floats("mixed", 0)
        };
        let chunks = frames(vec![series], FRAME_BYTES).remove(0).chunks;
        let bounds = Vec::from_iter(chunks.iter().map(|chunk| (chunk.first_ms, chunk.last_ms)));
        assert_eq!(bounds, [(1, 1), (2, 3), (4, 4), (5, 5)]);

        let mut decoded = TimeSeries::default();
        for chunk in &chunks {
            decoder::<TimeSeries>(chunk.encoding).unwrap()(&chunk.data, &mut decoded).unwrap();
        }
        assert_eq!(decoded.samples[1].value_bits, Some(STALE));
        let expected = [2, 3, 5].map(|time_ms| float_histogram(time_ms, &stored));
        assert_eq!(format!("{:?}", decoded.histograms), format!("{expected:?}"));
        assert_eq!(decoded.histograms[0].custom_bounds, [0.1, 1.0]);
    }
}
