//! Tests nodes that join and leave a running cluster.

use oteld_rpc::meta::HeartbeatRequest;

use super::*;
use crate::state::{FEATURE_LEVEL, NodeState};

impl Process {
    fn wait_registration(&self, expected: &Registration) {
        let mut registration = self.handle.registration();
        self.run(async { drop(registration.wait_for(|now| now == expected).await.expect("is open")) });
    }

    fn commit(&self, command: &Command) {
        self.run(async { while self.handle.propose(command.clone()).await.is_err() {} });
    }

    fn remove(&self, node: NodeId) {
        self.commit(&Command::SetNodeState { node, expect: NodeState::Active, to: NodeState::Removed });
    }
}

fn has_voter_d(status: &Status) -> bool {
    status.members.iter().any(|member| member.name == "d" && member.role != "learner")
}

fn lacks_d(status: &Status) -> bool {
    status.members.iter().all(|member| member.name != "d")
}

#[test]
fn a_removed_member_rejoins_only_with_an_empty_directory() {
    let places = places();
    let processes = start_all(&places);
    let options = options(&places);
    let mut d = place("d", true);
    let mut last_id = NodeId(0);
    d.roles.storage = false;
    for is_running in [true, false] {
        let member = Process::start(&d, &options);
        let id = member.run(member.handle.node_id());
        assert!(id > last_id, "a removed id is not used again");
        processes[0].wait_status(has_voter_d);
        let running = is_running.then_some(member);
        processes[0].remove(id);
        processes[0].wait_status(lacks_d);
        running.into_iter().for_each(|member| member.wait_registration(&Registration::Removed));
        let restarted = Process::start(&d, &options);
        restarted.wait_registration(&Registration::Removed);
        assert!(restarted.handle.state().node_by_name("d").is_none());
        drop(restarted);
        (d.dir, last_id) = (tempfile::tempdir().expect("an empty directory"), id);
    }
}

#[test]
fn member_restarted_without_meta_role_leaves_group() {
    let places = places();
    let processes = start_all(&places);
    let options = options(&places);
    let mut d = place("d", true);
    let member = Process::start(&d, &options);
    processes[0].wait_status(has_voter_d);
    drop(member);
    d.roles.meta = false;
    let _storage = Process::start(&d, &options);
    processes[0].wait_status(lacks_d);
}

#[test]
fn a_silent_front_expires_and_a_running_one_registers_again() {
    let places = [place("a", true), place("front", false)];
    let mut options = options(&places);
    options.settings.expected_storage_nodes = 1;
    options.front_expiry = Duration::from_secs(3);
    let leader = Process::start(&places[0], &options);
    leader.wait(|state| state.cluster.is_some());
    leader.run(async {
        let register = Command::RegisterNode {
            name: "silent".into(),
            address: "127.0.0.1:1".into(),
            roles: places[1].roles,
            zone: None,
            replica: None,
            feature_level: FEATURE_LEVEL,
        };
        while leader.handle.propose(register.clone()).await.is_err() {}
    });
    leader.wait(|state| state.node_by_name("silent").is_none() && state.feature_level == FEATURE_LEVEL);

    let front = Process::start(&places[1], &options);
    let id = front.run(front.handle.node_id());
    let remove = Command::SetNodeState { node: id, expect: NodeState::Active, to: NodeState::Removed };
    // This fails if the front has expired, which has the same effect.
    let _ = leader.run(leader.handle.propose(remove));
    let state = leader.wait(|state| state.node_by_name("front").is_some_and(|(again, _)| again > id));
    assert!(!state.nodes.contains_key(&id), "records of fronts do not accumulate");
}

#[test]
fn wiped_node_does_not_reactivate_lost_store() {
    let places = [place("a", true)];
    let leader = Process::start(&places[0], &options(&places));
    leader.wait(|state| state.cluster.is_some());
    // The leader reactivates nodes in this order, so the wiped one would be first.
    let nodes = [("wiped", 1, 3_u128), ("intact", 2, 2)];
    let [wiped, intact] = nodes.map(|(name, registered_store, _)| {
        let register = Command::RegisterNode {
            name: name.into(),
            address: "127.0.0.1:1".into(),
            roles: Roles { storage: true, ..Roles::default() },
            zone: None,
            replica: Some(ReplicaId(registered_store)),
            feature_level: FEATURE_LEVEL,
        };
        leader.commit(&register);
        let (node, _) = leader.wait(|state| state.node_by_name(name).is_some()).node_by_name(name).unwrap();
        leader.commit(&Command::SetNodeState { node, expect: NodeState::Active, to: NodeState::Down });
        node
    });
    leader.wait(|state| state.nodes[&intact].state == NodeState::Down);
    let service = MetaService { inner: leader.handle.inner.clone() };
    leader.run(async {
        while leader.handle.state().nodes[&intact].state == NodeState::Down {
            for (name, _, actual_store) in nodes {
                let replica = Bytes::copy_from_slice(&actual_store.to_be_bytes());
                let request = HeartbeatRequest { name: name.into(), replica, ..Default::default() };
                service.heartbeat(tonic::Request::new(request)).await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    assert_eq!(leader.handle.state().nodes[&wiped].state, NodeState::Down);
}
