//! Quarantines batches that pass their checksum but cannot be decoded.
//!
//! Such a batch indicates a bug that affects every replica. Left in the memtable, it would fail every flush
//! and stop all replicas at once. It is saved to a separate file instead, for a later version to read.

use std::collections::HashSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use oteld_columnar::batch::Batch;
use oteld_columnar::column::FormatError;
use oteld_columnar::model::Rows;
use oteld_env::Disk;
use xxhash_rust::xxh3::xxh3_64;

use crate::engine::Engine;
use crate::error::StoreError;
use crate::memtable::{MemPart, Memtable};
use crate::options::StoreOptions;

/// File extension of quarantined batches.
const EXTENSION: &str = "batch";

/// The set of undecodable request parts in a memtable. A flush skips them.
#[derive(Debug, Default)]
pub(crate) struct Quarantine(HashSet<(*const u8, usize)>);

/// A batch with request parts that cannot be decoded, and the decoding error.
#[derive(Debug)]
pub(crate) struct UndecodableBatch {
    pub batch: Batch,
    pub reason: String,
}

/// Decodes the rows of `parts`, converting a decoder panic into an error.
pub(crate) fn decode(batch: &Batch, parts: &[usize]) -> Result<Rows, UndecodableBatch> {
    decode_with(batch, |batch| batch.decode_parts(parts))
}

/// Same as [`decode`], for any decoder.
pub(crate) fn decode_with<T>(
    batch: &Batch,
    decode: impl FnOnce(&Batch) -> Result<T, FormatError>,
) -> Result<T, UndecodableBatch> {
    let failed = |reason| UndecodableBatch { batch: batch.clone(), reason };
    match catch_unwind(AssertUnwindSafe(|| decode(batch))) {
        Ok(decoded) => decoded.map_err(|error| failed(error.to_string())),
        Err(_) => Err(failed("the decoder panicked".to_owned())),
    }
}

impl Quarantine {
    pub(crate) fn has(&self, part: &MemPart) -> bool {
        self.0.contains(&(part.batch.bytes().as_ptr(), part.index))
    }

    /// Saves a batch to the quarantine directory and excludes its undecodable request parts from the flush.
    /// Blocking.
    ///
    /// # Errors
    /// Fails on a disk error or if the batch was corrupted in memory. The parts then stay in the memtable.
    pub(crate) fn add(
        &mut self,
        engine: &Engine,
        memtable: &Memtable,
        UndecodableBatch { batch, reason }: UndecodableBatch,
    ) -> Result<(), StoreError> {
        if let Err(error) = Batch::parse(batch.bytes().clone()) {
            // The batch was intact on arrival and is in the WAL, so this machine's memory is faulty.
            let reason = format!("a batch in memory is corrupt: {error}; restart to recover it from the WAL");
            engine.state.lock().fail(&reason);
            return Err(StoreError::Corrupt {
                what: "a batch in memory".to_owned(),
                reason: error.to_string(),
            });
        }
        let parts: Vec<MemPart> = memtable.parts().filter(|part| part.batch.is(&batch)).collect();
        let is_broken = |part: &&MemPart| decode(&batch, &[part.index]).is_err();
        let mut broken: Vec<&MemPart> = parts.iter().filter(is_broken).collect();
        if broken.is_empty() {
            broken = parts.iter().collect();
        }
        let rows: u64 = broken.iter().map(|part| part.row_count()).sum();
        let dir = engine.options.quarantine_dir();
        let name = format!("{}-{:016x}.{EXTENSION}", batch.signal().name(), xxh3_64(batch.bytes()));
        let io = |error: io::Error| StoreError::Io {
            what: "quarantine an undecodable batch".to_owned(),
            reason: error.to_string(),
        };
        let disk = &engine.env.disk;
        disk.create_dir_all(&dir).map_err(io)?;
        // Include the definitions that the batch references, if they are available.
        let whole = batch.with_definitions().unwrap_or_else(|_| batch.clone());
        disk.replace(&dir.join(&name), whole.bytes()).map_err(io)?;
        engine.state.lock().counters.quarantined = count(&**disk, &engine.options).map_err(io)?;
        tracing::error!(
            file = %dir.join(name).display(),
            rows,
            reason,
            "cannot decode acknowledged rows, so queries will omit them; their batch is quarantined for a version \
             of oteld that can read it. Please report this"
        );
        self.0.extend(broken.into_iter().map(|part| (batch.bytes().as_ptr(), part.index)));
        Ok(())
    }
}

