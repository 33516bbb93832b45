//! The number of shards that each tenant uses in a layout (`docs/design/cluster.md`).

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::internal_tenant::owner_of;

/// Maximum number of tenants that have their own width in a layout. A restore sends them in a URL.
pub const OWN_WIDTHS_MAX: usize = 256;

/// How many shards of a layout each tenant uses. A width of 0 means all of them, and so does one above the shard count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantWidths {
    /// The width of the tenants that are not in `by_tenant`.
    pub default: u32,
    pub by_tenant: BTreeMap<String, u32>,
}

impl TenantWidths {
    /// Returns whether no width is set, so that every tenant uses all shards, as in version 0.1.0.
    pub fn is_unset(&self) -> bool {
        *self == TenantWidths::default()
    }

    /// Returns how many of a layout's `shards` a tenant uses. An internal tenant has the width of its owner.
    pub fn of(&self, tenant: &str, shards: u32) -> u32 {
        match *self.by_tenant.get(owner_of(tenant)).unwrap_or(&self.default) {
            0 => shards,
            width => width.min(shards),
        }
    }
}

/// Formats the default width, followed by those of single tenants: `4,shop:16`.
impl fmt::Display for TenantWidths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.default)?;
        self.by_tenant.iter().try_for_each(|(tenant, width)| write!(f, ",{tenant}:{width}"))
    }
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("expected a width, followed by entries of the form TENANT:WIDTH, separated by commas")]
pub struct ParseWidthsError;

impl FromStr for TenantWidths {
    type Err = ParseWidthsError;

    fn from_str(text: &str) -> Result<Self, ParseWidthsError> {
        let mut entries = text.split(',');
        let default = entries.next().and_then(|width| width.parse().ok());
        let own = entries.map(|entry| {
            let (tenant, width) = entry.split_once(':')?;
            Some((tenant.to_owned(), width.parse().ok()?))
        });
        let (default, by_tenant) = default.zip(own.collect()).ok_or(ParseWidthsError)?;
        Ok(TenantWidths { default, by_tenant })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_width_overrides_the_default_within_the_shard_count() {
        let widths: TenantWidths = "4,bank:0,shop:100".parse().unwrap();
        let tenants = ["ads", "ads/sampled", "bank", "bank/rollups-1h", "shop"];
        assert_eq!(tenants.map(|tenant| widths.of(tenant, 64)), [4, 4, 64, 64, 64]);
        assert_eq!(widths.to_string(), "4,bank:0,shop:100");
        for invalid in ["", "shop:4", "4,", "4,shop", "4,shop:-1"] {
            assert_eq!(invalid.parse::<TenantWidths>(), Err(ParseWidthsError), "{invalid}");
        }
    }
}
