//! Enforces the conventions of the repository: `cargo test -p tidy`. Reads the sources, and builds none of the crates.
#![cfg(test)]
#![allow(clippy::disallowed_methods, reason = "reads the source tree, not telemetry")]

mod tree;
mod layering;
mod style;
mod references;
mod length;

fn fail_with(rule: &str, findings: &[String]) {
    assert!(findings.is_empty(), "{rule}:\n  {}", findings.join("\n  "));
}
