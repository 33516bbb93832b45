//! The export endpoint: pages of stored rows, as OTLP (`docs/design/object-storage.md`).

mod native_histogram;
mod proto;

use std::sync::Arc;

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use oteld_api::export::{
    CURSOR_HEADER, Encoding, ExportParameters, JSON_LINES_TYPE, OMITTED_HEADER, PROGRESS_HEADER,
    PROTOBUF_TYPE, ROWS_HEADER,
};
use oteld_columnar::model::{Rows, Signal};
use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_ingest::decode::schema;
use oteld_query::QueryError;
use oteld_query::export::{Cursor, ExportRequest, Page};
use oteld_query::footprint::grow;
use prost::Message;

use super::request::{ApiRequest, ApiResult, invalid, ordered};
use crate::read::execute::{merge, run_merged};
use crate::read::json_body::charged_body;
use crate::read::otlp_json::{Dialect, OtlpJson};
use crate::read::trace_proto;

const PAGE_BYTES: usize = 16 << 20;
const PAGE_BYTES_MAX: usize = 64 << 20;

/// Rows are converted in chunks of about this much memory. Each is one line of JSON, which receivers must accept as a request.
const CHUNK_BYTES: usize = 1 << 20;

pub(super) async fn page(
    Path(signal): Path<String>,
    ApiRequest(context, parameters): ApiRequest<ExportParameters>,
) -> ApiResult {
    let signal = Signal::ALL.into_iter().find(|known| known.name() == signal);
    let signal = signal.ok_or_else(|| invalid("signal", "expected metrics, logs or traces"))?;
    let start = context.time("start", &parameters.start)?.unwrap_or(0);
    let end = context.time("end", &parameters.end)?.unwrap_or(u64::MAX);
    let cursor = parameters.cursor.as_deref().map_or(Ok(Cursor::default()), str::parse);
    let request = ExportRequest {
        signal,
        query: parameters.query.unwrap_or_else(|| ExportRequest::query_for_all(signal).to_owned()),
        time_unix_nano: ordered(["start", "end"], start..end)?,
        cursor: cursor.map_err(|error| invalid("cursor", error))?,
        bytes_max: parameters.page_bytes.unwrap_or(PAGE_BYTES).min(PAGE_BYTES_MAX),
    };
    let found = run_merged(&context.state, &context.tenant, request).await?.require_complete()?;
    Ok(merge(&context.state, move || respond(&found.value, signal, parameters.encoding, found.budget))
        .await?)
}

fn respond(
    page: &Page,
    signal: Signal,
    encoding: Encoding,
    budget: Arc<ScanBudget>,
) -> Result<Response, QueryError> {
    let mut rows = page.rows(signal, &budget)?;
    let stored = rows.len();
    if let Rows::Metrics(points) = &mut rows {
        points.retain(|row| native_histogram::is_representable(&row.point));
    }
    let count = rows.len();
    let mut body = Vec::new();
    let lengths = chunk_lengths(&rows);
    for chunk in rows.split(lengths.into_iter()) {
        cancellation_point();
        let bytes = encode(&chunk, encoding);
        grow(&mut body, bytes.len(), &budget)?;
        body.extend_from_slice(&bytes);
    }
    let content_type = if encoding == Encoding::Json { JSON_LINES_TYPE } else { PROTOBUF_TYPE };
    let counts = [
        (ROWS_HEADER, count.to_string()),
        (OMITTED_HEADER, (stored - count).to_string()),
        (PROGRESS_HEADER, format!("{}/{}", page.finished_shards, page.shards)),
    ];
    let cursor = page.next.map(|next| [(CURSOR_HEADER, next.to_string())]);
    let headers = [(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-store")];
    Ok((headers, counts, cursor, charged_body(body, budget)).into_response())
}

fn chunk_lengths(rows: &Rows) -> Vec<usize> {
    let mut lengths = Vec::new();
    let mut bytes = CHUNK_BYTES;
    for index in 0..rows.len() {
        if bytes >= CHUNK_BYTES {
            lengths.push(0);
            bytes = 0;
        }
        *lengths.last_mut().expect("a chunk was started") += 1;
        // OTLP repeats the attributes of a series in each point.
        bytes += match rows {
            Rows::Metrics(rows) => rows[index].memory_bytes() + proto::attribute_bytes(&rows[index]),
            Rows::Logs(rows) => rows[index].memory_bytes(),
            Rows::Traces(rows) => rows[index].memory_bytes(),
        };
    }
    lengths
}

/// Encodes an export request. Concatenated protobuf requests are one request.
fn encode(rows: &Rows, encoding: Encoding) -> Vec<u8> {
    match rows {
        Rows::Metrics(rows) => encode_message(&schema::METRICS, &proto::metrics(rows), encoding),
        Rows::Logs(rows) => encode_message(&schema::LOGS, &proto::logs(rows), encoding),
        Rows::Traces(rows) => encode_message(&schema::TRACES, &trace_proto::trace(rows), encoding),
    }
}

fn encode_message(schema: &'static schema::Message, message: &impl Message, encoding: Encoding) -> Vec<u8> {
    if encoding == Encoding::Protobuf {
        return message.encode_to_vec();
    }
    let json = OtlpJson::new(schema, message, Dialect::Export);
    let mut line = serde_json::to_vec(&json).expect("all keys are strings");
    line.push(b'\n');
    line
}
