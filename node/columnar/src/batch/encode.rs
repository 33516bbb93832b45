//! Encodes a batch: its distinct resources, scopes and series, followed by all its rows in columnar form.

use std::collections::HashMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::definition::{Definition, Kind};
use super::layout::{Layout, Part, Reference, Request};
use super::series_cache::Reference as SeriesReference;
use super::{Batch, PartRows, WriteRows};
use crate::column::{Effort, put_varint};
use crate::entities::{self, Entities, StreamSet};
use crate::model::{RequestId, Signal};
use crate::page::{self, Records};
use crate::series::SeriesTable;

pub(super) fn encode(signal: Signal, mut parts: Vec<PartRows<WriteRows>>) -> Batch {
    parts.sort_by_key(|part| (part.shard, part.request));
    let mut requests = Requests::default();
    let header = |part: &PartRows<WriteRows>| {
        assert_eq!(part.rows.signal(), signal, "all parts of a batch must have the same signal");
        let times = part.rows.event_times_unix_nano();
        Part {
            request: requests.index(part),
            shard: part.shard,
            epoch: part.epoch,
            rows: u32::try_from(part.rows.len()).expect("a batch is below 4 GiB"),
            min_time_unix_nano: times.clone().min().unwrap_or_default(),
            max_time_unix_nano: times.max().unwrap_or_default(),
        }
    };
    let headers = parts.iter().map(header).collect();
    let mut body = Vec::new();
    let parts = Vec::from_iter(parts.into_iter().map(|part| part.rows));
    let (cached, embedded) = match signal {
        Signal::Metrics => encode_points(&mut body, &parts),
        Signal::Logs | Signal::Traces => (Vec::new(), encode_records(&mut body, signal, &parts)),
    };
    let reference = |definition: &Arc<Definition>, is_embedded: bool| Reference {
        kind: definition.kind,
        hash: definition.hash,
        len: is_embedded.then_some(definition.bytes.len()),
    };
    let references = cached.iter().map(|list| reference(list, false));
    let layout = Layout {
        signal,
        definitions: references
            .chain(embedded.iter().map(|definition| reference(definition, true)))
            .collect(),
        requests: requests.items,
        parts: headers,
        body_len: body.len(),
        body_checksum: xxh3_64(&body),
    };
    Batch::build(layout, cached.into_iter().chain(embedded).map(Some).collect(), &body)
}

/// Appends a page of points that reference series lists. Returns the cached lists, followed by a list of the other
/// series, if any.
fn encode_points(body: &mut Vec<u8>, parts: &[WriteRows]) -> (Vec<Arc<Definition>>, Vec<Arc<Definition>>) {
    let rows = parts.iter().flat_map(|rows| if let WriteRows::Points(rows) = rows { &rows[..] } else { &[] });
    let mut cached = Vec::new();
    let mut starts = foldhash::HashMap::default();
    let mut count = 0;
    let mut uncached_rows = Vec::new();
    let mut last = None;
    let mut references = Vec::with_capacity(parts.iter().map(WriteRows::len).sum());
    for row in rows.clone() {
        references.push(match &row.series.0 {
            SeriesReference::Decoded(series, _) => {
                uncached_rows.push((references.len(), series));
                0
            }
            SeriesReference::Cached(list, position) => {
                last.take_if(|(last, _)| !Arc::ptr_eq(*last, list));
                let mut start = || {
                    *starts.entry(list.definition.hash).or_insert_with(|| {
                        cached.push(list.definition.clone());
                        count += list.len() as u32;
                        count - list.len() as u32
                    })
                };
                last.get_or_insert_with(|| (list, start())).1 + position
            }
        });
    }
    // Sorted, so that the same series yield the same list in any order, which replicas can cache.
    uncached_rows.sort_by_key(|(_, series)| series.id);
    let mut table = SeriesTable::default();
    uncached_rows.iter().for_each(|(row, series)| references[*row] = count + table.insert(series));
    page::encode_points(body, Effort::Fast, rows.map(|row| (&row.point).into()), &references);
    let list = || Arc::new(Definition::new(Kind::SeriesList, table.into_list().encode().into()));
    (cached, (!uncached_rows.is_empty()).then(list).into_iter().collect())
}

/// Appends the streams and the page of log records or spans. Returns the definitions that they use.
fn encode_records(body: &mut Vec<u8>, signal: Signal, parts: &[WriteRows]) -> Vec<Arc<Definition>> {
    let parts = Vec::from_iter(parts.iter().filter_map(|rows| rows.records(signal)));
    let mut entities = Entities::default();
    let mut streams = StreamSet::default();
    let mut references = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
    for part in &parts {
        references.extend((0..part.len()).map(|index| streams.index(part.stream(index), &mut entities)));
    }
    put_varint(body, streams.items.len() as u64);
    entities::encode_streams(body, Effort::Fast, &streams.items);
    Records::gather(signal, &parts).encode(body, Effort::Fast, &references);
    definitions_of(entities)
}

/// The distinct requests of the batch being encoded.
#[derive(Default)]
struct Requests {
    items: Vec<Request>,
    known: HashMap<(RequestId, u64), u32>,
}

impl Requests {
    fn index(&mut self, part: &PartRows<WriteRows>) -> u32 {
        let items = &mut self.items;
        *self.known.entry((part.request, part.digest)).or_insert_with(|| {
            items.push(Request { id: part.request, digest: part.digest, tenant: part.tenant.clone() });
            items.len() as u32 - 1
        })
    }
}

/// Returns the resources, followed by the scopes. Streams reference each by its index among those of its kind.
fn definitions_of(entities: Entities) -> Vec<Arc<Definition>> {
    let resources = entities.resources.encoded.into_iter().map(|bytes| (Kind::Resource, bytes));
    let scopes = entities.scopes.encoded.into_iter().map(|bytes| (Kind::Scope, bytes));
    resources.chain(scopes).map(|(kind, bytes)| Arc::new(Definition::new(kind, bytes.into()))).collect()
}
