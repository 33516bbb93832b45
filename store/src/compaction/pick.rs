//! The compaction picker: pure functions that select which segments of a time window to merge next.

use std::collections::BTreeMap;

use oteld_env::bound;

/// Maximum number of inputs per compaction. Each input keeps one page in memory.
const INPUTS_MAX: usize = 16;

/// A segment that is eligible for compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub id: u64,
    pub level: u32,
    pub bytes: u64,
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
        let fitting =
            level.iter().take(bound("merge inputs", INPUTS_MAX).max(fan_in)).take_while(|segment| {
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
    let (mut ids, mut total) = (Vec::new(), 0_u64);
    for segment in segments {
        if !ids.is_empty() && segment.bytes / SIZE_RATIO_MAX > total {
            if ids.len() >= 2 {
                break;
            }
            // Skip the lone small segment; the larger ones may still be merged.
            (ids, total) = (Vec::new(), 0);
        }
        total = total.saturating_add(segment.bytes);
        if total > bytes_max || ids.len() >= bound("merge inputs", INPUTS_MAX).max(2) {
            break;
        }
        ids.push(segment.id);
    }
    ids.sort_unstable();
    (ids.len() >= 2).then_some(ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_are_due_by_count_within_a_level_and_a_size() {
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
    fn an_idle_window_is_fully_compacted_except_for_small_late_segments() {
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

    #[test]
    fn the_number_of_inputs_is_bounded() {
        let segments: Vec<_> = (0..40).map(|id| Candidate { id, level: 0, bytes: 1 }).collect();
        assert_eq!(pick(&segments, 3, 100).unwrap().len(), INPUTS_MAX);
    }
}
