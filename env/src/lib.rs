//! Everything nondeterministic, behind one door: clock, randomness, disk, object stores, network and tasks.
//!
//! Production code takes an [`Env`] and never touches the operating system by itself (clippy's
//! `disallowed_methods` enforces it). [`Env::real`] is the machine; the simulation builds an [`Env`] whose
//! clock, network and tasks belong to turmoil and whose disk loses what was not synced, so that a seed
//! replays a whole cluster.

pub mod bounds;
pub mod clock;
pub mod dialer;
pub mod disk;
pub mod faults;
pub mod mutant;
pub mod net;
pub mod objects;
pub mod machine;
pub mod open_files;
pub mod random;
pub mod stages;
pub mod tasks;

use std::sync::Arc;

pub use bounds::bound;
pub use clock::Clock;
pub use dialer::Dialer;
pub use disk::{Disk, DiskFile, FaultyDisk, RealDisk, SimDisk, is_full, is_lacking, is_undecided};
pub use mutant::mutant;
pub use net::{Conn, Listener, Net};
pub use objects::{Object, ObjectReads, ObjectStores, Objects, SimObjects};
pub use random::Random;
pub use stages::{Stage, Stages};
pub use tasks::{Tasks, WorkQueue};

/// The outside world of one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Env {
    pub clock: Clock,
    pub random: Random,
    pub disk: Arc<dyn Disk>,
    pub objects: ObjectStores,
    pub net: Net,
    pub tasks: Tasks,
    /// Timers of what this node does.
    pub stages: Arc<Stages>,
}

impl Env {
    /// The machine this process runs on.
    pub fn real() -> Self {
        Env {
            clock: Clock::real(),
            random: Random::from_os(),
            disk: Arc::new(RealDisk::new()),
            objects: ObjectStores::Uncached,
            net: Net::Tcp,
            tasks: Tasks::threads(),
            stages: Arc::default(),
        }
    }

    /// A machine of a simulation, on turmoil's network.
    #[cfg(feature = "simulation")]
    pub fn simulated(clock: Clock, random: Random, disk: Arc<dyn Disk>, tasks: Tasks) -> Self {
        let (objects, stages) = Default::default();
        Env { clock, random, disk, objects, net: Net::Turmoil, tasks, stages }
    }
}
