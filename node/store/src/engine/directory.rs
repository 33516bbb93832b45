//! The lock on the data directory, and the tasks that closing the store must await before it releases that lock.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};

use crate::engine::Engine;
use crate::error::StoreError;

/// An exclusive lock that prevents another process from opening the data directory.
pub(crate) struct DirectoryLock(#[allow(dead_code, reason = "held, not used")] pub Box<dyn Send + Sync>);

impl std::fmt::Debug for DirectoryLock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DirectoryLock")
    }
}

/// The data directory of an open store.
#[derive(Debug)]
pub(crate) struct Directory {
    /// Released on close, even if other references to the engine remain.
    lock: Mutex<Option<DirectoryLock>>,
    /// Has one receiver for each [`DirectoryGuard`].
    users: watch::Sender<()>,
}

impl Directory {
    pub(crate) fn new(lock: DirectoryLock) -> Self {
        Directory { lock: Mutex::new(Some(lock)), users: watch::Sender::new(()) }
    }
}

/// Permission to change the data directory, which another store may open after the close. Move it into the blocking task
/// that makes the change, because that task outlives a cancelled caller. Closing the store waits for every guard, so
/// do not hold one while only waiting for the network.
#[derive(Debug)]
pub(crate) struct DirectoryGuard {
    _user: watch::Receiver<()>,
    _turn: Option<OwnedMutexGuard<()>>,
}

/// Lets the tasks of one owner change the directory one at a time, in the order of their arrival.
#[derive(Debug, Default)]
pub(crate) struct Turns(Arc<tokio::sync::Mutex<()>>);

impl Turns {
    /// Waits until the guards of earlier callers are dropped. Fails if the store is closed.
    pub(crate) async fn take(&self, engine: &Engine) -> Result<DirectoryGuard, StoreError> {
        let turn = self.0.clone().lock_owned().await;
        Ok(DirectoryGuard { _turn: Some(turn), ..engine.use_directory()? })
    }
}

impl Engine {
    /// Keeps the data directory locked until the guard is dropped. Fails if the store is closed.
    pub(crate) fn use_directory(&self) -> Result<DirectoryGuard, StoreError> {
        // Subscribe first: a close that the check misses then finds the receiver.
        let guard = DirectoryGuard { _user: self.directory.users.subscribe(), _turn: None };
        self.check_open()?;
        Ok(guard)
    }

    /// Waits for all in-flight changes to the data directory of a closed store, then releases the directory lock.
    pub(crate) async fn unlock(&self) {
        assert!(self.check_open().is_err(), "only a closed store refuses further guards");
        self.directory.users.closed().await;
        let _manifest = self.manifest.lock().await;
        self.directory.lock.lock().take();
    }
}
