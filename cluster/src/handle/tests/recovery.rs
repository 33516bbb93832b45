//! Tests forcing a new meta group after a permanent loss of quorum.

use std::sync::atomic::AtomicU64;

use super::*;
use crate::handle::RecoveryError;

/// Returns a time in Unix seconds that advances with every call.
fn next_second() -> u64 {
    static SECONDS: AtomicU64 = AtomicU64::new(1_800_000_000);
    SECONDS.fetch_add(1, Ordering::Relaxed)
}

fn take(processes: &mut Vec<Process>, name: &str) -> Process {
    let at = processes.iter().position(|process| process.name == name).expect("runs here");
    processes.remove(at)
}

/// Forces a new meta group on the node `place`, from the metadata copies of the nodes in `knowing`.
fn recover(knowing: &[&Process], place: &TestNode) -> Result<ClusterState, RecoveryError> {
    let copies: Vec<ClusterState> = knowing.iter().map(|process| (*process.handle.state()).clone()).collect();
    let state = ClusterState::recovered(&copies, next_second(), NodeId(1)).expect("a node knows the cluster");
    let asks = knowing.last().expect("there is one");
    asks.run(asks.handle.recover_at(&place.address, &state, &[])).map(|()| state)
}

fn is_whole(status: &Status) -> bool {
    status.leader.is_some()
        && status.members.len() == 3
        && status.members.iter().all(|member| member.role != "learner")
}

#[test]
fn a_survivor_recovers_from_quorum_loss_and_admits_returning_members() {
    let mut places = places();
    places.push(place("front", false));
    let mut processes = start_all(&places);
    assert_eq!(processes[0].set("x", "1").expect("is applied"), Applied::Done);
    processes[3].wait(|state| setting(state, "x") == Some("1"));
    let refused = recover(&[&processes[0], &processes[3]], &places[0]).expect_err("nothing is lost yet");
    assert!(refused.to_string().contains("has a leader"), "{refused}");

    drop((take(&mut processes, "b"), take(&mut processes, "c")));
    let [a, front] = &processes[..] else { panic!("two are left") };
    let started = loop {
        match recover(&[a, front], &places[0]) {
            Ok(started) => break started,
            // Recovery is refused until the member notices that its leader is gone.
            Err(refused) => assert!(refused.to_string().contains("has a leader"), "{refused}"),
        }
    };
    assert_eq!(a.set("x", "2").expect("is applied"), Applied::Done);
    let after = front.wait(|state| setting(state, "x") == Some("2"));
    assert_eq!((after.cluster, &after.nodes), (started.cluster, &started.nodes));
    assert!(after.shards.iter().all(|shard| shard.entry.epoch.0 > 1));
    assert_eq!(a.wait_status(|status| status.leader.is_some()).members.len(), 1);

    // The two returning members form a quorum of the old group, and no node of the new group sends them
    // requests.
    let back = [1, 2].map(|at| Process::start(&places[at], &options(&places)));
    a.wait_status(is_whole);
    for process in &back {
        process.wait(|state| setting(state, "x") == Some("2"));
    }
    drop((processes, back));
    let again = start_all(&places);
    again[1].wait_status(is_whole);
    assert_eq!(setting(&again[2].run(again[2].handle.read()).expect("reads"), "x"), Some("2"));
}

#[test]
fn cached_metadata_recovers_loss_of_all_members() {
    let mut places = places();
    places.push(place("front", false));
    let mut processes = start_all(&places);
    assert_eq!(processes[0].set("x", "1").expect("is applied"), Applied::Done);
    processes[3].wait(|state| setting(state, "x") == Some("1"));
    let front = take(&mut processes, "front");
    drop(processes);
    places.push(place("d", true));
    let d = Process::start(&places[4], &options(&places[..3]));
    recover(&[&front], &places[4]).expect("recovers");
    assert_eq!(d.set("x", "2").expect("is applied"), Applied::Done);
    front.wait(|state| setting(state, "x") == Some("2"));
    let refused = recover(&[&d], &places[3]).expect_err("a front is not a meta member");
    assert!(refused.to_string().contains("does not have the `meta` role"), "{refused}");
}

/// Loses three of five members, then recovers on both survivors in the same second. Waits until they form one
/// group, and returns the number of recoveries that succeeded.
fn recover_concurrently(is_announced: bool) -> usize {
    let places: Vec<TestNode> = ["a", "b", "c", "d", "e"].map(|name| place(name, true)).into();
    let mut survivors = start_all(&places);
    survivors.iter().for_each(|process| drop(process.wait(|state| state.nodes.len() == 5)));
    survivors.truncate(2);
    let copies: Vec<ClusterState> =
        survivors.iter().map(|process| (*process.handle.state()).clone()).collect();
    let announced = places[..2].iter().filter(|_| is_announced);
    let announced: Vec<String> = announced.map(|place| place.address.clone()).collect();
    let unix_seconds = next_second();
    let recover = |at: usize| {
        let state = ClusterState::recovered(&copies, unix_seconds, NodeId(at as u64)).expect("has copies");
        survivors[at].run(survivors[at].handle.recover_at(&places[at].address, &state, &announced))
    };
    let outcomes = std::thread::scope(|scope| {
        [0, 1].map(|at| scope.spawn(move || recover(at))).map(|thread| thread.join().expect("does not panic"))
    });
    for process in &survivors {
        process.wait_status(|status| {
            status.leader.is_some()
                && status.members.iter().filter(|member| member.role != "learner").count() == 2
        });
    }
    assert_eq!(survivors[0].set("x", "1").expect("is applied"), Applied::Done);
    survivors[1].wait(|state| setting(state, "x") == Some("1"));
    outcomes.iter().flatten().count()
}

#[test]
fn only_one_of_two_concurrent_recoveries_succeeds() {
    assert_eq!(recover_concurrently(true), 1);
}

#[test]
fn independent_recoveries_converge_to_one_group() {
    assert!(recover_concurrently(false) >= 1);
}
