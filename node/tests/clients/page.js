// Exports a log record and a span with the OpenTelemetry JavaScript SDK to the endpoint in the `oteld` URL parameter,
// then reports the export results to the page's origin.
import { SeverityNumber } from '@opentelemetry/api';
import { OTLPLogExporter } from '@opentelemetry/exporter-logs-otlp-http';
import { OTLPTraceExporter } from '@opentelemetry/exporter-trace-otlp-http';
import { resourceFromAttributes } from '@opentelemetry/resources';
import { LoggerProvider, SimpleLogRecordProcessor } from '@opentelemetry/sdk-logs';
import { SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace';

const address = new URLSearchParams(location.search).get('oteld');
const name = new URLSearchParams(location.search).get('name');
const told = {};

/** Wraps an exporter to record its result. */
function watched(signal, exporter) {
  const send = exporter.export.bind(exporter);
  exporter.export = (batch, done) => {
    send(batch, (result) => {
      told[signal] = result.code === 0;
      done(result);
      if (Object.keys(told).length === 2) {
        fetch(`/told?${new URLSearchParams(told)}`);
      }
    });
  };
  return exporter;
}

const resource = resourceFromAttributes({ 'service.name': name });
const logs = watched('logs', new OTLPLogExporter({ url: `${address}/v1/logs` }));
const spans = watched('traces', new OTLPTraceExporter({ url: `${address}/v1/traces` }));
new LoggerProvider({ resource, processors: [new SimpleLogRecordProcessor({ exporter: logs })] })
  .getLogger('page')
  .emit({ severityNumber: SeverityNumber.INFO, body: name });
new TracerProvider({ resource, spanProcessors: [new SimpleSpanProcessor({ exporter: spans })] })
  .getTracer('page')
  .startSpan(name)
  .end();
