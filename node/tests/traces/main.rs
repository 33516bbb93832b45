//! Tests the Jaeger and Tempo API routers against in-memory rows.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod jaeger;
mod shop;
mod tempo;
