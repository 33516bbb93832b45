//! Ids and shard assignment. They determine placement and deduplication, so they must be stable across
//! machines and versions.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use oteld_types::internal_tenant::{owner_of, owner_of_sampled};
use oteld_types::{Shard, Signal};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::metric::{Metric, MetricKind, Series, Temporality};
use super::resource::{Resource, Scope};
use super::split::Split;
use super::value::{AnyValue, Attributes};

/// The name of a tenant. All telemetry belongs to exactly one tenant.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Tenant(pub Arc<str>);

impl Borrow<str> for Tenant {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl Tenant {
    pub fn new(name: &str) -> Self {
        Tenant(name.into())
    }

    /// Returns the internal tenant that holds this tenant's spans after tail sampling.
    pub fn sampled(&self) -> Tenant {
        Tenant::new(&oteld_types::internal_tenant::sampled_tenant(&self.0))
    }
}

impl Default for Tenant {
    fn default() -> Self {
        Tenant::new("default")
    }
}

macro_rules! id128 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u128);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }
    };
}

id128!(
    /// Identifies a write request: a hash of the client's idempotency key or, without a key, of the body.
    RequestId
);
id128!(
    /// Identifies a metric series: a hash of tenant, resource, scope, metric identity and point attributes.
    SeriesId
);
id128!(
    /// Identifies a log or span stream: a hash of tenant, resource and scope.
    StreamId
);

/// Maximum number of shards that one resource's metrics or one stream's logs are spread over. Retries must
/// map to the same shards as the original request, so changing this value requires a new `Split::version`.
const SPREAD: u64 = 4;

/// The low half of a content id, except for the bits that select the shard.
const CONTENT_MARKER: u64 = u64::from_be_bytes(*b"content\0");

/// Spreads close times over all 64 bits (Fibonacci hashing).
const TIME_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

impl RequestId {
    /// Returns the id of a log record that is identified by its content instead of its request
    /// (`docs/design/ingest.md`). `hash` must cover the record's stream. The shard of a stream's records
    /// changes about every 4 s of event time.
    pub fn of_content(hash: u64, time_unix_nano: u64) -> Self {
        RequestId((u128::from(hash) << 64) | u128::from(CONTENT_MARKER + (time_unix_nano >> 32) % SPREAD))
    }

    /// Returns the id of a log record that its stream, its two times and its ordinal identify. Many records share this
    /// id, so it takes no space, and [`RequestId::resolve`] tells them apart.
    pub fn of_times(time_unix_nano: u64) -> Self {
        RequestId::of_content(0, time_unix_nano)
    }

    /// Returns whether this is an id from [`RequestId::of_times`].
    #[inline]
    pub fn is_of_times(self) -> bool {
        self.content_hash() == Some(0)
    }

    /// Returns the id in the deduplication key of a log record that stores this id. The records of one stream and
    /// effective time then sort by their observed times, which keeps the order in which they compress best.
    #[inline]
    pub fn resolve(self, stream: StreamId, time_unix_nano: u64, observed_unix_nano: u64) -> Self {
        if !self.is_of_times() {
            return self;
        }
        let base = (stream.0 as u64).wrapping_add(time_unix_nano.wrapping_mul(TIME_MULTIPLIER));
        RequestId::of_content(base.wrapping_add(observed_unix_nano), time_unix_nano)
    }

    /// Returns the hash that was passed to [`RequestId::of_content`]; `None` for the id of a request.
    #[inline]
    pub fn content_hash(self) -> Option<u64> {
        (self.0 as u64 / SPREAD == CONTENT_MARKER / SPREAD).then_some((self.0 >> 64) as u64)
    }
}

impl Split {
    /// Returns the shard of a log record. Each stream is spread over a few shards by request id, to avoid hot
    /// shards.
    pub fn shard_of_log(self, stream: StreamId, request: RequestId) -> Shard {
        let mut hash = CanonicalHash::new(b"shard/logs");
        hash.raw(&stream.0.to_le_bytes());
        hash.number((request.0 as u64) % SPREAD);
        self.shard(hash)
    }

