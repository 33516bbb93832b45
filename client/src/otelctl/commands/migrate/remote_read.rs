//! Reads a slice with Prometheus' remote read.
//!
//! Streamed chunks need little memory on both sides, so they are preferred. Series with a chunk of an unknown encoding
//! are read again with the response type `SAMPLES`, for which the source decodes them.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use bytes::{Bytes, BytesMut};
use oteld_api::chunks::{SampleSink, decoder};
use oteld_api::prompb::{
    ChunkedSeries, Label, LabelMatcher, List, Query, ReadRequest, SAMPLES, STREAMED_CHUNKS, TimeSeries,
};
use oteld_client::ClientError;
use oteld_client::download::Download;
use oteld_query::promql::{MatchOp, Matcher};
use prost::Message;
use reqwest::Method;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE};
use xxhash_rust::xxh3::Xxh3Default;

use super::frames::next_frame;
use super::series::{Series, SeriesWriter};
use super::source::{MESSAGE_BYTES_MAX, MESSAGE_TOO_LARGE, Source, read_body};

const STREAMED_TYPE: &str = "application/x-streamed-protobuf";

/// The series that have a chunk of an unknown encoding, by the hash of their labels. The value is that encoding if the
/// chunk certainly has a sample in the slice.
type Undecoded = BTreeMap<u128, Option<i32>>;

pub(super) async fn read(
    source: &Source,
    matchers: &[Matcher],
    writer: &mut SeriesWriter<'_>,
) -> Result<(), ClientError> {
    let mut download = request(source, matchers, writer, &[STREAMED_CHUNKS, SAMPLES]).await?;
    if !download.content_type().starts_with(STREAMED_TYPE) {
        return read_samples(&mut download, writer, None).await;
    }
    let mut undecoded = read_chunks(&mut download, writer).await?;
    if undecoded.is_empty() {
        return Ok(());
    }
    let mut download = request(source, matchers, writer, &[SAMPLES]).await?;
    read_samples(&mut download, writer, Some(&mut undecoded)).await?;
    let missing = Vec::from_iter(undecoded.into_values().flatten());
    match missing.first() {
        None => Ok(()),
        Some(encoding) => Err(download.unexpected(format!(
            "{} series have chunks of the unknown encoding {encoding}, and no samples in the response type SAMPLES",
            missing.len()
        ))),
    }
}

async fn request(
    source: &Source,
    matchers: &[Matcher],
    writer: &SeriesWriter<'_>,
    response_types: &[i32],
) -> Result<Download, ClientError> {
    let matchers = matchers.iter().map(|Matcher { name, op, value }| {
        let operator = match op {
            MatchOp::Equal => 0,
            MatchOp::NotEqual => 1,
            MatchOp::Regex => 2,
            MatchOp::NotRegex => 3,
        };
        LabelMatcher { operator, name: name.clone(), value: value.clone() }
    });
    let query = Query {
        start_ms: writer.time_ms.start,
        end_ms: writer.time_ms.end - 1,
        matchers: matchers.collect(),
    };
    let message = ReadRequest { queries: vec![query], accepted_response_types: response_types.to_vec() };
    let body = snap::raw::Encoder::new().compress_vec(&message.encode_to_vec()).expect("a selector is short");
    let request = (source.request(Method::POST, "/api/v1/read").body(body))
        .header(CONTENT_TYPE, "application/x-protobuf")
        .header(CONTENT_ENCODING, "snappy")
        .header("x-prometheus-remote-read-version", "0.1.0");
    source.send(request).await
}

/// Writes the series whose chunks all have known encodings, and returns the others.
async fn read_chunks(
    download: &mut Download,
    writer: &mut SeriesWriter<'_>,
) -> Result<Undecoded, ClientError> {
    let mut undecoded = Undecoded::new();
    let mut buffer = BytesMut::new();
    // A series can continue in the next frame.
    let mut series = writer.series(Vec::new());
    while let Some(frame) = next_frame(download, &mut buffer).await? {
        for item in decode::<List>(download, frame)?.items {
            let ChunkedSeries { labels, chunks } = decode(download, item)?;
            if labels != series.labels {
                let finished = std::mem::replace(&mut series, writer.series(labels));
                write_if_decoded(writer, finished, &undecoded).await;
            }
            for chunk in chunks {
                if let Some(decode) = decoder::<Series>(chunk.encoding) {
                    decode(&chunk.data, &mut series).map_err(|cause| {
                        download.unexpected(format!("{cause}, in {}", describe(&series.labels)))
                    })?;
                    continue;
                }
                let has_sample =
                    [chunk.first_ms, chunk.last_ms].iter().any(|time| writer.time_ms.contains(time));
                let encoding = undecoded.entry(hash(&series.labels)).or_default();
                *encoding = encoding.or(has_sample.then_some(chunk.encoding));
            }
        }
    }
    write_if_decoded(writer, series, &undecoded).await;
    Ok(undecoded)
}

async fn write_if_decoded(writer: &mut SeriesWriter<'_>, series: Series, undecoded: &Undecoded) {
    if undecoded.is_empty() || !undecoded.contains_key(&hash(&series.labels)) {
        writer.write(series).await;
    }
}

/// Writes the series of a `SAMPLES` response. With `wanted`, writes only those, and removes the ones that have samples.
async fn read_samples(
    download: &mut Download,
    writer: &mut SeriesWriter<'_>,
    mut wanted: Option<&mut Undecoded>,
) -> Result<(), ClientError> {
    let body = read_body(download).await?;
    let message = decompress(body).map_err(|cause| download.unexpected(cause))?;
    let Ok([result]) = <[Bytes; 1]>::try_from(decode::<List>(download, message)?.items) else {
        return Err(download.unexpected("the response does not have one result"));
    };
    for item in decode::<List>(download, result)?.items {
        let TimeSeries { labels, samples, histograms } = decode(download, item)?;
        let mut series = writer.series(labels);
        (samples
            .iter()
            .try_for_each(|sample| series.add_float(sample.time_ms, sample.value_bits.unwrap_or(0))))
        .and_then(|()| histograms.into_iter().try_for_each(|histogram| series.add_histogram(histogram)))
        .map_err(|cause| download.unexpected(cause))?;
        if series.is_empty() {
            writer.tally.empty_series += u64::from(wanted.is_none());
        } else if wanted.as_mut().is_none_or(|wanted| wanted.remove(&hash(&series.labels)).is_some()) {
            writer.write(series).await;
        }
    }
    Ok(())
}

fn decompress(body: Vec<u8>) -> anyhow::Result<Bytes> {
    let invalid = |error| anyhow!("not a remote read response: {error}");
    if snap::raw::decompress_len(&body).map_err(invalid)? > MESSAGE_BYTES_MAX {
        bail!(MESSAGE_TOO_LARGE);
    }
    snap::raw::Decoder::new().decompress_vec(&body).map(Bytes::from).map_err(invalid)
}

fn decode<T: Message + Default>(download: &Download, message: Bytes) -> Result<T, ClientError> {
    T::decode(message).map_err(|error| download.unexpected(error))
}

fn hash(labels: &[Label]) -> u128 {
    let mut hasher = Xxh3Default::new();
    std::hash::Hash::hash(labels, &mut hasher);
    hasher.digest128()
}

fn describe(labels: &[Label]) -> String {
    let pairs = labels.iter().map(|of| format!("{}=\"{}\"", of.name.escape_ascii(), of.value.escape_ascii()));
    format!("{{{}}}", Vec::from_iter(pairs).join(", "))
}
