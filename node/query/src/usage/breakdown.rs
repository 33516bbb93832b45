//! Divides the size of a tenant among its services, metrics and log patterns, from a sample of its segments.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use oteld_analysis::mask::mask;
use oteld_analysis::patterns::cluster;
use oteld_columnar::model::{LogRow, Metric, Scope, Signal, service_name};
use oteld_columnar::scan::{ScanBudget, ScanError, ScanScope, UsageItem};
use oteld_env::cancellation_point;
use oteld_promql::translate::job;
use oteld_promql::{quoted, series_names};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::regexp::escape;
use oteld_query_foundation::text::value_text;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::{Size, last_day_start, reads};

/// A pattern that includes more patterns than this gets no selector.
const EXCLUSIONS_MAX: usize = 8;

/// Maximum number of distinct masked lines in one reply.
const TEXTS_MAX: usize = 20_000;
/// The memory of an entry in a map, and later in a result, without its text.
const ENTRY_BYTES: usize = 256;
/// The name under which the exemplars and metadata of remote write are listed.
const AUXILIARY_NAME: &str = "(exemplars and metadata)";

/// A request for the consumers of a tenant's storage. Rollups are not included.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BreakdownRequest {
    pub replicas: u32,
    pub now_unix_nano: u64,
}

/// The sizes in some shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Breakdown {
    /// By signal and by the service's name in its query language, which for metrics is the `job`.
    services: BTreeMap<(Signal, String), Size>,
    /// By family name.
    metrics: BTreeMap<String, MetricSize>,
    /// By service and masked line.
    lines: BTreeMap<(String, String), Size>,
    /// The bytes of the lines that exceeded the limit on distinct texts.
    unclassified_bytes: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct MetricSize {
    size: Size,
    /// The names of its series. Empty if oteld reads the metric itself, or if it cannot be selected.
    names: BTreeSet<String>,
}

/// A service, a metric or a log pattern.
#[derive(Clone, Debug, PartialEq)]
pub struct Consumer {
    pub signal: Signal,
    /// Empty for a service without a name.
    pub name: String,
    /// The service of a pattern.
    pub service: Option<String>,
    pub size: Size,
    /// The query that selects its rows for a deletion, if there is one.
    pub selector: Option<String>,
}

/// The consumers of a tenant's storage. Each list is sorted by descending size.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Consumers {
    pub services: Vec<Consumer>,
    pub metrics: Vec<Consumer>,
    /// The metrics that no query has named.
    pub unread_metrics: Vec<Consumer>,
    /// Whether some queries named no metric, and so may have read those too.
    pub has_unnamed_reads: bool,
    pub patterns: Vec<Consumer>,
    /// The bytes of logs that are in no pattern, because the lines were too diverse.
    pub unclassified_bytes: f64,
}

impl Merge for Breakdown {
    fn merge(&mut self, other: Self) {
        other.services.into_iter().for_each(|(key, size)| *self.services.entry(key).or_default() += size);
        other.lines.into_iter().for_each(|(key, size)| *self.lines.entry(key).or_default() += size);
        for (family, MetricSize { size, names }) in other.metrics {
            let own = self.metrics.entry(family).or_default();
            own.size += size;
            own.names.extend(names);
        }
        self.unclassified_bytes += other.unclassified_bytes;
    }
}

pub(crate) fn leaf(context: &LeafContext<'_>, request: &BreakdownRequest) -> Result<Breakdown, QueryError> {
    let mut reply = Breakdown::default();
    let Some(usage) = context.scan.storage_usage(request.replicas) else { return Ok(reply) };
    let last_day = last_day_start(request.now_unix_nano).start_unix_nano();
    let own = Signal::ALL.map(|signal| (signal, context.tenant.clone()));
    let sampled = (Signal::Traces, context.tenant.sampled());
    // The last day has a sample of its own, so that its precision does not depend on the length of the history.
    for (times, is_of_last_day) in [(last_day..u64::MAX, true), (0..last_day, false)] {
        for (signal, tenant) in own.iter().chain([&sampled]) {
            let scope = ScanScope { tenant: tenant.clone(), ..context.scope(&times) };
            usage.sample(*signal, &scope, context.budget, consumer_hash, &mut |item, bytes| {
                reply.add(item, Size::new(bytes, is_of_last_day), context.budget)
            })?;
        }
    }
    Ok(reply)
}

/// Returns a hash of the service of a span, or of the service and the masked line of a log record.
fn consumer_hash(item: UsageItem<'_>) -> u64 {
    let mut masked = String::new();
    let resource = match item {
        UsageItem::Log(row) => {
            mask(&value_text(&row.record.body), &mut masked);
            &row.stream.resource
        }
        UsageItem::Span(row) => &row.stream.resource,
        UsageItem::Metric(..) | UsageItem::MetricResource(_) => return 0,
    };
    BuildHasherDefault::<DefaultHasher>::default().hash_one((service_name(resource), masked))
}

impl Breakdown {
    fn add(&mut self, item: UsageItem<'_>, size: Size, budget: &ScanBudget) -> Result<(), ScanError> {
        let service = match item {
            UsageItem::Metric(scope, metric) => return self.add_metric(scope, metric, size, budget),
            UsageItem::MetricResource(resource) => (Signal::Metrics, job(resource).unwrap_or_default()),
            UsageItem::Span(row) => (Signal::Traces, service_name(&row.stream.resource).to_owned()),
            UsageItem::Log(row) => {
                let service = service_name(&row.stream.resource).to_owned();
                self.add_line(&service, row, size, budget)?;
                (Signal::Logs, service)
            }
        };
        if !self.services.contains_key(&service) {
            budget.reserve(ENTRY_BYTES + service.1.len())?;
        }
        *self.services.entry(service).or_default() += size;
        Ok(())
    }

