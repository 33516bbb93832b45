//! Finds the faults of senders in their stored telemetry, which costs the write path nothing (`docs/doctor.md`).
//!
//! A scan examines only the newest rows of each service. A busy service therefore neither slows it down nor hides a quiet
//! one.

mod attribute_ids;
mod instruments;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use foldhash::HashSet;
use oteld_columnar::model::{LogRow, Resource, Scope, Series, Signal, Span, SpanRow, Stream, service_name};
use oteld_columnar::scan::{
    ColumnBatch, Deduplication, Flow, Order, PointProjection, Predicate, Projection, ScanError, ScanRequest,
    SeriesSamples,
};
use oteld_promql::{concurrent_writers, is_cumulative};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError, vectorized};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::instruments::Instruments;
use super::trace::{BARE_SPANS, KIND_CLIENT, KIND_SERVER};

/// A scan skips a service once it has examined this many of its spans or log records.
const ROWS_MAX: usize = 2000;
/// The number of cumulative series that a scan examines per service, and of its other series.
const SERIES_MAX: usize = 100;
/// The number of services that a scan examines.
const SERVICES_MAX: usize = 2000;
/// Memory per service without its name, per symptom and per series, in bytes.
const SERVICE_BYTES: usize = 512;
const SYMPTOM_BYTES: usize = 1536;
const SERIES_BYTES: usize = 48;
/// Examples and SDK names are truncated to this length in bytes.
const TEXT_BYTES_MAX: usize = 200;

/// A service with this many different ids in its span names, or in one attribute of its metrics, is reported. Fewer may be
/// versions or status codes.
const IDS_MIN: usize = 20;
/// A timestamp is in the future if it is this far ahead of the front's clock.
const FUTURE_NANOS: u64 = 5_000_000_000;
/// Two clocks differ if a server span starts this far outside its client span.
const SKEW_NANOS: u64 = 500_000_000;

/// The resource attributes of Envoy's access log, which names no SDK.
const ENVOY_ACCESS_LOG_KEYS: [&str; 4] = ["log_name", "zone_name", "cluster_name", "node_name"];
/// The scopes of Flink's reporters, which use the Java SDK but ignore its environment variables.
const FLINK_SCOPE_PREFIXES: [&str; 2] = ["org.apache.flink.", "io.confluent.flink."];

/// A request to examine the telemetry of a time range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DoctorRequest {
    pub time_unix_nano: Range<u64>,
    pub now_unix_nano: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Fault {
    /// Several processes write one cumulative series.
    CollidingWriters,
    /// The service has the default name of the SDKs, or of oteld.
    MissingServiceName,
    /// Timestamps are in the future, or server spans start outside their client spans.
    ClockSkew,
    IdsInSpanNames,
    DroppedSpanAttributes,
    DroppedSpanEvents,
    DroppedSpanLinks,
    DroppedLogAttributes,
    /// Two metrics have one name in PromQL. The front derives this fault and the following ones.
    CollidingMetricNames,
    IdsInMetricAttributes,
    /// A histogram of seconds has the default buckets for milliseconds.
    CoarseBuckets,
}

/// The evidence of one fault of one service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Symptom {
    /// The number of examined spans, log records and series that have it.
    pub count: u64,
    /// The time of the latest of them, its description, and the SDK that sent it.
    pub latest: (u64, String, String),
    /// The lowest hashes of the ids in span names or attributes.
    ids: BTreeSet<u64>,
}

impl Symptom {
    /// Returns the evidence of one item. `id` is the hash that counts towards [`IDS_MIN`].
    fn of(item: Item<'_>, example: String, id: Option<u64>) -> Self {
        Symptom {
            count: 1,
            latest: (item.time_unix_nano, example, item.sdk().to_owned()),
            ids: id.into_iter().collect(),
        }
    }
}

impl Merge for Symptom {
    fn merge(&mut self, other: Self) {
        self.count += other.count;
        if other.latest > self.latest {
            self.latest = other.latest;
        }
        self.ids.extend(other.ids);
        while self.ids.len() > IDS_MIN {
            self.ids.pop_last();
        }
    }
}

/// The result of examining some shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Examination {
    /// The SDK of each service: its language, `micrometer`, `envoy`, `flink`, `collector`, `loki` or an empty string.
    /// Metrics can have an empty service name.
    pub sdks: BTreeMap<String, String>,
    symptoms: BTreeMap<(String, Fault), Symptom>,
    /// By service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    instruments: BTreeMap<String, Instruments>,
    /// Whether there were more services than a scan examines.
    pub omits_services: bool,
}

impl Examination {
    /// Estimates the memory of the maps of each service, which is not proportional to their serialized size.
    pub fn overhead_bytes(&self) -> usize {
        self.instruments.len() * instruments::SERVICE_BYTES
    }

