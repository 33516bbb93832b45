//! Receivers: OTLP over gRPC and HTTP, protobuf and JSON, Prometheus remote write and Loki push.
//!
//! A request is charged to the memory budget as it arrives, decompressed, decoded, and handed to [`Ingest`] as
//! one [`WriteRequest`]. The routers bind no sockets; the server does.

mod browsers;
pub(super) mod grpc;
mod http;
mod import;
mod loki;
mod remote_write;

mod acknowledge;
mod body;
mod duplicates;
mod excess;
mod times;
mod undated;

mod failure;
mod metrics;

use std::sync::Arc;
use std::time::Duration;

use ::http::HeaderMap;
use ::http::request::Parts;
use bytes::Bytes;
use oteld_api::import::COMPLETE_TIMESTAMPS_HEADER;
use oteld_cluster::state::{ClusterState, Feature};
use oteld_columnar::batch::{SeriesCache, WriteRows};
use oteld_columnar::model::identity::{records_id_of, request_id_of, request_id_of_key};
use oteld_columnar::model::{Signal, Tenant};
use oteld_env::{Clock, Priority, Random, Stage, Stages, Tasks, WriteInFlight};
use oteld_ingest::admit::{Admission, Ticket};
use oteld_ingest::decode::{self, DecodeContext, PushFormat, RemoteWriteOptions, WrittenCounts};
pub use oteld_ingest::identity::CONTENT_VARIANT;
use oteld_ingest::identity::{Attempt, Declaration, Identity, conceal};
use oteld_ingest::{Occurrence, Rejection};
use xxhash_rust::xxh3::xxh3_64;

use self::acknowledge::service_at;
use self::body::Encoding;
pub use self::browsers::cors;
pub use self::duplicates::RecentItems;
use self::failure::Failure;
pub use self::grpc::grpc_routes;
pub use self::http::http_router;
pub use self::import::import_router;
pub use self::loki::loki_router;
pub use self::metrics::{Protocol, ReceiveCount, ReceiveMetrics};
pub use self::remote_write::remote_write_router;
pub use self::times::EventTimes;
use self::times::{Clocks, OutOfRangeItems};
use self::undated::UndatedWrite;
use crate::quota::{Discard, DiscardReason, Tenants, WritePermit};
use crate::tenancy::RequestContext;
use crate::write::deleted::{DeletedRows, Written, remove_deleted};
use crate::write::head_sampling::HeadSampler;
use crate::write::request::{Ingest, IngestOutcome, WriteError, WriteRequest};

/// HTTP header and gRPC metadata key for a client-chosen request id. Identical bodies with different keys are
/// separate requests; reusing a key with a different body is a conflict.
pub const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";

/// Longest idempotency key, in characters.
pub const IDEMPOTENCY_KEY_LENGTH_MAX: usize = 128;

/// Largest body decoded directly on the async runtime, in bytes. Larger bodies go to the blocking pool, as do
/// compressed ones, whose real size is not known in advance.
const INLINE_BYTES_MAX: usize = 32 << 10;

/// Delay of the response to a throttled request. It slows down senders that ignore `Retry-After`.
const THROTTLED_DELAY: Duration = Duration::from_secs(1);

/// Options of the receivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiveOptions {
    /// Longest time that a client may take to send a body.
    pub body_timeout: Duration,
}

impl Default for ReceiveOptions {
    fn default() -> Self {
        ReceiveOptions { body_timeout: Duration::from_secs(30) }
    }
}

/// State shared by the receivers' request handlers. Cheap to clone.
#[derive(Clone)]
pub struct ReceiveState {
    pub tasks: Tasks,
    pub clock: Clock,
    pub stages: Arc<Stages>,
    pub ingest: Arc<dyn Ingest>,
    /// The memory budget, one for all receivers of the node.
    pub admission: Arc<Admission>,
    pub metrics: Arc<ReceiveMetrics>,
    pub options: ReceiveOptions,
    /// The accepted range of event timestamps; `None` accepts any.
    pub times: Option<EventTimes>,
    /// Allowed CORS origins for OTLP/HTTP, from `ingest.cors_origins`.
    pub origins: Arc<[String]>,
    /// From `ingest.ha_replica_labels`.
    pub ha_replica_labels: Arc<[String]>,
    pub random: Random,
    pub recent_items: Arc<RecentItems>,
    /// The series that need not be decoded. The replicator fills it.
    pub series_cache: Arc<SeriesCache>,
    /// `None` keeps all spans.
    pub sampler: Option<Arc<HeadSampler>>,
    pub tenants: Arc<Tenants>,
}