/// Counts the batch files in the quarantine directory. Blocking.
pub(crate) fn count(disk: &dyn Disk, options: &StoreOptions) -> io::Result<u64> {
    let dir = options.quarantine_dir();
    let is_batch = |file: &&std::path::PathBuf| Path::extension(file).is_some_and(|name| name == EXTENSION);
    Ok(if disk.exists(&dir)? { disk.list(&dir)?.iter().filter(is_batch).count() as u64 } else { 0 })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oteld_columnar::batch::{Batch, Definition, PartRows};
    use oteld_columnar::model::sample::Sample;
    use oteld_columnar::model::{RequestId, Shard, Signal, Tenant, Window};
    use oteld_env::{Clock, Env, Net, ObjectStores, Random, SimDisk, Tasks};

    use crate::{AppendOutcome, Store, StoreOptions};

    fn batch(random: &Random, number: u128) -> Batch {
        let tenant = Tenant::default();
        let request = RequestId(number);
        let sample =
            Sample { tenant: tenant.clone(), time_unix_nano: 9 * Window::NANOS..10 * Window::NANOS, request };
        let rows = sample.rows(random, Signal::Logs, 5);
        Batch::encode(
            Signal::Logs,
            vec![PartRows { request, digest: 1, tenant, shard: Shard(0), epoch: 1, rows }],
        )
    }

    /// Makes `batch` undecodable by caching garbage under the hashes of its stream definitions, which
    /// simulates a hash collision.
    fn plant(store: &Store, batch: &Batch) -> Batch {
        let planted = batch.resolve(|_, carried| {
            let real = carried?;
            let other = Definition::new(real.kind, bytes::Bytes::from_static(b"something else"));
            store.engine().definitions.lock().insert_copy(&other.with_hash_of(real));
            Some(real.clone())
        });
        planted.unwrap();
        Batch::parse(batch.bytes_for(&|_| true)).unwrap()
    }

    #[tokio::test]
    async fn undecodable_batch_blocks_neither_flush_nor_startup() {
        let random = Random::from_seed(1);
        let disk = SimDisk::new(Random::from_seed(2), 1 << 30);
        let env = Env {
            clock: Clock::real(),
            random: random.clone(),
            disk: Arc::new(disk.clone()),
            net: Net::Tcp,
            peer_tls: None,
            tasks: Tasks::inline(),
            stages: Arc::default(),
            objects: ObjectStores::default(),
        };
        let options = StoreOptions { dir: "/data".into(), background: false, ..StoreOptions::default() };
        let open = async || Store::open(env.clone(), options.clone()).await.unwrap();
        let mut store = open().await;
        for (round, is_restarted) in [(1, false), (2, true)] {
            let good = batch(&random, 10 * round);
            let bad = batch(&random, 10 * round + 1);
            assert_eq!(store.append(&plant(&store, &bad), &[0]).await.unwrap(), [AppendOutcome::Applied]);
            assert_eq!(store.append(&good, &[0]).await.unwrap(), [AppendOutcome::Applied]);
            if is_restarted {
                store.close().await;
                store = open().await;
            }
            store.flush().await.unwrap();
            let status = store.status();
            assert_eq!((status.set_aside, status.memtables_frozen), (round as u64, 0));
            assert_eq!(status.rows[&Signal::Logs], 10 * round as u64 - 5, "without the bad ones");
            assert_eq!(store.append(&good, &[0]).await.unwrap(), [AppendOutcome::Duplicate]);
            assert_eq!(
                store.append(&bad, &[0]).await.unwrap(),
                [AppendOutcome::Applied],
                "an intact copy is accepted"
            );
            store.flush().await.unwrap();
        }
    }
}
