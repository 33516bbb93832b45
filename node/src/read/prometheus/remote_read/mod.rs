//! Prometheus remote read (<https://prometheus.io/docs/prometheus/latest/querying/remote_read_api/>), with the response types
//! `SAMPLES` and `STREAMED_XOR_CHUNKS`. The messages are those of `prompb`.

mod streamed;

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::Extensions;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use oteld_api::prompb::{
    BucketSpan, Histogram, Label, LabelMatcher, Query, ReadRequest, SAMPLES, STREAMED_CHUNKS, Sample,
    TimeSeries,
};
use oteld_columnar::model::ResetHint;
use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query::QueryError;
use oteld_query::promql::{BucketCounts, Labels, MatchOp, Matcher, MatrixSeries, NativeHistogram};
use prost::{Message, encoding};

use super::error::ApiError;
use crate::read::execute::merge;
use crate::read::execute::promql::read_samples;
use crate::read::json_body::charged_body;
use crate::read::leaf_client::ReadState;
use crate::tenancy::{RequestContext, TenantView};

/// The limit of a decompressed request.
const REQUEST_BYTES_MAX: usize = 1 << 20;

pub(super) async fn read(
    State(state): State<ReadState>,
    extensions: Extensions,
    body: Bytes,
) -> Result<Response, ApiError> {
    let tenant = RequestContext::of(&extensions).view();
    let tenant = tenant.map_err(|error| ApiError::bad_data(error.to_string()))?;
    let ReadRequest { queries, accepted_response_types } = decode(&body)?;
    if prefers_chunks(&accepted_response_types)? {
        streamed::respond(&state, &tenant, queries).await
    } else {
        respond_with_samples(&state, &tenant, queries).await
    }
}

async fn respond_with_samples(
    state: &ReadState,
    tenant: &TenantView,
    queries: Vec<Query>,
) -> Result<Response, ApiError> {
    let budget = state.leaf_client.budget(tenant);
    let mut response = Vec::new();
    for Query { start_ms, end_ms, matchers } in queries {
        let matchers = matchers.into_iter().map(matcher).collect::<Result<_, _>>()?;
        let budget = budget.clone();
        let encode = move |series: Vec<MatrixSeries>| query_result(&series, &budget);
        let result = read_samples(state, tenant, matchers, start_ms..=end_ms, encode).await;
        encoding::bytes::encode(1, &result.map_err(ApiError::planning)?, &mut response);
    }
    let compress = move || {
        let compressed = snap::raw::Encoder::new().compress_vec(&response);
        compressed.map(|bytes| charged_body(bytes, budget))
    };
    let too_large = |error| ApiError::bad_data(format!("cannot compress the response: {error}"));
    let body = merge(state, compress).await.map_err(too_large)?;
    Ok(([(CONTENT_TYPE, "application/x-protobuf"), (CONTENT_ENCODING, "snappy")], body).into_response())
}

fn decode(body: &[u8]) -> Result<ReadRequest, ApiError> {
    let invalid = |error: &dyn std::error::Error| {
        ApiError::bad_data(format!("expected a Snappy-compressed ReadRequest: {error}"))
    };
    if snap::raw::decompress_len(body).map_err(|error| invalid(&error))? > REQUEST_BYTES_MAX {
        return Err(ApiError::bad_data(format!("the request is larger than {REQUEST_BYTES_MAX} bytes")));
    }
    let message = snap::raw::Decoder::new().decompress_vec(body).map_err(|error| invalid(&error))?;
    ReadRequest::decode(&message[..]).map_err(|error| invalid(&error))
}

/// Returns whether the first supported one of a client's response types is the streamed one.
fn prefers_chunks(accepted: &[i32]) -> Result<bool, ApiError> {
    match accepted.iter().find(|kind| [SAMPLES, STREAMED_CHUNKS].contains(*kind)) {
        Some(kind) => Ok(*kind == STREAMED_CHUNKS),
        None if accepted.is_empty() => Ok(false),
        None => Err(ApiError::bad_data(format!(
            "the response types {accepted:?} are not supported; accept SAMPLES or STREAMED_XOR_CHUNKS"
        ))),
    }
}

fn matcher(LabelMatcher { operator, name, value }: LabelMatcher) -> Result<Matcher, ApiError> {
    let op = match operator {
        0 => MatchOp::Equal,
        1 => MatchOp::NotEqual,
        2 => MatchOp::Regex,
        3 => MatchOp::NotRegex,
        _ => {
            return Err(ApiError::bad_data(format!(
                "the matcher of {name:?} has the unknown type {operator}"
            )));
        }
    };
    Ok(Matcher { name, op, value })
}

