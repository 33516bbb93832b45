//! Selects the rows of a file that a restore request asks for.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_api::admin::backup::RestoreParameters;
use oteld_cluster::state::SHARDS_MAX;
use oteld_columnar::model::split::{SPLIT_VERSION, SPLIT_VERSION_WITH_WIDTHS};
use oteld_columnar::model::{RequestId, Shard, Split, Tenant};
use oteld_store::segment::{PageInfo, Segment};
use oteld_types::internal_tenant::{find_floor, owner_of};
use oteld_types::widths::TenantWidths;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::error::Refusal;
use crate::write::deleted::Written;

/// The validated [`RestoreParameters`].
pub(super) struct Selection {
    pub parameters: RestoreParameters,
    pub written: Written,
    shards: Option<BTreeSet<Shard>>,
    tenant_floors: BTreeMap<Tenant, u64>,
    widths: Option<TenantWidths>,
}

impl Selection {
    pub(super) fn parse(parameters: RestoreParameters) -> Result<Self, Refusal> {
        let shards = parameters
            .shards
            .as_ref()
            .map(|list| list.split(',').map(|shard| shard.parse().map(Shard)).collect());
        let shards = shards
            .transpose()
            .map_err(|_| Refusal::InvalidParameter("`shards` must be a list of numbers"))?;
        let floor = |pair: &str| {
            let (tenant, floor) = pair.split_once(':')?;
            Some((Tenant::new(tenant), floor.parse().ok()?))
        };
        let tenant_floors = parameters.tenant_floors.split_terminator(',').map(floor).collect::<Option<_>>();
        let tenant_floors = tenant_floors
            .ok_or(Refusal::InvalidParameter("`tenant_floors` must be a list of TENANT:TIME"))?;
        // Routing divides by the count, and adds the first shard.
        let first_shard = parameters.first_shard.unwrap_or(0);
        if parameters.shard_count.is_some_and(|count| {
            count == 0 || count as usize > SHARDS_MAX || first_shard.checked_add(count).is_none()
        }) {
            return Err(Refusal::InvalidParameter(
                "`first_shard` and `shard_count` must describe 1 to 65,536 shards below 2^32",
            ));
        }
        let written = match parameters.known_lifts.as_deref().map(str::parse) {
            None => Written::Now,
            Some(Ok(known)) => Written::BeforeBackup(Arc::new(known)),
            Some(Err(_)) => {
                return Err(Refusal::InvalidParameter("`known_lifts` must be that of the backup"));
            }
        };
        let widths = parameters.widths.as_deref().map(str::parse).transpose();
        let widths = widths.map_err(|_| Refusal::InvalidParameter("`widths` must be those of the backup"))?;
        Ok(Selection { parameters, written, shards, tenant_floors, widths })
    }

    /// Returns the selected event times of a tenant, without those that had expired in the source cluster.
    pub(super) fn times(&self, tenant: &Tenant) -> Range<u64> {
        let RestoreParameters { start_unix_nano, end_unix_nano, floor_unix_nano, .. } = self.parameters;
        let floor =
            find_floor(&tenant.0, |name| self.tenant_floors.get(name).copied()).unwrap_or(floor_unix_nano);
        start_unix_nano.max(floor)..end_unix_nano.unwrap_or(u64::MAX)
    }

    /// Returns the indices of the pages that may have selected rows.
    pub(super) fn pages(&self, segment: &Segment) -> Vec<usize> {
        let RestoreParameters { tenant, signal, .. } = &self.parameters;
        let is_selected = |page: &usize| {
            let PageInfo { group, time_unix_nano, .. } = &segment.pages()[*page];
            let group = &segment.groups()[*group];
            let times = self.times(&group.tenant);
            self.shards.as_ref().is_none_or(|shards| shards.contains(&group.shard))
                && tenant.as_ref().is_none_or(|tenant| tenant == owner_of(&group.tenant.0))
                && signal.as_ref().is_none_or(|signal| signal == segment.info().signal.name())
                && *time_unix_nano.start() < times.end
                && *time_unix_nano.end() >= times.start
        };
        (0..segment.pages().len()).filter(is_selected).collect()
    }

    /// Yields the tenant of each page that may have selected rows.
    pub(super) fn tenants<'a>(&self, segment: &'a Segment) -> impl Iterator<Item = &'a Tenant> {
        self.pages(segment).into_iter().map(|page| &segment.groups()[segment.pages()[page].group].tenant)
    }

    /// Returns the id and the digest of the request that restores `pages`.
    ///
    /// Resending them within a run is idempotent. Another run must not count as a retry: the rows of the first may have
    /// been lost while their request ids survived.
    pub(super) fn request(&self, segment: &Segment, pages: &[usize]) -> (RequestId, u64) {
        let run = &self.parameters.run;
        let content = format!("{run}/{}/{pages:?}", segment.info().checksum);
        (RequestId(xxh3_128(content.as_bytes())), xxh3_64(run.as_bytes()))
    }

    /// Returns the sharding rule of a tenant in the source cluster; `None` if it is unknown.
    pub(super) fn split(&self, tenant: &Tenant) -> Option<Split> {
        let RestoreParameters { split_version, first_shard, shard_count, .. } = self.parameters;
        let first = Shard(first_shard?);
        match split_version? {
            SPLIT_VERSION_WITH_WIDTHS => Some(
                Split::whole(SPLIT_VERSION, first, shard_count?).of_tenant(tenant, self.widths.as_ref()?),
            ),
            version => Some(Split::whole(version, first, shard_count?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_shard_layout_is_rejected() {
        for (first, count, is_valid) in [(4, 8, true), (0, 0, false), (u32::MAX, 2, false)] {
            let first_shard = Some(first);
            let parameters =
                RestoreParameters { first_shard, shard_count: Some(count), ..Default::default() };
            assert_eq!(Selection::parse(parameters).is_ok(), is_valid, "{first} {count}");
        }
    }
}
