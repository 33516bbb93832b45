//! An object store that counts the bytes that a cache in front of it would download, and the dependent round trips.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use oteld_env::objects::ReadPart;
use oteld_env::{Object, Objects, Random, SimObjects};
use oteld_store::Tiering;
use parking_lot::Mutex;

use crate::world::World;

/// The downloads of a single thread. A download takes one round trip, and any number of them can overlap.
#[derive(Debug, Default)]
pub(crate) struct Downloads {
    pub(crate) bytes: u64,
    /// The number of byte ranges that had bytes to download.
    pub(crate) requests: u64,
    /// The number of reads, including those that a cache would serve.
    pub(crate) reads: u64,
    /// The number of round trips that the thread has waited for.
    pub(crate) round_trips: u8,
    /// For each byte of each object, the round trip in which it arrives; 0 if it has not been requested.
    arrivals: BTreeMap<String, Vec<u8>>,
}

impl Downloads {
    /// Requests the missing bytes of `ranges`, and returns the round trip in which the last byte arrives.
    fn request(&mut self, object: &Object, ranges: &[Range<u64>]) -> u8 {
        let arrivals =
            self.arrivals.entry(object.name.clone()).or_insert_with(|| vec![0; object.bytes as usize]);
        let mut last = 0;
        for range in ranges {
            let before = self.bytes;
            for arrival in &mut arrivals[range.start as usize..range.end.min(object.bytes) as usize] {
                if *arrival == 0 {
                    *arrival = self.round_trips.saturating_add(1);
                    self.bytes += 1;
                }
                last = last.max(*arrival);
            }
            self.requests += u64::from(self.bytes > before);
        }
        last
    }
}

#[derive(Debug)]
pub(crate) struct Recorder {
    objects: SimObjects,
    downloads: Mutex<Downloads>,
}

impl Recorder {
    /// Makes the stores of `world` tier all their segments to a new recorder.
    pub(crate) fn attach(world: &mut World) -> Arc<Self> {
        let objects = SimObjects::new(Random::from_seed(2));
        let recorder = Arc::new(Recorder { objects, downloads: Mutex::default() });
        world.options.full_compaction_after = Duration::ZERO;
        world.options.tiering = Some(Tiering {
            objects: recorder.clone(),
            after: Duration::ZERO,
            takeover_after: Duration::ZERO,
        });
        recorder
    }

    /// Returns the downloads since the last call, and empties the cache.
    pub(crate) fn take(&self) -> Downloads {
        std::mem::take(&mut self.downloads.lock())
    }
}

impl Objects for Recorder {
    fn url(&self) -> &str {
        self.objects.url()
    }

    fn put(&self, object: &Object, read: &mut ReadPart<'_>) -> io::Result<()> {
        self.objects.put(object, read)
    }

    fn read_exact_at(&self, object: &Object, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let mut downloads = self.downloads.lock();
        downloads.reads += 1;
        let arrival = downloads.request(object, slice::from_ref(&(offset..offset + into.len() as u64)));
        downloads.round_trips = downloads.round_trips.max(arrival);
        self.objects.read_exact_at(object, offset, into)
    }

    fn prefetch(&self, object: &Object, ranges: &[Range<u64>]) {
        self.downloads.lock().request(object, ranges);
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.objects.remove(name)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<Object>> {
        self.objects.list(folder)
    }
}
