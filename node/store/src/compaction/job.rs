//! The jobs of the compactor. Each replaces some segments of a time window by their merge, and small ones share a commit.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use oteld_env::bound;
use tokio::time::Instant;

use super::due::has_rows;
use super::memory;
use super::merge::{self, ShardSelection, Target};
use super::space::{reserve_for_merge, reserve_for_rewrite};
use crate::engine::Engine;
use crate::engine::claims::Claim;
use crate::error::{StoreError, panicked};
use crate::manifest::dropped_shards::DroppedShards;
use crate::segment::open::{LoadedSegment, OpenSegment};
use crate::segment::trash::PendingSegments;

/// The limits of a batch. A commit rewrites the whole manifest, which costs more than a small merge.
const BATCH_JOBS_MAX: usize = 256;
const BATCH_BYTES_MAX: u64 = 16 << 20;
/// A batch starts no job after this time, because retention and shard drops wait for its end.
const BATCH_TIME_MAX: Duration = Duration::from_secs(1);

/// The reason for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Fewer or smaller segments.
    Merge,
    /// A copy of one segment without its expired tenants, dropped shards and deleted rows.
    Rewrite,
}

#[derive(Clone, Debug)]
pub(super) struct Job {
    pub purpose: Purpose,
    pub inputs: Vec<Arc<OpenSegment>>,
}

impl Job {
    pub(super) fn rewrite(segment: Arc<OpenSegment>) -> Job {
        Job { purpose: Purpose::Rewrite, inputs: vec![segment] }
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.inputs.iter().map(|segment| segment.meta.id)
    }

    /// Returns whether the job reads from the object store.
    pub(super) fn is_tiered(&self) -> bool {
        self.inputs[0].is_tiered()
    }

    fn bytes(&self) -> u64 {
        self.inputs.iter().map(|segment| segment.meta.info.bytes).sum()
    }

    /// Reads each input in full, and returns the ids of the unreadable ones.
    pub(super) async fn unreadable_inputs(&self, engine: &Engine) -> Vec<u64> {
        let mut segments = self.inputs.clone();
        let read = move || {
            segments
                .retain(|segment| !catch_unwind(AssertUnwindSafe(|| is_readable(segment))).unwrap_or(false));
            segments
        };
        let mut ids = Vec::new();
        for segment in engine.env.tasks.blocking(read).await {
            let path = segment.path().display().to_string();
            tracing::error!(path, "cannot read segment; excluding it from compaction for an hour");
            ids.push(segment.meta.id);
        }
        ids
    }

    /// Reserves the disk space and writes the output, if any row remains. The inputs must be claimed. Blocking.
    fn run(&self, engine: &Engine) -> Result<Option<Arc<OpenSegment>>, Failure> {
        // Read under the claim. The output's new id would otherwise bring back a shard that is dropped meanwhile.
        let dropped = engine.state.lock().dropped.clone();
        let space = match self.purpose {
            Purpose::Merge => reserve_for_merge(engine, &self.inputs, &dropped),
            Purpose::Rewrite => reserve_for_rewrite(engine, &self.inputs[0], &dropped),
        };
        let _space = space.map_err(Failure::Space)?;
        if self.purpose == Purpose::Merge && self.inputs.iter().any(|segment| has_rows(segment, &dropped)) {
            memory::measure(engine, &self.inputs).map_err(Failure::Write)?;
            if !memory::is_affordable(&engine.options, &self.inputs) {
                return Err(Failure::Memory);
            }
        }
        self.write(engine, &dropped).map_err(Failure::Write)
    }

    fn write(
        &self,
        engine: &Engine,
        dropped: &DroppedShards,
    ) -> Result<Option<Arc<OpenSegment>>, StoreError> {
        let inputs = &self.inputs;
        let (floors, tombstones) = {
            let state = engine.state.lock();
            (state.floors.clone(), state.tombstones.clone())
        };
        let may_be_empty = inputs.iter().any(|of| {
            !of.is_tiered()
                && engine.dates_retries(&of.meta)
                && (of.meta.info.rows == 0 || of.first_request(&tombstones).is_some())
        });
        // Skip reading the inputs if they have no live rows.
        if !may_be_empty && !inputs.iter().any(|segment| has_rows(segment, dropped)) {
            return Ok(None);
        }
        let level = inputs.iter().map(|segment| segment.meta.level).max().unwrap_or(0);
        let level = level + u32::from(inputs.len() > 1);
        let selection = ShardSelection { shards: None, dropped };
        let target = Target { may_be_empty, ..Target::new(engine.new_segment_id(), level, selection) };
        merge::write(engine, &target, inputs, &floors)
    }
}

