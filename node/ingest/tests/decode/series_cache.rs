//! Tests that cached series decode to the same rows, without allocations.

#![allow(clippy::unwrap_used, reason = "a test may")]

use oteld_columnar::batch::{Batch, PartRows, SeriesCache, WriteRows};
use oteld_columnar::model::{RequestId, Rows, Shard, Signal, Split, Splits, Tenant};
use oteld_ingest::Occurrence;
use oteld_ingest::admit::{Admission, AdmitOptions};
use oteld_ingest::decode::{DecodeContext, RemoteWriteOptions, decode_protobuf, decode_remote_write};
use oteld_ingest::route::route;
use oteld_types::policy::{HashKey, RedactionRules, Redactor};

const MINUTE: u64 = 60_000_000_000;

/// Encodes a length-delimited protobuf field.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    let mut len = content.len();
    while len >= 0x80 {
        out.push(len as u8 | 0x80);
        len >>= 7;
    }
    [&out[..], &[len as u8], content].concat()
}

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Otlp,
    RemoteWrite,
}

/// Builds a request with one sample of each of the series `numbers` of one metric.
fn request(protocol: Protocol, numbers: impl Iterator<Item = u32>, time: u8) -> Vec<u8> {
    let value = f64::from(time).to_le_bytes();
    let label =
        |name: &str, value: &str| field(1, &[field(1, name.as_bytes()), field(2, value.as_bytes())].concat());
    let time_series = |number: u32| {
        let labels = [
            label("__name__", "up"),
            label("instance", &(number / 500).to_string()),
            label("n", &number.to_string()),
        ];
        field(1, &[labels.concat(), field(2, &[&[0x09][..], &value, &[0x10, time]].concat())].concat())
    };
    let point = |number: u32| {
        let attribute =
            field(7, &[field(1, b"n"), field(2, &field(1, number.to_string().as_bytes()))].concat());
        field(1, &[&attribute[..], &[0x19], &u64::from(time).to_le_bytes(), &[0x21], &value].concat())
    };
    match protocol {
        Protocol::RemoteWrite => numbers.flat_map(time_series).collect(),
        Protocol::Otlp => {
            let points: Vec<u8> = numbers.flat_map(point).collect();
            field(1, &field(2, &field(2, &[field(1, b"up"), field(5, &points)].concat())))
        }
    }
}

struct Front {
    protocol: Protocol,
    cache: SeriesCache,
    tenant: Tenant,
    redactor: Option<Redactor>,
    now_unix_nano: u64,
}

impl Front {
    fn new(protocol: Protocol, cache_bytes: usize) -> Self {
        Front {
            protocol,
            cache: SeriesCache::new(cache_bytes),
            tenant: Tenant::default(),
            redactor: None,
            now_unix_nano: MINUTE,
        }
    }

    fn decode(&self, message: &[u8]) -> WriteRows {
        let occurrence = Occurrence { id: RequestId(1), arrived_unix_nano: 1 };
        let context = DecodeContext {
            redactor: self.redactor.as_ref(),
            tenant: &self.tenant,
            occurrence,
            series_cache: &self.cache,
            keeps_entity_refs: true,
        };
        let ticket = &mut Admission::new(AdmitOptions::default()).ticket();
        let decoded = match self.protocol {
            Protocol::Otlp => decode_protobuf(Signal::Metrics, context, message, ticket),
            Protocol::RemoteWrite => {
                decode_remote_write(context, &RemoteWriteOptions::default(), message, ticket)
            }
        };
        decoded.unwrap().rows
    }

    /// Decodes, routes and encodes a request.
    fn batch(&self, message: &[u8]) -> Batch {
        let splits = Splits { first: Split::whole(1, Shard(0), 8), later: Vec::new() };
        let request = RequestId(1);
        let tenant = &self.tenant;
        let part =
            |(shard, rows)| PartRows { request, digest: 1, tenant: tenant.clone(), shard, epoch: 1, rows };
        let mut parts: Vec<_> =
            route(tenant, request, &splits, self.decode(message)).into_iter().map(part).collect();
        self.cache.define(&mut parts, self.now_unix_nano);
        Batch::encode_cached(Signal::Metrics, parts)
    }