    /// Returns a request id that routes a log record with the id `record` to `shard`, preferably `record` itself.
    pub fn request_for_shard(self, stream: StreamId, record: RequestId, shard: Shard) -> Option<RequestId> {
        let mut candidates = (0..SPREAD).map(|bits| RequestId(record.0 ^ u128::from(bits)));
        candidates.find(|request| self.shard_of_log(stream, *request) == shard)
    }

    /// Returns the shard of a trace. All its spans map to one shard, unless the sharding rule changes
    /// mid-trace.
    pub fn shard_of_trace(self, tenant: &Tenant, trace_id: &[u8; 16]) -> Shard {
        let mut hash = CanonicalHash::new(b"shard/traces");
        hash.string(owner_of(&tenant.0));
        hash.raw(trace_id);
        self.shard(hash)
    }

    fn shard(self, hash: CanonicalHash) -> Shard {
        self.shard_of_route(hash.finish_64())
    }
}

/// Returns the hash that chooses the shards of a tenant with a width. Its internal tenants have the same shards.
pub(super) fn tenant_seed(tenant: &Tenant) -> u64 {
    let mut hash = CanonicalHash::new(b"shard/tenant");
    hash.string(owner_of(&tenant.0));
    hash.finish_64()
}

fn spread_of(metric_name: &str) -> u64 {
    CanonicalHash::of_string(metric_name) % SPREAD
}

/// Returns the hash by which segments order the resources of a metric. Its upper half depends only on `service.name`.
/// Resources whose series have equal ids have equal hashes.
pub fn resource_sort_hash(resource: &Resource) -> u32 {
    let service = CanonicalHash::of_string(resource.attributes.get_str("service.name").unwrap_or_default());
    let mut hash = CanonicalHash::new(b"sort/resource");
    hash.resource(resource);
    (service as u32) << 16 | u32::from(hash.finish_64() as u16)
}

fn series_route(tenant: &Tenant, resource: &Resource, spread: u64) -> u64 {
    let mut hash = CanonicalHash::new(b"shard/metrics");
    // Rollups share the shard of their series, so that one storage node can join them with the raw points.
    hash.string(owner_of(&tenant.0));
    hash.resource(resource);
    hash.number(spread);
    hash.finish_64()
}

/// Computes the routing hashes of a tenant's series. Consecutive series usually share their resource and metric, so it
/// remembers the previous ones.
#[derive(Debug)]
pub struct SeriesRouter<'a> {
    tenant: &'a Tenant,
    resource: Option<(Arc<Resource>, [Option<u64>; SPREAD as usize])>,
    metric: Option<(Arc<Metric>, u64)>,
}

impl<'a> SeriesRouter<'a> {
    pub fn new(tenant: &'a Tenant) -> Self {
        SeriesRouter { tenant, resource: None, metric: None }
    }

    /// Returns the hash from which every sharding rule selects the shard of `series`.
    pub fn route(&mut self, Series { resource, metric, .. }: &Series) -> u64 {
        self.metric.take_if(|(last, _)| !Arc::ptr_eq(last, metric));
        self.resource.take_if(|(last, _)| !Arc::ptr_eq(last, resource));
        let (_, spread) = self.metric.get_or_insert_with(|| (metric.clone(), spread_of(&metric.name)));
        let (_, routes) = self.resource.get_or_insert_with(|| (resource.clone(), [None; _]));
        *routes[*spread as usize].get_or_insert_with(|| series_route(self.tenant, resource, *spread))
    }
}

/// Computes the id of a request without an idempotency key. Identical bodies get the same id.
pub fn request_id_of(tenant: &Tenant, signal: Signal, uncompressed: &[u8]) -> RequestId {
    let mut hash = CanonicalHash::new(b"request");
    hash.string(&tenant.0);
    hash.raw(&[signal.code()]);
    hash.raw(uncompressed);
    RequestId(hash.finish_128())
}

