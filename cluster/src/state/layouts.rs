//! Shard count changes (PROTOCOL, LAYOUTS). Rows of future windows go to a new layout of shards; existing
//! data stays in the old shards until it expires.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_ids::{Epoch, NodeId, ReplicaId, Shard, Window};

use super::{ClusterState, ShardLayout};
use crate::command::{Applied, Rejected};
use crate::plan::has_majority;

/// Maximum total number of shards across all layouts.
pub const SHARDS_MAX: usize = 1 << 16;

impl ClusterState {
    /// Returns all shard layouts in time order; the first starts at window 0. Empty before the initial
    /// placement.
    pub fn layouts(&self) -> Vec<ShardLayout> {
        let first =
            ShardLayout { from: Window(0), first: Shard(0), shards: self.shards.len() as u32, is_open: true };
        match self.later_layouts.first() {
            _ if self.shards.is_empty() => Vec::new(),
            None => vec![first],
            Some(second) => {
                let first = ShardLayout { shards: second.first.0, ..first };
                std::iter::once(first).chain(self.later_layouts.iter().copied()).collect()
            }
        }
    }

    pub(super) fn change_shard_count(
        &mut self,
        from: Window,
        expect: u32,
        sets: &[Vec<(NodeId, ReplicaId)>],
    ) -> Result<Applied, Rejected> {
        let layout = ShardLayout { from, first: Shard(expect), shards: sets.len() as u32, is_open: false };
        if self.later_layouts.last().is_some_and(|last| ShardLayout { is_open: false, ..*last } == layout) {
            return Ok(Applied::Unchanged);
        }
        let actual = self.shards.len();
        if actual != expect as usize || actual == 0 {
            return Err(Rejected::ShardCountIs { expected: expect, actual: actual as u32 });
        }
        let invalid = |reason: String| Err(Rejected::Invalid("the number of shards".to_owned(), reason));
        if sets.is_empty() || actual + sets.len() > SHARDS_MAX {
            return invalid(format!("it must be 1 to {SHARDS_MAX}, including shards of older layouts"));
        }
        let last = self.layouts().pop().expect("there are shards");
        if from <= last.from {
            return invalid("a change is already scheduled for the same or a later time".to_owned());
        }
        if let Some((shard, moving)) =
            self.shards.iter().find_map(|shard| Some((shard.shard, shard.moving.as_ref()?)))
        {
            return Err(Rejected::ShardBusy { shard, id: moving.id });
        }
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

    /// Returns the index range of the preceding layout's shards, and the first layout not yet open for
    /// writes.
    pub fn next_to_open(&self) -> Option<(Range<usize>, ShardLayout)> {
        let layouts = self.layouts();
        let next = layouts.iter().position(|layout| !layout.is_open)?;
        let last = &layouts[next - 1];
        Some((last.first.0 as usize..layouts[next].first.0 as usize, layouts[next]))
    }

    /// Returns whether the next layout can be opened for writes: for each shard of the preceding layout, the
    /// stores in `told`, which know its end window, must form a quorum (PROTOCOL, LAYOUTS).
    pub fn can_open(&self, told: &BTreeMap<Shard, BTreeSet<ReplicaId>>) -> bool {
        self.next_to_open().is_some_and(|(last, _)| {
            self.shards[last].iter().all(|shard| {
                // A shard that permanently lost its quorum cannot serve complete reads anyway.
                !has_majority(self, &shard.entry.old)
                    || told.get(&shard.shard).is_some_and(|stores| shard.entry.quorum().is_reached(stores))
            })
        })
    }

    /// Returns whether the layout that `shard` belongs to has been opened for writes.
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
            return Err(Rejected::StepMissing("this shard layout is not the next to be opened".to_owned()));
        }
        if !self.can_open(told) {
            return Err(Rejected::NoMajority("too few replicas know of the shard count change".to_owned()));
        }
        let layout = self.later_layouts.iter_mut().find(|layout| layout.from == from);
        layout.expect("it is the next one").is_open = true;
        Ok(Applied::Done)
    }
}
