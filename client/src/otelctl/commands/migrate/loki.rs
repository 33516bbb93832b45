//! Reads pages of lines with Loki's query API.
//!
//! The API has no cursor, and a full page can end within the lines of one timestamp. Those are dropped, and the next
//! page starts at their timestamp. The lines that a stream has at one timestamp are thus always read together.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_client::ClientError;
use oteld_query::promql::quoted;
use reqwest::Method;
use serde::Deserialize;

use super::push::{Entry, Labels, Streams, push};
use super::sink::{Queue, Tally};
use super::source::{Source, read_data};
use crate::time;

const SECOND_NANOS: u64 = 1_000_000_000;

#[derive(Deserialize)]
struct Page {
    result: Vec<PageStream>,
}

#[derive(Deserialize)]
struct PageStream {
    stream: Labels,
    values: Vec<PageEntry>,
}

/// The timestamp, the line, and the labels that are not those of the stream.
#[derive(Deserialize)]
struct PageEntry(String, String, #[serde(default)] EntryLabels);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct EntryLabels {
    structured_metadata: Labels,
    parsed: Labels,
}

pub(super) struct LokiReader<'a> {
    pub source: &'a Source,
    pub selector: &'a str,
    pub page_lines: usize,
    pub queue: &'a Queue,
}

impl LokiReader<'_> {
    /// Copies the first lines of a slice. The tally has the time range that is complete.
    pub(super) async fn read(&self, slice: Range<u64>) -> Result<Tally, ClientError> {
        let mut streams = self.query(self.selector, slice.clone()).await?;
        let mut tally = Tally::new(slice);
        if line_count(&streams) >= self.page_lines {
            let last = streams.values().flatten().map(|entry| entry.time_unix_nano).max();
            let last = last.expect("a full page has lines");
            streams.values_mut().for_each(|entries| entries.retain(|entry| entry.time_unix_nano < last));
            tally.time_unix_nano.end = last;
            if line_count(&streams) == 0 {
                tally.time_unix_nano.end = last + 1;
                tally.rows = self.read_by_stream(last).await?;
                return Ok(tally);
            }
        }
        tally.rows = line_count(&streams) as u64;
        push(self.queue, &streams).await;
        Ok(tally)
    }

    /// Copies the lines of a timestamp that fills a page, one stream at a time. Returns their number.
    async fn read_by_stream(&self, time_unix_nano: u64) -> Result<u64, ClientError> {
        // The index is coarser than the timestamps.
        let parameters = [
            ("match[]", self.selector.to_owned()),
            ("start", time_unix_nano.saturating_sub(SECOND_NANOS).to_string()),
            ("end", (time_unix_nano + SECOND_NANOS).to_string()),
        ];
        let request = self.source.request(Method::GET, "/loki/api/v1/series").query(&parameters);
        let mut listing = self.source.send(request).await?;
        let all: BTreeSet<Labels> = read_data(&mut listing).await?;
        let names = BTreeSet::from_iter(all.iter().flat_map(Labels::keys));
        let moment = time::format(time_unix_nano);
        let mut lines = 0;
        for labels in &all {
            // Empty values exclude the streams that have further labels.
            let matcher =
                |name: &&String| format!("{name}={}", quoted(labels.get(*name).map_or("", |value| value)));
            let selector = format!("{{{}}}", Vec::from_iter(names.iter().map(matcher)).join(","));
            let streams = self.query(&selector, time_unix_nano..time_unix_nano + 1).await?;
            if line_count(&streams) >= self.page_lines {
                return Err(ClientError::Invalid(format!(
                    "the stream {selector} has {} or more lines with one timestamp, at {moment}; raise --page-lines, and \
                     `max_entries_limit_per_query` in Loki",
                    self.page_lines
                )));
            }
            lines += line_count(&streams);
            push(self.queue, &streams).await;
        }
        if lines < self.page_lines {
            return Err(listing.unexpected(format!("the list lacks streams that have lines at {moment}")));
        }
        Ok(lines as u64)
    }

    /// Returns the oldest lines in a time range, up to a page.
    async fn query(&self, selector: &str, range: Range<u64>) -> Result<Streams, ClientError> {
        let parameters = [
            ("query", selector.to_owned()),
            ("start", range.start.to_string()),
            ("end", range.end.to_string()),
            ("limit", self.page_lines.to_string()),
            ("direction", "forward".to_owned()),
        ];
        // Without the header, structured metadata would look like stream labels.
        let request = (self.source.request(Method::GET, "/loki/api/v1/query_range").query(&parameters))
            .header("x-loki-response-encoding-flags", "categorize-labels");
        let mut download = self.source.send(request).await?;
        let mut streams: Streams = BTreeMap::new();
        for PageStream { stream, values } in read_data::<Page>(&mut download).await?.result {
            let entries = streams.entry(stream).or_default();
            for PageEntry(time, line, EntryLabels { structured_metadata: mut metadata, parsed }) in values {
                // Dropping an earlier line would make a full page look like the last one. A later line proves that it is.
                let invalid =
                    || download.unexpected(format!("the timestamp {time:?} is not in the requested range"));
                let time_unix_nano =
                    time.parse().ok().filter(|time| *time >= range.start).ok_or_else(invalid)?;
                if time_unix_nano < range.end {
                    metadata.extend(parsed);
                    entries.push(Entry { time_unix_nano, line, metadata });
                }
            }
        }
        streams.values_mut().for_each(|entries| entries.sort_by_key(|entry| entry.time_unix_nano));
        Ok(streams)
    }
}

fn line_count(streams: &Streams) -> usize {
    streams.values().map(Vec::len).sum()
}