impl ReceiveState {
    pub fn new(tasks: Tasks, ingest: Arc<dyn Ingest>, admission: Arc<Admission>) -> Self {
        ReceiveState {
            random: Random::from_os(),
            recent_items: Arc::default(),
            tasks,
            clock: Clock::real(),
            stages: Arc::default(),
            ingest,
            admission,
            metrics: Arc::new(ReceiveMetrics::default()),
            options: ReceiveOptions::default(),
            times: None,
            origins: Arc::default(),
            ha_replica_labels: Arc::default(),
            series_cache: Arc::new(SeriesCache::new(0)),
            sampler: None,
            tenants: Arc::new(Tenants::with_policies(Default::default())),
        }
    }

    /// Decodes and writes a request body. Returns once its rows are durable.
    async fn export(&self, export: Export, body: Bytes, ticket: Ticket) -> Result<IngestOutcome, Failure> {
        let tenant = export.tenant.clone();
        let bytes = body.len();
        let age = ticket.age();
        self.metrics.of(export.signal, export.protocol).received(bytes);
        let write = |permit| {
            let mut ticket = ticket;
            ticket.add_wait(ticket.age() - age);
            Box::pin(self.export_admitted(Export { permit: Some(permit), ..export }, body, ticket))
        };
        match self.tenants.run_write(&tenant, bytes, age, write).await {
            Ok(outcome) => outcome.map_err(|failure| failure.of_tenant(&tenant)),
            Err(throttled) => {
                tokio::time::sleep(THROTTLED_DELAY).await;
                Err(throttled.into())
            }
        }
    }

    async fn export_admitted(
        &self,
        export: Export,
        body: Bytes,
        mut ticket: Ticket,
    ) -> Result<IngestOutcome, Failure> {
        let _whole = self.stages.time(Stage::Receive);
        // Queries do not yield to the writes of a noisy tenant, which have a lower priority.
        let _in_flight = (Priority::current() == Priority::Normal).then(WriteInFlight::begin);
        let _pin = self.ingest.pin_tombstones();
        let count = self.metrics.of(export.signal, export.protocol);
        let is_compressed = export.encoding != Encoding::Identity;
        ticket.wait_for_decoding(body.len(), is_compressed).await;
        let export = Arc::new(export);
        let body_charge = ticket.charged();
        let (prepared, mut ticket) = self.prepare(&export, &body, ticket, None).await?;
        ticket.release_unused();
        count.decoded(prepared.request.bytes);
        export
            .permit
            .iter()
            .for_each(|permit| permit.charge(prepared.ingested.accepted, prepared.request.bytes));
        let undated = if export.protocol.is_loki() { prepared.undated_entries() } else { 0 };
        let dropped_spans = prepared.dropped_spans;
        let ingested = if prepared.needs_first_arrival() {
            UndatedWrite { state: self, export: &export, body, body_charge }.run(prepared, ticket).await?
        } else {
            self.write(prepared).await?
        };
        self.metrics.undated_entries.inc_by(undated);
        self.sampler.iter().for_each(|sampler| sampler.count(&export.tenant, dropped_spans));
        Ok(ingested)
    }

