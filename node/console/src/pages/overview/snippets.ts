// Commands and configurations that send telemetry to oteld.

export const SENDERS = { curl: "curl", sdk: "SDKs", collector: "Collector", prometheus: "Prometheus" };

const LOG_RECORD = `{"resourceLogs":[{
  "resource":{"attributes":[{"key":"service.name","value":{"stringValue":"my-service"}}]},
  "scopeLogs":[{"logRecords":[{"severityText":"INFO","body":{"stringValue":"hello from curl"}}]}]}]}`;

/** `otlp` is the address of OTLP/HTTP, without a path. */
export function snippets(otlp: string, tenant: string, needsToken: boolean): Record<keyof typeof SENDERS, string> {
  // The tenant comes from the URL, and the snippet goes into a shell.
  const safeTenant = /^[\w.-]*$/.test(tenant) ? tenant : "TENANT";
  const headers: [name: string, value: string][] = [];
  if (needsToken) headers.push(["Authorization", "Bearer WRITE_TOKEN"]);
  if (tenant) headers.push(["X-Scope-OrgID", safeTenant]);

  return {
    curl: lines(
      `curl ${otlp}/v1/logs -H 'Content-Type: application/json' \\`,
      ...headers.map(([name, value]) => `  -H '${name}: ${value}' \\`),
      `  -d '${LOG_RECORD}'`,
    ),
    sdk: lines(
      "export OTEL_SERVICE_NAME=my-service",
      "export OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf",
      `export OTEL_EXPORTER_OTLP_ENDPOINT=${otlp}`,
      headers.length > 0 &&
        `export OTEL_EXPORTER_OTLP_HEADERS=${encodeURI(headers.map((pair) => pair.join("=")).join())}`,
    ),
    // A test compares this with docker/collector/collector.yaml.
    collector: lines(
      "# Add file_storage to service.extensions, and otlp_http/oteld to the exporters of each pipeline.",
      "extensions:",
      "  file_storage:",
      "    directory: /var/lib/otelcol",
      "    create_directory: true",
      "exporters:",
      "  otlp_http/oteld:",
      `    endpoint: ${otlp}`,
      otlp.startsWith("https:") && "    tls:\n      ca_file: ca.crt",
      headers.length > 0 && "    headers:",
      ...headers.map(([name, value]) => `      ${name}: "${value}"`),
      "    sending_queue:",
      "      storage: file_storage # the queue survives a restart",
      "      block_on_overflow: true # a full queue makes the receivers wait",
      "      queue_size: 100000 # requests",
      "      batch: { sizer: bytes, min_size: 0, max_size: 4000000 } # split large requests, but merge none",
      "    retry_on_failure:",
      "      max_elapsed_time: 0s # never give up",
    ),
    prometheus: lines(
      "remote_write:",
      `  - url: ${otlp}/api/v1/write`,
      needsToken && "    authorization: { credentials: WRITE_TOKEN }",
      tenant && `    headers: { X-Scope-OrgID: "${safeTenant}" }`,
    ),
  };
}

function lines(...texts: (string | false)[]): string {
  return texts.filter(Boolean).join("\n");
}
