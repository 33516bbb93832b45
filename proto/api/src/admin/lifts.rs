//! The lifted deletions whose rows a backup cannot have (PROTOCOL, D5).

use std::collections::BTreeSet;
use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use oteld_types::tombstone::{Tombstone, Tombstones};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The deletions that a cluster had erased and lifted when its backup began. Rows of that backup which match one of them were
/// written after its lift.
///
/// Its text is hexadecimal numbers, separated by dots: a time, and the fingerprints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownLifts {
    /// All lifts up to this time count as known, in Unix nanoseconds.
    until_unix_nano: u64,
    /// The same deletion has another id and another time of its lift in each cluster.
    fingerprints: BTreeSet<u64>,
}

/// Identifies a deletion by 48 bits, so that thousands fit into a URL. It omits the query, which may quote a secret.
fn fingerprint(Tombstone { created_unix_nano, deletion, .. }: &Tombstone) -> u64 {
    xxh3_64_with_seed([deletion.signal.name(), &deletion.tenant].concat().as_bytes(), *created_unix_nano)
        >> 16
}

impl KnownLifts {
    /// Returns the lifts of a cluster that has no row which was first written before `first_write_unix_nano`.
    pub fn new(tombstones: &Tombstones, first_write_unix_nano: u64) -> Self {
        let mut known = KnownLifts { until_unix_nano: first_write_unix_nano, ..KnownLifts::default() };
        for tombstone in &tombstones.list {
            match tombstone.lift {
                // Only the time of the latest lift is left of the deletions in a summary.
                Some(lift) if tombstone.is_summary() => {
                    known.until_unix_nano = known.until_unix_nano.max(lift.unix_nano)
                }
                Some(_) => _ = known.fingerprints.insert(fingerprint(tombstone)),
                None => {}
            }
        }
        known
    }

    /// Returns whether a lifted tombstone has deleted none of the backup's rows.
    pub fn contains(&self, tombstone: &Tombstone) -> bool {
        tombstone.lift.is_some_and(|lift| lift.unix_nano <= self.until_unix_nano)
            || self.fingerprints.contains(&fingerprint(tombstone))
    }
}

impl fmt::Display for KnownLifts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:x}", self.until_unix_nano)?;
        self.fingerprints.iter().try_for_each(|fingerprint| write!(formatter, ".{fingerprint:x}"))
    }
}

impl FromStr for KnownLifts {
    type Err = ParseIntError;

    /// The empty text, which the backups of version 0.1.0 have, knows no lift.
    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        let mut numbers = text.split_terminator('.').map(|number| u64::from_str_radix(number, 16));
        let until_unix_nano = numbers.next().transpose()?.unwrap_or(0);
        Ok(KnownLifts { until_unix_nano, fingerprints: numbers.collect::<Result<_, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::tombstone::{Deletion, Lift};

    use super::*;

    fn deletion(created_unix_nano: u64, query: &str, lifted_unix_nano: Option<u64>) -> Tombstone {
        let deletion = Deletion { query: query.to_owned(), ..Deletion::default() };
        let lift = lifted_unix_nano.map(|unix_nano| Lift { unix_nano, is_complete: true });
        Tombstone { id: 0, created_unix_nano, deletion, lift }
    }

    fn known(list: Vec<Tombstone>, first_write_unix_nano: u64) -> KnownLifts {
        let tombstones = Tombstones { list, ..Tombstones::default() };
        KnownLifts::new(&tombstones, first_write_unix_nano).to_string().parse().unwrap()
    }

    #[test]
    fn lift_is_known_by_its_deletion_and_not_by_its_time() {
        let known = known(vec![deletion(1, "a", Some(50)), deletion(2, "b", None)], 0);
        assert!(known.contains(&deletion(1, "a", Some(90))), "another cluster lifted it later");
        assert!(!known.contains(&deletion(2, "b", Some(40))), "it was still in force");
        assert!(!known.contains(&deletion(3, "c", Some(40))), "the cluster never had it");
    }

    #[test]
    fn lifts_before_the_first_write_or_a_summary_are_known() {
        for known in [known(Vec::new(), 50), known(vec![deletion(9, "", Some(50))], 0)] {
            assert_eq!([50, 51].map(|time| known.contains(&deletion(1, "a", Some(time)))), [true, false]);
        }
        assert_eq!("".parse(), Ok(KnownLifts::default()));
    }
}
