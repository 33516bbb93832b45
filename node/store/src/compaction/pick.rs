//! The compaction picker: pure functions that select which segments of a time window to merge next.

use std::collections::BTreeMap;

use oteld_env::bound;

/// Maximum number of inputs per compaction. Each input keeps one page in memory, or one block of clustered traces.
const INPUTS_MAX: usize = 16;

/// A segment that is eligible for compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub id: u64,
    pub level: u32,
    pub bytes: u64,
}

/// The sizes that decide how often log records and spans are rewritten. Skip indexes make an additional segment cheap to
/// query, so only small segments are worth merging repeatedly. Every segment of points repeats its series, so these
/// classes do not apply to metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeClasses {
    /// Segments of at least this many bytes are merged only when they can form a complete segment.
    medium_bytes: u64,
    /// A segment of at least this many bytes is *complete*: a merge that creates one compresses it, and it is not
    /// merged again unless it may have duplicates.
    pub complete_bytes: u64,
    /// So is a segment whose linked columns expand to this many bytes. A merge would hardly shrink them, and could exceed the
    /// text that one segment can link (`docs/design/storage.md`).
    pub complete_linked_bytes: u64,
}

impl SizeClasses {
    /// Derives the classes from the maximum size of a compaction's inputs. They are 2, 128 and 32 MiB by default.
    pub(crate) fn new(bytes_max: u64) -> Self {
        SizeClasses {
            medium_bytes: bytes_max / 256,
            complete_bytes: bytes_max / 4,
            complete_linked_bytes: bytes_max / 16,
        }
    }

    /// Returns whether a segment is complete. A compressed one also is if its shards have a quarter of the medium size
    /// on average. That still holds after a move has extracted some shards, so the move causes no merges.
    pub(crate) fn is_complete(self, bytes: u64, shards: usize, is_compressed: bool) -> bool {
        bytes >= self.complete_bytes || is_compressed && bytes / shards.max(1) as u64 >= self.medium_bytes / 4
    }

    /// Same as [`pick`], for segments that are not complete.
    pub(crate) fn pick(self, segments: &[Candidate], fan_in: usize) -> Option<Vec<u64>> {
        let (mut medium, small): (Vec<Candidate>, Vec<_>) =
            segments.iter().partition(|segment| segment.bytes >= self.medium_bytes);
        pick(&small, fan_in, self.complete_bytes).or_else(|| {
            // The oldest first, so that the output covers a contiguous time range.
            medium.sort_by_key(|segment| segment.id);
            let mut ids = Vec::new();
            let mut total = 0;
            for segment in medium {
                ids.push(segment.id);
                total += segment.bytes;
                if total >= self.complete_bytes || ids.len() >= inputs_max() {
                    return Some(ids);
                }
            }
            None
        })
    }
}

fn inputs_max() -> usize {
    bound("merge inputs", INPUTS_MAX).max(2)
}

/// Picks the next compaction inputs. Finds the lowest level with at least `fan_in` segments that total at
/// most `bytes_max`, and takes its smallest segments. Returns their ids, or `None` if no compaction is due.
pub(crate) fn pick(segments: &[Candidate], fan_in: usize, bytes_max: u64) -> Option<Vec<u64>> {
    let mut levels: BTreeMap<u32, Vec<Candidate>> = BTreeMap::new();
    for segment in segments {
        levels.entry(segment.level).or_default().push(*segment);
    }
    levels.into_values().find_map(|mut level| {
        level.sort_by_key(|segment| (segment.bytes, segment.id));
        let mut total = 0_u64;
        let fitting = level.iter().take(inputs_max().max(fan_in)).take_while(|segment| {
            total = total.saturating_add(segment.bytes);
            total <= bytes_max
        });
        let mut ids: Vec<u64> = fitting.map(|segment| segment.id).collect();
        ids.sort_unstable();
        (ids.len() >= fan_in.max(2)).then_some(ids)
    })
}

/// A full compaction includes a segment only if it is at most this many times the total size of the smaller
/// inputs.
const SIZE_RATIO_MAX: u64 = 8;

