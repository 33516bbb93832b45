//! The names of internal tenants, which hold data that outlives the rows of the tenant that owns them.
//!
//! Clients cannot use these names, because they have a slash.
//!
//! | name | data | retention floor, unless it has its own |
//! |---|---|---|
//! | `shop/rollups-1h` | the hourly [rollups](crate::rollup) of `shop` | that of `/rollups-1h`, which has no rows |
//! | `shop/sampled` | the spans of `shop` that tail sampling retained | that of `shop` |

use crate::rollup::Resolution;

const SAMPLED_SUFFIX: &str = "/sampled";

/// Returns the tenant that holds the spans of `owner` after tail sampling.
pub fn sampled_tenant(owner: &str) -> String {
    [owner, SAMPLED_SUFFIX].concat()
}

/// Inverse of [`sampled_tenant`]; `None` for any other tenant.
pub fn owner_of_sampled(tenant: &str) -> Option<&str> {
    tenant.strip_suffix(SAMPLED_SUFFIX)
}

/// Returns the owner of an internal tenant, or `tenant` itself if it is an ordinary one.
pub fn owner_of(tenant: &str) -> &str {
    let of_rollups = Resolution::split_tenant(tenant).map(|(owner, _)| owner);
    of_rollups.or(owner_of_sampled(tenant)).unwrap_or(tenant)
}

pub fn is_internal(tenant: &str) -> bool {
    owner_of(tenant) != tenant
}

/// Returns the tenant whose retention floor `tenant` inherits; `None` if it inherits the cluster default.
pub fn retention_parent(tenant: &str) -> Option<&str> {
    match Resolution::split_tenant(tenant) {
        Some((owner, resolution)) => (!owner.is_empty()).then_some(resolution.default_tenant()),
        None => owner_of_sampled(tenant),
    }
}

/// Returns the retention floor that `own_floor` has for `tenant`, or else for its [`retention_parent`]. If there is
/// neither, the cluster default applies.
pub fn find_floor(tenant: &str, own_floor: impl Fn(&str) -> Option<u64>) -> Option<u64> {
    own_floor(tenant).or_else(|| own_floor(retention_parent(tenant)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_internal_tenant_names_its_owner_and_its_default_retention() {
        let hourly = Resolution::Hour.tenant("shop");
        let sampled = sampled_tenant("shop");
        assert_eq!([&hourly, &sampled], ["shop/rollups-1h", "shop/sampled"]);
        assert_eq!(
            [&hourly, &sampled, "shop", "shop-rollups-1h"].map(owner_of),
            ["shop", "shop", "shop", "shop-rollups-1h"]
        );
        assert_eq!(
            [&hourly, &sampled, "shop", "/rollups-1h"].map(retention_parent),
            [Some("/rollups-1h"), Some("shop"), None, None]
        );
    }
}
