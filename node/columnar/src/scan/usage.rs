//! The stored sizes of a snapshot, by tenant, series and row (`docs/design/retention.md`).

use std::collections::BTreeSet;

use super::{ScanBudget, ScanError, ScanScope};
use crate::model::{LogRow, Metric, Resource, Scope, Shard, Signal, SpanRow, Tenant, Window};

/// The sizes of a snapshot's segments in the whole cluster: a replica stands for all replicas of its shards.
pub trait StorageUsage {
    /// Visits the sizes of all tenants in `shards`, without expired windows. Blocking.
    ///
    /// # Errors
    /// If a segment's directory cannot be read, or `visit` fails.
    fn each_group(
        &self,
        shards: &BTreeSet<Shard>,
        visit: &mut dyn FnMut(GroupSize<'_>) -> Result<(), ScanError>,
    ) -> Result<(), ScanError>;

    /// Visits the rows of all tenants in `shards` that are not in segments yet. Blocking.
    ///
    /// # Errors
    /// If `visit` fails.
    fn each_unflushed(
        &self,
        shards: &BTreeSet<Shard>,
        visit: &mut dyn FnMut(UnflushedSize<'_>) -> Result<(), ScanError>,
    ) -> Result<(), ScanError>;

    /// Divides the bytes of the windows that start in `scope` among a bounded sample of their items. Deleted rows are not
    /// visited. Log records and spans that share a page are weighed together if `class_of` is equal for them. Blocking.
    ///
    /// # Errors
    /// If a segment cannot be read, a limit is reached, or `visit` fails.
    fn sample(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
        class_of: UsageClassifier,
        visit: UsageVisitor<'_>,
    ) -> Result<(), ScanError>;
}

/// The size of the rows that one segment has for a tenant and a shard.
#[derive(Clone, Copy, Debug)]
pub struct GroupSize<'a> {
    pub tenant: &'a Tenant,
    pub window: Window,
    /// Includes an estimated part of the indexes that tenants share.
    pub bytes: f64,
    /// The part of `bytes` that no other tenant can have caused. It is 0 while a rewrite may still shrink the segment.
    pub final_bytes: f64,
    /// If other segments may have the same rows, the last time at which rows were added, in Unix nanoseconds.
    pub duplicated_unix_nano: Option<u64>,
}

/// The uncompressed size of the rows that one request has for a tenant and a shard.
#[derive(Clone, Copy, Debug)]
pub struct UnflushedSize<'a> {
    pub tenant: &'a Tenant,
    pub first_window: Window,
    pub last_window: Window,
    pub bytes: f64,
}

/// Something that occupies bytes. Points count twice: for their resource, and for their metric.
#[derive(Clone, Copy, Debug)]
pub enum UsageItem<'a> {
    MetricResource(&'a Resource),
    Metric(&'a Scope, &'a Metric),
    Log(&'a LogRow),
    Span(&'a SpanRow),
}

/// Receives an item, and the bytes that it stands for.
pub type UsageVisitor<'a> = &'a mut dyn FnMut(UsageItem<'_>, f64) -> Result<(), ScanError>;

/// Returns a hash of the consumer to which an item is attributed.
pub type UsageClassifier = fn(UsageItem<'_>) -> u64;
