//! Positions in the logs of replicas, with which a later snapshot can tell which rows an earlier one may have lacked.

use std::collections::BTreeSet;

use oteld_types::{LogPrefix, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::model::Shard;

/// States that a snapshot has all rows of `shards` that `replica` had when its log ended at `prefix`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermark {
    pub replica: ReplicaId,
    pub prefix: LogPrefix,
    pub shards: BTreeSet<Shard>,
}