/// Encodes a `QueryResult`, and charges it, its copy in the response and its compressed form.
fn query_result(all: &[MatrixSeries], budget: &Arc<ScanBudget>) -> Result<Vec<u8>, QueryError> {
    let mut result = Vec::new();
    for MatrixSeries { labels, samples, histograms } in all {
        cancellation_point();
        let series = TimeSeries {
            labels: label_list(labels),
            samples: samples
                .iter()
                .map(|&(time_ms, value)| Sample { value_bits: Some(value.to_bits()), time_ms })
                .collect(),
            histograms: histograms.iter().map(|(time_ms, of)| histogram(*time_ms, of)).collect(),
        };
        budget.reserve(3 * series.encoded_len())?;
        encoding::message::encode(1, &series, &mut result);
    }
    Ok(result)
}

fn label_list(labels: &Labels) -> Vec<Label> {
    let label =
        |(name, value): (&str, &str)| Label { name: name.to_owned().into(), value: value.to_owned().into() };
    labels.iter().map(label).collect()
}

/// Returns an integer histogram if the counts allow it, as Prometheus would for a scraped one.
fn histogram(time_ms: i64, stored: &NativeHistogram) -> Histogram {
    let NativeHistogram { count, zero_count, positive, negative, .. } = stored;
    let mut counts = positive.counts().chain(negative.counts()).chain([*count, *zero_count]);
    // OTLP senders can report another count, which is invalid in an integer histogram.
    let total = zero_count + positive.counts().chain(negative.counts()).sum::<f64>();
    if total != *count || !counts.all(|count| count >= 0.0 && count as i64 as f64 == count) {
        return float_histogram(time_ms, stored);
    }
    Histogram {
        integer_count: Some(*count as u64),
        integer_zero_count: Some(*zero_count as u64),
        negative_deltas: deltas(negative),
        positive_deltas: deltas(positive),
        ..without_counts(time_ms, stored)
    }
}

fn float_histogram(time_ms: i64, stored: &NativeHistogram) -> Histogram {
    Histogram {
        count: Some(stored.count),
        zero_count: Some(stored.zero_count),
        negative_counts: stored.negative.counts().collect(),
        positive_counts: stored.positive.counts().collect(),
        ..without_counts(time_ms, stored)
    }
}

fn without_counts(time_ms: i64, stored: &NativeHistogram) -> Histogram {
    let reset_hint = if stored.is_gauge { ResetHint::Gauge } else { ResetHint::Unknown };
    Histogram {
        // A zero of either sign is omitted.
        sum_bits: if stored.sum == 0.0 { 0 } else { stored.sum.to_bits() },
        schema: stored.schema,
        zero_threshold: stored.zero_threshold,
        negative_spans: spans(&stored.negative),
        positive_spans: spans(&stored.positive),
        reset_hint: reset_hint as i32,
        time_ms,
        custom_bounds: stored.custom_bounds.clone(),
        ..Histogram::default()
    }
}

fn deltas(buckets: &BucketCounts) -> Vec<i64> {
    let mut previous = 0;
    buckets.counts().map(|count| count as i64 - std::mem::replace(&mut previous, count as i64)).collect()
}

pub(super) fn spans(buckets: &BucketCounts) -> Vec<BucketSpan> {
    let mut spans = Vec::<BucketSpan>::new();
    let mut end = 0_i32;
    for index in buckets.indexes() {
        match spans.last_mut() {
            Some(last) if index == end => last.length += 1,
            _ => spans.push(BucketSpan { offset: index.saturating_sub(end), length: 1 }),
        }
        end = index.saturating_add(1);
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_relative_to_the_previous_one() {
        let buckets = BucketCounts::from([-2, -1, 0, 3, 7, 8].map(|index| (index, 1.0)));
        let expected = [(-2, 3), (2, 1), (3, 2)].map(|(offset, length)| BucketSpan { offset, length });
        assert_eq!(spans(&buckets), expected);
    }

    #[test]
    fn only_fractional_or_inconsistent_counts_are_sent_as_floats() {
        let whole = NativeHistogram {
            count: 7.0,
            positive: [(1, 5.0), (4, 2.0)].into(),
            ..NativeHistogram::default()
        };
        let sent = histogram(0, &whole);
        assert_eq!((sent.integer_count, sent.count, sent.positive_deltas), (Some(7), None, vec![5, -3]));
        for (zero_count, count) in [(0.5, 7.5), (0.0, 8.0)] {
            let sent = histogram(0, &NativeHistogram { zero_count, count, ..whole.clone() });
            assert_eq!(
                (sent.integer_count, sent.count, sent.positive_counts),
                (None, Some(count), vec![5.0, 2.0])
            );
        }
    }

    #[test]
    fn first_supported_response_type_is_used() {
        assert_eq!(prefers_chunks(&[]), Ok(false));
        assert_eq!(prefers_chunks(&[SAMPLES, STREAMED_CHUNKS]), Ok(false));
        assert_eq!(prefers_chunks(&[9, STREAMED_CHUNKS, SAMPLES]), Ok(true));
        prefers_chunks(&[9]).unwrap_err();
    }
}
