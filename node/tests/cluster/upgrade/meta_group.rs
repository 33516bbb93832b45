//! Meta members of two versions in one Raft group.

use std::fs;

use oteld_cluster::command::Command;
use oteld_cluster::handle::Status;
use oteld_cluster::handle::client::{MetaClient, MetaResponse};
use oteld_env::Net;

use super::{Version, install};
use crate::harness::Cluster;
use crate::process::until;

/// After this many entries, a snapshot has replaced the first of them in the log.
const ENTRIES_UNTIL_PURGE: u64 = 1300;

/// So many settings of 4,000 bytes make a snapshot longer than one chunk.
const LARGE_SETTINGS: usize = 270;

/// The three meta members of a cluster, by index. No front runs.
struct Group {
    cluster: Cluster,
    client: MetaClient,
}

impl Group {
    fn start(&mut self, member: usize, version: Version) {
        install(&mut self.cluster.storage[member], version);
        self.cluster.storage[member].start();
    }

    async fn stop(&mut self, member: usize) {
        self.cluster.storage[member].stop().await;
    }

    async fn restart(&mut self, member: usize, version: Version) {
        self.stop(member).await;
        self.start(member, version);
        self.catch_up(member).await;
    }

    async fn status_until(&self, member: usize, what: &str, is_so: impl Fn(&Status) -> bool) -> Status {
        let address = self.cluster.meta_addresses().nth(member).unwrap();
        until(what, async || match self.client.status(address).await {
            Some(status) if is_so(&status) => Ok(status),
            other => Err(format!("{other:?}").into()),
        })
        .await
    }

    /// Commits a command through whichever member leads.
    async fn commit(&self, command: &Command) -> Committed {
        until("a leader commits", async || {
            for (leader, address) in self.cluster.meta_addresses().enumerate() {
                if let MetaResponse::Done(done) = self.client.propose(address, command).await {
                    return Ok(Committed { leader, index: done.log_index });
                }
            }
            Err("no leader".into())
        })
        .await
    }

    /// Commits an entry that changes nothing.
    async fn append(&self) -> Committed {
        self.commit(&Command::SetSetting { name: "test.absent".into(), expect: Some("x".into()), to: None })
            .await
    }

    /// Waits until `member` has applied a new entry, and returns the leader.
    async fn catch_up(&self, member: usize) -> usize {
        let Committed { leader, index } = self.append().await;
        self.status_until(member, "the member catches up", |status| status.applied_index >= index).await;
        leader
    }

    /// Stops `member` until the others have purged the entries that it lacks, and restarts it as `version`.
    async fn install_snapshot(&mut self, member: usize, version: Version) {
        self.stop(member).await;
        let missed = self.append().await.index;
        for part in 0..LARGE_SETTINGS {
            let name = format!("test.{missed}.{part}");
            self.commit(&Command::SetSetting { name, expect: None, to: Some("x".repeat(4000)) }).await;
        }
        while self.append().await.index < missed + ENTRIES_UNTIL_PURGE {}
        let others: Vec<usize> = (0..3).filter(|other| *other != member).collect();
        for other in &others {
            self.status_until(*other, "the log is purged", |status| status.purged_index > missed).await;
        }
        self.start(member, version);
        self.catch_up(member).await;
        let installed = self.snapshot_file(member);
        assert!(installed.len() > 1 << 20);
        assert!(
            others.iter().any(|other| self.snapshot_file(*other) == installed),
            "the snapshot files differ"
        );
    }

    fn snapshot_file(&self, member: usize) -> Vec<u8> {
        fs::read(self.cluster.storage[member].data_dir().join("meta/snapshot")).unwrap()
    }
}

struct Committed {
    leader: usize,
    index: u64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; .ci/slow-tests runs it"]
async fn rolling_upgrade_lets_either_version_lead_vote_and_install_snapshots() {
    let mut group = Group { cluster: Cluster::prepare(), client: MetaClient::new(Net::Tcp) };
    for member in 0..3 {
        group.start(member, Version::Old);
    }
    for member in 0..3 {
        group.cluster.storage_ready(member).await;
    }

    // From an old leader to a new member, which is then rolled back and stays old: it keeps the feature level down.
    let old = 2;
    group.install_snapshot(old, Version::New).await;
    group.restart(old, Version::Old).await;
    group.cluster.storage_ready(old).await;

    // From a new leader to the old member.
    group.restart(0, Version::New).await;
    group.restart(1, Version::New).await;
    group.install_snapshot(old, Version::Old).await;

    // Of two running members, only the one with the longer log can win, and it needs the other's vote.
    let leader = group.catch_up(old).await;
    let follower = usize::from(leader == 0);
    group.stop(follower).await;
    group.catch_up(old).await;
    group.stop(1 - follower).await;
    group.start(follower, Version::New);
    assert_eq!(group.catch_up(follower).await, old, "a new member elects an old one");

    group.stop(old).await;
    group.start(1 - follower, Version::New);
    group.catch_up(0).await;
    group.stop(1).await;
    group.stop(0).await;
    group.start(0, Version::New);
    group.start(old, Version::Old);
    assert_eq!(group.catch_up(old).await, 0, "an old member elects a new one");

    // The leader is rolled back, on the vote, log and snapshot that the new version wrote.
    group.restart(0, Version::Old).await;
    group.start(1, Version::New);
    let leader = group.catch_up(1).await;
    let address = group.cluster.meta_addresses().nth(leader).unwrap();
    let MetaResponse::Done(read) = group.client.read(address).await else {
        panic!("the leader serves no read")
    };
    assert_eq!(
        read.state.options.keys().filter(|name| name.starts_with("test.")).count(),
        2 * LARGE_SETTINGS
    );
}
