//! Lists log streams and measures their volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::HashSet;
use oteld_columnar::model::Signal;
use oteld_columnar::scan::{Flow, Phase, ScanError, ScanRequest};
use oteld_env::cancellation_point;
use oteld_query_foundation::{LeafContext, QueryError, vectorized};
use serde::{Deserialize, Serialize};

use super::super::matcher::CompiledSelector;
use super::super::pipeline::Frame;
use super::super::request::{LabelListing, StreamsRequest, VolumesRequest};
use super::super::selector::StreamSelector;
use super::super::view::{LabelKeys, Labels, StreamView};
use super::too_many_series;
use crate::view::log_labels_bytes;

/// The entry and byte counts of one log stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StreamVolume {
    pub labels: Labels,
    pub entries: u64,
    /// Total length of the stream's lines, in bytes.
    pub bytes: u64,
}

/// Returns the distinct label sets of matching streams with rows in the time range. Several stored streams
/// can map to the same label set.
pub fn streams(
    context: &LeafContext<'_>,
    StreamsRequest { selectors, time_unix_nano, listing }: &StreamsRequest,
) -> Result<Vec<Labels>, QueryError> {
    let selectors: Vec<_> =
        selectors.iter().map(|selector| CompiledSelector::new(selector)).collect::<Result<_, _>>()?;
    let streams = context.scan.streams(Signal::Logs, &context.scope(time_unix_nano), context.budget)?;
    let mut found = BTreeSet::new();
    // Streams with the same keys have the same label names.
    let mut seen_keys = HashSet::default();
    let mut memory = context.budget.reservation();
    for stream in &streams {
        cancellation_point();
        let view = StreamView::new(stream);
        if !selectors.is_empty() && !selectors.iter().any(|selector| selector.matches(&view)) {
            continue;
        }
        let labels = match listing {
            LabelListing::Sets => view.labels().clone(),
            LabelListing::Names => {
                if let Some(keys) = LabelKeys::of(stream) {
                    let bytes = 2 * size_of_val(&keys) + size_of_val(&keys.keys[..]);
                    if !seen_keys.insert(keys) {
                        continue;
                    }
                    memory.add(bytes)?;
                }
                Arc::new(view.labels().keys().map(|name| (name.clone(), String::new())).collect())
            }
            LabelListing::Values(name) => {
                let Some(value) = view.label(name) else { continue };
                Arc::new(Labels::from([(name.clone(), value.to_owned())]))
            }
        };
        let bytes = log_labels_bytes(&labels);
        if found.insert(labels) {
            context.budget.reserve(bytes)?;
        }
        if found.len() > context.limits.series_max {
            return Err(too_many_series(context.limits));
        }
    }
    Ok(found.into_iter().map(Arc::unwrap_or_clone).collect())
}

/// Counts the entries and bytes of each matching stream by scanning its rows.
pub fn volumes(
    context: &LeafContext<'_>,
    VolumesRequest { selector, time_unix_nano }: &VolumesRequest,
) -> Result<Vec<StreamVolume>, QueryError> {
    let selector = StreamSelector::new(selector, context.budget)?;
    let scope = context.scope(time_unix_nano);
    let predicate = selector.predicate();
    let scan = ScanRequest::new(Signal::Logs, &scope, &predicate);
    let mut volumes = foldhash::HashMap::default();
    vectorized::scan(context, &scan, &mut |batch| {
        let _timer = context.budget.profile().time(Phase::Aggregate);
        let mut frame = Frame::new(batch, &selector, context.budget)?;
        for (stream, added) in
            stream_volumes(&mut frame)?.into_iter().enumerate().filter(|(_, added)| added.0 > 0)
        {
            let view = frame.view(stream as u32)?;
            let labels = view.labels();
            let (_, entries, bytes) = volumes
                .entry(frame.batch.streams()?.streams[stream].id)
                .or_insert_with(|| (labels.clone(), 0, 0));
            if *entries == 0 {
                context.budget.reserve(log_labels_bytes(labels))?;
            }
            (*entries, *bytes) = (*entries + added.0, *bytes + added.1);
        }
        Ok(Flow::Continue)
    })?;
    let mut merged: BTreeMap<Arc<Labels>, (u64, u64)> = BTreeMap::new();
    for (labels, entries, bytes) in volumes.into_values() {
        let total = merged.entry(labels).or_default();
        *total = (total.0 + entries, total.1 + bytes);
    }
    if merged.len() > context.limits.series_max {
        return Err(too_many_series(context.limits));
    }
    Ok(merged
        .into_iter()
        .map(|(labels, (entries, bytes))| StreamVolume { labels: (*labels).clone(), entries, bytes })
        .collect())
}

/// Returns the entries and bytes of each of the batch's streams.
fn stream_volumes(frame: &mut Frame<'_, '_>) -> Result<Vec<(u64, u64)>, ScanError> {
    if let Some(volumes) = frame.batch.stream_volumes() {
        return Ok(volumes);
    }
    let mut volumes = vec![(0, 0); frame.batch.streams()?.streams.len()];
    for (len, stream) in frame.line_lengths()?.into_iter().zip(&*frame.batch.streams()?.indices) {
        let (entries, bytes) = &mut volumes[*stream as usize];
        (*entries, *bytes) = (*entries + 1, *bytes + u64::from(len as u32));
    }
    Ok(volumes)
}