/// Computes the id of a request from its idempotency key.
pub fn request_id_of_key(tenant: &Tenant, signal: Signal, idempotency_key: &str) -> RequestId {
    let mut hash = CanonicalHash::new(b"request-key");
    hash.string(&tenant.0);
    hash.raw(&[signal.code()]);
    hash.string(idempotency_key);
    RequestId(hash.finish_128())
}

/// Computes the deduplication id for the log records of a request with an idempotency key.
///
/// If a client reuses the key, replicas may accept different bodies for it. Hashing in the body digest keeps
/// their records from being discarded as duplicates of each other.
pub fn records_id_of(request: RequestId, digest: u64) -> RequestId {
    let mut hash = CanonicalHash::new(b"request-records");
    hash.raw(&request.0.to_be_bytes());
    hash.raw(&digest.to_be_bytes());
    // These bits select the shard, so that a restore routes a record as its request was routed.
    let kept = u128::from(SPREAD - 1);
    RequestId(hash.finish_128() & !kept | request.0 & kept)
}

/// The id of a series. Unit, kind, temporality and monotonicity identify a metric stream (OpenTelemetry metrics
/// data model, "Timeseries model"); description and metadata do not.
pub fn series_id(
    tenant: &Tenant,
    resource: &Resource,
    scope: &Scope,
    metric: &Metric,
    attributes: &Attributes,
) -> SeriesId {
    ResourceIds::new(tenant, resource).scope(scope).metric(metric).id(attributes)
}

/// The id of a log or span stream.
pub fn stream_id(tenant: &Tenant, resource: &Resource, scope: &Scope) -> StreamId {
    ResourceIds::new(tenant, resource).scope(scope).stream()
}

/// Computes [`stream_id`] and [`series_id`] incrementally for one resource. The resource and each scope are
/// hashed only once, so the cost stays linear in the request size.
pub struct ResourceIds {
    stream: CanonicalHash,
    series: CanonicalHash,
}

impl ResourceIds {
    pub fn new(tenant: &Tenant, resource: &Resource) -> Self {
        let start = |domain: &[u8]| {
            let mut hash = CanonicalHash::new(domain);
            // Tail sampling copies spans between two tenants, and queries read both as one.
            hash.string(owner_of_sampled(&tenant.0).unwrap_or(&tenant.0));
            hash.resource(resource);
            hash
        };
        ResourceIds { stream: start(b"stream"), series: start(b"series") }
    }

    /// Extends the resource's hash state with `scope`.
    pub fn scope(&self, scope: &Scope) -> ScopeIds {
        let mut stream = self.stream.clone();
        let mut series = self.series.clone();
        stream.scope(scope);
        series.scope(scope);
        ScopeIds { stream: StreamId(stream.finish_128()), series }
    }
}

/// The stream id of one resource and scope, and the hash state for computing their series ids.
pub struct ScopeIds {
    stream: StreamId,
    series: CanonicalHash,
}

impl ScopeIds {
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// Extends the hash state with `metric`, for computing the ids of its series.
    pub fn metric(&self, metric: &Metric) -> SeriesIds {
        let mut hash = self.series.clone();
        hash.string(&metric.name);
        hash.string(&metric.unit);
        hash.raw(&kind_code(metric.kind));
        SeriesIds(hash)
    }
}

/// Hash state for computing the series ids of one metric.
pub struct SeriesIds(CanonicalHash);

impl SeriesIds {
    /// The id of the series with these point attributes.
    pub fn id(&self, attributes: &Attributes) -> SeriesId {
        let mut hash = self.0.clone();
        hash.attributes(attributes);
        SeriesId(hash.finish_128())
    }
}

