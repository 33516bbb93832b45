#!/usr/bin/env node
// Starts traces with OpenTelemetry's Jaeger remote sampler, once it has fetched a strategy, and exports the sampled ones.
//
//     sampler.js http://host:port TENANT SERVICE COUNT OPERATION...
//
// Each trace has a root span named after the operation, and a child.
'use strict';

const { setTimeout } = require('node:timers/promises');
const { ROOT_CONTEXT, trace } = require('@opentelemetry/api');
const { OTLPTraceExporter } = require('@opentelemetry/exporter-trace-otlp-proto');
const { resourceFromAttributes } = require('@opentelemetry/resources');
const { JaegerRemoteSampler } = require('@opentelemetry/sampler-jaeger-remote');
const { AlwaysOffSampler, BatchSpanProcessor, ParentBasedSampler, TracerProvider } = require('@opentelemetry/sdk-trace');

const [url, tenant, serviceName, count, ...operations] = process.argv.slice(2);

async function main() {
  const endpoint = `${url}/tenants/${tenant}`;
  const root = new JaegerRemoteSampler({ endpoint, serviceName, poolingInterval: 100, initialSampler: new AlwaysOffSampler() });
  const exporter = new OTLPTraceExporter({ url: `${url}/v1/traces`, headers: { 'X-Scope-OrgID': tenant } });
  const provider = new TracerProvider({
    resource: resourceFromAttributes({ 'service.name': serviceName }),
    sampler: new ParentBasedSampler({ root }),
    spanProcessors: [new BatchSpanProcessor({ exporter })],
  });
  const tracer = provider.getTracer('sampler');
  while (!tracer.startSpan('never ended').isRecording()) await setTimeout(20);
  for (const operation of operations) {
    for (let n = 0; n < Number(count); n += 1) {
      const span = tracer.startSpan(operation);
      tracer.startSpan('child', {}, trace.setSpan(ROOT_CONTEXT, span)).end();
      span.end();
    }
    await provider.forceFlush();
  }
  // The sampler's timer cannot be stopped.
  process.exit(0);
}

main();
