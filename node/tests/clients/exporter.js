#!/usr/bin/env node
// Emits logs, spans and a counter with the default OpenTelemetry JavaScript SDK until stdin closes.
//
//     exporter.js NAME http|proto|grpc http[s]://host:port
//
// Prints each export's outcome in the format of exporter.py. Starts by logging one line twenty times, one record per
// request: JavaScript's clock has millisecond resolution, so these requests are byte-identical.
'use strict';

const { SeverityNumber } = require('@opentelemetry/api');
const { resourceFromAttributes } = require('@opentelemetry/resources');
const { BatchLogRecordProcessor, LoggerProvider, SimpleLogRecordProcessor } = require('@opentelemetry/sdk-logs');
const { MeterProvider, PeriodicExportingMetricReader } = require('@opentelemetry/sdk-metrics');
const { BatchSpanProcessor, TracerProvider } = require('@opentelemetry/sdk-trace');

const PAUSE_MS = 50;
const EQUAL_LINES = 20;

const [name, protocol, endpoint] = process.argv.slice(2);

/** Creates an SDK exporter that prints the outcome of each export. */
function told(signal, kind, items) {
  const exporters = require(`@opentelemetry/exporter-${signal === 'traces' ? 'trace' : signal}-otlp-${protocol}`);
  const exporter = new exporters[kind]({ url: protocol === 'grpc' ? endpoint : `${endpoint}/v1/${signal}` });
  const send = exporter.export.bind(exporter);
  exporter.export = (batch, done) => {
    const sent = items(batch);
    send(batch, (result) => {
      console.log(JSON.stringify({ signal, ok: result.code === 0, items: sent }));
      done(result);
    });
  };
  return exporter;
}

const bodies = (batch) => batch.map((record) => record.body);
const milliseconds = ([seconds, nanos]) => seconds * 1000 + Math.floor(nanos / 1e6);
const pointTimes = (data) =>
  data.scopeMetrics
    .flatMap((scope) => scope.metrics)
    .flatMap((metric) => metric.dataPoints)
    .map((point) => milliseconds(point.endTime));

async function main() {
  const resource = resourceFromAttributes({ 'service.name': name });
  const once = new SimpleLogRecordProcessor({ exporter: told('logs', 'OTLPLogExporter', bodies) });
  const single = new LoggerProvider({ resource, processors: [once] });
  for (let n = 0; n < EQUAL_LINES; n += 1) {
    single.getLogger('exporter').emit({ severityNumber: SeverityNumber.INFO, body: `${name} again` });
  }
  await Promise.allSettled([single.forceFlush()]);

  const logs = new LoggerProvider({
    resource,
    processors: [new BatchLogRecordProcessor({ exporter: told('logs', 'OTLPLogExporter', bodies) })],
  });
  const exporter = told('traces', 'OTLPTraceExporter', (batch) => batch.map((span) => span.name));
  const traces = new TracerProvider({ resource, spanProcessors: [new BatchSpanProcessor({ exporter })] });
  const reader = new PeriodicExportingMetricReader({
    exporter: told('metrics', 'OTLPMetricExporter', pointTimes),
    // The default interval of one minute would produce too few points.
    exportIntervalMillis: 1000,
    exportTimeoutMillis: 1000,
  });
  const metrics = new MeterProvider({ resource, readers: [reader] });
  const counter = metrics.getMeter('exporter').createCounter('items');

  let number = 0;
  const timer = setInterval(() => {
    const item = `${name} ${number}`;
    logs.getLogger('exporter').emit({ severityNumber: SeverityNumber.INFO, body: item });
    traces.getTracer('exporter').startSpan(item).end();
    counter.add(1);
    number += 1;
  }, PAUSE_MS);
  process.stdin.resume();
  process.stdin.on('end', async () => {
    clearInterval(timer);
    // Ignore rejected promises: failed exports have already been printed.
    await Promise.allSettled([logs.shutdown(), traces.shutdown(), metrics.shutdown()]);
  });
}

main();
