//! Series selection for a scan. Each series is evaluated once, however many batches and segments reference
//! it.

use std::ops::Range;
use std::sync::Arc;

use foldhash::{HashMap, HashMapExt};

use crate::model::{Metric, Series, SeriesId, SeriesList};
use crate::page::{SlotRanges, UNSELECTED};
use crate::scan::SelectSeries;
use crate::segment::open::{LoadedSegment, SeriesVisitor};
use crate::segment::{Group, Segment, SegmentError};

/// Memoizes the caller's series selector and collects the matching series. The *slot* of a series is its
/// index among the matches.
pub(super) struct SeriesFilter<'a> {
    select: &'a mut dyn SelectSeries,
    /// The most recently tested metric and whether it matched. It is compared by address, so the `Arc` is
    /// held to prevent address reuse.
    last_metric: Option<(Arc<Metric>, bool)>,
    selected: Vec<Arc<Series>>,
    slots: HashMap<SeriesId, u32>,
    /// Cached filter results for whole series lists, which many memtable batches share. Keyed by list
    /// address; the scan's snapshot keeps the lists alive.
    lists: HashMap<*const Arc<Series>, ListSlots>,
}

/// For each series in a list, its index in the scan result; `None` if no series in the list matches.
type ListSlots = Option<Box<[u32]>>;

impl<'a> SeriesFilter<'a> {
    pub(super) fn new(select: &'a mut dyn SelectSeries) -> Self {
        let (slots, lists) = (HashMap::new(), HashMap::new());
        SeriesFilter { select, last_metric: None, selected: Vec::new(), slots, lists }
    }

    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        if let Some((last, is_taken)) = &self.last_metric
            && Arc::ptr_eq(last, metric)
        {
            return *is_taken;
        }
        let is_taken = self.select.matches_metric(metric);
        self.last_metric = Some((metric.clone(), is_taken));
        is_taken
    }

    pub(super) fn into_selected(self) -> Vec<Arc<Series>> {
        self.selected
    }

    /// Returns the index of `series` in the scan result, or [`UNSELECTED`] if it does not match.
    pub(super) fn slot(&mut self, series: &Arc<Series>) -> u32 {
        if !self.matches_metric(&series.metric) {
            return UNSELECTED;
        }
        *self.slots.entry(series.id).or_insert_with(|| match self.select.matches(series) {
            true => {
                self.selected.push(series.clone());
                u32::try_from(self.selected.len() - 1).expect("the series count fits in u32")
            }
            false => UNSELECTED,
        })
    }

    /// Filters all series in `lists`, and fills `places` with each one's index in the scan result or
    /// [`UNSELECTED`]. Returns whether any series matched.
    pub(super) fn of_lists(&mut self, lists: &[SeriesList], places: &mut Vec<u32>) -> bool {
        places.clear();
        let mut any = false;
        for list in lists {
            match self.of_list(list) {
                Some(of_list) => {
                    places.extend_from_slice(of_list);
                    any = true;
                }
                None => places.resize(places.len() + list.len(), UNSELECTED),
            }
        }
        any
    }

    /// Filters the series in `list` and returns each one's index in the scan result. The outcome is cached
    /// per list.
    pub(super) fn of_list(&mut self, list: &SeriesList) -> &ListSlots {
        let address = list.as_ptr();
        if !self.lists.contains_key(&address) {
            // All of a list are of one metric.
            let is_taken = list.first().is_some_and(|series| self.matches_metric(&series.metric));
            let places =
                is_taken.then(|| list.iter().map(|series| self.slot(series)).collect::<Box<[u32]>>());
            self.lists
                .insert(address, places.filter(|places| places.iter().any(|place| *place != UNSELECTED)));
        }
        &self.lists[&address]
    }

    /// Filters the series of `segment` and returns each one's index in the scan result. Series that do not
    /// match or are outside the (shard, tenant) `groups` get [`UNSELECTED`]. May block on I/O.
    pub(super) fn of_segment<'s>(
        &mut self,
        segment: &LoadedSegment<'_>,
        groups: impl Iterator<Item = &'s Group>,
    ) -> Result<Vec<u32>, SegmentError> {
        let names: Vec<Range<usize>> = groups.map(|group| group.entries.clone()).collect();
        let slots = vec![UNSELECTED; segment.dictionary_len()];
        let mut of_segment = OfSegment { filter: self, slots };
        segment.each_series(&names, &mut of_segment)?;
        Ok(of_segment.slots)
    }
}

struct OfSegment<'c, 'a> {
    filter: &'c mut SeriesFilter<'a>,
    slots: Vec<u32>,
}

impl SeriesVisitor for OfSegment<'_, '_> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.filter.matches_metric(metric)
    }

    fn has_cached(&self) -> bool {
        !self.filter.slots.is_empty()
    }

    fn visit_cached(&mut self, name: usize, id: SeriesId) -> bool {
        let place = self.filter.slots.get(&id);
        place.inspect(|place| self.slots[name] = **place).is_some()
    }

    fn visit(&mut self, name: usize, series: &Arc<Series>) {
        self.slots[name] = self.filter.slot(series);
    }
}

/// Returns the row ranges of the selected series within one (shard, tenant) group of a segment; `None` if the
/// segment lacks per-series row counts.
pub(super) fn slot_ranges(segment: &Segment, group: &Group, places: &[u32]) -> Option<SlotRanges> {
    let ends = Some(segment.row_ends()).filter(|ends| ends.are_known())?;
    let mut placed = SlotRanges::new();
    let mut end = 0;
    for (next_end, place) in ends.of(group.entries.clone()).zip(&places[group.entries.clone()]) {
        let start = end;
        end = next_end as usize;
        if *place == UNSELECTED {
            continue;
        }
        // The rows of one series that was sent with several descriptions are not in the order of these.
        match placed.last_mut() {
            Some((rows, last)) if *last == *place && rows.end == start => rows.end = end,
            _ => placed.push((start..end, *place)),
        }
    }
    Some(placed)
}

/// Clips the row ranges in `placed` to the row range `page` and makes them relative to its start.
pub(super) fn in_page(placed: &SlotRanges, page: &Range<usize>) -> SlotRanges {
    let first = placed.partition_point(|(rows, _)| rows.end <= page.start);
    let within = placed[first..].iter().take_while(|(rows, _)| rows.start < page.end);
    let cut = |(rows, place): &(Range<usize>, u32)| {
        (rows.start.max(page.start) - page.start..rows.end.min(page.end) - page.start, *place)
    };
    within.map(cut).collect()
}
