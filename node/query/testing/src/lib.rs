//! Fixtures for the tests and benchmarks of the query engines. Only through this crate do they reach the store.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod generate;
mod store;
mod differential;
pub mod cost;

pub use differential::Differential;
pub use generate::{attributes, expand, padding, pick, stream};
pub use oteld_store::{Floors, StoreOptions};
pub use store::{SHARDS, START, TestStore, UNSPLIT_SHARDS};

use oteld_query_foundation::{LeafContext, QueryError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The function that executes a request of type `Q` on a storage node.
pub type Leaf<Q, R> = fn(&LeafContext<'_>, &Q) -> Result<R, QueryError>;

/// Returns a request or reply as another node would receive it.
pub fn transmit<T: Serialize + DeserializeOwned>(message: &T) -> T {
    let bytes = rmp_serde::to_vec_named(message).expect("messages are serializable");
    rmp_serde::from_slice(&bytes).expect("messages round-trip")
}
