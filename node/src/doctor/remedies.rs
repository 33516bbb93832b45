//! The setting that fixes each fault of a sender, by SDK. An unknown SDK is an empty string.

use oteld_query::analysis::doctor::Fault;

/// Returns the remedy for a fault in the telemetry of `sdk`.
pub(super) fn of_fault(fault: Fault, sdk: &str) -> &'static str {
    match (fault, sdk) {
        (Fault::CollidingWriters, "collector" | "flink" | "") => {
            "Give each process its own `service.instance.id`, or each host its `host.name`. In the Collector, use the \
             `resource` processor, or the `system` detector of the resource detection processor."
        }
        (Fault::CollidingWriters, "webjs") => {
            "Add `'service.instance.id': crypto.randomUUID()` to the resource of the `MeterProvider`."
        }
        (Fault::CollidingWriters, "envoy") => {
            "Add `envoy.tracers.opentelemetry.resource_detectors.environment` to `resource_detectors` of the stats sink. \
             Then set `OTEL_RESOURCE_ATTRIBUTES=service.instance.id=ID` with another ID for each process."
        }
        (Fault::CollidingWriters, _) => {
            "Set `OTEL_RESOURCE_ATTRIBUTES=service.instance.id=ID` with another ID for each process, such as the name of \
             its pod."
        }

        (Fault::MissingServiceName, "loki") => "Add the label `service_name` to the stream.",
        (Fault::MissingServiceName, "collector" | "") => {
            "Set the resource attribute `service.name`. In the Collector, use the `resource` processor, or \
             `resource: {service.name: NAME}` in the receiver of files or syslog."
        }
        (Fault::MissingServiceName, "webjs") => {
            "Pass `resource: resourceFromAttributes({'service.name': NAME})` to each provider."
        }
        (Fault::MissingServiceName, "nodejs") => {
            "Set `OTEL_SERVICE_NAME` if you use `NodeSDK`. Otherwise, pass \
             `resource: resourceFromAttributes({'service.name': NAME})` to each provider."
        }
        (Fault::MissingServiceName, "envoy") => {
            "Set `service_name` in the tracer, and add `service.name` to `resource_attributes` of the access log. For \
             metrics, add `envoy.tracers.opentelemetry.resource_detectors.environment` to `resource_detectors` of the \
             stats sink, and set `OTEL_RESOURCE_ATTRIBUTES=service.name=NAME`."
        }
        (Fault::MissingServiceName, "flink") => {
            "Set the option `service.name` of each reporter, such as `metrics.reporter.otel.service.name`."
        }
        (Fault::MissingServiceName, "java") => "Set `OTEL_SERVICE_NAME`, or `-Dotel.service.name`.",
        (Fault::MissingServiceName, _) => "Set `OTEL_SERVICE_NAME`.",

        (Fault::ClockSkew, "webjs") => {
            "Browsers use the clock of the user's device, which you cannot set. Rely only on the durations of their spans."
        }
        (Fault::ClockSkew, "loki" | "collector") => {
            "Check the time zone with which the sender parses timestamps (`location` in the Collector's `timestamp` \
             operator), and synchronize the host's clock: `timedatectl set-ntp true`."
        }
        (Fault::ClockSkew, _) => {
            "Synchronize the clocks of the hosts of this service and of its callers: `timedatectl set-ntp true`."
        }

        (Fault::IdsInSpanNames, "go") => {
            "Name spans after the route, such as `GET /users/{id}`, and put the id into an attribute. With otelhttp, \
             return the route instead of the path from `otelhttp.WithSpanNameFormatter`."
        }
        (Fault::IdsInSpanNames, _) => {
            "Name spans after the route, such as `GET /users/{id}`, and put the id into an attribute. If you cannot \
             change the code, use `name.to_attributes.rules` of the Collector's `span` processor."
        }

        (Fault::DroppedSpanAttributes, "webjs") => {
            "Raise `spanLimits.attributeCountLimit` of the tracer provider."
        }
        (Fault::DroppedSpanAttributes, _) => {
            "Raise `OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT`, which is 128 by default."
        }
        (Fault::DroppedSpanEvents, "webjs") => "Raise `spanLimits.eventCountLimit` of the tracer provider.",
        (Fault::DroppedSpanEvents, _) => "Raise `OTEL_SPAN_EVENT_COUNT_LIMIT`, which is 128 by default.",
        (Fault::DroppedSpanLinks, "webjs") => "Raise `spanLimits.linkCountLimit` of the tracer provider.",
        (Fault::DroppedSpanLinks, _) => "Raise `OTEL_SPAN_LINK_COUNT_LIMIT`, which is 128 by default.",
        (Fault::DroppedLogAttributes, "webjs") => {
            "Raise `logRecordLimits.attributeCountLimit` of the logger provider."
        }
        (Fault::DroppedLogAttributes, "java" | "python") => {
            "Raise `OTEL_ATTRIBUTE_COUNT_LIMIT`, which is 128 by default."
        }
        (Fault::DroppedLogAttributes, _) => {
            "Raise `OTEL_LOGRECORD_ATTRIBUTE_COUNT_LIMIT`, which is 128 by default."
        }

        (Fault::CollidingMetricNames, "envoy") => {
            "Exclude one of the metrics with `stats_config.stats_matcher`, or rename it with the Collector's `transform` \
             processor. Until then, select one by a label that the other lacks."
        }
        (Fault::CollidingMetricNames, _) => {
            "Rename or drop one of the metrics, in a view of the SDK or with the Collector's `transform` processor."
        }

        (Fault::IdsInMetricAttributes, "micrometer") => "Drop the tag with `MeterFilter.ignoreTags`.",
        (Fault::IdsInMetricAttributes, "python") => {
            "Record ids on spans or log records instead. If a library adds them, pass the `MeterProvider` a `View` whose \
             `attribute_keys` omit the attribute."
        }
        (Fault::IdsInMetricAttributes, _) => {
            "Record ids on spans or log records instead. If a library adds them, drop the attribute in a view of the SDK, \
             or with `aggregate_on_attributes` of the Collector's `transform` processor."
        }

        (Fault::CoarseBuckets, "go" | "java" | "python") => {
            "Give the histogram bounds for seconds in a view, such as 0.005 to 10. Or set \
             `OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION=base2_exponential_bucket_histogram`, which \
             replaces the `_bucket` series of all histograms by native histograms."
        }
        (Fault::CoarseBuckets, _) => "Give the histogram bounds for seconds in a view, such as 0.005 to 10.",
    }
}

