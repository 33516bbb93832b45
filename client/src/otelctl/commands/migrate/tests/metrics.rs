//! Tests the sources of metrics.
//!
//! `streamed.bin` and `samples.bin` are the responses of Prometheus 3.5.3 to one remote read query, with either response
//! type. They have 12 irregular samples of six series: two of floats, and integer, float, gauge and custom bucket
//! histograms. Four series have a stale marker.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bytes::{Bytes, BytesMut};
use crc_fast::{CrcAlgorithm, checksum};
use oteld_api::chunks::{decoder, float_chunks};
use oteld_api::prompb::{
    ChunkedSeries, GAUGE_HINT, Histogram, List, Query, ReadRequest, STREAMED_CHUNKS, TimeSeries,
};
use oteld_query::promql::STALE;
use prost::Message;

use super::super::frames::split_frame;
use super::super::series::{Series, SeriesWriter};
use super::super::sink::Queue;
use super::{Fixture, START_SECONDS};

const STREAMED: &[u8] = include_bytes!("streamed.bin");
const SAMPLES: &[u8] = include_bytes!("samples.bin");
const SUMMARY: &str = "read 68 samples and 4 stale markers";
const START_MS: i64 = START_SECONDS as i64 * 1000;

fn captured_series() -> Vec<ChunkedSeries> {
    let mut buffer = BytesMut::from(STREAMED);
    let frames = std::iter::from_fn(|| split_frame(&mut buffer).unwrap());
    let items = frames.flat_map(|frame| List::decode(frame).unwrap().items);
    items.map(|item| ChunkedSeries::decode(item).unwrap()).collect()
}

fn frames(all: impl IntoIterator<Item = ChunkedSeries>) -> Vec<u8> {
    let mut body = Vec::new();
    for series in all {
        let message = List { items: vec![series.encode_to_vec().into()] }.encode_to_vec();
        prost::encode_length_delimiter(message.len(), &mut body).unwrap();
        body.extend((checksum(CrcAlgorithm::Crc32Iscsi, &message) as u32).to_be_bytes());
        body.extend(message);
    }
    body
}

fn streamed(body: impl Into<Vec<u8>>) -> Response {
    ([("content-type", "application/x-streamed-protobuf; proto=x")], body.into()).into_response()
}

/// Starts a source. `respond` gets the query, and whether the request accepts chunks.
async fn prometheus(respond: impl FnMut(&Query, bool) -> Response + Send + 'static) -> Fixture {
    let respond = Arc::new(Mutex::new(respond));
    let read = move |body: Bytes| async move {
        let message = snap::raw::Decoder::new().decompress_vec(&body).unwrap();
        let request = ReadRequest::decode(&message[..]).unwrap();
        respond.lock().unwrap()(
            &request.queries[0],
            request.accepted_response_types.contains(&STREAMED_CHUNKS),
        )
    };
    Fixture::new(Router::new().route("/api/v1/read", post(read))).await
}

#[tokio::test]
async fn chunks_decode_to_the_samples_that_prometheus_returns() {
    let mut stored = Vec::new();
    for is_streamed in [true, false] {
        let respond =
            move |_: &Query, _| if is_streamed { streamed(STREAMED) } else { SAMPLES.into_response() };
        let fixture = prometheus(respond).await;
        fixture.assert_exact("prometheus", &[], SUMMARY).await;
        let samples = fixture.stored().samples.clone().into_iter().map(|(key, (bits, encoded))| {
            let mut histogram = Histogram::decode(&encoded[..]).unwrap();
            histogram.reset_hint *= i32::from(histogram.reset_hint == GAUGE_HINT);
            // This version omits the bounds of integer histograms from `SAMPLES`.
            if is_streamed && key.0 == "custom" {
                assert_eq!(std::mem::take(&mut histogram.custom_bounds), [-1.0, 0.005, 1.0 / 3.0, 10.0]);
            }
            (key, bits, if bits == STALE { String::new() } else { format!("{histogram:?}") })
        });
        stored.push(Vec::from_iter(samples));
    }
    assert_eq!(stored[0], stored[1]);
}

#[test]
fn floats_encode_to_the_chunks_that_prometheus_returns() {
    let chunks = captured_series().into_iter().flat_map(|series| series.chunks);
    let chunks = Vec::from_iter(chunks.filter(|chunk| chunk.encoding == 1));
    assert!(!chunks.is_empty());
    for chunk in chunks {
        let mut series = TimeSeries::default();
        decoder::<TimeSeries>(chunk.encoding).unwrap()(&chunk.data, &mut series).unwrap();
        let samples = series.samples.iter().map(|of| (of.time_ms, f64::from_bits(of.value_bits.unwrap())));
        let samples = Vec::from_iter(samples);
        let encoded = float_chunks(&samples).next().unwrap();
        // Prometheus can add a byte of padding.
        assert!(chunk.data.starts_with(&encoded.data), "{encoded:?} instead of {chunk:?}");
    }
}

#[test]
fn corrupt_chunks_do_not_panic() {
    let (queue, _items) = Queue::new();
    let writer = SeriesWriter::new(&queue, 0..u64::MAX);
    for chunk in captured_series().into_iter().flat_map(|series| series.chunks) {
        let decode =
            |data: &[u8]| decoder::<Series>(chunk.encoding).unwrap()(data, &mut writer.series(vec![]));
        // The last byte can be padding.
        (0..chunk.data.len() - 1).for_each(|length| assert!(decode(&chunk.data[..length]).is_err()));
        for bit in 0..8 * chunk.data.len() {
            let mut data = chunk.data.to_vec();
            data[bit / 8] ^= 1 << (bit % 8);
            let _ = decode(&data);
        }
    }
}

