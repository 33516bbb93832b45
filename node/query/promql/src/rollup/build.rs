//! Computes the blocks of one shard and day on a storage node. The front writes them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use oteld_columnar::model::{
    Attributes, Metric, MetricRow, Resolution, Resource, Scope, Series, SeriesId, Shard, Signal, Tenant,
    Window, weight,
};
use oteld_columnar::scan::{
    PointProjection, SamplesCopy, ScanScope, SelectSeries, SeriesSamples, select_ha_replicas,
};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::super::model::ha_counters::looks_like_counter;
use super::super::model::instants::millis;
use super::super::model::writers::Arrival;
use super::super::model::{each_lane, with_margin};
use super::super::samples::{Names, Part, Parts, is_marker};
use super::super::{Births, LeafSeries, Newcomer, Windows};
use super::block::{self, Header};
use super::coverage::deletion_digest;
use super::downsample::downsample;
use super::envelope::{self, Generation};
use super::{Day, rollup_tenant, time_unix_nano};

/// A larger reply fails with a limit error, and the front divides the request.
const REPLY_BYTES_MAX: usize = 32 << 20;

/// A request for the blocks that are missing or outdated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BuildRequest {
    /// A day, or the part of it that has one shard layout. Must not be empty.
    pub windows: Range<Window>,
    pub shard: Shard,
    /// Selects the series whose id is `slice` modulo `slices`.
    pub slice: u32,
    pub slices: u32,
    pub resolutions: Vec<Resolution>,
    /// The births of the [`NewBlocks::newcomers`] of an earlier reply to this request.
    #[serde(default, skip_serializing_if = "Births::is_empty")]
    pub births: Births,
}

/// The reply to a [`BuildRequest`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NewBlocks {
    /// The number of distinct raw points in each window, which the stored and the new blocks cover.
    pub points: BTreeMap<Window, u64>,
    /// Whether some windows have expired. Stored blocks have more samples then, so they were not checked.
    pub is_partly_expired: bool,
    /// The digests of the tombstones that the storage nodes applied.
    pub(super) deletions: BTreeSet<u64>,
    series: Vec<SeriesBlocks>,
    /// If a [`BirthSearch`](crate::BirthSearch) finds births of these, the request must be repeated with them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub newcomers: BTreeSet<Newcomer>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SeriesBlocks {
    resource: Arc<Resource>,
    scope: Arc<Scope>,
    metric: Arc<Metric>,
    attributes: Attributes,
    window: Window,
    blocks: Vec<(Resolution, Generation, Bytes)>,
}

impl Merge for NewBlocks {
    fn merge(&mut self, mut other: Self) {
        other.points.into_iter().for_each(|(window, more)| *self.points.entry(window).or_default() += more);
        self.is_partly_expired |= other.is_partly_expired;
        self.deletions.append(&mut other.deletions);
        self.series.append(&mut other.series);
        self.newcomers.append(&mut other.newcomers);
    }
}

impl NewBlocks {
    /// Yields the rows to write to the [`rollup_tenant`] of `owner`, each with its approximate size in bytes.
    pub fn rows(
        &self,
        owner: &Tenant,
        resolution: Resolution,
    ) -> impl Iterator<Item = (MetricRow, usize)> + Send {
        let tenant = rollup_tenant(owner, resolution);
        self.series.iter().filter_map(move |new| {
            let (_, generation, block) = new.blocks.iter().find(|(of, ..)| *of == resolution)?;
            let resource = new.resource.clone();
            let scope = new.scope.clone();
            let metric = new.metric.clone();
            let series =
                Series { id: SeriesId(0), resource, scope, metric, attributes: new.attributes.clone() };
            let point = envelope::to_point(new.window, *generation, block.clone());
            Some((
                MetricRow { series: envelope::in_tenant(&tenant, &series), point },
                definition_bytes(&series) + block.len(),
            ))
        })
    }