    /// Yields the faults that have enough evidence, with their services.
    pub fn faults(&self) -> impl Iterator<Item = (&str, Fault, Symptom)> {
        let all =
            self.symptoms.iter().map(|((service, fault), symptom)| (&**service, *fault, symptom.clone()));
        let of_metrics = self.instruments.iter().flat_map(|(service, instruments)| {
            instruments.faults().map(move |(fault, symptom)| (&**service, fault, symptom))
        });
        all.filter(|(_, fault, of)| *fault != Fault::IdsInSpanNames || of.ids.len() == IDS_MIN)
            .chain(of_metrics)
    }
}

impl Merge for Examination {
    fn merge(&mut self, other: Self) {
        self.omits_services |= other.omits_services;
        for (service, sdk) in other.sdks {
            let known = self.sdks.entry(service).or_default();
            *known = sdk.max(std::mem::take(known));
        }
        for (service, more) in other.instruments {
            self.instruments.entry(service).or_default().merge(more);
        }
        other.symptoms.into_iter().for_each(|(key, more)| self.symptoms.entry(key).or_default().merge(more));
    }
}

/// The sender and the time of a span, log record or point.
#[derive(Clone, Copy)]
struct Item<'a> {
    resource: &'a Resource,
    scope: &'a Scope,
    time_unix_nano: u64,
}

impl<'a> Item<'a> {
    fn of(stream: &'a Stream, time_unix_nano: u64) -> Self {
        Item { resource: &stream.resource, scope: &stream.scope, time_unix_nano }
    }

    fn sdk(&self) -> &'a str {
        let attribute = |key| self.resource.attributes.get_str(key);
        match (attribute("telemetry.sdk.name"), attribute("telemetry.sdk.language")) {
            (Some("io.micrometer"), _) => "micrometer",
            (Some("envoy"), _) => "envoy",
            _ if self.is_from_flink_reporter() => "flink",
            (_, Some(language)) => truncated(language),
            _ if &*self.scope.name == Scope::LOKI_PUSH => "loki",
            _ if self.scope.name.contains("opentelemetry-collector") => "collector",
            _ if ENVOY_ACCESS_LOG_KEYS.into_iter().all(|key| attribute(key).is_some()) => "envoy",
            _ => "",
        }
    }

    /// The Java agent, which is a distribution, sends Flink's logs with the same scopes.
    fn is_from_flink_reporter(&self) -> bool {
        FLINK_SCOPE_PREFIXES.iter().any(|prefix| self.scope.name.starts_with(prefix))
            && self.resource.attributes.get_str("telemetry.distro.name").is_none()
    }
}

/// Returns false for the series that oteld derives itself.
fn is_from_sender(series: &Series) -> bool {
    !series.scope.name.starts_with("oteld.")
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

fn seconds(nanos: u64) -> String {
    format!("{:.1} s", nanos as f64 / 1e9)
}

/// Hashes the words of a span name that have digits; `None` if it has none. Routes that share a version have the same hash.
fn id_of(name: &str) -> Option<u64> {
    let words = name.split(|character: char| !character.is_ascii_alphanumeric());
    let ids = words.filter(|word| word.contains(|character: char| character.is_ascii_digit()));
    ids.fold(None, |hash, id| Some(xxh3_64_with_seed(id.as_bytes(), hash.unwrap_or_default())))
}

/// The number of items that each service has left in one scan.
struct Quotas<'a> {
    context: &'a LeafContext<'a>,
    initial: usize,
    left: BTreeMap<String, usize>,
    omits_services: bool,
}

impl<'a> Quotas<'a> {
    fn new(context: &'a LeafContext<'a>, initial: usize) -> Self {
        Quotas { context, initial, left: BTreeMap::new(), omits_services: false }
    }

    /// Takes `items` from the quota of a service. Returns false if it was already used up.
    fn take(&mut self, service: &str, items: usize) -> Result<bool, ScanError> {
        if !self.left.contains_key(service) {
            if self.left.len() == SERVICES_MAX {
                self.omits_services = true;
                return Ok(false);
            }
            self.context.budget.reserve(SERVICE_BYTES + 2 * service.len())?;
            self.left.insert(service.to_owned(), self.initial);
        }
        let left = self.left.get_mut(service).expect("the service has been inserted");
        Ok(std::mem::replace(left, left.saturating_sub(items)) > 0)
    }

    /// Returns whether each row of a batch is to be examined, and charges these rows.
    fn select(&mut self, batch: &ColumnBatch<'_>) -> Result<Vec<bool>, ScanError> {
        let column = batch.streams()?;
        let mut rows = vec![0; column.streams.len()];
        column.indices.iter().for_each(|stream| rows[*stream as usize] += 1);
        let take = |(stream, rows): (&&Arc<Stream>, usize)| {
            Ok(rows > 0 && self.take(service_name(&stream.resource), rows)?)
        };
        let is_selected = column.streams.iter().zip(rows).map(take).collect::<Result<Vec<_>, ScanError>>()?;
        Ok(column.indices.iter().map(|stream| is_selected[*stream as usize]).collect())
    }
}

