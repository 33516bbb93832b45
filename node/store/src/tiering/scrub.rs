//! The scrubber: rereads tiered objects at a limited rate and verifies their checksums. An object is the only copy of
//! its rows, so corruption must be found while a backup or an older object version still exists.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use oteld_env::{Object, Objects, bound};
use tokio::time::Instant;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::Tierer;
use super::objects::failed;
use crate::compaction::merge::segment_read_error;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::segment::location::fault_of;
use crate::segment::{FOOTER_LEN, ObjectFault};

/// Size of one read in bytes.
const CHUNK_BYTES: usize = 4 << 20;
/// A smaller read counts as this many bytes, which limits the request rate too.
const REQUEST_COST_BYTES: u64 = 128 << 10;
/// Interval at which a faulty object is checked for a repair.
const FAULT_INTERVAL: Duration = Duration::from_secs(3600);
/// Delay after a failed read, or if no object is due.
const IDLE_DELAY: Duration = Duration::from_secs(60);
const IDLE_DELAY_MIN: Duration = Duration::from_secs(1);

/// The incremental verification of one object.
struct Verification {
    object: Object,
    /// The checksum of the bytes before the footer, and the footer, according to the local index.
    checksum: u64,
    footer: Vec<u8>,
    offset: u64,
    hash: Box<Xxh3>,
}

enum Step {
    Continue(Verification),
    Done(Option<ObjectFault>),
}

impl Verification {
    /// Reads the next chunk. Blocking.
    fn step(mut self, objects: &dyn Objects) -> io::Result<Step> {
        let footer_start = self.object.bytes - FOOTER_LEN;
        let len = self.next_len();
        let mut chunk = vec![0; len as usize];
        if let Err(error) = objects.read_uncached(&self.object, self.offset, &mut chunk) {
            return fault_of(&error).map(|fault| Step::Done(Some(fault))).ok_or(error);
        }
        let (body, footer) = chunk.split_at((footer_start - self.offset).min(len) as usize);
        self.hash.update(body);
        self.offset += len;
        if footer.is_empty() {
            return Ok(Step::Continue(self));
        }
        let is_intact = self.hash.digest() == self.checksum && footer == self.footer;
        Ok(Step::Done((!is_intact).then_some(ObjectFault::Corrupt)))
    }

    /// Returns the size of the next read. The last one includes the whole footer.
    fn next_len(&self) -> u64 {
        let left = self.object.bytes - self.offset;
        let chunk = bound("scrubbed chunk", CHUNK_BYTES) as u64;
        if left <= chunk + FOOTER_LEN { left } else { chunk }
    }
}

/// State of the scrubber task. Progress is not persisted: each process visits the objects in a different order.
#[derive(Default)]
pub(crate) struct Scrubber {
    /// The objects that are due; the next one is last.
    queue: Vec<String>,
    current: Option<Verification>,
    verified_at: BTreeMap<String, Instant>,
    next_step: Option<Instant>,
}

impl Scrubber {
    /// Returns the earliest time at which [`Scrubber::step`] reads again.
    pub(crate) fn next_step(&self) -> Instant {
        self.next_step.unwrap_or_else(Instant::now)
    }

    /// Verifies one chunk if the rate limit allows it. Cancel safe.
    pub(crate) async fn step(&mut self, tierer: &Arc<Tierer>) {
        if self.next_step.is_some_and(|next| Instant::now() < next) {
            return;
        }
        let delay = self.read_next(tierer).await.unwrap_or_else(|error| {
            // The object stays due.
            tracing::warn!(%error, "cannot scrub an object");
            IDLE_DELAY
        });
        self.next_step = Some(Instant::now() + delay);
    }

