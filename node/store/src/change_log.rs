//! Remembers the event times of the rows that were added at each position of the WAL
//! (`docs/design/query-execution.md`).
//!
//! Invariant: for every row that was added since the store was opened, some change has its time and its shard, and a position
//! at or after its own. Changes are merged to bound their number, which only widens them. Flushes and compactions add no rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use foldhash::HashMap;
use oteld_columnar::batch::Batch;
use oteld_columnar::model::{Shard, Signal, Tenant};
use oteld_columnar::scan::{ColumnBatch, FormatError};
use oteld_env::bound;
use parking_lot::Mutex;

use crate::segment::SegmentInfo;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The times of single rows are read only if those of an append span more than this many seconds.
const NARROW_SECONDS_MAX: u64 = 3;

/// A list with this many changes is merged to at most half of that.
const LIST_CHANGES_MAX: usize = 512;

/// Changes are merged if the result is this many times shorter than their age. A reader that last asked that long ago then
/// evaluates little more than it has to.
const AGE_PER_MERGED_SECOND: u64 = 8;

/// If the lists of all tenants have more changes than this, they are replaced by lists that apply to every tenant.
const CHANGES_MAX: usize = 1 << 19;

/// The list of a tenant that has not written for this long is merged into the one that applies to every tenant. Its changes
/// are too old to matter to most readers, and the tenant may never return.
const IDLE_SECONDS: u64 = 86_400;

/// A superset of some shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ShardMask(u64);

impl ShardMask {
    fn of(shards: impl IntoIterator<Item = Shard>) -> Self {
        ShardMask(shards.into_iter().fold(0, |bits, shard| bits | 1 << (shard.0 % u64::BITS)))
    }
}

#[derive(Clone, Copy, Debug)]
struct Change {
    /// The least and the greatest event time.
    first_unix_nano: u64,
    last_unix_nano: u64,
    shards: ShardMask,
    /// The WAL position within this boot.
    sequence: u64,
    written_second: u64,
}

impl Change {
    fn union(self, other: Change) -> Change {
        Change {
            first_unix_nano: self.first_unix_nano.min(other.first_unix_nano),
            last_unix_nano: self.last_unix_nano.max(other.last_unix_nano),
            shards: ShardMask(self.shards.0 | other.shards.0),
            sequence: self.sequence.max(other.sequence),
            written_second: self.written_second.max(other.written_second),
        }
    }
}

/// When rows were added.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Commit {
    /// The last WAL position of the commit, within this boot.
    pub sequence: u64,
    pub now_unix_nano: u64,
}

impl Commit {
    fn change(self, first_unix_nano: u64, last_unix_nano: u64, shards: ShardMask) -> Change {
        let written_second = self.now_unix_nano / NANOS_PER_SECOND;
        Change { first_unix_nano, last_unix_nano, shards, sequence: self.sequence, written_second }
    }
}

#[derive(Debug, Default)]
struct ChangeList(Vec<Change>);

impl ChangeList {
    fn push(&mut self, change: Change) {
        self.0.push(change);
        let len_max = bound("changes", LIST_CHANGES_MAX);
        let mut tolerance = 1;
        if self.0.len() >= len_max {
            self.0.sort_unstable_by_key(|change| change.first_unix_nano);
            while self.0.len() > len_max / 2 {
                self.merge_neighbours(change.written_second, tolerance);
                tolerance *= 2;
            }
        }
    }

    fn is_idle(&self, now_second: u64) -> bool {
        self.0.iter().all(|change| change.written_second + IDLE_SECONDS <= now_second)
    }

    fn merge_neighbours(&mut self, now_second: u64, tolerance: u64) {
        self.0.dedup_by(|later, earlier| {
            let union = earlier.union(*later);
            let age = now_second.saturating_sub(union.written_second);
            let is_short = (union.last_unix_nano - union.first_unix_nano) / NANOS_PER_SECOND
                < tolerance.saturating_mul(1 + age / AGE_PER_MERGED_SECOND);
            if is_short {
                *earlier = union;
            }
            is_short
        });
    }
}

/// The changes of a store since it was opened.
#[derive(Debug, Default)]
pub(crate) struct ChangeLog(Mutex<Lists>);

#[derive(Debug, Default)]
struct Lists {
    of_tenants: HashMap<(Signal, Tenant), ChangeList>,
    /// The total length of `of_tenants`.
    len: usize,
    of_everyone: BTreeMap<Signal, ChangeList>,
    /// When idle tenants were last looked for, in Unix seconds.
    swept_second: u64,
}

impl ChangeLog {
    /// Records the `accepted` parts of a batch. It must precede their publication.
    pub(crate) fn add_parts(&self, batch: &Batch, accepted: &[usize], commit: Commit) {
        let mut by_tenant = BTreeMap::<&Tenant, Vec<usize>>::new();
        for part in accepted {
            by_tenant.entry(&batch.parts()[*part].tenant).or_default().push(*part);
        }
        for (tenant, mut parts) in by_tenant {
            parts.sort_unstable();
            let changes = changes_of(batch, &parts, commit);
            self.0.lock().add(batch.signal(), tenant, changes);
        }
    }

