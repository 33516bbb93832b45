//! The I/O abstraction for all sources of nondeterminism: clock, randomness, disk, object stores, network and
//! tasks.
//!
//! Production code takes an [`Env`] and never calls the operating system directly (enforced by clippy's
//! `disallowed_methods`). [`Env::real`] uses the real machine. Simulations use turmoil's clock, network and
//! tasks and a disk that loses unsynced data, so that a seed replays a whole cluster.

pub mod backoff;
pub mod bounds;
pub mod cancellation;
pub mod clock;
pub mod dialer;
pub mod disk;
pub mod faults;
pub mod mutant;
pub mod net;
pub mod objects;
pub mod machine;
pub mod open_files;
pub mod preemption;
pub mod random;
pub mod stages;
pub mod tasks;
pub mod tls;

use std::sync::Arc;

pub use backoff::Backoff;
pub use bounds::bound;
pub use cancellation::{Cancellation, cancellation_point};
pub use clock::Clock;
pub use dialer::Dialer;
pub use disk::{
    Disk, DiskFile, FaultyDisk, RealDisk, SimDisk, is_full, is_indeterminate, is_resource_exhausted,
};
pub use mutant::mutant;
pub use net::{Conn, Listener, Net};
pub use objects::{Object, ObjectReads, ObjectStores, Objects, SimObjects};
pub use preemption::WriteInFlight;
pub use random::Random;
pub use stages::{Stage, Stages};
pub use tasks::{Priority, Tasks, WorkQueue, hold_until_work_ends};
pub use tls::PeerTls;

/// A node's access to the clock, randomness, disk, object stores, network and tasks, real or simulated. Cheap
/// to clone.
#[derive(Clone, Debug)]
pub struct Env {
    pub clock: Clock,
    pub random: Random,
    pub disk: Arc<dyn Disk>,
    pub objects: ObjectStores,
    pub net: Net,
    /// `None` if connections to other nodes are not encrypted.
    pub peer_tls: Option<PeerTls>,
    pub tasks: Tasks,
    /// Latency histograms for the stages of the write and query paths.
    pub stages: Arc<Stages>,
}

impl Env {
    /// Creates the production environment, backed by the operating system.
    pub fn real() -> Self {
        Env {
            clock: Clock::real(),
            random: Random::from_os(),
            disk: Arc::new(RealDisk::new()),
            objects: ObjectStores::Uncached,
            net: Net::Tcp,
            peer_tls: None,
            tasks: Tasks::threads(),
            stages: Arc::default(),
        }
    }

    /// Creates the environment of a simulated node, on turmoil's network.
    ///
    /// # Panics
    /// In a build without `--cfg tokio_unstable`, in which turmoil neither seeds the order of tasks nor reports their panics.
    #[cfg(feature = "simulation")]
    #[allow(unexpected_cfgs, reason = "the flag belongs to tokio")]
    pub fn simulated(clock: Clock, random: Random, disk: Arc<dyn Disk>, tasks: Tasks) -> Self {
        if cfg!(not(tokio_unstable)) {
            panic!(
                "cannot run a simulation: this build lacks `--cfg tokio_unstable`; build in the repository, and add that \
                 flag to RUSTFLAGS if the variable is set"
            );
        }
        let (objects, stages) = Default::default();
        Env { clock, random, disk, objects, net: Net::Turmoil, peer_tls: None, tasks, stages }
    }
}
