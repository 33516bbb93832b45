//! Tests the trace endpoints of the Jaeger, Tempo and oteld APIs against in-memory rows.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod api;
mod jaeger;
mod jaeger_v3;
mod shop;
mod tempo;
mod tempo_metrics;
