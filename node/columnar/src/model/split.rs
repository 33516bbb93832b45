//! Sharding rules: which shards a tenant uses at an event time (PROTOCOL, LAYOUTS).

use std::ops::Range;

use oteld_types::widths::TenantWidths;
use oteld_types::{Shard, Window};

use super::identity::{Tenant, tenant_seed};

/// The [`Split::version`] of new clusters.
pub const SPLIT_VERSION: u32 = 1;

/// The version that a backup states if its layouts have widths. Version 0.1.0 drops them when it reads a backup, which must
/// make the sharding rule unknown and not wrong.
pub const SPLIT_VERSION_WITH_WIDTHS: u32 = 2;

/// A sharding rule: deterministically hashes a tenant's rows to some or all shards of a layout.
///
/// The tenant's shards are an arithmetic progression modulo the shard count. Its start and its stride are hashes of the
/// tenant's name, so two tenants rarely have the same shards, as in shuffle sharding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Split {
    /// Version of the sharding algorithm, fixed when the cluster is created; see [`SPLIT_VERSION`].
    pub version: u32,
    /// The lowest shard number of the layout.
    first: Shard,
    layout_shards: u32,
    width: u32,
    offset: u32,
    /// Coprime to `layout_shards`, so that no shard repeats.
    stride: u32,
}

impl Split {
    /// Returns the rule that uses all `shards` of a layout, which must not be 0.
    pub const fn whole(version: u32, first: Shard, shards: u32) -> Self {
        Split { version, first, layout_shards: shards, width: shards, offset: 0, stride: 1 }
    }

    /// Returns the rule of `tenant` in this layout. It depends on no other tenant.
    #[must_use]
    pub fn of_tenant(self, tenant: &Tenant, widths: &TenantWidths) -> Self {
        let shards = self.layout_shards;
        let width = widths.of(&tenant.0, shards);
        if width == shards {
            return Split::whole(self.version, self.first, shards);
        }
        let seed = tenant_seed(tenant);
        let strides = (seed >> 32) as u32 % shards..shards;
        let stride = strides.into_iter().find(|stride| gcd(*stride, shards) == 1);
        let stride = stride.expect("the last one is coprime");
        Split { width, offset: seed as u32 % shards, stride, ..self }
    }

    /// Returns the number of shards that the rule uses.
    pub fn width(self) -> u32 {
        self.width
    }

    /// Yields the shards that the rule uses. A row's position in this sequence depends only on the row and the width.
    pub fn shards(self) -> impl Iterator<Item = Shard> {
        (0..self.width).map(move |index| self.shard_at(index))
    }

    /// Returns the shard of a row from its routing hash.
    #[inline]
    pub fn shard_of_route(self, route: u64) -> Shard {
        self.shard_at((route % u64::from(self.width)) as u32)
    }

    #[inline]
    fn shard_at(self, index: u32) -> Shard {
        if self.width == self.layout_shards {
            return Shard(self.first.0 + index);
        }
        let position = u64::from(self.offset) + u64::from(index) * u64::from(self.stride);
        Shard(self.first.0 + (position % u64::from(self.layout_shards)) as u32)
    }
}

/// The history of a tenant's sharding rules, looked up by a row's event time. A new layout applies only to future
/// time windows, so a retried request maps to the same shards before and after the change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Splits {
    pub first: Split,
    /// The sharding rules after `first`, oldest first, each with the time window in which it takes effect.
    pub later: Vec<(Window, Split)>,
}

impl Splits {
    /// Returns the sharding rule for rows with the given event time.
    pub fn at(&self, time_unix_nano: u64) -> Split {
        let mut later = self.later.iter().rev();
        let holds = later.find(|(from, _)| from.start_unix_nano() <= time_unix_nano);
        holds.map_or(self.first, |(_, split)| *split)
    }

    /// Yields the rules that apply in a range of event times, oldest first. An empty range has the rule of its start.
    pub fn during(&self, time_unix_nano: Range<u64>) -> impl Iterator<Item = Split> {
        let Range { start, end } = time_unix_nano;
        let begins_within =
            move |from: &Window| start < from.start_unix_nano() && from.start_unix_nano() < end;
        let later = self.later.iter().filter(move |(from, _)| begins_within(from));
        std::iter::once(self.at(start)).chain(later.map(|(_, split)| *split))
    }
}

/// Returns the greatest common divisor of the widths of `splits`; 1 if there are none.
pub fn common_divisor(splits: impl IntoIterator<Item = Split>) -> u32 {
    splits.into_iter().map(Split::width).reduce(gcd).unwrap_or(1)
}

fn gcd(a: u32, b: u32) -> u32 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn narrowed(tenant: &str, first: u32, shards: u32, width: u32) -> Split {
        let widths = TenantWidths { default: width, ..TenantWidths::default() };
        Split::whole(SPLIT_VERSION, Shard(first), shards).of_tenant(&Tenant::new(tenant), &widths)
    }

    proptest! {
        #[test]
        fn rows_go_to_distinct_listed_shards_of_the_layout(
            tenant in "[a-z]{1,8}", first in 0..100_u32, shards in 1..200_u32, width in 1..220_u32, route: u64,
        ) {
            let split = narrowed(&tenant, first, shards, width);
            let listed = BTreeSet::from_iter(split.shards());
            prop_assert_eq!(listed.len() as u32, width.min(shards));
            prop_assert!(listed.iter().all(|shard| (first..first + shards).contains(&shard.0)));
            prop_assert!(listed.contains(&split.shard_of_route(route)));
            for internal in ["/sampled", "/rollups-1h", "/rollups-5m"] {
                prop_assert_eq!(narrowed(&(tenant.clone() + internal), first, shards, width), split);
            }
        }

        #[test]
        fn range_has_the_rule_of_each_of_its_times(start in 0..40_u64, length in 0..40_u64) {
            let split = |first| Split::whole(SPLIT_VERSION, Shard(first), 1);
            let splits = Splits { first: split(0), later: vec![(Window(3), split(1)), (Window(5), split(2))] };
            let quarter = Window::NANOS / 4;
            let mut expected = Vec::from_iter((start..start + length.max(1)).map(|at| splits.at(at * quarter)));
            expected.dedup();
            prop_assert_eq!(Vec::from_iter(splits.during(start * quarter..(start + length) * quarter)), expected);
        }
    }

    #[test]
    fn tenants_spread_evenly_and_rarely_share_all_shards() {
        let sets =
            (0..1600).map(|index| BTreeSet::from_iter(narrowed(&format!("team-{index}"), 0, 64, 4).shards()));
        let sets = Vec::from_iter(sets);
        for shard in (0..64).map(Shard) {
            let tenants = sets.iter().filter(|set| set.contains(&shard)).count();
            assert!((65..140).contains(&tenants), "{tenants} instead of about 100 tenants use {shard}");
        }
        assert!(BTreeSet::from_iter(&sets).len() > 700, "of the 1,024 possible sets");
    }

    /// Stored rows depend on these values.
    #[test]
    fn shards_of_a_tenant_never_change() {
        let shards = Vec::from_iter(narrowed("shop", 64, 64, 4).shards().map(|shard| shard.0));
        assert_eq!(shards, [94, 65, 100, 71]);
    }
}
