//! Tests the checkers on histories from a correct model, with and without injected violations.
#![allow(clippy::unwrap_used, reason = "a test that fails says where")]

mod model;
mod clean;
mod lost;
mod counted;
mod nodes;
mod proven;
mod speed;
