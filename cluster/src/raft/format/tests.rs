//! Compares the encoding with `cluster/tests/golden/raft.txt`, which openraft 0.9.26, the version in oteld 0.2.0, wrote
//! from the same values. Each line has a name and the bytes in hexadecimal.

use openraft::raft::AppendEntriesRequest;
use openraft::testing::log_id;
use oteld_types::Incarnation;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::super::snapshot_transfer::chunks;
use super::*;

fn golden(name: &str) -> Vec<u8> {
    let lines = include_str!("../../../tests/golden/raft.txt").lines();
    let (_, hex) = lines.filter_map(|line| line.split_once(' ')).find(|(known, _)| *known == name).unwrap();
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Asserts that `value` encodes to the golden bytes, and returns what they decode to.
fn pinned<T: Serialize + DeserializeOwned>(name: &str, value: T) -> T {
    assert_eq!(to_msgpack(&value), golden(name), "{name}");
    rmp_serde::from_slice(&golden(name)).unwrap()
}

fn pinned_reply<T: Serialize + DeserializeOwned>(name: &str, value: T) -> T {
    pinned(name, Ok::<T, ()>(value)).unwrap()
}

fn at(index: u64) -> LogIdOf<Types> {
    log_id::<Types>(2, MetaId(1), index)
}

fn leader() -> VoteOf<Types> {
    openraft::Vote::new_committed(3, MetaId(4))
}

fn joint_membership() -> MembershipOf<Types> {
    let node = MetaNode { name: "a".into(), address: "a:1".into(), incarnation: Incarnation(7) };
    let configs = vec![BTreeSet::from([MetaId(1)]), BTreeSet::from([MetaId(1), MetaId(4)])];
    openraft::Membership::new(configs, BTreeMap::from([1, 4, 5].map(|id| (MetaId(id), node.clone()))))
        .unwrap()
}

#[test]
fn entries_and_appends_keep_their_encoding() {
    let command = Command::SetSetting { name: "x".into(), expect: None, to: Some("1".into()) };
    let entries = vec![
        openraft::Entry { log_id: at(7), payload: EntryPayload::Blank },
        openraft::Entry { log_id: at(8), payload: EntryPayload::Normal(command) },
        openraft::Entry { log_id: at(9), payload: EntryPayload::Membership(joint_membership()) },
    ];
    let sent = AppendEntriesRequest::<Types> {
        vote: leader(),
        prev_log_id: Some(at(6)),
        entries: entries.clone(),
        leader_commit: Some(at(5)),
    };
    let received = AppendEntriesRequest::<Types>::from(pinned("append-request", AppendRequest::from(sent)));
    assert_eq!(
        (received.vote, received.prev_log_id, received.leader_commit),
        (leader(), Some(at(6)), Some(at(5)))
    );
    assert_eq!(received.entries, entries);

    for (name, result) in [
        ("append-success", Ok(Some(at(9)))),
        ("append-conflict", Err(AppendError::Conflict { log_id: at(6), hint: None })),
        ("append-higher-vote", Err(AppendError::<Types>::HigherVote(leader()))),
    ] {
        pinned_reply(name, AppendResponse::from(result));
    }
}

#[test]
fn votes_keep_their_encoding() {
    let request = openraft::raft::VoteRequest::<Types>::new(openraft::Vote::new(3, MetaId(4)), Some(at(9)));
    assert_eq!(request, pinned("vote-request", VoteRequest::from(request.clone())).into());
    let response = openraft::raft::VoteResponse::<Types>::new(leader(), Some(at(9)), false);
    assert_eq!(response, pinned_reply("vote-response", VoteResponse::from(response.clone())).into());
}

#[test]
fn snapshots_keep_their_encoding() {
    let last_membership = openraft::StoredMembership::new(Some(at(9)), joint_membership());
    let meta = openraft::SnapshotMeta { last_log_id: Some(at(1000)), last_membership };
    let snapshot = super::super::Snapshot { meta, snapshot: Bytes::from_static(&[1, 128]) };
    let stored = pinned("snapshot-file", Snapshot::from(snapshot.clone()));
    pinned("snapshot-chunk", chunks(leader().into(), stored.clone()).next().unwrap());
    pinned_reply("snapshot-response", SnapshotResponse { vote: leader().into() });
    let opened = super::super::Snapshot::from(stored);
    assert_eq!((opened.meta, opened.snapshot), (snapshot.meta, snapshot.snapshot));
}

#[test]
fn errors_of_the_previous_release_decode_as_errors() {
    for name in ["error-stopped", "error-storage", "error-snapshot"] {
        let reply: Result<SnapshotResponse, IgnoredAny> = rmp_serde::from_slice(&golden(name)).unwrap();
        assert!(reply.is_err(), "{name}");
    }
}

#[test]
fn votes_and_log_ids_order_as_in_openraft() {
    let mut pairs = Vec::new();
    for (term, node, last) in (0..8).map(|bits| (bits & 1, bits & 2, bits & 4)) {
        let leader_id = LeaderId { term, node_id: MetaId(node) };
        pairs.push((Vote { leader_id, committed: last > 0 }, LogId { leader_id, index: last }));
    }
    for (vote, id) in &pairs {
        for (other_vote, other_id) in &pairs {
            let votes = [*vote, *other_vote].map(VoteOf::<Types>::from);
            assert_eq!(vote.partial_cmp(other_vote), votes[0].partial_cmp(&votes[1]));
            let ids = [*id, *other_id].map(LogIdOf::<Types>::from);
            assert_eq!(id.cmp(other_id), ids[0].cmp(&ids[1]));
        }
    }
}
