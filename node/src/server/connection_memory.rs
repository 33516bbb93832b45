//! Estimates and limits the memory of the connections of all clients.
//!
//! The HTTP library allocates its buffers itself, and up to a megabyte for each connection. Only a few connections may
//! therefore have large buffers. The others are charged what their small buffers can hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An idle connection with small buffers.
pub(super) const CONNECTION_BYTES: usize = 24 << 10;
/// The handler of a request, without its parameters and its body.
pub(super) const REQUEST_BYTES: usize = 8 << 10;
/// What a connection with small buffers receives of a body before a handler reads it. This is the initial window of HTTP/2.
pub(super) const UPLOAD_BYTES: usize = 64 << 10;

/// The default window of HTTP/2, and about twice the largest read buffer of HTTP/1.
const LARGE_BUFFERS_BYTES: usize = 1 << 20;
/// Large buffers get this fraction of the memory.
const LARGE_BUFFERS_DIVISOR: usize = 4;

/// A listener may hold this multiple of the memory that remains free, so a flood on one port leaves some for the others.
const HELD_PER_FREE_MAX: usize = 3;

/// The memory that the listeners for clients share.
pub struct ConnectionMemory {
    bytes_max: usize,
    bytes: AtomicUsize,
    large_buffers: Arc<Semaphore>,
}

impl ConnectionMemory {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        let large_bytes = bytes_max / LARGE_BUFFERS_DIVISOR;
        Arc::new(ConnectionMemory {
            bytes_max: bytes_max - large_bytes,
            bytes: AtomicUsize::new(0),
            large_buffers: Arc::new(Semaphore::new(large_bytes / LARGE_BUFFERS_BYTES)),
        })
    }

    /// Returns how many idle connections fit if one listener has all of them.
    pub(super) fn connections_max(&self) -> usize {
        (self.bytes_max / (HELD_PER_FREE_MAX + 1) * HELD_PER_FREE_MAX / CONNECTION_BYTES).max(1)
    }

    /// Memory for a listener that only its number of connections limits.
    pub fn unlimited() -> Arc<Self> {
        ConnectionMemory::new(usize::MAX / HELD_PER_FREE_MAX)
    }
}

/// One listener's part of a [`ConnectionMemory`].
pub(super) struct ListenerMemory {
    all: Arc<ConnectionMemory>,
    bytes: AtomicUsize,
}

impl ListenerMemory {
    pub(super) fn new(all: Arc<ConnectionMemory>) -> Arc<Self> {
        Arc::new(ListenerMemory { all, bytes: AtomicUsize::new(0) })
    }

    /// Returns whether a further connection must replace others.
    pub(super) fn is_exhausted(&self) -> bool {
        let free = self.all.bytes_max.saturating_sub(self.all.bytes.load(Ordering::Relaxed));
        self.bytes.load(Ordering::Relaxed) > HELD_PER_FREE_MAX * free
    }

    pub(super) fn try_large_buffers(&self) -> Option<OwnedSemaphorePermit> {
        self.all.large_buffers.clone().try_acquire_owned().ok()
    }

    /// Counts `bytes` until the result is dropped.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.all.bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge { memory: self.clone(), bytes }
    }
}

pub(super) struct Charge {
    memory: Arc<ListenerMemory>,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.memory.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.memory.all.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