    /// Returns the delay before the next read.
    async fn read_next(&mut self, tierer: &Arc<Tierer>) -> Result<Duration, StoreError> {
        let engine = &tierer.engine;
        let rate = engine.options.scrub_bytes_per_second;
        if self.current.is_none() && self.queue.is_empty() && rate > 0 {
            self.refill(engine);
        }
        let verification = match self.current.take() {
            Some(verification) => verification,
            None => {
                let Some(name) = self.queue.pop() else {
                    return Ok(IDLE_DELAY.min(engine.options.scrub_interval).max(IDLE_DELAY_MIN));
                };
                let Some(verification) = tierer.start_verification(&name).await? else {
                    return Ok(Duration::ZERO);
                };
                verification
            }
        };
        let name = verification.object.name.clone();
        let cost = verification.next_len().max(REQUEST_COST_BYTES);
        match tierer.continue_verification(verification).await? {
            Step::Continue(verification) => self.current = Some(verification),
            Step::Done(_) => drop(self.verified_at.insert(name, Instant::now())),
        }
        Ok(Duration::from_secs_f64(cost as f64 / rate as f64))
    }

    fn refill(&mut self, engine: &Engine) {
        let segments = engine.state.lock().segments.clone();
        let previous = std::mem::take(&mut self.verified_at);
        for segment in &segments.0 {
            let Some(Object { name, .. }) = segment.object() else { continue };
            let interval = engine.options.scrub_interval;
            let interval = if segment.fault().is_some() { interval.min(FAULT_INTERVAL) } else { interval };
            match previous.get(name).filter(|verified_at| verified_at.elapsed() < interval) {
                Some(verified_at) => drop(self.verified_at.insert(name.clone(), *verified_at)),
                None => self.queue.push(name.clone()),
            }
        }
        self.queue.sort_by_cached_key(|name| xxh3_64_with_seed(name.as_bytes(), engine.boot.nonce));
        self.queue.dedup();
    }
}

impl Tierer {
    /// Verifies an object without a rate limit; see [`crate::Store::verify_object`].
    pub(crate) async fn verify_object(
        self: &Arc<Self>,
        name: &str,
    ) -> Result<Option<ObjectFault>, StoreError> {
        let unknown = || failed(&format!("verify object {name}"), &"this replica no longer references it");
        let mut verification = self.start_verification(name).await?.ok_or_else(unknown)?;
        loop {
            match self.continue_verification(verification).await? {
                Step::Continue(next) => verification = next,
                Step::Done(fault) => return Ok(fault),
            }
        }
    }

    /// Returns `None` if no segment references the object.
    async fn start_verification(&self, name: &str) -> Result<Option<Verification>, StoreError> {
        let segments = self.engine.state.lock().segments.clone();
        let mut tiered = segments.0.iter().filter_map(|segment| Some((segment, segment.object()?)));
        let Some((segment, object)) = tiered.find(|(_, object)| object.name == name) else { return Ok(None) };
        let segment = segment.clone();
        let object = object.clone();
        let start = move || {
            let footer = segment.read_file(object.bytes - FOOTER_LEN, FOOTER_LEN);
            let footer = footer.map_err(|error| segment_read_error(&segment, &error))?;
            let checksum = segment.meta.info.checksum;
            Ok(Some(Verification { object, checksum, footer, offset: 0, hash: Box::default() }))
        };
        self.engine.env.tasks.blocking(start).await
    }

    /// Reads the next chunk, and records the result after the last one.
    async fn continue_verification(self: &Arc<Self>, verification: Verification) -> Result<Step, StoreError> {
        let tierer = self.clone();
        let step = move || {
            let engine = &tierer.engine;
            let objects = engine.home.objects.as_deref().expect("a tiered segment has an object store");
            let object = verification.object.clone();
            let step = verification.step(objects).map_err(|error| failed("verify an object", &error))?;
            if let Step::Done(fault) = step
                && fault != engine.home.faults.get(&object.name)
                // The object may have expired or been purged meanwhile.
                && !tierer.object_references(|segment| segment.object() == Some(&object)).is_empty()
            {
                objects.invalidate(&object, 0..object.bytes);
                engine.home.faults.set(&object.name, fault);
            }
            Ok(step)
        };
        self.engine.env.tasks.blocking(step).await
    }
}
