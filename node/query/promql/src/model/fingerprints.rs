//! Detects a process without an instance id whose points arrive with several resources.
//!
//! Collectors that add their own host name make one process look like several instances. Its counters then have the same start
//! time in all of them, but points at different times. Only the front sees all these streams, so leaves send it a sample.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::runs::Run;

/// The size of a leaf's sample. It has the least hashes, so that all leaves choose the same counters.
const SAMPLE_MAX: usize = 64;

/// A cumulative counter in one stream.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Fingerprint {
    /// A hash of the job, the name, the point attributes and the start time.
    hash: u64,
    stream: u64,
    lifetime: Run,
    name: String,
}

/// A sample of the counters that a request has read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Fingerprints(BTreeSet<Fingerprint>);

impl Fingerprints {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Offers the counter `name` of a stream to the sample.
    #[inline]
    pub(crate) fn add(&mut self, hash: u64, stream: u64, lifetime: Run, name: &str) {
        if self.0.len() < SAMPLE_MAX || self.0.last().is_some_and(|last| hash <= last.hash) {
            self.0.insert(Fingerprint { hash, stream, lifetime, name: name.to_owned() });
        }
        if self.0.len() > SAMPLE_MAX {
            self.0.pop_last();
        }
    }

    pub(crate) fn merge(&mut self, mut other: Fingerprints) {
        self.0.append(&mut other.0);
    }

    /// Yields the names of the counters that are in several streams, with points at different times.
    pub(crate) fn shared_counters(&self) -> impl Iterator<Item = &str> {
        let is_shared = |(a, b): &(&Fingerprint, &Fingerprint)| {
            a.hash == b.hash && a.stream != b.stream && a.lifetime.is_offset_from(&b.lifetime)
        };
        self.0.iter().zip(self.0.iter().skip(1)).filter(is_shared).map(|(a, _)| &*a.name)
    }
}
