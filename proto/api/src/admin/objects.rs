//! Request and response types for verifying tiered objects and forgetting lost ones.
//!
//! | method and path | body | response body (200) |
//! |---|---|---|
//! | `GET /api/v1/admin/storage/objects` | | [`ObjectInventory`] |
//! | `POST /api/v1/admin/storage/objects/verify` | [`VerifyObject`] | [`VerifiedObject`] |
//! | `POST /api/v1/admin/storage/objects/forget` | [`ForgetObjects`] | [`ChangeResponse`](super::ChangeResponse) |

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const OBJECTS_PATH: &str = "/api/v1/admin/storage/objects";
pub const VERIFY_PATH: &str = "/api/v1/admin/storage/objects/verify";
pub const FORGET_PATH: &str = "/api/v1/admin/storage/objects/forget";

/// The cluster's objects, according to the storage nodes and a listing of the object store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObjectInventory {
    /// The objects from which a node reads rows, sorted by name.
    pub objects: Vec<TieredObject>,
    /// The other objects in the cluster's folder, including uploads in progress.
    pub unreferenced: Vec<UnreferencedObject>,
    /// An error for each storage node that did not report its references.
    pub unreachable: Vec<String>,
}

/// An object that holds rows of one signal and two-hour window.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TieredObject {
    /// The path below `object_store.url`.
    pub name: String,
    pub bytes: u64,
    pub signal: String,
    /// The start of the window.
    pub start_unix_nano: u64,
    pub rows: u64,
    /// Whether the listing has the object, with the right size.
    pub is_listed: bool,
    /// The nodes that reference the object, with the state that each has last seen.
    pub nodes: BTreeMap<String, ObjectState>,
    /// For a faulty object, the replicas of its shards that have lost no object of this window.
    pub other_copies: Vec<String>,
}

/// Whether an object can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ObjectState {
    /// No fault is known.
    Intact,
    /// The object store has moved the object to an archive, from which an operator can restore it.
    Archived,
    /// The object has the wrong size or fails a checksum.
    Corrupt,
    Missing,
}

/// An object that no responding node references.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnreferencedObject {
    pub name: String,
    pub bytes: u64,
}

/// Request that `node` download an object that it references, verify it and record the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerifyObject {
    pub node: String,
    pub name: String,
}

/// The result of a [`VerifyObject`] request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerifiedObject {
    pub state: ObjectState,
}

/// Request to permanently remove all references to objects that every referencing node has found faulty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ForgetObjects {
    pub names: Vec<String>,
    /// Proceed even if an object has [`TieredObject::other_copies`].
    #[serde(default)]
    pub force: bool,
}
