//! The types that all leaf requests share: their execution context, and the merging of their replies.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::{Shard, Tenant};
use oteld_columnar::scan::{Scan, ScanBudget, ScanScope};

use crate::Limits;

/// Execution context of a storage node request: the data to scan and the limits to enforce.
#[derive(Clone)]
pub struct LeafContext<'a> {
    pub scan: &'a dyn Scan,
    pub tenant: Tenant,
    pub shards: Arc<BTreeSet<Shard>>,
    pub budget: &'a ScanBudget,
    pub limits: &'a Limits,
}

impl LeafContext<'_> {
    /// Returns the scope of a scan of the request's tenant and shards.
    pub fn scope(&self, time_unix_nano: &Range<u64>) -> ScanScope {
        ScanScope {
            tenant: self.tenant.clone(),
            shards: self.shards.clone(),
            time_unix_nano: time_unix_nano.clone(),
        }
    }
}

/// A reply that combines with the replies of other shards, in any order.
pub trait Merge: Default {
    /// Adds the reply of other shards.
    fn merge(&mut self, other: Self);

    /// Combines the replies of all shards.
    fn merge_all(replies: Vec<Self>) -> Self {
        let mut merged = Self::default();
        replies.into_iter().for_each(|reply| merged.merge(reply));
        merged
    }
}
