//! The default limits, which derive from memory, and their use by the tenants that share them.

use super::active::{ActiveSet, Room};
use super::distinct::DistinctCount;
use crate::peers::own_status::ActiveSummary;

/// The memory budget of a storage node per active series. The store can merge that many series of a window at once.
const BUDGET_BYTES_PER_SERIES: u64 = 384;

/// The ratio of the limits on series and on resources.
const SERIES_PER_RESOURCE: u64 = 8;

/// The growth after which a front compares its members with those of the other fronts, as a fraction of the limit.
const COMPARISON_DIVISOR: u64 = 32;

/// What a limit counts. It is also the index in the arrays that have an element for each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Series,
    Resources,
}

impl Kind {
    pub(super) const ALL: [Kind; 2] = [Kind::Series, Kind::Resources];

    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Series => "series",
            Kind::Resources => "resources",
        }
    }
}

/// The memory of the node that a front is part of.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeMemory {
    /// With 0, there are no default limits.
    pub budget_bytes: u64,
    pub has_storage: bool,
}

/// The default limit on series, as one front counts them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Capacity {
    entries: u64,
    /// See [`Room::weight`].
    weight: u64,
}

impl Capacity {
    /// Returns the capacity of storage nodes that have a budget of `storage_bytes` for one replica of all data.
    ///
    /// An entry takes 10 to 21 bytes, so the sets with their reserves take at most an eighth of the `front`'s budget, or a
    /// quarter without the storage role.
    pub(super) fn new(storage_bytes: u64, front: NodeMemory) -> Self {
        let series = (storage_bytes / BUDGET_BYTES_PER_SERIES).max(SERIES_PER_RESOURCE);
        let entries_max =
            front.budget_bytes / BUDGET_BYTES_PER_SERIES * if front.has_storage { 1 } else { 2 };
        let entries_max = entries_max.max(SERIES_PER_RESOURCE);
        let weight: u64 = 1 << (series / entries_max).max(1).ilog2();
        Capacity { entries: (series / weight).min(entries_max), weight }
    }

    fn limit(self, kind: Kind) -> u64 {
        if kind == Kind::Series { self.entries } else { self.entries / SERIES_PER_RESOURCE }
    }
}

/// The active series and resources of a tenant.
#[derive(Default)]
pub(in crate::quota) struct ActiveSets {
    pub(super) sets: [ActiveSet; 2],
    /// The entries of each set that its pool includes.
    pooled: [u64; 2],
}

/// The use of one default limit.
#[derive(Default)]
struct Pool {
    entries: u64,
    distinct: DistinctCount,
    /// See [`Room::elsewhere`].
    elsewhere: u64,
    /// The value of `entries` when `elsewhere` was estimated.
    compared_entries: u64,
}

/// The default limits of one front.
#[derive(Default)]
pub(super) struct Pools {
    /// `None` until the memory of a storage node is known.
    pub capacity: Option<Capacity>,
    pools: [Pool; 2],
}

impl Pools {
    /// Returns the limits of a tenant with the setting `--active-series`, in which 0 means unlimited.
    pub(super) fn rooms(&self, setting: Option<u64>, active: &ActiveSets) -> [Option<Room>; 2] {
        let shared = |kind: Kind| {
            let capacity = self.capacity?;
            let Pool { entries, elsewhere, .. } = self.pools[kind as usize];
            let limit = capacity.limit(kind);
            let others = entries - active.pooled[kind as usize];
            Some(Room { limit, reserve: limit, weight: capacity.weight, is_shared: true, others, elsewhere })
        };
        match setting {
            None => Kind::ALL.map(shared),
            Some(0) => [None, None],
            Some(series) => {
                // A limit on series can raise that on resources, but does not lower it.
                let own = Room::own(series / SERIES_PER_RESOURCE);
                let higher = |shared: Room| if own.limit > shared.members_max() { own } else { shared };
                [Some(Room::own(series)), shared(Kind::Resources).map(higher)]
            }
        }
    }

    /// Records the changes of a tenant's sets.
    pub(super) fn settle(&mut self, active: &mut ActiveSets, rooms: &[Option<Room>; 2]) {
        for (index, pool) in self.pools.iter_mut().enumerate() {
            let set = &active.sets[index];
            let entries = if rooms[index].is_some_and(|room| room.is_shared) { set.len() } else { 0 };
            pool.entries = pool.entries + entries - active.pooled[index];
            active.pooled[index] = entries;
            if entries > 0 {
                pool.distinct.merge(set.distinct.registers());
            }
        }
    }

    /// Replaces the summary by the union of the sets that have just been swept, which lacks the expired members.
    pub(super) fn replace_summary(&mut self, swept: [DistinctCount; 2]) {
        self.pools.iter_mut().zip(swept).for_each(|(pool, distinct)| pool.distinct = distinct);
    }

    /// Returns the active members on all fronts, and their limit, which is 0 if there is none.
    pub(super) fn usage(&self, kind: Kind) -> (u64, u64) {
        let pool = &self.pools[kind as usize];
        self.capacity.map_or((0, 0), |capacity| {
            ((pool.entries + pool.elsewhere) * capacity.weight, capacity.limit(kind) * capacity.weight)
        })
    }

    pub(super) fn summary(&self) -> ActiveSummary {
        ActiveSummary {
            weight: self.capacity.map_or(0, |capacity| capacity.weight),
            registers: self.pools.each_ref().map(|pool| pool.distinct.registers().to_vec()),
        }
    }

    /// Returns whether this front has grown so much that the others may have too.
    pub(super) fn is_comparison_due(&self) -> bool {
        let has_grown = |(kind, pool): (Kind, &Pool)| {
            let growth = pool.entries.saturating_sub(pool.compared_entries);
            self.capacity.is_some_and(|capacity| growth > capacity.limit(kind) / COMPARISON_DIVISOR)
        };
        Kind::ALL.into_iter().zip(&self.pools).any(has_grown)
    }

    /// Estimates the members that only the fronts with the summaries `others` have. A sum would count a series once for each
    /// front that its sender has reached.
    pub(super) fn compare(&mut self, others: &[ActiveSummary]) {
        let weight = self.capacity.map(|capacity| capacity.weight);
        for (index, pool) in self.pools.iter_mut().enumerate() {
            let mut union = pool.distinct.clone();
            for other in others.iter().filter(|other| Some(other.weight) == weight) {
                union.merge(&other.registers[index]);
            }
            pool.elsewhere = union.estimate().saturating_sub(pool.distinct.estimate()).min(u32::MAX.into());
            pool.compared_entries = pool.entries;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_follows_the_storage_within_the_memory_of_the_front() {
        for (storage_mib, front_mib, has_storage, entries, weight) in [
            (512, 512, true, 1_398_101, 1),
            (256, 16_384, false, 699_050, 1),
            (768, 512, true, 1_398_101, 1),
            (1536, 512, true, 1_398_101, 2),
            (4096, 128, false, 699_050, 16),
        ] {
            let front = NodeMemory { budget_bytes: front_mib << 20, has_storage };
            assert_eq!(Capacity::new(storage_mib << 20, front), Capacity { entries, weight });
        }
    }
}
