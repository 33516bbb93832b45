//! Tests the trace endpoints of the Jaeger, Tempo and oteld APIs against in-memory rows.

mod api;
mod incidents;
mod jaeger;
mod jaeger_v3;
mod shop;
mod tempo;
mod tempo_metrics;
