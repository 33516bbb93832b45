//! The text with which a client continues a live tail on another connection, to any front.

use std::collections::BTreeSet;
use std::fmt;

use oteld_columnar::model::RequestId;
use oteld_query::logql::Entry;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The time and the key of a line.
pub(super) type LineId = (u64, (RequestId, u32));

/// The lines that a tail has sent or skipped, or that preceded it. Times are Unix nanoseconds.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Position {
    /// The number of these lines since `counted_from`.
    pub count: u64,
    pub counted_from: u64,
    /// The hashes of those since `listed_from`. A collision makes a line count as skipped.
    pub listed: BTreeSet<u32>,
    pub listed_from: u64,
}

pub(super) fn hash_line((time, (request, ordinal)): LineId) -> u32 {
    xxh3_64_with_seed(&request.0.to_le_bytes(), time.wrapping_add(u64::from(ordinal) << 32)) as u32
}

impl Position {
    /// Inverse of `to_string`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split('-');
        let mut number = || u64::from_str_radix(words.next()?, 16).ok();
        let count = number()?;
        let counted_from = number()?;
        let listed_from = number()?;
        let listed = words.map(|word| u32::from_str_radix(word, 16).ok()).collect::<Option<_>>()?;
        Some(Position { count, counted_from, listed, listed_from })
    }

    /// Returns whether the tail has certainly not sent a line.
    pub(super) fn lacks(&self, line: &Entry) -> bool {
        let time = line.time_unix_nano;
        time >= self.listed_from && !self.listed.contains(&hash_line((time, line.key)))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:x}-{:x}-{:x}", self.count, self.counted_from, self.listed_from)?;
        self.listed.iter().try_for_each(|hash| write!(formatter, "-{hash:x}"))
    }
}
