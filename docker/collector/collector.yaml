# An OpenTelemetry Collector that forwards OTLP and log files to oteld, and queues them on disk during outages.
extensions:
  file_storage:
    directory: ${env:STATE_DIR:-/var/lib/otelcol}
    create_directory: true

receivers:
  otlp:
    protocols:
      grpc:
        endpoint: ${env:RECEIVE_GRPC:-127.0.0.1:4317}
      http:
        endpoint: ${env:RECEIVE_HTTP:-127.0.0.1:4318}
  file_log:
    include: ["${env:LOG_DIR:-/var/log/apps}/*.log"]
    start_at: beginning
    storage: file_storage # continue at the same offset after a restart
    operators: # the lines of cart.log belong to the service cart
      - type: add
        field: resource["service.name"]
        value: EXPR(trimSuffix(attributes["log.file.name"], ".log"))

exporters:
  otlp_http/oteld:
    endpoint: ${env:EXPORT_ENDPOINT}
    tls:
      ca_file: ${env:EXPORT_CA_FILE:-}
    headers:
      Authorization: Bearer ${env:EXPORT_TOKEN:-}
    sending_queue:
      storage: file_storage # the queue survives a restart
      block_on_overflow: true # a full queue makes the receivers wait
      queue_size: 100000 # requests
      batch: { sizer: bytes, min_size: 0, max_size: 4000000 } # split large requests, but merge none
    retry_on_failure:
      max_elapsed_time: 0s # never give up

service:
  extensions: [file_storage]
  pipelines:
    traces: { receivers: [otlp], exporters: [otlp_http/oteld] }
    metrics: { receivers: [otlp], exporters: [otlp_http/oteld] }
    logs: { receivers: [otlp, file_log], exporters: [otlp_http/oteld] }
