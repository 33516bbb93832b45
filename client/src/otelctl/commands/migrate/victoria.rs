//! Reads a slice with the JSON export of VictoriaMetrics, which has one line per series.

use std::collections::BTreeMap;

use anyhow::anyhow;
use oteld_api::chunks::SampleSink;
use oteld_api::prompb::Label;
use oteld_client::ClientError;
use oteld_query::promql::STALE;
use reqwest::Method;
use serde::Deserialize;

use super::series::{Series, SeriesWriter};
use super::source::{MESSAGE_BYTES_MAX, MESSAGE_TOO_LARGE, Source};

/// Cannot occur within a JSON string, whose quotes are escaped.
const VALUES_KEY: &str = r#""values":["#;

/// A line without its values.
#[derive(Deserialize)]
struct Line {
    metric: BTreeMap<String, String>,
    timestamps: Vec<i64>,
}

pub(super) async fn read(
    source: &Source,
    selector: &str,
    writer: &mut SeriesWriter<'_>,
) -> Result<(), ClientError> {
    // Whole seconds around the slice, because the server parses times as floats, and could round a fraction.
    let parameters = [
        ("match[]", selector.to_owned()),
        ("start", (writer.time_ms.start / 1000).to_string()),
        ("end", (writer.time_ms.end / 1000 + 1).to_string()),
        ("deny_partial_response", "1".to_owned()),
    ];
    let mut download = source.send(source.request(Method::GET, "/api/v1/export").query(&parameters)).await?;
    let mut line = Vec::new();
    while let Some(piece) = download.next_piece().await? {
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if line.len() > MESSAGE_BYTES_MAX {
                return Err(download.unexpected(MESSAGE_TOO_LARGE));
            }
            if line.ends_with(b"\n") {
                let series = parse(&String::from_utf8_lossy(&line), writer);
                writer.write(series.map_err(|cause| download.unexpected(cause))?).await;
                line.clear();
            }
        }
    }
    if line.is_empty() { Ok(()) } else { Err(download.interrupted("the response ends within a line")) }
}

/// Parses the values separately, because version 1.79 writes infinities as `+Inf`, which is not JSON.
fn parse(text: &str, writer: &SeriesWriter<'_>) -> anyhow::Result<Series> {
    let invalid = |cause: &dyn std::fmt::Display| anyhow!("{cause}, in the line: {:.500}", text.trim_end());
    let parts = text.split_once(VALUES_KEY).and_then(|(before, rest)| Some((before, rest.split_once(']')?)));
    let (before, (values, after)) = parts.ok_or_else(|| invalid(&"no values"))?;
    let Line { metric, timestamps } =
        serde_json::from_str(&format!("{before}{VALUES_KEY}]{after}")).map_err(|error| invalid(&error))?;
    if values.split_terminator(',').count() != timestamps.len() {
        return Err(invalid(&"different numbers of values and timestamps"));
    }
    let labels = metric.into_iter().map(|(name, value)| Label { name: name.into(), value: value.into() });
    let mut series = writer.series(labels.collect());
    for (time_ms, value) in timestamps.into_iter().zip(values.split(',')) {
        let value_bits = match value.trim_matches([' ', '"']) {
            "null" => STALE,
            number => number.parse::<f64>().map_err(|error| invalid(&error))?.to_bits(),
        };
        series.add_float(time_ms, value_bits).map_err(anyhow::Error::msg)?;
    }
    Ok(series)
}
