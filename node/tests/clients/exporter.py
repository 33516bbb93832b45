#!/usr/bin/env python3
"""Emits logs, spans and a counter with the default OpenTelemetry Python SDK until stdin closes.

Prints one line per export: {"signal": "logs", "ok": true, "items": ["python-http 7", …]}. For metrics, an item
is a point's timestamp in milliseconds.
"""

import argparse
import json
import logging
import select
import sys
import threading

from opentelemetry.logs import SeverityNumber
from opentelemetry.exporter.otlp.proto.grpc.log_exporter import OTLPLogExporter as GrpcLogs
from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import OTLPMetricExporter as GrpcMetrics
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter as GrpcSpans
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter as HttpLogs
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter as HttpMetrics
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter as HttpSpans
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

PAUSE_SECONDS = 0.05


class Told:
    """Wraps an exporter and prints the outcome of each export."""

    printing = threading.Lock()

    def __init__(self, signal, exporter, items):
        self._signal, self._exporter, self._items = signal, exporter, items

    def __getattr__(self, name):
        return getattr(self._exporter, name)

    def export(self, batch, *args, **kwargs):
        items = self._items(batch)
        result = self._exporter.export(batch, *args, **kwargs)
        with self.printing:
            print(json.dumps({"signal": self._signal, "ok": result.name == "SUCCESS", "items": items}), flush=True)
        return result


def point_times(data):
    metrics = (m for resource in data.resource_metrics for scope in resource.scope_metrics for m in scope.metrics)
    return [point.time_unix_nano // 1_000_000 for metric in metrics for point in metric.data.data_points]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--name", required=True, help="service.name, also the prefix of every item")
    to = parser.add_mutually_exclusive_group(required=True)
    to.add_argument("--grpc", help="OTLP/gRPC endpoint, http[s]://host:port")
    to.add_argument("--http", help="OTLP/HTTP endpoint, http[s]://host:port")
    options = parser.parse_args()
    # Export failures are expected, so silence the SDK's logs.
    logging.disable(logging.CRITICAL)
    if options.grpc:
        exporters = [kind(endpoint=options.grpc) for kind in (GrpcLogs, GrpcSpans, GrpcMetrics)]
    else:
        kinds = [(HttpLogs, "logs"), (HttpSpans, "traces"), (HttpMetrics, "metrics")]
        exporters = [kind(endpoint=f"{options.http}/v1/{path}") for kind, path in kinds]
    logs = Told("logs", exporters[0], lambda batch: [record.log_record.body for record in batch])
    spans = Told("traces", exporters[1], lambda batch: [span.name for span in batch])
    metrics = Told("metrics", exporters[2], point_times)

    resource = Resource.create({"service.name": options.name})
    log_provider, trace_provider = LoggerProvider(resource=resource), TracerProvider(resource=resource)
    log_provider.add_log_record_processor(BatchLogRecordProcessor(logs))
    trace_provider.add_span_processor(BatchSpanProcessor(spans))
    # The default interval of one minute would produce too few points.
    reader = PeriodicExportingMetricReader(metrics, export_interval_millis=1000)
    metric_provider = MeterProvider(resource=resource, metric_readers=[reader])
    logger, tracer = log_provider.get_logger("exporter"), trace_provider.get_tracer("exporter")
    counter = metric_provider.get_meter("exporter").create_counter("items")

    number = 0
    while not select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
        name = f"{options.name} {number}"
        logger.emit(body=name, severity_number=SeverityNumber.INFO)
        tracer.start_span(name).end()
        counter.add(1)
        number += 1
    for provider in (log_provider, trace_provider, metric_provider):
        provider.shutdown()


if __name__ == "__main__":
    main()