#[tokio::test]
async fn corrupt_frame_fails_the_migration() {
    let mut body = STREAMED.to_vec();
    *body.last_mut().unwrap() ^= 1;
    let fixture = prometheus(move |_, _| streamed(body.clone())).await;
    fixture.assert_fails("prometheus", &[], "the checksum of a frame is wrong").await;
}

#[tokio::test]
async fn overlapping_chunks_in_several_frames_count_once() {
    let twice = captured_series().into_iter().zip(captured_series()).flat_map(<[_; 2]>::from);
    let body = frames(twice);
    prometheus(move |_, _| streamed(body.clone())).await.assert_exact("prometheus", &[], SUMMARY).await;
}

#[tokio::test]
async fn unknown_encoding_is_read_as_samples_or_fails() {
    let mut all = captured_series();
    all[2].chunks[0].encoding = 5;
    let body = frames(all);
    let with_samples = |samples: Vec<u8>| {
        let body = body.clone();
        prometheus(
            move |_, accepts_chunks| {
                if accepts_chunks { streamed(body.clone()) } else { samples.clone().into_response() }
            },
        )
    };
    with_samples(SAMPLES.to_vec()).await.assert_exact("prometheus", &[], SUMMARY).await;

    let empty = List { items: vec![Bytes::new()] }.encode_to_vec();
    let fixture = with_samples(snap::raw::Encoder::new().compress_vec(&empty).unwrap()).await;
    fixture.assert_fails("prometheus", &[], "1 series have chunks of the unknown encoding 5").await;
}

#[tokio::test]
async fn transient_failures_of_both_servers_are_retried() {
    let mut failures = vec![
        streamed([STREAMED, b"context deadline exceeded\n"].concat()),
        (StatusCode::TOO_MANY_REQUESTS, "rate limit exceeded").into_response(),
    ];
    let fixture = prometheus(move |_, _| failures.pop().unwrap_or_else(|| streamed(STREAMED))).await;
    fixture.stored().failures.push(StatusCode::SERVICE_UNAVAILABLE);
    fixture.assert_exact("prometheus", &[], SUMMARY).await;
}

#[tokio::test]
async fn slices_shrink_to_the_limit_of_the_source() {
    let respond = |query: &Query, _| match query.end_ms - query.start_ms {
        900_000.. => (StatusCode::BAD_REQUEST, "exceeded sample limit (10)").into_response(),
        _ => SAMPLES.into_response(),
    };
    prometheus(respond).await.assert_exact("prometheus", &[], SUMMARY).await;
}

#[tokio::test]
async fn interrupted_migration_resumes_and_counts_everything() {
    let starts = Arc::new(Mutex::new(Vec::new()));
    let seen = starts.clone();
    let respond = move |query: &Query, _| {
        let mut seen = seen.lock().unwrap();
        seen.push((query.start_ms - START_MS) / 7_200_000);
        if seen.len() == 2 { StatusCode::FORBIDDEN.into_response() } else { streamed(STREAMED) }
    };
    let fixture = prometheus(respond).await;
    fixture.assert_fails("prometheus", &[], "from 2023-11-15T00:00:00.000Z on").await;
    fixture.assert_exact("prometheus", &[], SUMMARY).await;
    fixture.assert_exact("prometheus", &[], SUMMARY).await;
    assert_eq!(*starts.lock().unwrap(), [0, 1, 1, 0, 1]);
}

#[tokio::test]
async fn rejected_and_further_samples_are_reported() {
    let fixture = prometheus(|_, _| streamed(STREAMED)).await;
    fixture.stored().retained_ms = START_MS + 1;
    fixture.stored().samples.extend([1, 2].map(|offset| (("gauge".into(), START_MS + offset), (0, vec![]))));
    let report = fixture.migrate("prometheus", &[]).await.unwrap();
    assert!(!report.is_exact());
    for line in [
        "the counts differ: the source has 68 samples, and oteld 64",
        "2023-11-14T22:00:00.000Z to 2023-11-15T00:00:00.000Z: the source has 68, and oteld 64",
        "temperature: the source has 11, and oteld 10",
        "gauge: the source has 12, and oteld 13",
        "the first reason: older than the retention period",
    ] {
        assert!(report.to_string().contains(line), "{report}");
    }
}

async fn victoria_metrics(values: &str, offsets_ms: &[i64]) -> Fixture {
    let times = Vec::from_iter(offsets_ms.iter().map(|offset| START_MS + offset));
    let line = format!(
        r#"{{"metric":{{"__name__":"up","a":"\"values\":["}},"values":[{values}],"timestamps":{times:?}}}"#
    );
    Fixture::new(Router::new().route("/api/v1/export", get(line + "\n"))).await
}

#[tokio::test]
async fn export_keeps_stale_markers_and_infinities() {
    let fixture = victoria_metrics(r#"9,0.1,null,+Inf,"-Infinity",null,5"#, &[-1, 0, 1, 2, 3, 4, 4]).await;
    fixture.assert_exact("victoria-metrics", &[], "read 4 samples and 1 stale markers").await;
    let values = Vec::from_iter(fixture.stored().samples.values().map(|(bits, _)| *bits));
    let expected = [0.1, f64::from_bits(STALE), f64::INFINITY, f64::NEG_INFINITY, 5.0];
    assert_eq!(values, expected.map(f64::to_bits));

    victoria_metrics("1", &[0, 1]).await.assert_fails("victoria-metrics", &[], "different numbers").await;
    victoria_metrics("one", &[0]).await.assert_fails("victoria-metrics", &[], "invalid float").await;
}