/// The program that formed a request, whichever SDK is behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastHop {
    Collector,
    /// An exporter of an OpenTelemetry SDK.
    Sdk,
    Other,
}

impl LastHop {
    /// Recognizes the program in a text with its `User-Agent`.
    pub(super) fn of(client: &str) -> Self {
        match client.to_lowercase() {
            text if text.contains("collector") || text.contains("otelcol") => LastHop::Collector,
            text if text.contains("otel") && text.contains("otlp") => LastHop::Sdk,
            _ => LastHop::Other,
        }
    }
}

/// Returns the remedy for the writes of `signal` that fronts discarded for `reason`; `None` if the sender has no fault.
pub(super) fn of_rejection(reason: &str, signal: &str, last_hop: LastHop) -> Option<&'static str> {
    Some(match (reason, signal, last_hop) {
        ("duplicate" | "unavailable", ..) => return None,
        ("too_large", _, LastHop::Collector) => {
            "Limit the size of batches: `sending_queue: {batch: {sizer: bytes, min_size: 0, max_size: 4000000}}` in the \
             exporter."
        }
        ("too_large", "traces", LastHop::Sdk) => {
            "Lower `OTEL_BSP_MAX_EXPORT_BATCH_SIZE`, or raise `ingest.request_bytes_max`."
        }
        ("too_large", "logs", LastHop::Sdk) => {
            "Lower `OTEL_BLRP_MAX_EXPORT_BATCH_SIZE`, or raise `ingest.request_bytes_max`."
        }
        ("too_large", ..) => "Send smaller batches, or raise `ingest.request_bytes_max`.",
        ("unsupported_format", _, LastHop::Collector) => {
            "Set `compression: gzip` or `compression: zstd` in the exporter."
        }
        ("unsupported_format", _, LastHop::Other) => {
            "Use a content type and a compression that the error names."
        }
        ("unsupported_format", _, LastHop::Sdk) => {
            "Set `OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf` and `OTEL_EXPORTER_OTLP_COMPRESSION=gzip`."
        }
        ("incomplete", _, LastHop::Collector) => "Check the network, and raise `timeout` in the exporter.",
        ("incomplete", _, LastHop::Other) => "Check the network, and raise the sender's timeout.",
        ("incomplete", _, LastHop::Sdk) => "Check the network, and raise `OTEL_EXPORTER_OTLP_TIMEOUT`.",
        ("conflict", ..) => "Send a new `Idempotency-Key` with each distinct request.",
        ("overloaded", ..) => {
            "Add fronts, or raise `ingest.memory_bytes_max`. Data is lost only if the sender stops retrying."
        }
        ("rate_limit", ..) => {
            "Send less, or raise the tenant's limit with `otelctl tenant set`. Data is lost only if the sender stops \
             retrying."
        }
        ("series_limit", ..) => {
            "Drop the label with too many values in a view; the error or `otelctl cardinality` names it. If the series are \
             needed, add memory, or raise the limit with `otelctl tenant set --active-series`."
        }
        ("resource_limit", ..) => {
            "A resource describes a process, so move the attribute with too many values to the spans or log records. If the \
             resources are needed, add memory, or raise the limit with `otelctl tenant set --active-series`."
        }
        ("out_of_range", ..) => {
            "Send timestamps in nanoseconds, and synchronize the host's clock: `timedatectl set-ntp true`. To accept old \
             data, raise `ingest.age_max`."
        }
        ("deleted", ..) => {
            "Stop sending the rows that were deleted. To store them again, lift the deletion with `otelctl delete lift`."
        }
        ("expired", ..) => "Check the host's clock, or keep data longer with `otelctl retention set`.",
        _ => {
            "Correct the field that the error names. Check that the path and the content type match the protocol."
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_names_the_settings_that_a_program_reads() {
        for (fault, sdk, part) in [
            (Fault::MissingServiceName, "envoy", "`resource_attributes`"),
            (Fault::MissingServiceName, "envoy", "`resource_detectors`"),
            (Fault::CollidingWriters, "envoy", "`resource_detectors`"),
            (Fault::MissingServiceName, "flink", "reporter.otel.service.name"),
            (Fault::CollidingWriters, "flink", "Collector"),
        ] {
            let remedy = of_fault(fault, sdk);
            assert!(remedy.contains(part) && !remedy.contains("OTEL_SERVICE_NAME"), "{sdk}: {remedy}");
        }
    }

    #[test]
    fn remedy_has_only_the_settings_of_the_last_hop() {
        for (user_agent, part) in [
            ("OpenTelemetry Collector Contrib/0.165.0 (linux/amd64)", "`compression: gzip`"),
            ("otelcol-contrib/0.165.0", "`compression: gzip`"),
            ("OTel-OTLP-Exporter-Python/1.46.2", "OTEL_EXPORTER_OTLP_COMPRESSION"),
            ("OTel Go OTLP over HTTP/protobuf logs exporter/0.14.0", "OTEL_EXPORTER_OTLP_COMPRESSION"),
            ("Prometheus/3.5.3", "that the error names"),
        ] {
            let remedy = of_rejection("unsupported_format", "metrics", LastHop::of(user_agent)).unwrap();
            assert!(remedy.contains(part), "{user_agent}: {remedy}");
        }
    }
}