    /// Records a received segment, as a change of every tenant. It must precede its publication.
    pub(crate) fn add_segment(&self, info: &SegmentInfo, commit: Commit) {
        let shards = ShardMask::of(info.shards.iter().copied());
        let change = commit.change(info.min_time_unix_nano, info.max_time_unix_nano, shards);
        self.0.lock().of_everyone.entry(info.signal).or_default().push(change);
    }

    /// Returns event times, in Unix nanoseconds, that include those of all rows that were added to `shards` after the position
    /// `sequence` of this boot. The ranges are in no order, and may overlap.
    pub(crate) fn since(
        &self,
        sequence: u64,
        signal: Signal,
        tenant: &Tenant,
        shards: &BTreeSet<Shard>,
    ) -> Vec<Range<u64>> {
        let mask = ShardMask::of(shards.iter().copied());
        let lists = self.0.lock();
        let own = lists.of_tenants.get(&(signal, tenant.clone()));
        let changes = own.into_iter().chain(lists.of_everyone.get(&signal)).flat_map(|list| &list.0);
        let newer = changes.filter(|change| change.sequence > sequence && change.shards.0 & mask.0 != 0);
        newer.map(|change| change.first_unix_nano..change.last_unix_nano.saturating_add(1)).collect()
    }
}

impl Lists {
    fn add(&mut self, signal: Signal, tenant: &Tenant, changes: Vec<Change>) {
        let now_second = changes.last().map_or(self.swept_second, |change| change.written_second);
        let list = self.of_tenants.entry((signal, tenant.clone())).or_default();
        self.len -= list.0.len();
        changes.into_iter().for_each(|change| list.push(change));
        self.len += list.0.len();
        if self.len > bound("all changes", CHANGES_MAX) {
            self.share(|_| true);
        } else if now_second.abs_diff(self.swept_second) >= IDLE_SECONDS {
            self.swept_second = now_second;
            self.share(|list| list.is_idle(now_second));
        }
    }

    /// Moves the selected lists of tenants to those that apply to every tenant.
    fn share(&mut self, is_selected: impl Fn(&ChangeList) -> bool) {
        for ((signal, _), list) in
            BTreeMap::from_iter(self.of_tenants.extract_if(|_, list| is_selected(list)))
        {
            self.len -= list.0.len();
            let everyone = self.of_everyone.entry(signal).or_default();
            list.0.into_iter().for_each(|change| everyone.push(change));
        }
    }
}

/// Returns the changes for some parts of a batch. A late row among current ones gets its own.
fn changes_of(batch: &Batch, parts: &[usize], commit: Commit) -> Vec<Change> {
    let headers = || parts.iter().map(|part| &batch.parts()[*part]).filter(|header| !header.rows.is_empty());
    let shards = ShardMask::of(headers().map(|header| header.shard));
    let Some(first) = headers().map(|header| header.min_time_unix_nano).min() else {
        return Vec::new();
    };
    let last = headers().map(|header| header.max_time_unix_nano).fold(first, u64::max);
    // Queries report a corrupt batch.
    match (last - first > NARROW_SECONDS_MAX * NANOS_PER_SECOND).then(|| distinct_seconds(batch, parts)) {
        Some(Ok(seconds)) => {
            let runs = seconds.chunk_by(|earlier, later| later - earlier <= NARROW_SECONDS_MAX);
            let change = |run: &[u64]| {
                let end = (run[run.len() - 1] * NANOS_PER_SECOND).saturating_add(NANOS_PER_SECOND - 1);
                commit.change((run[0] * NANOS_PER_SECOND).clamp(first, last), end.clamp(first, last), shards)
            };
            runs.map(change).collect()
        }
        _ => vec![commit.change(first, last, shards)],
    }
}

