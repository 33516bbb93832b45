//! Changes of the shard count and of the tenants' widths (PROTOCOL, LAYOUTS). Rows of future windows go to a new layout of shards; existing
//! data stays in the old shards until it expires.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_types::widths::{OWN_WIDTHS_MAX, TenantWidths};
use oteld_types::{Epoch, NodeId, ReplicaId, Shard, Window};

use super::{ClusterState, ShardLayout};
use crate::command::{Applied, Rejected};
use crate::plan::has_majority;

/// Maximum total number of shards, including those left from before a shard count change.
pub const SHARDS_MAX: usize = 1 << 16;

impl ClusterState {
    /// Returns the shard layouts in time order: the initial set of shards, then one set per shard count
    /// change. Empty until the initial shards are assigned to nodes.
    pub fn layouts(&self) -> Vec<ShardLayout> {
        if self.shards.is_empty() {
            return Vec::new();
        }
        let widths = self.settings.widths.clone();
        let shards = self.first_shard_count();
        let first = ShardLayout { from: Window(0), first: Shard(0), shards, widths, is_open: true };
        std::iter::once(first).chain(self.later_layouts.iter().cloned()).collect()
    }

    /// Returns the number of shards of the first layout; 0 until they are assigned to nodes.
    pub fn first_shard_count(&self) -> u32 {
        self.later_layouts.first().map_or(self.shards.len() as u32, |second| second.first.0)
    }

    pub(super) fn change_shard_count(
        &mut self,
        from: Window,
        expect: u32,
        sets: &[Vec<(NodeId, ReplicaId)>],
        widths: TenantWidths,
    ) -> Result<Applied, Rejected> {
        let layout =
            ShardLayout { from, first: Shard(expect), shards: sets.len() as u32, widths, is_open: false };
        // Recognize a retried command even if its layout has opened since.
        if self
            .later_layouts
            .last()
            .is_some_and(|last| ShardLayout { is_open: false, ..last.clone() } == layout)
        {
            return Ok(Applied::Unchanged);
        }

        let actual = self.shards.len();
        if actual != expect as usize || actual == 0 {
            return Err(Rejected::ShardCountIs { expected: expect, actual: actual as u32 });
        }
        let invalid = |reason: String| Err(Rejected::Invalid("the number of shards".to_owned(), reason));
        if sets.is_empty() || actual + sets.len() > SHARDS_MAX {
            return invalid(format!("it must be 1 to {SHARDS_MAX}, including all existing shards"));
        }
        if layout.widths.by_tenant.len() > OWN_WIDTHS_MAX {
            let reason = format!("at most {OWN_WIDTHS_MAX} tenants can have their own width");
            return Err(Rejected::Invalid("widths".to_owned(), reason));
        }
        let last = self.layouts().pop().expect("there are shards");
        if from <= last.from {
            return invalid(
                "a shard count change is already scheduled for the same or a later time".to_owned(),
            );
        }
        if let Some((shard, moving)) =
            self.shards.iter().find_map(|shard| Some((shard.shard, shard.moving.as_ref()?)))
        {
            return Err(Rejected::ShardBusy { shard, id: moving.id });
        }

        // The new shards stay closed until a majority of each old shard knows its end (PROTOCOL, L2).
        let placed = self.place(sets, Shard(expect), self.replication_factor())?;
        // Bumping the epoch fences off writers that do not know the old shards' end window.
        for shard in &mut self.shards[last.first.0 as usize..] {
            shard.entry.epoch = Epoch(shard.entry.epoch.0 + 1);
            shard.entry.until = Some(from);
        }
        self.shards.extend(placed);
        self.later_layouts.push(layout);
        Ok(Applied::Done)
    }

    /// Returns the earliest pending shard count change, if any: the shard numbers being superseded, and the
    /// new shard layout, which does not accept writes yet.
    pub fn next_to_open(&self) -> Option<(Range<usize>, ShardLayout)> {
        let layouts = self.layouts();
        let next = layouts.iter().position(|layout| !layout.is_open)?;
        let last = &layouts[next - 1];
        Some((last.first.0 as usize..layouts[next].first.0 as usize, layouts[next].clone()))
    }

    /// Returns whether the new shards of a pending shard count change may start accepting writes. This
    /// requires that a quorum of each superseded shard has acknowledged the change (PROTOCOL, LAYOUTS).
    /// `told` lists the replicas that have.
    pub fn can_open(&self, told: &BTreeMap<Shard, BTreeSet<ReplicaId>>) -> bool {
        self.next_to_open().is_some_and(|(last, _)| {
            self.shards[last].iter().all(|shard| {
                // A shard that permanently lost its quorum cannot serve complete reads anyway.
                !has_majority(self, &shard.entry.old)
                    || told.get(&shard.shard).is_some_and(|stores| shard.entry.quorum().is_reached(stores))
            })
        })
    }

    /// Returns whether writes to `shard` have been enabled. Shards added by a shard count change start out
    /// disabled.
    pub fn is_open(&self, shard: Shard) -> bool {
        self.later_layouts.iter().all(|layout| layout.is_open || shard < layout.first)
    }

    pub(super) fn open_shards(
        &mut self,
        from: Window,
        told: &BTreeMap<Shard, BTreeSet<ReplicaId>>,
    ) -> Result<Applied, Rejected> {
        if self.later_layouts.iter().any(|layout| layout.from == from && layout.is_open) {
            return Ok(Applied::Unchanged);
        }
        if self.next_to_open().is_none_or(|(_, next)| next.from != from) {
            return Err(Rejected::StepMissing("shard count changes must be activated in order".to_owned()));
        }
        if !self.can_open(told) {
            return Err(Rejected::NoMajority("too few replicas know of the shard count change".to_owned()));
        }
        let layout = self.later_layouts.iter_mut().find(|layout| layout.from == from);
        layout.expect("it is the next one").is_open = true;
        Ok(Applied::Done)
    }
}
