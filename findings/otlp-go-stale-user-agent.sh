#!/usr/bin/env bash
# Go's OTLP/HTTP exporters of metrics and logs state an older version in their User-Agent, so a server's logs name a
# release that the sender does not use.
#
# otlptracehttp 1.48.0, otlpmetrichttp 1.48.0 and otlploghttp 0.24.0, which were released together.
#
# Output seen:
#   /v1/traces: OTel OTLP Exporter Go/1.48.0
#   /v1/metrics: OTel Go OTLP over HTTP/protobuf metrics exporter/1.43.0
#   /v1/logs: OTel Go OTLP over HTTP/protobuf logs exporter/0.14.0
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"

	"go.opentelemetry.io/otel/exporters/otlp/otlplog/otlploghttp"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetrichttp"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/log"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/resource"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
)

func main() {
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		fmt.Printf("%s: %s\n", request.URL.Path, request.UserAgent())
	}))
	os.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", server.URL)
	ctx := context.Background()
	traces, _ := otlptracehttp.New(ctx)
	traces.ExportSpans(ctx, tracetest.SpanStubs{{Name: "checkout"}}.Snapshots())
	metrics, _ := otlpmetrichttp.New(ctx)
	metrics.Export(ctx, &metricdata.ResourceMetrics{Resource: resource.Empty()})
	logs, _ := otlploghttp.New(ctx)
	logs.Export(ctx, make([]log.Record, 1))
}
GO
otlp=go.opentelemetry.io/otel/exporters/otlp
{
  go mod init finding
  go get $otlp/otlptrace/otlptracehttp@v1.48.0 $otlp/otlpmetric/otlpmetrichttp@v1.48.0 $otlp/otlplog/otlploghttp@v0.24.0
  go mod tidy
} 2>install.log || { cat install.log; exit 1; }
CGO_ENABLED=0 go run . | tee output
[ "$(sed 's|.*/||' output | xargs)" = "1.48.0 1.43.0 0.14.0" ]
