//! Tracks which objects of a store are missing, corrupt or archived. Reads, listings and the scrubber report here.

use std::collections::BTreeMap;
use std::fmt;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The reason why an object's rows cannot be read, although the object store responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectFault {
    Missing,
    /// The object has the wrong size or fails a checksum.
    Corrupt,
    /// The object store has moved the object to an archive, from which an operator can restore it.
    Archived,
}

impl fmt::Display for ObjectFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ObjectFault::Missing => "missing",
            ObjectFault::Corrupt => "corrupt",
            ObjectFault::Archived => "archived",
        })
    }
}

/// The known faults, by object name.
#[derive(Debug, Default)]
pub(crate) struct ObjectFaults(pub Mutex<BTreeMap<String, ObjectFault>>);

impl ObjectFaults {
    pub(crate) fn get(&self, object: &str) -> Option<ObjectFault> {
        self.0.lock().get(object).copied()
    }

    /// Records the state of an object, and logs it if it has changed.
    pub(crate) fn set(&self, object: &str, fault: Option<ObjectFault>) {
        let previous = match fault {
            Some(fault) => self.0.lock().insert(object.to_owned(), fault),
            None => self.0.lock().remove(object),
        };
        match fault {
            _ if previous == fault => {}
            Some(fault) => tracing::error!(object, "an object is {fault}; run `otelctl storage verify`"),
            None => tracing::info!(object, "an object is readable again"),
        }
    }
}
