//! Stores blocks as points, so that replication, compaction, tiering, retention and backups apply to them unchanged.
//!
//! A block is an attribute of the only exemplar of a point, the one field of a point that can hold bytes. The point is
//! in the last window that the block covers, and so expires no earlier than any of its samples. Points cannot be replaced;
//! the offset of the timestamp within that window is the block's [`Generation`], and readers use the greatest.

use std::sync::Arc;

use bytes::Bytes;
use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::{AnyValue, Attributes, Exemplar, Point, PointValue, Series, Tenant, Window};
use oteld_columnar::scan::SeriesSamples;
use serde::{Deserialize, Serialize};

const BLOCK_ATTRIBUTE: &str = "block";

/// Orders the versions of a block: by their number of raw points, then by a revision that counts changed values. A front
/// that is slow to write an older version therefore cannot hide a newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Generation(u64);

impl Generation {
    const REVISION_BITS: u32 = 16;
    /// Keeps the timestamp within its window.
    const POINTS_MAX: u64 = (1 << 26) - 1;

    /// Returns the generation of a new block of `points` raw points; `None` if the stored block covers more.
    pub(super) fn after(stored: Option<Generation>, points: usize) -> Option<Generation> {
        let points = (points as u64).min(Generation::POINTS_MAX);
        let first = Generation(points << Generation::REVISION_BITS);
        match stored {
            Some(Generation(stored)) if stored >> Generation::REVISION_BITS > points => None,
            Some(Generation(stored)) => Some(first.max(Generation(stored + 1))),
            None => Some(first),
        }
    }
}

/// The latest version of a block.
pub(super) struct StoredBlock<'a> {
    pub window: Window,
    pub generation: Generation,
    pub bytes: &'a Bytes,
}

pub(super) fn to_point(window: Window, Generation(offset): Generation, block: Bytes) -> Point {
    let time_unix_nano = window.start_unix_nano() + offset;
    let filtered_attributes = Attributes(vec![(BLOCK_ATTRIBUTE.into(), AnyValue::Bytes(block))]);
    let (trace_id, span_id) = Default::default();
    let exemplar =
        Exemplar { time_unix_nano, value: PointValue::None, trace_id, span_id, filtered_attributes };
    Point {
        time_unix_nano,
        start_time_unix_nano: 0,
        flags: 0,
        value: PointValue::None,
        exemplars: vec![exemplar],
    }
}

/// Returns the latest block of each window, oldest window first.
pub(super) fn blocks<'a>(found: &SeriesSamples<'a>) -> Vec<StoredBlock<'a>> {
    let mut blocks: Vec<StoredBlock<'a>> = Vec::with_capacity(found.rows().len());
    for (row, exemplar) in found.exemplars() {
        let [(_, AnyValue::Bytes(bytes))] = &exemplar.filtered_attributes.0[..] else { continue };
        let time_unix_nano = found.times_unix_nano[row];
        let window = Window::of(time_unix_nano);
        let generation = Generation(time_unix_nano % Window::NANOS);
        blocks.pop_if(|earlier| earlier.window == window);
        blocks.push(StoredBlock { window, generation, bytes });
    }
    blocks
}

/// Returns the same series with the id that it has in `tenant`.
pub(super) fn in_tenant(tenant: &Tenant, series: &Series) -> Arc<Series> {
    let id = series_id(tenant, &series.resource, &series.scope, &series.metric, &series.attributes);
    Arc::new(Series { id, ..series.clone() })
}
