//! Merges segments that have no (shard, tenant) group in common by copying their pages (`docs/design/cluster.md`). This
//! covers exporting shards, dropping shards, purging tenants, and joining the segments of shards that arrived
//! separately.

use std::collections::BTreeMap;

use super::merge::{ShardSelection, segment_read_error};
use crate::engine::Engine;
use crate::error::{StoreError, write_error};
use crate::manifest::floors::Floors;
use crate::segment::open::LoadedSegment;
use crate::segment::{CopyError, CopySource, SegmentError, SegmentWriter};

/// The groups to copy, in output order, as indices of an input and of its group.
pub(super) struct CopyPlan(Vec<(usize, usize)>);

impl CopyPlan {
    /// Returns `None` if the rows must be decoded: to merge two groups, to remove a part of one, or to compress or
    /// index them. `is_compressed` describes the output.
    pub(super) fn new(
        inputs: &[LoadedSegment<'_>],
        selection: ShardSelection<'_>,
        floors: &Floors,
        is_compressed: bool,
    ) -> Option<Self> {
        let mut groups = BTreeMap::new();
        for (input, segment) in inputs.iter().enumerate() {
            if segment.deleted.is_some()
                || segment.is_compressed() != is_compressed
                || inputs.len() > 1 && !segment.is_fully_indexed()
            {
                return None;
            }
            for (index, group) in segment.groups().iter().enumerate() {
                let floor = floors.of(segment.info().signal, &group.tenant);
                let times = segment.times_of(group);
                if !selection.has(segment.open, group.shard) || *times.end() < floor {
                    continue;
                }
                if *times.start() < floor
                    || groups.insert((group.shard, &group.tenant), (input, index)).is_some()
                {
                    return None;
                }
            }
        }
        Some(CopyPlan(groups.into_values().collect()))
    }

    /// Copies the groups. `inputs` must be those of [`CopyPlan::new`].
    pub(super) fn execute(
        &self,
        engine: &Engine,
        inputs: &[LoadedSegment<'_>],
        writer: &mut SegmentWriter,
    ) -> Result<(), StoreError> {
        let mut sources = Vec::with_capacity(inputs.len());
        for (input, segment) in inputs.iter().enumerate() {
            let groups: Vec<usize> =
                self.0.iter().filter(|(of, _)| *of == input).map(|(_, group)| *group).collect();
            sources.push(check_read(segment, CopySource::open(segment, &groups))?);
        }
        for &(input, group) in &self.0 {
            engine.check_open()?;
            let segment = &inputs[input];
            match writer.copy_group(&mut sources[input], group, segment.groups()[group].shard) {
                Ok(()) => {}
                Err(CopyError::Read(error)) => return check_read(segment, Err(error)),
                Err(CopyError::Write(error)) => return Err(write_error(&error)),
            }
        }
        Ok(())
    }
}

fn check_read<T>(segment: &LoadedSegment<'_>, read: Result<T, SegmentError>) -> Result<T, StoreError> {
    segment.open.check_loss(read).map_err(|error| segment_read_error(segment.open, &error))
}
