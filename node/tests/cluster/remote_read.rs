//! Tests remote read, federation and Prometheus' status endpoints.

use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use oteld_api::chunks::decoder;
use oteld_api::prompb::{self, ChunkedReadResponse, LabelMatcher, ReadRequest, SAMPLES, STREAMED_CHUNKS};
use oteld_query::promql::STALE;
use prost::Message;

use crate::ctl::single_node;
use crate::send::{Export, Front, Way, metrics, now};

#[derive(Message)]
struct Query {
    #[prost(int64, tag = "1")]
    start_ms: i64,
    #[prost(int64, tag = "2")]
    end_ms: i64,
    #[prost(bytes, repeated, tag = "3")]
    matchers: Vec<Vec<u8>>,
}

/// A message with a list in its first field: a request, a response or a result.
#[derive(Message)]
struct List {
    #[prost(bytes, repeated, tag = "1")]
    items: Vec<Vec<u8>>,
}

#[derive(Message)]
struct TimeSeries {
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
}

#[derive(Message)]
struct Sample {
    /// The bits of a double.
    #[prost(fixed64, tag = "1")]
    value: u64,
    #[prost(int64, tag = "2")]
    time_ms: i64,
}

/// Returns the body of a request for the metrics whose names match `pattern` in each range.
pub(crate) fn read_request(pattern: &str, ranges: &[(i64, i64)]) -> Vec<u8> {
    let matcher = LabelMatcher { operator: 2, name: "__name__".to_owned(), value: pattern.to_owned() };
    let matchers = || vec![matcher.encode_to_vec()];
    let query = |&(start_ms, end_ms)| Query { start_ms, end_ms, matchers: matchers() }.encode_to_vec();
    let request = List { items: ranges.iter().map(query).collect() }.encode_to_vec();
    snap::raw::Encoder::new().compress_vec(&request).unwrap()
}

/// Sends a [`read_request`], and returns the samples of each range.
async fn read(front: &Front, pattern: &str, ranges: &[(i64, i64)]) -> Vec<Vec<(i64, u64)>> {
    let body = read_request(pattern, ranges);
    let post = front.http.post(format!("{}/prometheus/api/v1/read", front.query));
    let response = post.header("content-encoding", "snappy").body(body).send().await.unwrap();
    assert_eq!(response.status(), 200, "{:?}", response.text().await);
    let message = snap::raw::Decoder::new().decompress_vec(&response.bytes().await.unwrap()).unwrap();
    let items = |bytes: &[u8]| List::decode(bytes).unwrap().items.into_iter();
    let samples = |result: Vec<u8>| {
        let all = items(&result).flat_map(|series| TimeSeries::decode(&series[..]).unwrap().samples);
        all.map(|sample| (sample.time_ms, sample.value)).collect()
    };
    items(&message).map(samples).collect()
}

/// Reads all samples of the metric `load` with the response types that Prometheus 3 accepts.
async fn read_streamed(front: &Front) -> Vec<(i64, u64)> {
    let matchers = vec![LabelMatcher { operator: 0, name: "__name__".to_owned(), value: "load".to_owned() }];
    let queries = vec![prompb::Query { start_ms: 0, end_ms: i64::MAX, matchers }];
    let request = ReadRequest { queries, accepted_response_types: vec![STREAMED_CHUNKS, SAMPLES] };
    let body = snap::raw::Encoder::new().compress_vec(&request.encode_to_vec()).unwrap();
    let response = front.http.post(format!("{}/api/v1/read", front.query)).body(body).send().await.unwrap();
    let content_type = "application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse";
    assert_eq!(response.headers()["content-type"], content_type);
    let body = response.bytes().await.unwrap();
    let mut frame = &body[..];
    let length = prost::decode_length_delimiter(&mut frame).unwrap();
    // A checksum precedes the message.
    assert_eq!(frame.len(), 4 + length);
    let mut series = prompb::TimeSeries::default();
    for chunk in ChunkedReadResponse::decode(&frame[4..]).unwrap().series.remove(0).chunks {
        decoder::<prompb::TimeSeries>(chunk.encoding).unwrap()(&chunk.data, &mut series).unwrap();
    }
    series.samples.iter().map(|sample| (sample.time_ms, sample.value_bits.unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_samples_and_stale_markers_are_served() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &["retention.metrics=30d"]).await;
    let first_ms = (now() / 1_000_000 - 10_000) as i64;
    let points = |values: &[f64]| {
        Vec::from_iter((first_ms as u64..).map(|ms| ms * 1_000_000).zip(values.iter().copied()))
    };
    let Export::Metrics(mut ended) = metrics("a", "load", false, points(&[1.0, 2.0, 0.0])) else {
        unreachable!()
    };
    let Some(Data::Gauge(gauge)) = &mut ended.resource_metrics[0].scope_metrics[0].metrics[0].data else {
        unreachable!()
    };
    gauge.data_points[2].flags = 1;
    front.store(&Export::Metrics(ended), Way::Grpc).await;
    front.store(&metrics("a", "up", false, points(&[0.0, 1.0])), Way::Grpc).await;

    let all = [(first_ms, 1.0_f64.to_bits()), (first_ms + 1, 2.0_f64.to_bits()), (first_ms + 2, STALE)];
    let ranges = [(i64::MIN, i64::MAX), (first_ms + 1, first_ms + 1), (first_ms + 1, first_ms)];
    assert_eq!(read(&front, "lo.*", &ranges).await, [&all[..], &all[1..2], &[]]);
    assert_eq!(read_streamed(&front).await, all);
    // The default filter of vmctl, which PromQL would reject.
    let everything = read(&front, ".*", &ranges[..1]).await;
    assert!(everything[0].starts_with(&all), "{everything:?}");
    assert_eq!(everything, read(&front, ".+", &ranges[..1]).await);

    let get = async |path: &str| {
        let response = front.http.get(format!("{}/prometheus{path}", front.query)).send().await.unwrap();
        response.error_for_status().unwrap().text().await.unwrap()
    };
    let federated = get("/federate?match[]=load&match[]=up&match[]=up{job='a'}").await;
    let up = format!(r#"up{{instance="",job="a",service_name="a"}} 1 {}"#, first_ms + 1);
    assert_eq!(Vec::from_iter(federated.lines()), ["# TYPE up untyped", &up]);
    assert_eq!(get("/-/healthy").await, "ok\n");
    assert!(get("/api/v1/status/config").await.contains("scrape_interval: 1m"));
    assert!(get("/api/v1/status/runtimeinfo").await.contains(r#""storageRetention":"30d""#));
}