fn is_readable(segment: &OpenSegment) -> bool {
    let has_all_pages = |read: LoadedSegment<'_>| (0..read.pages().len()).all(|page| read.page(page).is_ok());
    segment.read().is_ok_and(has_all_pages) && segment.ids().is_ok()
}

/// Why a batch has committed nothing.
#[derive(Debug)]
pub(super) enum Failure {
    /// The output of its first job does not fit on the disk.
    Space(StoreError),
    /// Its first job is too large, now that its inputs are measured. It is therefore not picked again.
    Memory,
    /// Its first job could not read an input or write the output.
    Write(StoreError),
    /// A cause that all its jobs share.
    Commit(StoreError),
}

/// Jobs with different inputs that share one claim and one commit. Never empty. A batch shares nothing else with the
/// compactor, so several can run at once.
#[derive(Clone, Debug)]
pub(super) struct Batch(Vec<Job>);

/// The finished jobs of a batch, before their commit.
struct WrittenBatch {
    claim: Claim,
    jobs: Vec<Job>,
    outputs: PendingSegments,
}

impl Batch {
    pub(super) fn of(job: Job) -> Batch {
        Batch(vec![job])
    }

    /// Takes the first of `jobs`, and those after it while they are small and local.
    pub(super) fn first_of(jobs: impl IntoIterator<Item = Job>) -> Option<Batch> {
        let mut jobs = jobs.into_iter();
        let mut batch = Batch::of(jobs.next()?);
        let mut bytes = batch.first().bytes();
        for job in jobs.take(bound("batched merges", BATCH_JOBS_MAX) - 1) {
            bytes += job.bytes();
            if bytes > BATCH_BYTES_MAX || job.is_tiered() || batch.first().is_tiered() {
                break;
            }
            batch.0.push(job);
        }
        Some(batch)
    }

    pub(super) fn first(&self) -> &Job {
        &self.0[0]
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(Job::ids)
    }

    /// Runs the first jobs and commits them. Returns the size of their inputs, which is 0 if another owner has taken an
    /// input of the very first.
    pub(super) async fn run(self, engine: &Arc<Engine>) -> Result<u64, Failure> {
        let claim = Claim::new(engine).await.map_err(Failure::Commit)?;
        // The blocking task owns the claim, because it outlives a cancelled caller.
        let writer = engine.clone();
        let written = engine.env.tasks.blocking(move || self.write(&writer, claim)).await?;
        let WrittenBatch { claim, jobs, outputs } = written;
        if jobs.is_empty() {
            return Ok(0);
        }
        let disk = &engine.env.disk;
        if oteld_env::mutant("merge-inputs-deleted-early") {
            jobs.iter()
                .flat_map(|job| &job.inputs)
                .for_each(|segment| drop(disk.remove_file(segment.path())));
        }
        disk.crash_point("compaction.before_commit");
        let count = jobs.len() as u64;
        let committed =
            claim.commit(outputs.into_segments(), move |state| state.counters.compactions += count);
        committed.await.map_err(Failure::Commit)?;
        disk.crash_point("compaction.after_commit");
        Ok(jobs.iter().map(Job::bytes).sum())
    }

    /// Blocking.
    fn write(self, engine: &Engine, claim: Claim) -> Result<WrittenBatch, Failure> {
        let started = Instant::now();
        let mut written = WrittenBatch { claim, jobs: Vec::new(), outputs: PendingSegments::default() };
        for job in self.0 {
            if !written.claim.add(&job.inputs) {
                break;
            }
            let outcome = catch_unwind(AssertUnwindSafe(|| job.run(engine)));
            match outcome.unwrap_or_else(|_| Err(Failure::Write(panicked("compact segments")))) {
                Ok(Some(output)) => written.outputs.push(output),
                Ok(None) => {}
                Err(failure) if written.jobs.is_empty() => return Err(failure),
                // The commit of the earlier jobs may free the space. If the job fails again, it leads its batch.
                Err(_) => {
                    written.claim.release(&job.inputs);
                    break;
                }
            }
            written.jobs.push(job);
            if started.elapsed() >= BATCH_TIME_MAX {
                break;
            }
        }
        if !written.outputs.as_slice().is_empty() {
            engine.sync_segments_dir().map_err(Failure::Commit)?;
        }
        Ok(written)
    }
}