/// Encodes kind, monotonicity and temporality as three bytes, used in series ids and storage formats.
pub fn kind_code(kind: MetricKind) -> [u8; 3] {
    let temporality = |t: Temporality| match t {
        Temporality::Unspecified => 0,
        Temporality::Delta => 1,
        Temporality::Cumulative => 2,
    };
    match kind {
        MetricKind::Gauge => [1, 0, 0],
        MetricKind::Sum { monotonic, temporality: t } => [2, u8::from(monotonic), temporality(t)],
        MetricKind::Histogram { temporality: t } => [3, 0, temporality(t)],
        MetricKind::ExponentialHistogram { temporality: t } => [4, 0, temporality(t)],
        MetricKind::Summary => [5, 0, 0],
    }
}

/// Inverse of [`kind_code`]; `None` for an invalid code.
pub fn kind_from_code(code: [u8; 3]) -> Option<MetricKind> {
    let temporality = match code[2] {
        0 => Temporality::Unspecified,
        1 => Temporality::Delta,
        2 => Temporality::Cumulative,
        _ => return None,
    };
    match (code[0], code[1]) {
        (1, 0) => Some(MetricKind::Gauge),
        (2, 0 | 1) => Some(MetricKind::Sum { monotonic: code[1] == 1, temporality }),
        (3, 0) => Some(MetricKind::Histogram { temporality }),
        (4, 0) => Some(MetricKind::ExponentialHistogram { temporality }),
        (5, 0) => Some(MetricKind::Summary),
        _ => None,
    }
}

/// XXH3 over an unambiguous encoding: length-prefixed bytes, a type byte before each value, and attributes
/// sorted by key. Ids depend on this encoding, so it must never change.
#[derive(Clone)]
struct CanonicalHash(Xxh3);

impl CanonicalHash {
    fn new(domain: &[u8]) -> Self {
        let mut hash = CanonicalHash(Xxh3::new());
        hash.framed(domain);
        hash
    }

    fn of_string(text: &str) -> u64 {
        let mut hash = CanonicalHash::new(b"string");
        hash.string(text);
        hash.finish_64()
    }

