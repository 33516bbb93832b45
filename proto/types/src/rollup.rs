//! Rollup resolutions (`docs/design/derived-data.md`), and the [internal tenants](crate::internal_tenant) that hold
//! each.

use serde::{Deserialize, Serialize};

/// The length of a rollup's buckets. Coarser resolutions sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resolution {
    Hour,
    FiveMinutes,
}

impl Resolution {
    pub const ALL: [Resolution; 2] = [Resolution::Hour, Resolution::FiveMinutes];

    pub fn millis(self) -> i64 {
        match self {
            Resolution::Hour => 3_600_000,
            Resolution::FiveMinutes => 300_000,
        }
    }

    pub fn nanos(self) -> u64 {
        self.millis() as u64 * 1_000_000
    }

    /// Returns the length as a PromQL duration.
    pub fn duration(self) -> &'static str {
        &self.name()["rollups-".len()..]
    }

    /// Returns the name that retention commands use in place of a signal.
    pub fn name(self) -> &'static str {
        &self.default_tenant()[1..]
    }

    /// Inverse of [`Resolution::name`].
    pub fn from_name(name: &str) -> Option<Self> {
        Resolution::ALL.into_iter().find(|resolution| resolution.name() == name)
    }

    /// Returns the tenant whose retention applies to all rollups of this resolution that have no override.
    pub fn default_tenant(self) -> &'static str {
        match self {
            Resolution::Hour => "/rollups-1h",
            Resolution::FiveMinutes => "/rollups-5m",
        }
    }

    /// Returns the tenant that holds the rollups of `owner`.
    pub fn tenant(self, owner: &str) -> String {
        [owner, self.default_tenant()].concat()
    }

    /// Inverse of [`Resolution::tenant`]; `None` for an ordinary tenant.
    pub fn split_tenant(tenant: &str) -> Option<(&str, Resolution)> {
        let split =
            |resolution: Resolution| Some((tenant.strip_suffix(resolution.default_tenant())?, resolution));
        Resolution::ALL.into_iter().find_map(split)
    }
}