    /// Drops the blocks, and keeps the counts.
    pub fn without_blocks(self) -> Self {
        NewBlocks { series: Vec::new(), newcomers: BTreeSet::new(), ..self }
    }
}

fn definition_bytes(series: &Series) -> usize {
    weight::of_series(series)
        + weight::of_attributes(&series.resource.attributes)
        + series.metric.description.len()
}

/// Selects the series of one slice, by the id that they have in the tenant `owner`.
struct Slice<'a> {
    request: &'a BuildRequest,
    /// Set if the scanned tenant holds rollups.
    owner: Option<&'a Tenant>,
}

impl SelectSeries for Slice<'_> {
    fn matches(&mut self, series: &Series) -> bool {
        let id = || self.owner.map_or(series.id, |owner| envelope::in_tenant(owner, series).id);
        self.request.slices <= 1 || id().0 % u128::from(self.request.slices) == u128::from(self.request.slice)
    }
}

/// The generation and the hash of each stored block.
type StoredVersions = HashMap<(SeriesId, Resolution), (Generation, u128)>;

pub fn build(context: &LeafContext<'_>, request: &BuildRequest) -> Result<NewBlocks, QueryError> {
    if !context.shards.contains(&request.shard) || request.windows.is_empty() {
        return Ok(NewBlocks::default());
    }
    let tenant = context.tenant.clone();
    let shards = Arc::new(BTreeSet::from([request.shard]));
    let scope = ScanScope { tenant, shards, time_unix_nano: time_unix_nano(&request.windows) };
    let is_partly_expired =
        context.scan.retention_floor(Signal::Metrics, &scope.tenant) > scope.time_unix_nano.start;
    let deletions = [deletion_digest(context, Day::of(request.windows.start))].into();
    let mut builder = Builder {
        context,
        request,
        stored: stored_versions(context, request, &scope)?,
        parts: Parts::default(),
        reply: NewBlocks { is_partly_expired, deletions, ..NewBlocks::default() },
        reply_bytes: 0,
    };
    let mut result = Ok(());
    let mut slice = Slice { request, owner: None };
    let scope = ScanScope { time_unix_nano: with_margin(&scope.time_unix_nano), ..scope };
    context.scan.samples(&scope, context.budget, PointProjection::Values, &mut slice, &mut |found| {
        result = builder.add(&found);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result.map(|()| builder.reply)
}

fn stored_versions(
    context: &LeafContext<'_>,
    request: &BuildRequest,
    raw: &ScanScope,
) -> Result<StoredVersions, QueryError> {
    let mut stored = StoredVersions::default();
    let mut charged = Ok(());
    let last_window = Window(request.windows.end.0 - 1)..request.windows.end;
    for &resolution in &request.resolutions {
        let tenant = rollup_tenant(&raw.tenant, resolution);
        let shards = raw.shards.clone();
        let scope = ScanScope { tenant, shards, time_unix_nano: time_unix_nano(&last_window) };
        let mut slice = Slice { request, owner: Some(&raw.tenant) };
        context.scan.samples(&scope, context.budget, PointProjection::All, &mut slice, &mut |found| {
            if let Some(block) = envelope::blocks(&found).pop() {
                let key = (envelope::in_tenant(&raw.tenant, found.series).id, resolution);
                charged = context.budget.reserve(6 * size_of_val(&key));
                stored.insert(key, (block.generation, xxh3_128(block.bytes)));
            }
            if charged.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        std::mem::replace(&mut charged, Ok(()))?;
    }
    Ok(stored)
}

struct Builder<'a> {
    context: &'a LeafContext<'a>,
    request: &'a BuildRequest,
    stored: StoredVersions,
    parts: Parts,
    reply: NewBlocks,
    reply_bytes: usize,
}

impl Builder<'_> {
    /// Adds a series. `found` includes its points in the margins.
    fn add(&mut self, found: &SeriesSamples<'_>) -> Result<(), QueryError> {
        let series = found.series;
        let Range { start, end } = time_unix_nano(&self.request.windows);
        let Some(SeriesSamples { times_unix_nano: times, .. }) = found.within(&(start..end)) else {
            return Ok(());
        };
        for same in times.chunk_by(|a, b| Window::of(*a) == Window::of(*b)) {
            *self.reply.points.entry(Window::of(same[0])).or_default() += same.len() as u64;
        }
        let Some(names) = Names::of(&series.metric).map(Arc::new) else { return Ok(()) };
        let selection = select_ha_replicas(found, looks_like_counter(found), self.context.budget)?;
        let selected = selection.as_ref().map_or(*found, SamplesCopy::samples);
        let Some(found) = &selected.within(&(start..end)) else { return Ok(()) };
        // The window begins at 0, so that no start time is discarded.
        let all = Windows::whole(0, millis(end));
        let mut scratch = self.context.budget.reservation();
        let mut raw = Vec::new();
        let births = &self.request.births;
        each_lane(&selected, &(start..end), births, Arrival::Complete, self.context.budget, |lane| {
            self.context.budget.reserve(lane.newcomers.len() * Newcomer::BYTES)?;
            self.reply.newcomers.extend(lane.newcomers);
            raw.push((
                lane.writers.to_vec(),
                self.parts.extract_owned(&names, lane, |_| true, &all, &mut scratch)?,
            ));
            Ok(())
        })?;
        let header = Header {
            start_ms: millis(start),
            leading_marker_ms: is_marker(found, 0).then(|| millis(found.times_unix_nano[0])),
        };
        // The downsampled copy and its encoding.
        scratch.add(scratch.bytes())?;

        let mut blocks = Vec::new();
        for &resolution in &self.request.resolutions {
            let stored = self.stored.get(&(series.id, resolution));
            let generation = Generation::after(stored.map(|(generation, _)| *generation), times.len());
            let Some(generation) = generation.filter(|_| stored.is_none() || !self.reply.is_partly_expired)
            else {
                continue;
            };
            let lanes =
                raw.iter().map(|(writers, parts)| (writers.clone(), downsample_parts(parts, resolution)));
            let bytes = block::encode(header, &Vec::from_iter(lanes));
            if stored.is_none_or(|(_, hash)| *hash != xxh3_128(&bytes)) {
                blocks.push((resolution, generation, Bytes::from(bytes.into_boxed_slice())));
            }
        }
        if blocks.is_empty() { Ok(()) } else { self.push(series, blocks) }
    }

    fn push(
        &mut self,
        series: &Series,
        blocks: Vec<(Resolution, Generation, Bytes)>,
    ) -> Result<(), QueryError> {
        let bytes = definition_bytes(series) + blocks.iter().map(|(.., block)| block.len()).sum::<usize>();
        self.context.budget.reserve(2 * (bytes + size_of::<SeriesBlocks>()))?;
        self.reply_bytes += bytes;
        if self.reply_bytes > REPLY_BYTES_MAX {
            return Err(QueryError::new(
                QueryErrorKind::Limit,
                format!("the rollups exceed {REPLY_BYTES_MAX} bytes"),
            ));
        }
        let Series { resource, scope, metric, attributes, .. } = series.clone();
        let window = Window(self.request.windows.end.0 - 1);
        self.reply.series.push(SeriesBlocks { resource, scope, metric, attributes, window, blocks });
        Ok(())
    }
}

/// In a block, the `births` of a delta series are its marks.
fn downsample_parts(raw: &[(Part, LeafSeries)], resolution: Resolution) -> Vec<(Part, LeafSeries)> {
    let of_part = |(part, raw): &(Part, LeafSeries)| {
        let kept = downsample(raw, resolution.millis());
        let is_kept = |time_ms: &i64| kept.times.binary_search(time_ms).is_ok();
        let births =
            if raw.delta { raw.marks.iter().copied().filter(is_kept).collect() } else { raw.births.clone() };
        (*part, LeafSeries { births, ..kept })
    };
    raw.iter().map(of_part).collect()
}
