//! Computes the versions of a snapshot's segments and memtable buckets.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use oteld_columnar::model::internal_tenant::owner_of;
use oteld_columnar::model::{Shard, Signal, Tenant};
use oteld_columnar::scan::{ScanBudget, ScanError, ScanScope, SourceVersion, SourceVisitor};
use oteld_env::cancellation_point;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64_with_seed};

use super::Pin;
use super::snapshot::in_segment;
use crate::segment::set::SegmentSet;

/// Implements [`ScanMetadata::each_source`](oteld_columnar::scan::ScanMetadata::each_source).
pub(super) fn each_source(
    pin: &Pin,
    signal: Signal,
    scope: &ScanScope,
    budget: &ScanBudget,
    visit: SourceVisitor<'_>,
) -> Result<(), ScanError> {
    let sources = pin.sources_without_parts(signal, scope, budget);
    let floor = pin.floor(signal, &scope.tenant);
    let version = |times: RangeInclusive<u64>, content: u64, view: u64, modified_unix_nano| {
        let (first_unix_nano, last_unix_nano) = times.into_inner();
        let expired = if floor > first_unix_nano { floor } else { 0 };
        let times = first_unix_nano..last_unix_nano.saturating_add(1);
        let deleted = pin.tombstones.digest(signal, times, |tenant| tenant == owner_of(&scope.tenant.0));
        let hash = xxh3_64_with_seed([content, expired, deleted].map(u64::to_le_bytes).as_flattened(), view);
        SourceVersion { first_unix_nano, last_unix_nano, hash, modified_unix_nano }
    };
    let mut only = pin.clone();
    let view = hash_view(signal, &scope.tenant, &scope.shards);
    only.segments = Arc::default();
    for pinned in &sources.buckets {
        let Some(times) = pinned.bucket.times(&scope.tenant) else { continue };
        only.buckets = vec![(*pinned).clone()];
        let (content, modified_unix_nano) = pinned.bucket.version(pinned.len);
        visit(version(times, content, view, modified_unix_nano), &only)?;
    }
    only.buckets.clear();
    let mut all = pin.segments.0.iter();
    for segment in &sources.segments {
        cancellation_point();
        if !segment.tenants().map_err(in_segment(segment))?.contains(&scope.tenant) {
            continue;
        }
        let meta = &segment.meta;
        let shards = sources.shards(segment);
        let view =
            if shards.len() == scope.shards.len() { view } else { hash_view(signal, &scope.tenant, shards) };
        only.segments =
            Arc::new(SegmentSet(all.find(|other| other.meta.id == meta.id).into_iter().cloned().collect()));
        let times = meta.info.min_time_unix_nano..=meta.info.max_time_unix_nano;
        visit(version(times, meta.info.checksum, view, meta.added_unix_nano), &only)?;
    }
    Ok(())
}

fn hash_view(signal: Signal, tenant: &Tenant, shards: &BTreeSet<Shard>) -> u64 {
    let mut hasher = Xxh3Default::new();
    hasher.update(&[signal as u8]);
    hasher.update(&(shards.len() as u32).to_le_bytes());
    shards.iter().for_each(|shard| hasher.update(&shard.0.to_le_bytes()));
    hasher.update(tenant.0.as_bytes());
    hasher.digest()
}
