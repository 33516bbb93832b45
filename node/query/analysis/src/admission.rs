//! Decides which services and span names are counted under their own name. All others share the name [`OVERFLOW`].
//!
//! Names are only added, so a name that is rejected once stays rejected. The sets hold hashes, which bounds their size.

use std::collections::{BTreeMap, BTreeSet};

use oteld_query_foundation::leaf::Merge;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Replaces the span names and services beyond the limits.
pub const OVERFLOW: &str = "__overflow__";
/// Replaces a real name that equals [`OVERFLOW`].
const ESCAPED_OVERFLOW: &str = "overflow";

/// The maximum number of services.
pub(super) const SERVICES_MAX: usize = 2000;
/// The maximum number of span names of one service.
pub(super) const SERVICE_NAMES_MAX: usize = 1000;
/// Once all services together have this many span names, each is limited to [`RESERVED_NAMES`].
pub(super) const SHARED_NAMES_MAX: usize = 10_000;
/// The number of span names that a service gets whatever the other services send.
pub(super) const RESERVED_NAMES: usize = 10;

/// Returns the hash of a service, and that of a span name within it. They are equal on all nodes.
pub(super) fn hashes(service: &str, name: &str) -> (u64, u64) {
    let service_hash = xxh3_64(service.as_bytes());
    (service_hash, xxh3_64_with_seed(name.as_bytes(), service_hash))
}

/// Keeps a name from a row apart from [`OVERFLOW`].
pub(super) fn escape(name: &str) -> &str {
    if name == OVERFLOW { ESCAPED_OVERFLOW } else { name }
}

/// The admitted services and span names, by their hashes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AdmittedNames {
    services: BTreeMap<u64, ServiceNames>,
    /// The number of span names of all services.
    name_count: usize,
    /// Whether a service has been counted as overflow.
    has_overflow: bool,
    is_frozen: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct ServiceNames {
    names: BTreeSet<u64>,
    /// Whether a span name has been counted as overflow.
    has_overflow: bool,
}

impl AdmittedNames {
    /// Returns a copy that admits no further names.
    #[must_use]
    pub fn frozen(&self) -> Self {
        AdmittedNames { is_frozen: true, ..self.clone() }
    }

    /// Returns whether no further service is admitted.
    pub(super) fn has_all_services(&self) -> bool {
        self.is_frozen || self.has_overflow || self.services.len() >= SERVICES_MAX
    }

    /// Returns whether no further span name of a service is admitted.
    pub(super) fn has_all_names(&self, service: u64) -> bool {
        let Some(ServiceNames { names, has_overflow }) = self.services.get(&service) else {
            return self.has_all_services();
        };
        let names_max = if self.name_count < SHARED_NAMES_MAX { SERVICE_NAMES_MAX } else { RESERVED_NAMES };
        self.is_frozen || *has_overflow || names.len() >= names_max
    }

    /// Adds a service if there is room. Returns whether it is admitted.
    pub(super) fn admit_service(&mut self, service: u64) -> bool {
        if !self.has_all_services() {
            self.services.entry(service).or_default();
        }
        self.services.contains_key(&service)
    }

    /// Adds a service and its span name, as far as there is room. Returns whether the span name is admitted.
    pub(super) fn admit_name(&mut self, (service, name): (u64, u64)) -> bool {
        if self.services.get(&service).is_some_and(|known| known.names.contains(&name)) {
            return true;
        }
        let has_room = !self.has_all_names(service);
        if has_room {
            self.name_count += usize::from(self.services.entry(service).or_default().names.insert(name));
        }
        has_room
    }

    /// Adds a service that has been counted, and its span name if it has one, regardless of the limits. Either can be
    /// [`OVERFLOW`].
    pub(super) fn insert(&mut self, service: &str, name: Option<&str>) {
        if service == OVERFLOW {
            self.has_overflow = true;
            return;
        }
        let (service, name_hash) = hashes(service, name.unwrap_or_default());
        let known = self.services.entry(service).or_default();
        match name {
            Some(OVERFLOW) => known.has_overflow = true,
            Some(_) => self.name_count += usize::from(known.names.insert(name_hash)),
            None => {}
        }
    }

    /// Estimates the memory size in bytes.
    pub fn memory_bytes(&self) -> usize {
        256 * self.services.len() + 24 * self.name_count
    }
}

impl Merge for AdmittedNames {
    fn merge(&mut self, other: Self) {
        self.has_overflow |= other.has_overflow;
        for (service, more) in other.services {
            let known = self.services.entry(service).or_default();
            known.has_overflow |= more.has_overflow;
            self.name_count += more.names.into_iter().filter(|name| known.names.insert(*name)).count();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_service_keeps_its_reserved_names_until_services_overflow() {
        let mut names = AdmittedNames::default();
        let admitted = Vec::from_iter((0..=SERVICES_MAX as u64).map(|service| {
            let sent = if service < 20 { 2 * SERVICE_NAMES_MAX } else { 2 * RESERVED_NAMES };
            (0..sent as u64).filter(|name| names.admit_name((service, *name))).count()
        }));
        let shared = SHARED_NAMES_MAX / SERVICE_NAMES_MAX;
        let expected =
            [vec![SERVICE_NAMES_MAX; shared], vec![RESERVED_NAMES; SERVICES_MAX - shared], vec![0]];
        assert_eq!(admitted, expected.concat());
        assert!(names.admit_name((0, 0)) && names.admit_service(0) && !names.admit_service(u64::MAX));
    }
}
