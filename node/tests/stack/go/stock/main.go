// Command stock serves GET /stock/{order} on the address in its argument, until SIGTERM.
// Each request produces one span, one log record and one increment of a counter.
package main

import (
	"context"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel"
)

func main() {
	logger, shutdown, err := startTelemetry(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	reservations, err := otel.Meter("stock").Int64Counter("stock.reservations")
	if err != nil {
		log.Fatal(err)
	}
	reserve := func(_ http.ResponseWriter, request *http.Request) {
		reservations.Add(request.Context(), 1)
		logger.InfoContext(request.Context(), "item reserved", "order", request.PathValue("order"))
	}
	mux := http.NewServeMux()
	mux.Handle("GET /stock/{order}", otelhttp.NewHandler(http.HandlerFunc(reserve), "stock"))

	stopped, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	go func() { log.Fatal(http.ListenAndServe(os.Args[1], mux)) }()
	<-stopped.Done()
	if err := shutdown(); err != nil {
		log.Fatal(err)
	}
}