    /// Decodes a body, on the blocking pool if it is large or compressed. Without an `occurrence`, the request gets
    /// the id of its key or body, and the current time. The ticket must be held until the write is acknowledged.
    async fn prepare(
        &self,
        export: &Arc<Export>,
        body: &Bytes,
        mut ticket: Ticket,
        occurrence: Option<Occurrence>,
    ) -> Result<(PreparedWrite, Ticket), Failure> {
        let _decoding = self.stages.time(Stage::Decode);
        let clocks = Clocks {
            unix_nano: self.clock.now_unix_nanos(),
            agreed_unix_nano: self.ingest.agreed_unix_nano(),
        };
        let circumstances = Circumstances {
            clocks,
            occurrence,
            nonce: self.random.next_u64(),
            metadata: self.ingest.metadata(),
        };
        let export = export.clone();
        let body = body.clone();
        let times = self.times.clone();
        let is_long = export.encoding != Encoding::Identity || body.len() > INLINE_BYTES_MAX;
        let cache = self.series_cache.clone();
        let sampler = self.sampler.clone();
        let tenants = self.tenants.clone();
        let prepare = move || {
            let prepared = export.prepare(&body, &mut ticket, times.as_ref(), &circumstances, &cache);
            if let (Some(permit), Err(Failure { retry_after: None, .. })) = (&export.permit, &prepared) {
                // The memory approximates the work of decompressing and decoding an invalid request.
                permit.charge(0, ticket.charged());
            }
            let mut prepared = prepared?;
            prepared.dropped_spans = sampler.map_or(0, |sampler| sampler.apply(&mut prepared.request));
            prepared.reject_excess(&tenants, clocks.unix_nano);
            Ok((prepared, ticket))
        };
        let prepared: Result<_, Failure> =
            if is_long { self.tasks.blocking(prepare).await } else { prepare() };
        let (prepared, ticket) = prepared?;
        Ok((self.reject_deleted(prepared).await?, ticket))
    }

    /// Removes the rows that a tombstone selects, and reports them to the client.
    async fn reject_deleted(&self, mut prepared: PreparedWrite) -> Result<PreparedWrite, WriteError> {
        let (request, deleted) =
            remove_deleted(&self.tasks, &*self.ingest, prepared.request, Written::Now).await?;
        prepared.request = request;
        if let Some(DeletedRows { by_requests, by_rules, tombstone, service }) = deleted {
            let items = by_requests + by_rules;
            let message = if by_rules == 0 {
                format!(
                    "{items} rejected: deletion {tombstone} covers them; `otelctl delete lift {tombstone}` allows writing \
                     them again"
                )
            } else {
                format!("{items} rejected: retention rules or deletions cover them, such as {tombstone}")
            };
            prepared.ingested.reject(Discard { reason: DiscardReason::Deleted, items, service, message });
        }
        Ok(prepared)
    }

    /// Writes the request, and reports the rows that are older than the retention period or were stored before.
    async fn write(&self, prepared: PreparedWrite) -> Result<IngestOutcome, WriteError> {
        let PreparedWrite { mut request, mut ingested, .. } = prepared;
        if request.rows.is_empty() {
            return Ok(ingested);
        }
        let tenant = request.tenant.clone();
        let signal = request.rows.signal();
        let closed_until = self.ingest.metadata().map_or(0, |state| state.closed_until(&tenant.0, signal));
        let floor = self.ingest.floor(&tenant, signal).max(closed_until);
        ingested.written = ingested.written.map(|_| WrittenCounts::of(&request.rows, floor));
        if let Some((first, items)) = expired(&request.rows, floor) {
            let is_sampled = self.ingest.floor(&tenant.sampled(), signal) < floor;
            let limit = if is_sampled { "tail sampling period" } else { "retention period or size limit" };
            let message = format!("{items} rejected: older than the tenant's {limit}");
            let service = service_at(&request.rows, first);
            ingested.reject(Discard { reason: DiscardReason::Expired, items, service, message });
            if is_sampled {
                // The stores still accept the spans of a window that is being sampled.
                request
                    .retain(&Vec::from_iter(request.rows.event_times_unix_nano().map(|time| time >= floor)));
            }
        }
        let mut oldest_span = None;
        if signal == Signal::Traces {
            oldest_span = request.rows.event_times_unix_nano().filter(|time| *time >= floor).min();
        }
        let hashes = RecentItems::hashes(&request.rows);
        let written = self.ingest.write(request).await?;
        if let Some(start_unix_nano) = oldest_span {
            self.ingest.confirm_open(&tenant, start_unix_nano).await?;
        }
        let items = self.recent_items.insert(&hashes).max(written.duplicate_rows).min(ingested.accepted);
        if items > 0 {
            let message = format!("{items} of {} items had been received before", ingested.accepted);
            ingested
                .discards
                .push(Discard { items, ..Discard::of_request(DiscardReason::Duplicate, message) });
        }
        Ok(ingested)
    }
}

