//! The progress of searching the unreferenced shared objects for deleted rows.

use std::collections::BTreeMap;

use oteld_env::Object;
use tokio::time::Instant;

/// The examination of the unreferenced objects for one erasure checkpoint. The erasure task starts and awaits it, and the
/// tiering task does the work.
#[derive(Debug, Default)]
pub(crate) struct Examination {
    pub started: Option<Instant>,
    /// The objects that may still have deleted rows, by name; `None` until the object store has been listed.
    pub pending: Option<BTreeMap<String, PendingObject>>,
}

#[derive(Clone, Debug)]
pub(crate) struct PendingObject {
    pub object: Object,
    pub step: Step,
    pub due: Instant,
}

/// What an object needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Examine,
    /// It has a purged copy, to which other replicas may be switching.
    Delete,
    AwaitDeletion,
}

impl Examination {
    /// Starts the examination unless it has begun, and returns whether it has ended.
    pub(crate) fn poll(&mut self) -> bool {
        self.started.get_or_insert_with(Instant::now);
        self.pending.as_ref().is_some_and(BTreeMap::is_empty)
    }
}
