// Command sampler serves requests under Jaeger's remote sampler, and exports the sampled spans.
//
//	sampler URL REQUESTS
//
// It waits for a policy that samples GET /ready, and then sends REQUESTS requests to each of three other routes.
package main

import (
	"context"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/contrib/samplers/jaegerremote"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
)

func main() {
	url := os.Args[1]
	requests, err := strconv.Atoi(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	exporter, err := otlptracehttp.New(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	batcher := sdktrace.WithBatcher(exporter, sdktrace.WithBlocking())

	sampler := jaegerremote.New("shop", jaegerremote.WithSamplingServerURL(url))
	provider := sdktrace.NewTracerProvider(sdktrace.WithSampler(sdktrace.ParentBased(sampler)), batcher)
	otel.SetTracerProvider(provider)

	sampled := false
	handler := http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		sampled = trace.SpanContextFromContext(request.Context()).IsSampled()
	})
	mux := http.NewServeMux()
	for _, route := range []string{"GET /ready", "GET /health", "GET /pay", "GET /cart"} {
		mux.Handle(route, otelhttp.NewHandler(handler, route))
	}
	get := func(path string) { mux.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", path, nil)) }

	// The initial probability is 0.001, so ten in a row mean that the policy has arrived.
	for streak := 0; streak < 10; streak++ {
		if get("/ready"); !sampled {
			streak = -1
			time.Sleep(100 * time.Millisecond)
		}
	}
	for range requests {
		get("/health")
		get("/pay")
		get("/cart")
	}
	if err := provider.Shutdown(context.Background()); err != nil {
		log.Fatal(err)
	}
}