    /// Returns the rows of each shard, as a replica without cached definitions decodes them.
    fn received(&self, message: &[u8]) -> Vec<(Shard, Rows)> {
        let batch = Batch::parse(self.batch(message).bytes_for(&|_| false)).unwrap();
        batch
            .parts()
            .iter()
            .enumerate()
            .map(|(index, part)| (part.shard, batch.decode(index).unwrap()))
            .collect()
    }
}

#[test]
fn rows_and_shards_do_not_depend_on_the_cache() {
    for protocol in [Protocol::Otlp, Protocol::RemoteWrite] {
        let mut cached = Front::new(protocol, 1 << 20);
        let mut uncached = Front::new(protocol, 0);
        for tenant in ["first", "second"].map(Tenant::new) {
            (cached.tenant, uncached.tenant) = (tenant.clone(), tenant);
            // Requests overlap, change their order, and repeat a series.
            let orders: [Vec<u32>; 4] = [
                (0..2500).collect(),
                (2000..3000).rev().collect(),
                vec![7, 3001, 7, 3001],
                (0..3100).step_by(3).collect(),
            ];
            for (numbers, time) in orders.into_iter().zip(1..) {
                let message = request(protocol, numbers.into_iter(), time);
                assert!(
                    cached.received(&message) == uncached.received(&message),
                    "{protocol:?}, request {time}"
                );
            }
        }
        assert_eq!((cached.cache.usage().0, uncached.cache.usage().0), (2 * 3035, 0));
    }
}

#[test]
fn a_cached_series_costs_no_allocation_and_few_bytes() {
    for protocol in [Protocol::Otlp, Protocol::RemoteWrite] {
        let front = Front::new(protocol, 1 << 20);
        let count = 4000;
        let [first, second] = [1, 2].map(|time| request(protocol, 0..count, time));
        let cold = allocation_counter::measure(|| drop(front.batch(&first))).count_total;
        let warm = allocation_counter::measure(|| drop(front.batch(&second))).count_total;
        assert!(
            cold > 2 * u64::from(count) && warm < u64::from(count) / 20,
            "{protocol:?}: {cold}, then {warm}"
        );
        assert!(front.batch(&second).bytes().len() < 3 * count as usize);
    }
}

#[test]
fn a_full_cache_keeps_its_series_until_it_is_old() {
    let mut front = Front::new(Protocol::RemoteWrite, 1);
    let send = |front: &Front, numbers| {
        front.batch(&request(front.protocol, numbers, 1));
        front.cache.usage().0
    };
    assert_eq!((send(&front, 0..10), send(&front, 10..30)), (10, 10));
    front.now_unix_nano += 6 * MINUTE;
    assert_eq!(send(&front, 10..30), 20);
}

#[test]
fn series_that_have_ended_leave_the_cache() {
    let mut front = Front::new(Protocol::RemoteWrite, 1 << 20);
    for (minutes, numbers, cached) in [(0, 0..10, 10), (30, 10..15, 15), (31, 15..18, 3)] {
        front.now_unix_nano += minutes * MINUTE;
        front.batch(&request(front.protocol, numbers, 1));
        assert_eq!(front.cache.usage().0, cached);
    }
}

#[test]
fn a_new_redaction_rule_applies_to_cached_series() {
    for protocol in [Protocol::Otlp, Protocol::RemoteWrite] {
        let mut front = Front::new(protocol, 1 << 20);
        let message = request(protocol, 4711..4712, 1);
        let original = front.received(&message);
        let rules =
            RedactionRules { hash: ["n", "instance"].map(String::from).into(), ..RedactionRules::default() };
        front.redactor = Redactor::new(&rules, HashKey::default(), "").ok();
        let has_value = |rows: &[(Shard, Rows)]| {
            ["\"4711\"", "\"9\""].iter().any(|value| format!("{rows:?}").contains(value))
        };
        assert!(has_value(&original) && !has_value(&front.received(&message)));
        front.redactor = None;
        assert_eq!(front.received(&message), original);
    }
}
