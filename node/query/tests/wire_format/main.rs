//! Tests of the wire format of leaf requests and their replies. During a rolling upgrade, storage nodes must execute the
//! requests of the previous release, and fronts must decode its replies.
//!
//! `tests/golden/` has the format of the previous release, and this one.
//! `cargo test -p oteld-query --test wire_format -- --ignored` adds the next directory. If the last version has not
//! been released, delete its directory first.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod rows;
mod fixture;
mod examples;
mod value;
mod variants;
mod golden;
mod decoding;