/// Parameters of an export request, parsed from its headers.
struct Export {
    signal: Signal,
    protocol: Protocol,
    encoding: Encoding,
    tenant: Tenant,
    idempotency_key: Option<String>,
    declaration: Declaration,
    remote_write: RemoteWriteOptions,
    /// Set once the request is admitted.
    permit: Option<WritePermit>,
}

/// What the rows of a request depend on besides its bytes.
struct Circumstances {
    clocks: Clocks,
    /// The request id and the arrival time of an earlier attempt, if it is known.
    occurrence: Option<Occurrence>,
    nonce: u64,
    metadata: Option<Arc<ClusterState>>,
}

impl Circumstances {
    fn supports(&self, feature: Feature) -> bool {
        self.metadata.as_ref().is_none_or(|state| state.supports(feature))
    }
}

/// A request that is ready to be written.
struct PreparedWrite {
    request: WriteRequest,
    ingested: IngestOutcome,
    /// The request id and the arrival time that the body was decoded with.
    occurrence: Occurrence,
    identity: Identity,
    /// Whether any log record had no timestamp and was assigned the arrival time.
    uses_arrival_time: bool,
    /// The spans that head sampling removed. They count as accepted, or the sender would log errors.
    dropped_spans: u64,
}

impl Export {
    fn new(signal: Signal, protocol: Protocol, encoding: Encoding, head: &Parts) -> Result<Self, Failure> {
        let tenant = RequestContext::of(&head.extensions)
            .tenant()
            .map_err(|error| Failure::invalid(error.to_string()))?;
        let idempotency_key = idempotency_key(&head.headers)?;
        let declaration = if idempotency_key.is_some() {
            Declaration::IdempotencyKey
        } else if head.headers.get(COMPLETE_TIMESTAMPS_HEADER).is_some_and(|value| value == "true") {
            Declaration::CompleteTimestamps
        } else {
            Declaration::Nothing
        };
        Ok(Export {
            signal,
            protocol,
            encoding,
            tenant,
            idempotency_key,
            declaration,
            remote_write: RemoteWriteOptions::default(),
            permit: None,
        })
    }

