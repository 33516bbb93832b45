//! Checks that the replicas of each shard converge to the same rows after writes stop.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use oteld_api::admin::{COMPARE_PATH, ReplicaDigest, SHARDS_PATH, ShardComparison, ShardStatus};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::Shared;
use super::exchange::ReadError;
use crate::history::evidence;

/// Number of shards compared per request. Each replica scans all its data for these shards.
const AT_ONCE: usize = 4;

/// Delay before comparing diverged replicas again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Compares the replicas of all shards, in random batches, until they match or `plan.recover_max` elapses.
/// Returns descriptions of the remaining differences.
pub(super) async fn compare(shared: &Rc<Shared>) -> Vec<String> {
    let deadline = Instant::now() + shared.plan.recover_max;
    let mut open = loop {
        match get_json::<Vec<ShardStatus>>(shared, SHARDS_PATH).await {
            Ok(shards) => break shards.iter().map(|shard| shard.shard).collect::<Vec<_>>(),
            Err(why) if Instant::now() >= deadline => return vec![format!("cannot list shards: {why}")],
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let mut differ = Vec::new();
    while !open.is_empty() && Instant::now() < deadline {
        let count = open.len().min(AT_ONCE);
        let first = shared.env.random.in_range(0..open.len() as u64) as usize;
        open.rotate_left(first);
        let some: Vec<u32> = open.drain(..count).collect();
        let not_compared;
        (differ, not_compared) = until_equal(shared, some, deadline).await;
        open.extend(not_compared);
        if !differ.is_empty() {
            break;
        }
    }
    shared.recorder.add(evidence::SHARDS_NOT_COMPARED, open.len() as u64);
    differ
}

/// Polls until the replicas of `shards` match or `deadline` passes. Returns the remaining differences and the
/// shards that could not be compared.
async fn until_equal(
    shared: &Rc<Shared>,
    mut shards: Vec<u32>,
    deadline: Instant,
) -> (Vec<String>, Vec<u32>) {
    let mut words: BTreeMap<u32, String> = BTreeMap::new();
    loop {
        let named: Vec<String> = shards.iter().map(ToString::to_string).collect();
        let path = format!("{COMPARE_PATH}?before_unix_nano={}&shards={}", u64::MAX, named.join(","));
        match get_json::<Vec<ShardComparison>>(shared, &path).await {
            Ok(compared) => {
                let (equal, differ): (Vec<_>, Vec<_>) = compared.into_iter().partition(|shard| shard.equal);
                shared.recorder.add(evidence::SHARDS_COMPARED, equal.len() as u64);
                shards.retain(|open| !equal.iter().any(|shard| shard.shard == *open));
                words = differ.iter().map(|shard| (shard.shard, describe(shared, shard))).collect();
            }
            Err(why) => tracing::debug!(target: "jepsen", %why, "cannot compare replicas"),
        }
        if shards.is_empty() || Instant::now() >= deadline {
            shards.retain(|shard| !words.contains_key(shard));
            return (words.into_values().collect(), shards);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn describe(shared: &Shared, shard: &ShardComparison) -> String {
    let says = |replica: &ReplicaDigest| match (&replica.rows, &replica.error) {
        (Some(rows), _) => format!("{} has {rows} rows", replica.node),
        (None, error) => format!("{}: {}", replica.node, error.as_deref().unwrap_or("no response")),
    };
    let replicas: Vec<String> = shard.replicas.iter().map(says).collect();
    let bound = shared.plan.recover_max.as_secs();
    format!("the replicas of shard {} still differ after {bound} s: {}", shard.shard, replicas.join(", "))
}

async fn get_json<T: DeserializeOwned>(shared: &Shared, path: &str) -> Result<T, ReadError> {
    let address = &shared.targets.fronts[shared.some_front()].query;
    let answer = shared.pool.exchange(address, Request::get(path), Bytes::new(), shared.plan.recover_max);
    let answer = answer.await?;
    if answer.status != 200 {
        let body = String::from_utf8_lossy(&answer.body).into_owned();
        return Err(ReadError::Status { status: answer.status, body });
    }
    Ok(serde_json::from_slice(&answer.body)?)
}
