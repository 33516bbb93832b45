//! Answers name and value listings from the dictionaries of trace segments.

use foldhash::HashSet;
use oteld_columnar::column::{Reader, canonical};
use oteld_columnar::model::{AnyValue, RecentStrings};
use oteld_columnar::scan::{Counter, ListedSegments, Listing, Phase, Predicate, ScanError};
use oteld_env::cancellation_point;

use crate::scan::snapshot::{Sources, in_segment};
use crate::segment::skip_index::IndexReader;

/// No further dictionaries are read once this many entries are known.
const ENTRIES_MAX: usize = 1 << 16;

/// Implements [`ScanMetadata::span_dictionary`](oteld_columnar::scan::ScanMetadata::span_dictionary).
pub(crate) fn span_dictionary(
    sources: &Sources<'_>,
    listing: &Listing,
) -> Result<(Vec<AnyValue>, Predicate<'static>), ScanError> {
    let profile = sources.budget.profile();
    let _timer = profile.time(Phase::Prune);
    profile.describe(|| format!("read the segment dictionaries of {listing:?}"));
    let mut entries = HashSet::<Vec<u8>>::default();
    let mut listed = ListedSegments::default();
    let mut memory = sources.budget.reservation();

    // Read fully covered segments first, so that partly covered ones are more likely to have nothing new.
    let mut segments = sources.segments.clone();
    segments.sort_by_key(|segment| !sources.has_whole(segment));
    for segment in segments {
        cancellation_point();
        if entries.len() >= ENTRIES_MAX {
            break;
        }
        let directory = segment.directory().map_err(in_segment(segment))?;
        let in_scope = directory.groups().iter().map(|group| {
            group.tenant == sources.scope.tenant && sources.shards(segment).contains(&group.shard)
        });
        let in_scope = in_scope.collect::<Vec<_>>();
        let mut index = IndexReader::new(segment, &directory);
        let found = index.dictionary(listing, &in_scope).map_err(in_segment(segment))?;
        profile.add(Counter::IndexBytes, index.bytes_read());
        let Some(mut found) = found else { continue };
        found.retain(|entry| !entries.contains(entry));
        // A segment that is partly out of range or deleted must be scanned, unless it has nothing new.
        if found.is_empty() || sources.has_all_rows(segment)? {
            memory.add(found.iter().map(|entry| 2 * (entry.len() + size_of::<AnyValue>())).sum())?;
            entries.extend(found);
            listed.0.insert(segment.meta.id);
        }
    }

    // Sort, so that the result is independent of hash order.
    let mut entries = Vec::from_iter(entries);
    entries.sort_unstable();
    let mut recent = RecentStrings::default();
    let values = entries
        .into_iter()
        .map(|entry| canonical::read_value(&mut Reader::new(&entry, "dictionary entry"), &mut recent));
    Ok((values.collect::<Result<_, _>>()?, Predicate::Unlisted(listed)))
}