    fn raw(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn number(&mut self, number: u64) {
        self.raw(&number.to_le_bytes());
    }

    fn framed(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.raw(bytes);
    }

    fn string(&mut self, text: &str) {
        self.framed(text.as_bytes());
    }

    fn resource(&mut self, resource: &Resource) {
        self.attributes(&resource.attributes);
    }

    fn scope(&mut self, scope: &Scope) {
        self.string(&scope.name);
        self.string(&scope.version);
        self.attributes(&scope.attributes);
    }

    fn attributes(&mut self, attributes: &Attributes) {
        let mut sorted: Vec<_> = attributes.0.iter().collect();
        sorted.sort_by(|a, b| a.0.cmp(&b.0));
        self.number(sorted.len() as u64);
        for (key, value) in sorted {
            self.string(key);
            self.value(value);
        }
    }

    fn value(&mut self, value: &AnyValue) {
        match value {
            AnyValue::Empty => self.raw(&[0]),
            AnyValue::String(text) => {
                self.raw(&[1]);
                self.string(text);
            }
            AnyValue::Bool(value) => self.raw(&[2, u8::from(*value)]),
            AnyValue::Int(value) => {
                self.raw(&[3]);
                self.raw(&value.to_le_bytes());
            }
            AnyValue::Double(value) => {
                self.raw(&[4]);
                self.raw(&value.to_bits().to_le_bytes());
            }
            AnyValue::Bytes(bytes) => {
                self.raw(&[5]);
                self.framed(bytes);
            }
            AnyValue::Array(values) => {
                self.raw(&[6]);
                self.number(values.len() as u64);
                values.iter().for_each(|value| self.value(value));
            }
            AnyValue::KeyValues(attributes) => {
                self.raw(&[7]);
                self.attributes(attributes);
            }
        }
    }

    fn finish_64(self) -> u64 {
        self.0.digest()
    }

    fn finish_128(self) -> u128 {
        self.0.digest128()
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::Window;

    use super::*;
    use crate::model::Splits;

    #[test]
    fn identities_are_pinned() {
        let tenant = Tenant::default();
        let resource =
            Resource { attributes: [("service.name", "cart")].into_iter().collect(), ..Resource::default() };
        let stream = stream_id(&tenant, &resource, &Scope::default());
        let request = request_id_of(&tenant, Signal::Logs, b"bytes");
        let split = Split::whole(1, Shard(0), 64);
        assert_eq!(
            (
                stream.to_string(),
                request.to_string(),
                split.shard_of_log(stream, request),
                split.shard_of_route(series_route(&tenant, &resource, spread_of("requests"))),
                split.shard_of_trace(&tenant, &[7; 16]),
            ),
            (
                "a3a59b8e6e6ededdd4288ed52ec8f7d3".to_owned(),
                "988ad9457f7d407361dff84989fc245d".to_owned(),
                Shard(14),
                Shard(54),
                Shard(62)
            )
        );
    }

    #[test]
    fn series_ids_are_pinned() {
        let values = [
            AnyValue::Empty,
            "text".into(),
            true.into(),
            AnyValue::Int(-2),
            0.5.into(),
            AnyValue::Bytes(vec![1, 2].into()),
            AnyValue::Array(vec![false.into()]),
            AnyValue::KeyValues([("b", "2"), ("a", "1")].into_iter().collect()),
        ];
        let attributes: Attributes =
            ["h", "g", "f", "e", "d", "c", "b", "a"].into_iter().zip(values).collect();
        let resource =
            Resource { attributes: [("service.name", "cart")].into_iter().collect(), ..Resource::default() };
        let scope = Scope { name: "http".into(), version: "1".into(), ..Scope::default() };
        let metric = Metric {
            name: "requests".into(),
            unit: "1".into(),
            description: "not hashed".into(),
            kind: MetricKind::Sum { monotonic: true, temporality: Temporality::Cumulative },
            metadata: Attributes::default(),
        };
        let id = series_id(&Tenant::new("shop"), &resource, &scope, &metric, &attributes);
        assert_eq!(id, SeriesId(0xb17c_9155_7b49_b3eb_97cb_f83d_8b01_a4df));
    }

    #[test]
    fn ids_of_idempotency_keys_are_pinned() {
        let request = request_id_of_key(&Tenant::new("shop"), Signal::Logs, "key");
        assert_eq!(request, RequestId(0x165a_f35e_0be3_ffd9_b292_16e9_9689_de83));
        assert_eq!(records_id_of(request, 7), RequestId(0x4a35_b865_4a58_150c_ec1b_271b_8bec_b123));
    }

    #[test]
    fn event_time_selects_the_shard_layout() {
        let split = |first, shards| Split::whole(1, Shard(first), shards);
        let first = split(0, 64);
        let second = split(64, 128);
        let third = split(192, 4);
        let splits = Splits { first, later: vec![(Window(10), second), (Window(12), third)] };
        let begins = Window(10).start_unix_nano();
        for (time, expected) in [
            (0, first),
            (begins - 1, first),
            (begins, second),
            (begins + Window::NANOS, second),
            (begins + 2 * Window::NANOS, third),
            (u64::MAX, third),
        ] {
            assert_eq!(splits.at(time), expected, "{time}");
        }
        for trace in 0..100_u128 {
            let shard = second.shard_of_trace(&Tenant::default(), &trace.to_le_bytes());
            assert!((64..192).contains(&shard.0), "{shard}");
        }
    }

    #[test]
    fn attribute_order_does_not_change_a_series() {
        let metric = Metric {
            name: "m".into(),
            unit: "".into(),
            description: "".into(),
            kind: MetricKind::Gauge,
            metadata: Attributes::default(),
        };
        let id = |attributes: Attributes| {
            series_id(&Tenant::default(), &Resource::default(), &Scope::default(), &metric, &attributes)
        };
        let one = id([("a", "1"), ("b", "2")].into_iter().collect());
        let other = id([("b", "2"), ("a", "1")].into_iter().collect());
        assert_eq!(one, other);
        assert_ne!(one, id([("a", "2"), ("b", "1")].into_iter().collect()));
    }
}
