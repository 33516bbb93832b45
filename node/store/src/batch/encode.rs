//! Encodes a batch: its distinct resources, scopes and series, followed by all its rows in columnar form.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::definition::{Definition, Kind, Subject};
use super::layout::{Layout, Part, Reference, Request};
use super::series_cache::Reference as SeriesReference;
use super::{Batch, PartRows, SeriesRef};
use crate::column::{Effort, TableFormat, put_varint};
use crate::entities::{self, Entities, Owner, SeriesSet, StreamSet};
use crate::model::{MetricRow, RequestId, Rows, Series, Signal, Stream};
use crate::page;
use crate::series::SeriesTable;

pub(super) fn encode(format: TableFormat, signal: Signal, mut parts: Vec<PartRows<SeriesRef>>) -> Batch {
    let format = format.of_batches(signal);
    parts.sort_by_key(|part| (part.shard, part.request));
    let mut requests = Requests::default();
    let header = |part: &PartRows<SeriesRef>| {
        assert_eq!(part.rows.signal(), signal, "all parts of a batch must have the same signal");
        let times = (0..part.rows.len()).map(|row| part.rows.event_time_unix_nano(row));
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
    let (mut body, parts) = (Vec::new(), parts.into_iter().map(|part| part.rows));
    let (cached, embedded) = match format >= TableFormat::SeriesIndexed {
        true => encode_listed_points(&mut body, format, &parts.collect::<Vec<_>>()),
        false => (Vec::new(), encode_rows(&mut body, format, signal, parts)),
    };
    let reference = |definition: &Arc<Definition>, is_embedded: bool| Reference {
        kind: definition.kind,
        hash: definition.hash,
        len: is_embedded.then_some(definition.bytes.len()),
    };
    let references = cached.iter().map(|list| reference(list, false));
    let layout = Layout {
        format,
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

/// Appends a page of points that reference series tables. Returns the cached lists, followed by a list of the other
/// series, if any.
fn encode_listed_points(
    body: &mut Vec<u8>,
    format: TableFormat,
    parts: &[Rows<SeriesRef>],
) -> (Vec<Arc<Definition>>, Vec<Arc<Definition>>) {
    let rows = parts.iter().flat_map(|rows| if let Rows::Metrics(rows) = rows { &rows[..] } else { &[] });
    let (mut cached, mut starts, mut count) = (Vec::new(), foldhash::HashMap::default(), 0);
    let (mut uncached_rows, mut last) = (Vec::new(), None);
    let mut references = Vec::with_capacity(parts.iter().map(Rows::len).sum());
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
    page::encode_points(body, Effort::Fast, format, rows.map(|row| (&row.point).into()), &references);
    let list = || Arc::new(Definition::new(Kind::SERIES_TABLE, table.into_list().encode().into()));
    (cached, (!uncached_rows.is_empty()).then(list).into_iter().collect())
}

/// Appends the streams and the page of log records or spans, or a page of points in a legacy format. Returns the
/// definitions that they use.
fn encode_rows(
    body: &mut Vec<u8>,
    format: TableFormat,
    signal: Signal,
    parts: impl Iterator<Item = Rows<SeriesRef>>,
) -> Vec<Arc<Definition>> {
    let (mut encoder, mut references, mut all) = (Encoder::new(format), Vec::new(), Rows::new(signal));
    for rows in parts {
        let rows = rows.materialize().expect("a cached series list was encoded by this process");
        match &rows {
            Rows::Metrics(rows) => encoder.index_series(rows, &mut references),
            Rows::Logs(rows) => references.extend(rows.iter().map(|row| encoder.index_stream(&row.stream))),
            Rows::Traces(rows) => references.extend(rows.iter().map(|row| encoder.index_stream(&row.stream))),
        }
        all.append(rows);
    }
    if signal != Signal::Metrics {
        encoder.put_streams(body);
    }
    page::encode(body, Effort::Fast, format, &all, &references);
    encoder.definitions
}

/// The distinct requests of the batch being encoded.
#[derive(Default)]
struct Requests {
    items: Vec<Request>,
    known: HashMap<(RequestId, u64), u32>,
}

impl Requests {
    fn index(&mut self, part: &PartRows<SeriesRef>) -> u32 {
        let items = &mut self.items;
        *self.known.entry((part.request, part.digest)).or_insert_with(|| {
            items.push(Request { id: part.request, digest: part.digest, tenant: part.tenant.clone() });
            items.len() as u32 - 1
        })
    }
}

/// Collects the distinct resources, scopes, series lists and streams of the batch being encoded.
struct Encoder {
    format: TableFormat,
    entities: Entities,
    definitions: Vec<Arc<Definition>>,
    by_hash: HashMap<u128, u32>,
    /// Maps a resource index in `entities` to its index in `definitions`; `scopes` does the same for scopes.
    resources: HashMap<u32, u32>,
    scopes: HashMap<u32, u32>,
    /// Total number of series added to the batch so far, which is also the index of the next series.
    series: u32,
    list_starts: HashMap<u32, u32>,
    streams: StreamSet,
}

impl Encoder {
    fn new(format: TableFormat) -> Self {
        let (definitions, by_hash, resources, scopes) = Default::default();
        let (series, list_starts, streams) = Default::default();
        let entities = Entities::new(format);
        Encoder { format, entities, definitions, by_hash, resources, scopes, series, list_starts, streams }
    }

    /// Adds an encoded resource, scope or series list unless already present. Returns its index in
    /// `definitions`.
    fn define(&mut self, subject: Subject, bytes: Vec<u8>) -> u32 {
        let definition = Definition::new(Kind::new(subject, self.format), bytes.into());
        *self.by_hash.entry(definition.hash).or_insert_with(|| {
            self.definitions.push(Arc::new(definition));
            self.definitions.len() as u32 - 1
        })
    }

    /// Adds the series of `rows` to the batch and appends each row's batch-wide series index to `names`.
    ///
    /// Series are grouped into one list per metric and sorted by id. The same series then always produce the
    /// same list, which replicas can cache.
    fn index_series(&mut self, rows: &[MetricRow], names: &mut Vec<u32>) {
        let mut series = SeriesSet::default();
        let of_rows: Vec<u32> =
            rows.iter().map(|row| series.index(&row.series, &mut self.entities)).collect();
        let mut list_of: BTreeMap<Owner, usize> = BTreeMap::new();
        let mut lists: Vec<(Owner, Vec<u32>)> = Vec::new();
        for (index, (_, owner)) in series.items.iter().enumerate() {
            let list = *list_of.entry(*owner).or_insert_with(|| {
                lists.push((*owner, Vec::new()));
                lists.len() - 1
            });
            lists[list].1.push(index as u32);
        }
        let mut slot = vec![0; series.items.len()];
        for (owner, mut list) in lists {
            list.sort_by_key(|index| series.items[*index as usize].0.id);
            let items: Vec<&Series> = list.iter().map(|index| &*series.items[*index as usize].0).collect();
            let start = self.define_list(owner, &items);
            for (index, name) in list.into_iter().zip(start..) {
                slot[index as usize] = name;
            }
        }
        names.extend(of_rows.into_iter().map(|index| slot[index as usize]));
    }

    /// Adds a series list to the batch unless already present. Returns the batch-wide index of its first
    /// series.
    fn define_list(&mut self, owner: Owner, items: &[&Series]) -> u32 {
        let (resource, scope) = self.define_owner(owner);
        let mut bytes = Vec::new();
        bytes.extend(self.definitions[resource as usize].hash.to_le_bytes());
        bytes.extend(self.definitions[scope as usize].hash.to_le_bytes());
        bytes.extend_from_slice(&self.entities.metrics.encoded[owner.metric as usize]);
        put_varint(&mut bytes, items.len() as u64);
        entities::encode_series(&mut bytes, Effort::Fast, self.format, items);
        let list = self.define(Subject::SeriesList, bytes);
        *self.list_starts.entry(list).or_insert_with(|| {
            self.series += items.len() as u32;
            self.series - items.len() as u32
        })
    }

    fn index_stream(&mut self, stream: &Arc<Stream>) -> u32 {
        self.streams.index(stream, &mut self.entities)
    }

    /// Appends the stream table to `body`. Each stream stores an index into the batch's resources and an
    /// index into its scopes.
    fn put_streams(&mut self, body: &mut Vec<u8>) {
        let streams = std::mem::take(&mut self.streams.items);
        for (_, owner) in &streams {
            self.define_owner(*owner);
        }
        let mut slot = vec![0; self.definitions.len()];
        for subject in [Subject::Resource, Subject::Scope] {
            let of_kind = self.definitions.iter().enumerate().filter(|(_, of)| of.kind.subject == subject);
            for (number, (index, _)) in of_kind.enumerate() {
                slot[index] = number as u32;
            }
        }
        let owner = |owner: &Owner| Owner {
            resource: slot[self.resources[&owner.resource] as usize],
            scope: slot[self.scopes[&owner.scope] as usize],
            metric: 0,
        };
        let table: Vec<(&Stream, Owner)> =
            streams.iter().map(|(stream, of)| (&**stream, owner(of))).collect();
        put_varint(body, table.len() as u64);
        entities::encode_streams(body, Effort::Fast, self.format, &table);
    }

    /// Adds the resource and scope of `owner` to `definitions` if missing, and returns their indices there.
    fn define_owner(&mut self, owner: Owner) -> (u32, u32) {
        let resource = match self.resources.get(&owner.resource) {
            Some(known) => *known,
            None => {
                let bytes = self.entities.resources.encoded[owner.resource as usize].clone();
                let index = self.define(Subject::Resource, bytes);
                self.resources.insert(owner.resource, index);
                index
            }
        };
        let scope = match self.scopes.get(&owner.scope) {
            Some(known) => *known,
            None => {
                let bytes = self.entities.scopes.encoded[owner.scope as usize].clone();
                let index = self.define(Subject::Scope, bytes);
                self.scopes.insert(owner.scope, index);
                index
            }
        };
        (resource, scope)
    }
}
