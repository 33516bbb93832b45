//! Divides the size of a segment among its shards and tenants, from the directory alone (`docs/design/retention.md`).

use oteld_columnar::model::internal_tenant::owner_of;
use oteld_columnar::model::{Shard, Signal, Tenant};

use super::{Group, SegmentFile, SegmentMeta};

/// The series index stores the id of each series, which is a hash and does not compress.
const SERIES_ID_BYTES: u64 = 16;

/// The size of the rows of one shard and tenant.
#[derive(Clone, Debug)]
pub(crate) struct GroupBytes {
    pub shard: Shard,
    pub tenant: Tenant,
    pub page_bytes: u64,
    /// The estimated part of the file. The parts of all groups add up to 1.
    pub share: f64,
    /// Same as `share`, without anything that another owner may have caused.
    pub own_share: f64,
}

impl GroupBytes {
    /// Returns the groups of a segment that has only one tenant.
    pub(super) fn of_only_tenant(meta: &SegmentMeta, tenant: &Tenant) -> Box<[GroupBytes]> {
        let pages = &meta.summary.shard_bytes;
        let all_pages = pages.iter().sum::<u64>().max(1);
        let group = |(&shard, &page_bytes): (&Shard, &u64)| {
            let share = page_bytes as f64 / all_pages as f64;
            GroupBytes { shard, tenant: tenant.clone(), page_bytes, share, own_share: share }
        };
        meta.info.shards.iter().zip(pages).map(group).collect()
    }

    /// Returns the groups of any segment. Its definitions and its series index grow with the number of series or streams,
    /// and the other sections with the pages.
    pub(super) fn of(file: &SegmentFile) -> Box<[GroupBytes]> {
        let groups = file.groups();
        let file_bytes = file.info().bytes;
        let is_metrics = file.info().signal == Signal::Metrics;
        let all_pages = groups.iter().map(|group| file.bytes_of(group)).sum::<u64>().max(1);
        let entry_bytes =
            if is_metrics { file_bytes.saturating_sub(all_pages) } else { file.definitions_bytes() };
        let per_entry = entry_bytes as f64 / file.dictionary_len().max(1) as f64;
        let per_page_byte = (file_bytes - entry_bytes) as f64 / all_pages as f64;
        let has_one_owner = groups.iter().all(|of| owner_of(&of.tenant.0) == owner_of(&groups[0].tenant.0));
        let group = |group: &Group| {
            let page_bytes = file.bytes_of(group);
            let entries = group.entries.len() as u64;
            let bytes = page_bytes as f64 * per_page_byte + entries as f64 * per_entry;
            let id_bytes = if is_metrics { entries * SERIES_ID_BYTES } else { 0 };
            let own_bytes = if has_one_owner { bytes } else { bytes.min((page_bytes + id_bytes) as f64) };
            let [share, own_share] = [bytes, own_bytes].map(|of| of / file_bytes as f64);
            GroupBytes { shard: group.shard, tenant: group.tenant.clone(), page_bytes, share, own_share }
        };
        groups.iter().map(group).collect()
    }
}