    fn add_metric(
        &mut self,
        scope: &Scope,
        metric: &Metric,
        size: Size,
        budget: &ScanBudget,
    ) -> Result<(), ScanError> {
        let (family, names) = series_names(metric).unwrap_or_else(|| (AUXILIARY_NAME.to_owned(), Vec::new()));
        if !self.metrics.contains_key(&family) {
            budget.reserve((1 + names.len()) * (ENTRY_BYTES + family.len()))?;
        }
        let own = self.metrics.entry(family).or_default();
        own.size += size;
        if !scope.name.starts_with("oteld.") {
            own.names.extend(names);
        }
        Ok(())
    }

    fn add_line(
        &mut self,
        service: &str,
        row: &LogRow,
        size: Size,
        budget: &ScanBudget,
    ) -> Result<(), ScanError> {
        let mut key = (service.to_owned(), String::new());
        mask(&value_text(&row.record.body), &mut key.1);
        if let Some(known) = self.lines.get_mut(&key) {
            *known += size;
        } else if self.lines.len() < TEXTS_MAX {
            budget.reserve(ENTRY_BYTES + key.0.len() + key.1.capacity())?;
            self.lines.insert(key, size);
        } else {
            self.unclassified_bytes += size.bytes;
        }
        Ok(())
    }

    /// Clusters the lines into patterns, and finds the metrics that none of `read_keys` matches.
    ///
    /// # Errors
    /// If the query exceeds its memory budget.
    pub fn into_consumers(
        self,
        read_keys: &BTreeSet<String>,
        budget: &ScanBudget,
    ) -> Result<Consumers, QueryError> {
        let mut consumers = Consumers { unclassified_bytes: self.unclassified_bytes, ..Consumers::default() };
        for ((signal, name), size) in self.services {
            let selector = (!name.is_empty()).then(|| service_selector(signal, &name));
            consumers.services.push(Consumer { signal, name, service: None, size, selector });
        }

        let names = self.metrics.values().flat_map(|metric| &metric.names).map(String::as_str).collect();
        let unread;
        (unread, consumers.has_unnamed_reads) = reads::unread(read_keys, names);
        for (family, MetricSize { size, names }) in &self.metrics {
            let selector = metric_selector(names);
            let metric = Consumer {
                signal: Signal::Metrics,
                name: family.clone(),
                service: None,
                size: *size,
                selector,
            };
            if !names.is_empty() && names.iter().all(|name| unread.contains(&**name)) {
                consumers.unread_metrics.push(metric.clone());
            }
            consumers.metrics.push(metric);
        }

        let lines = Vec::from_iter(&self.lines);
        for of_service in lines.chunk_by(|(a, _), (b, _)| a.0 == b.0) {
            let ((service, _), _) = of_service[0];
            let texts = of_service.iter().map(|((_, text), size)| (&**text, *size));
            for (name, size) in cluster(texts, |sum: &mut Size, size| *sum += *size, budget)? {
                let selector = format!("{} |> {}", service_selector(Signal::Logs, service), quoted(&name));
                let selector = (!name.is_empty()).then_some(selector);
                budget.reserve(ENTRY_BYTES + 3 * (service.len() + name.len()))?;
                let service = Some(service.clone());
                consumers.patterns.push(Consumer { signal: Signal::Logs, name, service, size, selector });
            }
        }

        let Consumers { services, metrics, unread_metrics, patterns, .. } = &mut consumers;
        for list in [services, metrics, unread_metrics, patterns] {
            list.sort_by(|a, b| b.size.bytes.total_cmp(&a.size.bytes));
        }
        Ok(consumers)
    }
}

impl Consumers {
    /// Makes the selectors of the first `limit` patterns exclude the other patterns of their service. A variable matches any text,
    /// so `user <_>` alone would also delete the lines of `user <_> closed the account`.
    pub fn separate_patterns(&mut self, limit: usize) {
        let patterns = &mut self.patterns;
        for index in 0..limit.min(patterns.len()) {
            cancellation_point();
            let Consumer { name, service, selector, .. } = &patterns[index];
            let others = patterns.iter().filter(|other| other.service == *service && other.name != *name);
            let included = others.filter(|other| !other.name.is_empty() && may_include(name, &other.name));
            let exclusions =
                included.take(EXCLUSIONS_MAX + 1).map(|other| format!(" !> {}", quoted(&other.name)));
            let exclusions = Vec::from_iter(exclusions);
            let selector = selector.clone().filter(|_| exclusions.len() <= EXCLUSIONS_MAX);
            patterns[index].selector = selector.map(|selector| selector + &exclusions.concat());
        }
    }
}

/// Returns whether the literal parts of `pattern` occur in `other`, in order.
fn may_include(pattern: &str, other: &str) -> bool {
    pattern.split("<_>").try_fold(other, |rest, literal| Some(rest.split_once(literal)?.1)).is_some()
}

/// Returns the selector of all series names of a metric. A deletion that matches only some of them is refused.
fn metric_selector(names: &BTreeSet<String>) -> Option<String> {
    if names.len() <= 1 {
        return names.first().map(|name| format!("{{__name__={}}}", quoted(name)));
    }
    let alternatives = Vec::from_iter(names.iter().map(|name| escape(name)));
    Some(format!("{{__name__=~{}}}", quoted(&alternatives.join("|"))))
}

fn service_selector(signal: Signal, name: &str) -> String {
    match signal {
        Signal::Metrics => format!("{{job={}}}", quoted(name)),
        Signal::Logs => format!("{{service_name={}}}", quoted(name)),
        Signal::Traces => format!("{{ resource.service.name = {} }}", quoted(name)),
    }
}