/// Returns the event times of the rows of some parts in Unix seconds, in ascending order.
fn distinct_seconds(batch: &Batch, parts: &[usize]) -> Result<Vec<u64>, FormatError> {
    ColumnBatch::of_page(batch.open(parts)?, |rows| {
        let mut seconds = Vec::from_iter(rows.times()?.iter().map(|time| time / NANOS_PER_SECOND));
        seconds.dedup();
        seconds.sort_unstable();
        seconds.dedup();
        Ok(seconds)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn change(second: u64, shard: u32, sequence: u64, written_second: u64) -> Change {
        let commit = Commit { sequence, now_unix_nano: written_second * NANOS_PER_SECOND };
        commit.change(second * NANOS_PER_SECOND, second * NANOS_PER_SECOND, ShardMask::of([Shard(shard)]))
    }

    fn since(log: &ChangeLog, sequence: u64, tenant: &Tenant, shard: u32) -> Vec<Range<u64>> {
        let ranges = log.since(sequence, Signal::Logs, tenant, &[Shard(shard)].into()).into_iter();
        ranges.map(|range| range.start / NANOS_PER_SECOND..range.end.div_ceil(NANOS_PER_SECOND)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn merged_changes_cover_every_row(
            rows in prop::collection::vec(
                (prop_oneof![0..100_u64, 0..1_000_000_u64, 0..u64::MAX / NANOS_PER_SECOND], 0..200_u32, 0..9000_u64),
                1500,
            ),
        ) {
            let log = ChangeLog::default();
            let tenant = Tenant::default();
            for (sequence, (second, shard, clock)) in (1..).zip(&rows) {
                log.0.lock().add(Signal::Logs, &tenant, vec![change(*second, *shard, sequence, *clock)]);
            }
            prop_assert!(log.0.lock().len < LIST_CHANGES_MAX);
            for (earlier, (second, shard, _)) in (0..).zip(&rows) {
                prop_assert!(since(&log, earlier, &tenant, *shard).iter().any(|range| range.contains(second)));
            }
            prop_assert_eq!(since(&log, rows.len() as u64, &tenant, 0), []);
        }

        /// The clock jumps in both directions, so tenants become idle and return.
        #[test]
        fn changes_of_idle_tenants_cover_every_row(
            rows in prop::collection::vec(
                (0..20_u32, 0..1_000_000_u64, 0..200_u32, -20_000..40_000_i64),
                1500,
            ),
        ) {
            let log = ChangeLog::default();
            let tenant = |number: &u32| Tenant::new(&number.to_string());
            let mut clock = 0_u64;
            for (sequence, (number, second, shard, jump)) in (1..).zip(&rows) {
                clock = clock.saturating_add_signed(*jump);
                log.0.lock().add(Signal::Logs, &tenant(number), vec![change(*second, *shard, sequence, clock)]);
            }
            prop_assert!(!log.0.lock().of_everyone.is_empty(), "no tenant was idle");
            for (earlier, (number, second, shard, _)) in (0..).zip(&rows) {
                prop_assert!(since(&log, earlier, &tenant(number), *shard).iter().any(|range| range.contains(second)));
            }
            let lists = log.0.lock();
            prop_assert_eq!(lists.len, lists.of_tenants.values().map(|list| list.0.len()).sum::<usize>());
        }
    }

    #[test]
    fn a_day_of_writes_with_late_rows_stays_precise_for_recent_readers() {
        let log = ChangeLog::default();
        let tenant = Tenant::default();
        let add = |second, sequence, now| {
            log.0.lock().add(Signal::Logs, &tenant, vec![change(second, 0, sequence, now)])
        };
        for now in 1000..87_400 {
            add(now, 2 * now, now);
            add(now - now * 7919 % 900, 2 * now + 1, now);
            if now % 1000 == 0 {
                let seconds = since(&log, 2 * (now - 5) + 1, &tenant, 0).into_iter().flatten();
                assert!(BTreeSet::from_iter(seconds).len() <= 30, "at {now}");
            }
        }
        assert_eq!(since(&log, 0, &Tenant::new("other"), 0), []);
        assert_eq!(since(&log, 0, &tenant, 1), []);
    }

    #[test]
    fn departed_tenants_are_forgotten_but_their_changes_are_not() {
        let log = ChangeLog::default();
        let guest = |day: u64| Tenant::new(&day.to_string());
        for day in 1..=2000 {
            let now = day * IDLE_SECONDS;
            log.0.lock().add(Signal::Logs, &guest(day), vec![change(now, 0, day, now)]);
            assert_eq!(since(&log, day - 1, &Tenant::new("other"), 0), [], "a recent reader is not affected");
        }
        assert_eq!(log.0.lock().of_tenants.len(), 1);
        assert_eq!(log.0.lock().len, 1);
        for day in 1..=2000 {
            assert!(
                since(&log, day - 1, &guest(day), 0)
                    .iter()
                    .any(|range| range.contains(&(day * IDLE_SECONDS)))
            );
        }
    }

    #[test]
    fn too_many_tenants_share_their_changes() {
        let log = ChangeLog::default();
        let tenants = Vec::from_iter((0..=CHANGES_MAX / 256).map(|number| Tenant::new(&number.to_string())));
        for (number, tenant) in (0..).zip(&tenants) {
            log.0.lock().add(Signal::Logs, tenant, vec![change(10 * number, 0, 1 + number, 0); 256]);
        }
        assert_eq!(log.0.lock().len, 0);
        for (number, tenant) in (0..).zip(&tenants) {
            assert!(since(&log, number, tenant, 0).iter().any(|range| range.contains(&(10 * number))));
        }
    }
}
