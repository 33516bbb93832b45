//! Rollup resolutions, and the names of the internal tenants that hold rollups (`docs/adr/0030-rollups.md`).
//!
//! The hourly rollups of the tenant `shop` are in the tenant `shop/rollups-1h`. Clients cannot use that name, because it
//! has a slash. The name `/rollups-1h` has no rows; it carries the retention of all tenants' hourly rollups.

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

    /// Returns the length as a PromQL duration.
    pub fn duration(self) -> &'static str {
        &self.name()["rollups-".len()..]
    }

    /// Returns the name that retention commands use in place of a signal.
    pub fn name(self) -> &'static str {
        &self.default_tenant()[1..]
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

/// Returns the tenant that owns the rollups in `tenant`, or `tenant` itself if it is an ordinary one.
pub fn owner_of(tenant: &str) -> &str {
    Resolution::split_tenant(tenant).map_or(tenant, |(owner, _)| owner)
}

/// Returns the tenant whose retention floor `tenant` inherits; `None` if it inherits the cluster default.
pub fn retention_parent(tenant: &str) -> Option<&'static str> {
    let (owner, resolution) = Resolution::split_tenant(tenant)?;
    (!owner.is_empty()).then_some(resolution.default_tenant())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollup_tenant_names_its_owner_and_its_default_retention() {
        let hourly = Resolution::Hour.tenant("shop");
        assert_eq!(hourly, "shop/rollups-1h");
        assert_eq!([&hourly, "shop", "shop-rollups-1h"].map(owner_of), ["shop", "shop", "shop-rollups-1h"]);
        assert_eq!([&hourly, "shop", "/rollups-1h"].map(retention_parent), [Some("/rollups-1h"), None, None]);
    }
}