/// Picks the inputs for a full compaction of an idle time window, or `None` if none is due. A large segment
/// is not rewritten just to absorb a little late data.
pub(crate) fn pick_full_compaction(segments: &[Candidate], bytes_max: u64) -> Option<Vec<u64>> {
    let mut segments = segments.to_vec();
    segments.sort_by_key(|segment| (segment.bytes, segment.id));
    let mut ids = Vec::new();
    let mut total = 0_u64;
    for segment in segments {
        if !ids.is_empty() && segment.bytes / SIZE_RATIO_MAX > total {
            if ids.len() >= 2 {
                break;
            }
            // Skip the lone small segment; the larger ones may still be merged.
            (ids, total) = (Vec::new(), 0);
        }
        total = total.saturating_add(segment.bytes);
        if total > bytes_max || ids.len() >= inputs_max() {
            break;
        }
        ids.push(segment.id);
    }
    ids.sort_unstable();
    (ids.len() >= 2).then_some(ids)
}

/// A function that returns the ids of the next inputs among some segments.
pub(crate) type Picker<'a> = dyn Fn(&[Candidate]) -> Option<Vec<u64>> + 'a;

/// Same as `pick`, but only merges whose `memory_bytes` is at most `bytes_max`. Takes fewer inputs than `pick` wants if
/// necessary, but at least two, so every merge reduces the number of segments.
pub(crate) fn within_memory(
    segments: &[Candidate],
    pick: &Picker<'_>,
    memory_bytes: impl Fn(&[u64]) -> u64,
    bytes_max: u64,
) -> Option<Vec<u64>> {
    let fits = |ids: &[u64]| memory_bytes(ids) <= bytes_max;
    let mut left = segments.to_vec();
    loop {
        let mut ids = pick(&left)?;
        if fits(&ids) {
            return Some(ids);
        }
        // Larger segments may fit together although smaller ones do not, because they have the same series.
        ids.sort_by_cached_key(|id| memory_bytes(&[*id]));
        let longest_from = |start: usize| {
            (start + 2..=ids.len()).map(|end| &ids[start..end]).take_while(|some| fits(some)).last()
        };
        if let Some(some) = (0..ids.len()).find_map(longest_from) {
            return Some(some.to_vec());
        }
        left.retain(|segment| !ids.contains(&segment.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the next merge of segments of one level, each given as the range of its series.
    fn pick_series(series: &[std::ops::Range<u64>], series_max: u64) -> Option<Vec<u64>> {
        let segments =
            Vec::from_iter((0..series.len() as u64).map(|id| Candidate { id, level: 0, bytes: 1 }));
        let distinct = |ids: &[u64]| {
            let all = ids.iter().flat_map(|id| series[*id as usize].clone());
            std::collections::BTreeSet::from_iter(all).len() as u64
        };
        within_memory(&segments, &|left: &[Candidate]| pick(left, 4, 100), distinct, series_max)
    }

    #[test]
    fn merges_take_only_the_inputs_that_fit_in_memory() {
        assert_eq!(pick_series(&[0..9, 0..9, 0..9, 0..9], 10), Some(vec![0, 1, 2, 3]), "the same series");
        assert_eq!(pick_series(&[0..4, 4..8, 8..12, 12..16], 10), Some(vec![0, 1]));
        assert_eq!(pick_series(&[0..6, 6..12, 12..18, 18..24], 10), None);
        assert_eq!(pick_series(&[0..6, 6..12, 20..29, 20..29], 10), Some(vec![2, 3]), "past smaller ones");
        let full = (0..INPUTS_MAX as u64).map(|number| 10 * number..10 * number + 10);
        let series = Vec::from_iter(full.chain(std::iter::repeat_n(900..901, 4)));
        assert_eq!(pick_series(&series, 10), Some(vec![16, 17, 18, 19]), "past a whole pick");
    }

    #[test]
    fn segment_count_per_level_and_size_triggers_compaction() {
        let due = |segments: &[(u64, u32, u64)]| {
            let candidate =
                |(id, level, bytes): &(u64, u32, u64)| Candidate { id: *id, level: *level, bytes: *bytes };
            pick(&segments.iter().map(candidate).collect::<Vec<_>>(), 3, 100)
        };
        assert_eq!(due(&[]), None);
        assert_eq!(due(&[(1, 0, 1), (2, 0, 1)]), None);
        assert_eq!(due(&[(1, 0, 1), (2, 0, 1), (3, 0, 1)]), Some(vec![1, 2, 3]));
        assert_eq!(due(&[(1, 1, 1), (2, 0, 1), (3, 0, 1)]), None, "of two levels");
        let both = [(1, 1, 1), (2, 1, 1), (3, 1, 1), (4, 0, 1), (5, 0, 1), (6, 0, 1)];
        assert_eq!(due(&both), Some(vec![4, 5, 6]), "the lower level first");
        assert_eq!(due(&both[..3]), Some(vec![1, 2, 3]));
        let large = [(1, 0, 99), (2, 0, 30), (3, 0, 30), (4, 0, 30)];
        assert_eq!(due(&large), Some(vec![2, 3, 4]), "a large one stays out");
        assert_eq!(due(&[(1, 0, 40), (2, 0, 40), (3, 0, 40)]), None, "too large together");
    }

    #[test]
    fn full_compaction_skips_small_late_segments() {
        let due = |bytes: &[u64]| {
            let candidate =
                |(id, bytes): (usize, &u64)| Candidate { id: id as u64, level: id as u32, bytes: *bytes };
            pick_full_compaction(&bytes.iter().enumerate().map(candidate).collect::<Vec<_>>(), 1000)
        };
        assert_eq!(due(&[]), None);
        assert_eq!(due(&[900]), None);
        assert_eq!(due(&[400, 90, 30, 30]), Some(vec![0, 1, 2, 3]));
        assert_eq!(due(&[400, 5]), None, "a large one for a little");
        assert_eq!(due(&[400, 5, 6]), Some(vec![1, 2]));
        assert_eq!(due(&[400, 400, 5]), Some(vec![0, 1]), "the little one stays by itself");
        assert_eq!(due(&[600, 600]), None, "too large together");
        assert_eq!(due(&[600, 600, 300]), Some(vec![0, 2]));
    }

    proptest::proptest! {
        #[test]
        fn large_flushes_are_merged_at_most_twice(
            flush_mib in proptest::collection::vec(5_u64..60, 1..300),
        ) {
            let classes = SizeClasses::new(512 << 20);
            let mut segments: Vec<Candidate> = Vec::new();
            for (mib, id) in flush_mib.into_iter().zip((0..).step_by(2)) {
                segments.push(Candidate { id, level: 0, bytes: mib << 20 });
                if let Some(ids) = classes.pick(&segments, 4) {
                    let inputs: Vec<_> = segments.extract_if(.., |segment| ids.contains(&segment.id)).collect();
                    let level = inputs.iter().map(|input| input.level + 1).max().unwrap();
                    let bytes = inputs.iter().map(|input| input.bytes).sum();
                    proptest::prop_assert!(inputs.len() >= 2 && level <= 2 && bytes <= 512 << 20);
                    segments.extend((bytes < classes.complete_bytes).then_some(Candidate { id: id + 1, level, bytes }));
                }
                proptest::prop_assert!(segments.len() < INPUTS_MAX);
            }
        }
    }

    #[test]
    fn small_segments_are_merged_by_count_without_the_medium_ones() {
        let segments = [9, 1, 1, 9, 1].into_iter().zip(0..).map(|(mib, id)| Candidate {
            id,
            level: 0,
            bytes: mib << 20,
        });
        let segments = segments.collect::<Vec<_>>();
        let classes = SizeClasses::new(512 << 20);
        assert_eq!([3, 4].map(|fan_in| classes.pick(&segments, fan_in)), [Some(vec![1, 2, 4]), None]);
    }

    #[test]
    fn shards_of_a_complete_segment_stay_complete() {
        let classes = SizeClasses::new(512 << 20);
        assert!(classes.is_complete(128 << 20, 64, true) && classes.is_complete(14 << 20, 8, true));
        assert!(!classes.is_complete(14 << 20, 64, true) && !classes.is_complete(14 << 20, 8, false));
    }

    #[test]
    fn the_number_of_inputs_is_bounded() {
        let segments: Vec<_> = (0..40).map(|id| Candidate { id, level: 0, bytes: 1 }).collect();
        assert_eq!(pick(&segments, 3, 100).unwrap().len(), INPUTS_MAX);
    }
}