    fn prepare(
        &self,
        body: &[u8],
        ticket: &mut Ticket,
        times: Option<&EventTimes>,
        circumstances: &Circumstances,
        series_cache: &SeriesCache,
    ) -> Result<PreparedWrite, Failure> {
        let clocks = circumstances.clocks;
        let signal = self.signal;
        let tenant = &self.tenant;
        let mut message = body::decompress(self.encoding, body, ticket)?;
        if self.protocol == Protocol::LokiProtobuf && self.encoding != Encoding::Snappy {
            // Snappy is part of the format, and a content encoding is applied on top of it.
            message = body::decompress(Encoding::Snappy, &message, ticket)?.into_owned().into();
        }
        let mut digest = xxh3_64(&message);
        let mut body_id = match &self.idempotency_key {
            Some(key) => request_id_of_key(tenant, signal, key),
            None => request_id_of(tenant, signal, &message),
        };
        let redactor = self.permit.as_ref().and_then(|permit| permit.redactor.as_deref());
        // A front of the previous release would give a retry the plain hashes.
        let concealer = redactor.filter(|_| circumstances.supports(Feature::ContentIdentity));
        if let Some(redactor) = concealer {
            digest = conceal(redactor, digest.into()) as u64;
            body_id.0 = conceal(redactor, body_id.0);
        }
        let occurrence = circumstances.occurrence.unwrap_or_else(|| {
            let mut id = body_id;
            if signal == Signal::Logs && oteld_env::mutant("retry-given-a-new-id") {
                id.0 ^= u128::from(clocks.unix_nano);
            }
            Occurrence { id, arrived_unix_nano: undated::arrival_time(clocks.unix_nano) }
        });
        let id = occurrence.id;
        let records = match self.idempotency_key {
            Some(_) => Occurrence { id: records_id_of(id, digest), ..occurrence },
            None => occurrence,
        };
        let keeps_entity_refs = circumstances.supports(Feature::EntityRefs);
        let context =
            DecodeContext { tenant, occurrence: records, series_cache, redactor, keeps_entity_refs };
        let mut decoded = self.decode(context, &message, ticket)?;
        if let Some(redactor) = concealer {
            decoded.evidence.conceal(redactor);
        }
        let attempt = Attempt {
            request: id,
            nonce: circumstances.nonce,
            declaration: self.declaration,
            identifies_content: circumstances.supports(Feature::ContentIdentity),
        };
        let identity = decoded.evidence.identify(&mut decoded.rows, attempt);
        let accepted = decoded.rows.len() as u64;
        let discards = Vec::from_iter(decoded.rejection.map(|Rejection { rejected, message, service }| {
            Discard { reason: DiscardReason::InvalidItem, items: rejected, service, message }
        }));
        let mut ingested = IngestOutcome { accepted, discards, written: None };
        let mut id = match times::validate(&mut decoded.rows, times, clocks)? {
            None => id,
            Some(strange) => {
                let id = strange.id_of_rest(id);
                let OutOfRangeItems { items, service, message, .. } = strange;
                ingested.reject(Discard { reason: DiscardReason::OutOfRange, items, service, message });
                id
            }
        };
        let mut variant = identity.variant() ^ redactor.map_or(0, |redactor| redactor.fingerprint());
        if self.protocol == Protocol::RemoteWrite {
            ingested.written = Some(WrittenCounts::default());
            // Senders repeat their metadata byte for byte, and each repetition must renew it.
            let arrived = if decoded.uses_arrival_time { occurrence.arrived_unix_nano } else { 0 };
            variant ^= self.remote_write.fingerprint() ^ arrived;
        }
        // Another attempt may produce other rows, which replicas must not take for duplicates (PROTOCOL, failure 8). The low
        // bits select the shard of log records, and stay the same.
        id.0 ^= u128::from(variant) << 64;
        let bytes = message.len();
        let uses_arrival_time = decoded.uses_arrival_time;
        let tenant = tenant.clone();
        let age = ticket.age();
        let request = WriteRequest { tenant, id, digest, bytes, age, restored: None, rows: decoded.rows };
        Ok(PreparedWrite { request, ingested, occurrence, identity, uses_arrival_time, dropped_spans: 0 })
    }

    fn decode(
        &self,
        context: DecodeContext<'_>,
        message: &[u8],
        ticket: &mut Ticket,
    ) -> Result<decode::DecodedRequest, Failure> {
        Ok(match self.protocol {
            Protocol::LokiProtobuf => {
                decode::decode_loki_push(PushFormat::Protobuf, context, message, ticket)?
            }
            Protocol::LokiJson => decode::decode_loki_push(PushFormat::Json, context, message, ticket)?,
            Protocol::Grpc | Protocol::HttpProtobuf => {
                decode::decode_protobuf(self.signal, context, message, ticket)?
            }
            Protocol::HttpJson => decode::decode_json(self.signal, context, message, ticket)?,
            Protocol::RemoteWrite => {
                decode::decode_remote_write(context, &self.remote_write, message, ticket)?
            }
        })
    }
}

/// Returns the index of the first row that is older than the retention floor, and the number of such rows.
fn expired(rows: &WriteRows, floor_unix_nano: u64) -> Option<(usize, u64)> {
    if floor_unix_nano == 0 {
        return None;
    }
    let mut expired = rows.event_times_unix_nano().enumerate().filter(|(_, time)| *time < floor_unix_nano);
    Some((expired.next()?.0, 1 + expired.count() as u64))
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, Failure> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY_HEADER) else { return Ok(None) };
    match value.to_str() {
        Ok("") => Ok(None),
        Ok(key) if key.len() <= IDEMPOTENCY_KEY_LENGTH_MAX => Ok(Some(key.to_owned())),
        Ok(_) => Err(Failure::invalid(format!(
            "the idempotency key is longer than {IDEMPOTENCY_KEY_LENGTH_MAX} characters"
        ))),
        Err(_) => Err(Failure::invalid("the idempotency key is not printable ASCII")),
    }
}