struct Examiner<'a> {
    context: &'a LeafContext<'a>,
    now_unix_nano: u64,
    result: Examination,
}

impl Examiner<'_> {
    /// Records a fault of an item. `id` is the hash that counts towards [`IDS_MIN`].
    fn report(
        &mut self,
        item: Item<'_>,
        fault: Fault,
        example: &str,
        id: Option<u64>,
    ) -> Result<(), ScanError> {
        let key = (service_name(item.resource).to_owned(), fault);
        if !self.result.symptoms.contains_key(&key) {
            self.context.budget.reserve(SYMPTOM_BYTES + key.0.len())?;
        }
        self.result.symptoms.entry(key).or_default().merge(Symptom::of(
            item,
            truncated(example).to_owned(),
            id,
        ));
        Ok(())
    }

    /// Checks what all signals have in common. `describe` names the item.
    fn examine(&mut self, item: Item<'_>, describe: &dyn Fn() -> String) -> Result<(), ScanError> {
        let service = service_name(item.resource);
        if self.result.sdks.get(service).is_none_or(|known| **known < *item.sdk()) {
            self.result.sdks.insert(service.to_owned(), item.sdk().to_owned());
        }
        if service.starts_with("unknown_service") {
            self.report(
                item,
                Fault::MissingServiceName,
                &format!("{} has no service name", describe()),
                None,
            )?;
        }
        let ahead_nanos = item.time_unix_nano.saturating_sub(self.now_unix_nano);
        if ahead_nanos > FUTURE_NANOS {
            let example = format!("{} is {} in the future", describe(), seconds(ahead_nanos));
            self.report(item, Fault::ClockSkew, &example, None)?;
        }
        Ok(())
    }

    fn examine_span(&mut self, row: &SpanRow, parent: Option<&SpanRow>) -> Result<(), ScanError> {
        let SpanRow { stream, span } = row;
        let item = Item::of(stream, span.start_time_unix_nano);
        let describe = || format!("the span {:?}", truncated(&span.name));
        self.examine(item, &describe)?;
        if let id @ Some(_) = id_of(&span.name) {
            self.report(item, Fault::IdsInSpanNames, &format!("{} has an id in its name", describe()), id)?;
        }
        for (fault, dropped, what) in [
            (Fault::DroppedSpanAttributes, span.dropped_attributes_count, "attributes"),
            (Fault::DroppedSpanEvents, span.dropped_events_count, "events"),
            (Fault::DroppedSpanLinks, span.dropped_links_count, "links"),
        ] {
            if dropped > 0 {
                self.report(item, fault, &format!("{} lost {dropped} of its {what}", describe()), None)?;
            }
        }

        let Some(client) =
            parent.filter(|parent| (parent.span.kind, span.kind) == (KIND_CLIENT, KIND_SERVER))
        else {
            return Ok(());
        };
        let early_nanos = client.span.start_time_unix_nano.saturating_sub(span.start_time_unix_nano);
        // A client that failed may have given up before the server started.
        let has_waited = client.span.status_code != Span::STATUS_ERROR;
        let late_nanos = if has_waited {
            span.start_time_unix_nano.saturating_sub(client.span.end_time_unix_nano)
        } else {
            0
        };
        if early_nanos.max(late_nanos) > SKEW_NANOS {
            let example = format!(
                "{} starts {} {} its client span in {}",
                describe(),
                seconds(early_nanos.max(late_nanos)),
                if early_nanos > 0 { "before" } else { "after the end of" },
                service_name(&client.stream.resource),
            );
            // A user's device is more likely to have a wrong clock than a server.
            let caller = Item::of(&client.stream, span.start_time_unix_nano);
            self.report(
                if caller.sdk() == "webjs" { caller } else { item },
                Fault::ClockSkew,
                &example,
                None,
            )?;
        }
        Ok(())
    }

    fn examine_spans(&mut self, time: &Range<u64>) -> Result<(), QueryError> {
        let scope = self.context.scope(time);
        let request = ScanRequest {
            projection: BARE_SPANS,
            order: Order::NewestFirst,
            deduplication: Deduplication::WholeTraces,
            ..ScanRequest::new(Signal::Traces, &scope, &Predicate::True)
        };
        let mut quotas = Quotas::new(self.context, ROWS_MAX);
        vectorized::scan(self.context, &request, &mut |batch| {
            let is_selected = quotas.select(&batch)?;
            if !is_selected.contains(&true) {
                return Ok(Flow::Continue);
            }
            // The other spans can be parents.
            let rows = batch.spans(&BARE_SPANS)?;
            let mut memory = self.context.budget.reservation();
            memory.add(rows.iter().map(|row| row.memory_bytes() + 64).sum())?;
            let by_id =
                BTreeMap::from_iter(rows.iter().map(|row| ((row.span.trace_id, row.span.span_id), row)));
            for (row, _) in rows.iter().zip(is_selected).filter(|(_, is_selected)| *is_selected) {
                self.examine_span(row, by_id.get(&(row.span.trace_id, row.span.parent_span_id)).copied())?;
            }
            Ok(Flow::Continue)
        })?;
        self.result.omits_services |= quotas.omits_services;
        Ok(())
    }

    fn examine_logs(&mut self, time: &Range<u64>) -> Result<(), QueryError> {
        let scope = self.context.scope(time);
        let projection = Projection { body: false, ..BARE_SPANS };
        let request = ScanRequest {
            projection,
            order: Order::NewestFirst,
            ..ScanRequest::new(Signal::Logs, &scope, &Predicate::True)
        };
        let mut quotas = Quotas::new(self.context, ROWS_MAX);
        vectorized::scan(self.context, &request, &mut |mut batch| {
            batch.retain(&quotas.select(&batch)?);
            if batch.is_empty() {
                return Ok(Flow::Continue);
            }
            let mut memory = self.context.budget.reservation();
            memory.add(batch.len() * size_of::<LogRow>())?;
            for LogRow { stream, record, .. } in &batch.logs(&projection)? {
                let item = Item::of(stream, record.effective_time_unix_nano());
                self.examine(item, &|| "a log record".to_owned())?;
                if let dropped @ 1.. = record.dropped_attributes_count {
                    let example = format!("a log record lost {dropped} of its attributes");
                    self.report(item, Fault::DroppedLogAttributes, &example, None)?;
                }
            }
            Ok(Flow::Continue)
        })?;
        self.result.omits_services |= quotas.omits_services;
        Ok(())
    }

    fn examine_series(&mut self, samples: &SeriesSamples<'_>) -> Result<(), QueryError> {
        let Series { resource, scope, metric, .. } = &**samples.series;
        let Some(&time_unix_nano) = samples.times_unix_nano.last() else { return Ok(()) };
        let item = Item { resource, scope, time_unix_nano };
        let describe = || format!("the metric {:?}", truncated(&metric.name));
        self.examine(item, &describe)?;
        let writers = concurrent_writers(samples, self.context.budget)?;
        if writers > 1 {
            let example = format!("{writers} processes write the same series of {}", describe());
            self.report(item, Fault::CollidingWriters, &example, None)?;
        }
        Ok(())
    }

    fn examine_metrics(&mut self, time: &Range<u64>) -> Result<(), QueryError> {
        let context = self.context;
        // Only cumulative series reveal their writers, so gauges must not use up their quota.
        let mut quotas = [false, true].map(|_| Quotas::new(context, SERIES_MAX));
        let mut selected = HashSet::default();
        let mut selection = Ok(());
        // Each segment asks again, and must get the same answer.
        let mut select = |series: &Series| {
            if !selected.contains(&series.id) && is_from_sender(series) {
                let quotas = &mut quotas[usize::from(is_cumulative(series.metric.kind))];
                match quotas.take(service_name(&series.resource), 1) {
                    Ok(true) => _ = selected.insert(series.id),
                    Ok(false) => {}
                    Err(error) => selection = Err(error),
                }
            }
            selected.contains(&series.id)
        };
        let scope = context.scope(time);
        let mut outcome = Ok(());
        context.scan.samples(
            &scope,
            context.budget,
            PointProjection::Count,
            &mut select,
            &mut |samples| {
                let charged = context.budget.reserve(SERIES_BYTES).map_err(QueryError::from);
                outcome = charged.and_then(|()| self.examine_series(&samples));
                if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        )?;
        selection?;
        self.result.omits_services |= quotas.iter().any(|of| of.omits_services);
        outcome
    }
}

pub fn leaf(context: &LeafContext<'_>, request: &DoctorRequest) -> Result<Examination, QueryError> {
    let DoctorRequest { time_unix_nano: Range { start, end }, now_unix_nano } = *request;
    let mut examiner = Examiner { context, now_unix_nano, result: Examination::default() };
    // Rows in the future stay the newest, and must not use up the quotas of the present.
    let future = now_unix_nano.saturating_add(FUTURE_NANOS);
    for time in [start..end.min(future), start.max(future)..end].iter().filter(|time| !time.is_empty()) {
        examiner.examine_spans(time)?;
        examiner.examine_logs(time)?;
        examiner.examine_metrics(time)?;
    }
    instruments::examine(context, &request.time_unix_nano, &mut examiner.result.instruments)?;
    Ok(examiner.result)
}
