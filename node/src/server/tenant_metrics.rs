//! The usage and limits of each tenant on a front.

use oteld_api::admin::access::{DiscardCount, TenantUsage};
use oteld_columnar::model::{Signal, Tenant};

use crate::peers::own_status::Explosion;
use crate::quota::{DefaultLimit, DiscardReason, Tenants};
use crate::telemetry::metrics::Metric;

pub(super) fn append(tenants: &Tenants, metrics: &mut Vec<Metric>) {
    let mut by_tenant = tenants.usage();
    // The exporter registers only the metrics that exist at startup.
    by_tenant.entry(Tenant::default().0.to_string()).or_default();
    for (tenant, usage) in by_tenant {
        let limits = tenants.quota(&tenant).named().map(|(name, limit)| {
            Metric::gauge(
                "oteld.tenant.limit",
                "",
                "The tenant's limits; 0 if none is set.",
                limit.unwrap_or(0),
            )
            .with("limit", name)
        });
        metrics
            .extend(of_usage(usage).into_iter().chain(limits).map(|metric| metric.with("tenant", &tenant)));
    }
    let mut discards = tenants.discards();
    let signal = Signal::Metrics.name();
    let of_default = discards.entry(Tenant::default().0.to_string()).or_default();
    // These two exist from the start too, because alerts and dashboards select them.
    for reason in [DiscardReason::RateLimit, DiscardReason::SeriesLimit].map(DiscardReason::name) {
        if !of_default.iter().any(|count| count.signal == signal && count.reason == reason) {
            of_default.push(DiscardCount {
                signal: signal.into(),
                reason: reason.into(),
                ..Default::default()
            });
        }
    }
    for (tenant, counts) in discards {
        metrics.extend(counts.iter().flat_map(|count| of_discards(&tenant, count)));
    }
    metrics.extend(tenants.default_limits().into_iter().flat_map(of_default_limit));
    let help = "1 while the new series or resources of a sender are rejected.";
    let explosion = |value| Metric::gauge("oteld.tenant.explosion", "", help, value);
    metrics.push(explosion(0).with("tenant", &*Tenant::default().0));
    for Explosion { tenant, signal, kind, service, metric, label } in tenants.explosions() {
        let mut gauge = explosion(1).with("tenant", tenant).with("signal", signal).with("kind", kind);
        // Scrapers often add the label `service` themselves.
        let names = [("sender", service), ("metric", metric), ("label", label)];
        gauge.labels.extend(names.into_iter().filter_map(|(key, name)| Some((key, name?))));
        metrics.push(gauge);
    }
}

fn of_default_limit(DefaultLimit { kind, active, limit }: DefaultLimit) -> [Metric; 2] {
    [
        Metric::gauge(
            "oteld.cardinality.active",
            "",
            "Series or resources that count towards the default limit.",
            active,
        ),
        Metric::gauge(
            "oteld.cardinality.limit",
            "",
            "The default limit on active series or resources.",
            limit,
        ),
    ]
    .map(|metric| metric.with("kind", kind))
}

fn of_discards(tenant: &str, count: &DiscardCount) -> [Metric; 2] {
    let requests = "Write requests that were rejected or deduplicated, entirely or in part.";
    let items = "Items that were rejected or deduplicated individually.";
    [
        Metric::counter("oteld.tenant.discarded_requests", "", requests, count.requests),
        Metric::counter("oteld.tenant.discarded_items", "", items, count.items),
    ]
    .map(|metric| metric.with("tenant", tenant).with("signal", &count.signal).with("reason", &count.reason))
}

fn of_usage(usage: TenantUsage) -> Vec<Metric> {
    let counter = |name, help, value| Metric::counter(name, "", help, value);
    let gauge = |name, help, value| Metric::gauge(name, "", help, value);
    let query_time = Metric::counter("oteld.tenant.query_time", "s", "Duration of completed queries.", 0);
    vec![
        counter("oteld.tenant.received_items", "Items of admitted requests.", usage.received_items),
        Metric::counter("oteld.tenant.received", "By", "Uncompressed bytes admitted.", usage.received_bytes),
        counter("oteld.tenant.delayed_writes", "Writes delayed by a rate limit.", usage.delayed_writes),
        gauge("oteld.tenant.active_series", "Active series; 0 if they are unlimited.", usage.active_series),
        counter("oteld.tenant.queries", "Queries started.", usage.queries),
        Metric { value: usage.query_microseconds as f64 / 1e6, ..query_time },
        counter("oteld.tenant.refused_queries", "Queries refused by the queue.", usage.refused_queries),
        gauge("oteld.tenant.running_queries", "Queries that hold a permit.", usage.running_queries),
        gauge("oteld.tenant.queued_queries", "Queries that wait for a permit.", usage.queued_queries),
        gauge("oteld.tenant.noisy", "1 while the tenant is paced to protect others.", usage.is_noisy.into()),
    ]
}
