//! Relates a snapshot to earlier ones of any replica, through the positions of their WALs
//! (`docs/design/query-execution.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_columnar::model::{Shard, Signal};
use oteld_columnar::scan::{ScanScope, Watermark};
use oteld_types::LogPrefix;

use super::Pin;

/// Implements [`ScanMetadata::watermarks`](oteld_columnar::scan::ScanMetadata::watermarks).
pub(super) fn watermarks(pin: &Pin, shards: &BTreeSet<Shard>) -> Vec<Watermark> {
    let mut all = vec![Watermark { replica: pin.replica, prefix: own_prefix(pin), shards: shards.clone() }];
    for shard in shards {
        let cursors = || pin.cursors.iter().filter_map(|(peer, cursors)| Some((*peer, cursors.get(shard)?)));
        // The rows that a cursor of an earlier membership covers were dropped.
        let since = cursors().map(|(_, cursor)| cursor.since).max();
        for (replica, cursor) in cursors().filter(|(_, cursor)| Some(cursor.since) == since) {
            match all.iter_mut().find(|other| other.replica == replica && other.prefix == cursor.held) {
                Some(other) => _ = other.shards.insert(*shard),
                None => all.push(Watermark { replica, prefix: cursor.held, shards: [*shard].into() }),
            }
        }
    }
    all
}

/// Implements [`ScanMetadata::written_since`](oteld_columnar::scan::ScanMetadata::written_since).
pub(super) fn written_since(
    pin: &Pin,
    signal: Signal,
    scope: &ScanScope,
    since: &[Watermark],
) -> Vec<Range<u64>> {
    // The change log begins with this boot.
    let own = own_prefix(pin);
    let is_usable = |watermark: &&Watermark| {
        watermark.replica == pin.replica
            && (watermark.prefix.boot, watermark.prefix.nonce) == (own.boot, own.nonce)
    };
    let mut shards_by_sequence = BTreeMap::<u64, BTreeSet<Shard>>::new();
    for shard in scope.shards.iter() {
        let Some(watermark) = since.iter().filter(is_usable).find(|of| of.shards.contains(shard)) else {
            return vec![scope.time_unix_nano.clone()];
        };
        shards_by_sequence.entry(watermark.prefix.sequence).or_default().insert(*shard);
    }
    let changes = |(sequence, shards)| pin.changes.since(sequence, signal, &scope.tenant, &shards);
    shards_by_sequence.into_iter().flat_map(changes).collect()
}

fn own_prefix(pin: &Pin) -> LogPrefix {
    pin.position.in_boot(pin.boot_nonce)
}
