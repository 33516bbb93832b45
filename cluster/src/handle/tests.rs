//! Tests whole meta groups over loopback sockets. Each node has its own tokio runtime; dropping it simulates
//! a crash.

#![allow(clippy::disallowed_methods, reason = "tests make their own sockets and directories")]

use std::collections::BTreeSet;
use std::future::Future;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use oteld_env::FaultyDisk;
use oteld_rpc::meta::ProbeRequest;
use oteld_rpc::meta::meta_server::Meta;
use oteld_types::{ClusterId, MetaId, NodeId, ReplicaId};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use super::client::{MetaClient, MetaResponse};
use super::*;
use crate::state::{Roles, Settings};

mod recovery;
mod duplicate_name;
mod edition;
mod membership;
mod slow_link;
mod watch;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A test node's name, address, roles and data directory, which persist across restarts.
struct TestNode {
    name: String,
    address: String,
    roles: Roles,
    dir: TempDir,
}

struct Process {
    runtime: Option<Runtime>,
    handle: MetaHandle,
    name: String,
}

fn place(name: &str, meta: bool) -> TestNode {
    // The port is unbound until the node starts and while it is down. On an address of its own, no other test can take it.
    static HOSTS: AtomicU32 = AtomicU32::new(Ipv4Addr::new(127, 1, 0, 1).to_bits());
    let own = TcpListener::bind((Ipv4Addr::from_bits(HOSTS.fetch_add(1, Ordering::Relaxed)), 0));
    // macOS has only one loopback address.
    let listener = own.or_else(|_| TcpListener::bind("127.0.0.1:0")).expect("binds");
    let address = listener.local_addr().expect("has an address").to_string();
    let roles = Roles { front: !meta, storage: meta, meta };
    TestNode { name: name.to_owned(), address, roles, dir: tempfile::tempdir().expect("a directory") }
}

fn places() -> Vec<TestNode> {
    ["a", "b", "c"].map(|name| place(name, true)).into()
}

fn options(places: &[TestNode]) -> MetaOptions {
    let founder = |place: &TestNode| Founder { name: place.name.clone(), address: place.address.clone() };
    let members = places.iter().filter(|place| place.roles.meta).map(founder).collect();
    let settings = Settings {
        replication_factor: 3,
        shards: 8,
        expected_storage_nodes: 3,
        split_version: 1,
        widths: Default::default(),
        ..Settings::default()
    };
    let mut options = MetaOptions::new(members, settings);
    options.timing = Timing {
        heartbeat: Duration::from_millis(100),
        election: Duration::from_millis(400),
        propose: Duration::from_secs(3),
    };
    options.snapshot_entries = 20;
    options.kept_entries = 5;
    options
}

impl Process {
    fn start(place: &TestNode, options: &MetaOptions) -> Process {
        Process::start_in(Env::real(), place, options)
    }

    fn start_in(env: Env, place: &TestNode, options: &MetaOptions) -> Process {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let my = MyNode {
            name: place.name.clone(),
            address: place.address.clone(),
            roles: place.roles,
            zone: None,
            replica: place.roles.storage.then(|| ReplicaId(place.name.as_bytes()[0].into())),
        };
        let handle = runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind(&place.address).await.expect("binds");
            let opened = MetaHandle::open(env, place.dir.path(), my, options.clone()).await;
            let handle = opened.expect("opens");
            let server = Server::builder().add_service(handle.service());
            tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
            handle
        });
        Process { runtime: Some(runtime), handle, name: place.name.clone() }
    }

    fn run<F: Future>(&self, future: F) -> F::Output {
        let runtime = self.runtime.as_ref().expect("runs until it is killed");
        runtime.block_on(async { tokio::time::timeout(TEST_TIMEOUT, future).await.expect("is done in time") })
    }

    /// Waits until the node's local copy of the metadata satisfies `condition`.
    fn wait(&self, condition: impl Fn(&ClusterState) -> bool) -> Arc<ClusterState> {
        let mut states = self.handle.watch();
        self.run(async { states.wait_for(|state| condition(state)).await.expect("is open").clone() })
    }

    /// Polls the group's status until `condition` holds.
    fn wait_status(&self, condition: impl Fn(&Status) -> bool) -> Status {
        self.run(async {
            loop {
                if let Some(status) = self.handle.status().await.filter(|status| condition(status)) {
                    return status;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
    }

    fn set(&self, name: &str, value: &str) -> Result<Applied, ProposeError> {
        self.run(async {
            loop {
                let Ok(state) = self.handle.read().await else { continue };
                let expect = state.options.get(name).cloned();
                let name = name.to_owned();
                let to = Some(value.to_owned());
                match self.handle.propose(Command::SetSetting { name, expect, to }).await {
                    Err(ProposeError::Unknown(_) | ProposeError::NoLeader(_)) => {}
                    answer => return answer,
                }
            }
        })
    }

    fn leader(&self) -> String {
        let status = self.wait_status(|status| status.leader.is_some());
        let leader = status.members.iter().find(|member| Some(member.id) == status.leader);
        leader.expect("is a member").name.clone()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(Duration::from_secs(5));
        }
    }
}

fn setting<'a>(state: &'a ClusterState, name: &str) -> Option<&'a str> {
    state.options.get(name).map(String::as_str)
}

fn start_all(places: &[TestNode]) -> Vec<Process> {
    let options = options(places);
    let processes: Vec<Process> = places.iter().map(|place| Process::start(place, &options)).collect();
    for process in &processes {
        process.wait(|state| !state.shards.is_empty());
    }
    processes
}

fn take_leader(processes: &mut Vec<Process>) -> Process {
    let leader = processes[0].leader();
    let at = processes.iter().position(|process| process.name == leader).expect("runs here");
    processes.remove(at)
}

#[test]
fn bootstrap_forms_one_group_and_publishes_placement() {
    let mut places = places();
    places.push(place("front", false));
    let processes = start_all(&places);
    let clusters: BTreeSet<Option<ClusterId>> =
        processes.iter().map(|process| process.handle.state().cluster).collect();
    assert_eq!(clusters.len(), 1);
    let ids: BTreeSet<NodeId> =
        processes.iter().map(|process| process.run(process.handle.node_id())).collect();
    assert_eq!(ids.len(), 4);
    let state = processes[3].wait(|state| state.nodes.len() == 4);
    assert!(state.shards.len() == 8 && state.shards.iter().all(|shard| shard.entry.old.len() == 3));
    assert_eq!(processes[3].set("x", "1").expect("is applied"), Applied::Done);
    for process in &processes {
        process.wait(|state| setting(state, "x") == Some("1"));
    }
    let status = processes[3].wait_status(|status| status.heartbeats.len() == 4);
    assert_eq!(status.members.len(), 3);
    let role = |role: &str| status.members.iter().filter(|member| member.role == role).count();
    assert_eq!((role("leader"), role("follower")), (1, 2));
}

#[test]
fn the_group_survives_the_loss_and_return_of_its_leader() {
    let places = places();
    let mut rest = start_all(&places);
    let cluster = rest[0].handle.state().cluster;
    assert_eq!(rest[0].set("x", "1").expect("is applied"), Applied::Done);
    let leader = take_leader(&mut rest);
    let lost = leader.name.clone();
    drop(leader);
    assert_eq!(rest[0].set("x", "2").expect("is applied"), Applied::Done);
    let state = rest[1].run(rest[1].handle.read()).expect("reads after the change of leader");
    assert_eq!(setting(&state, "x"), Some("2"), "a read is not older than an answered command");
    let place = places.iter().find(|place| place.name == lost).expect("has a place");
    let back = Process::start(place, &options(&places));
    back.wait(|state| setting(state, "x") == Some("2"));
    drop((rest, back));

    let again = start_all(&places);
    let state = again[0].run(again[0].handle.read()).expect("reads after a restart of all");
    assert_eq!((state.cluster, setting(&state, "x")), (cluster, Some("2")));
}

/// Reads from a restarted leader must include all acknowledged writes. It may have lost its commit index, which
/// only the blank entry of a new term brings up to date.
#[test]
fn restarted_leader_serves_no_stale_reads() {
    let places = places();
    let mut rest = start_all(&places);
    for round in 0..5 {
        let leader = take_leader(&mut rest);
        let value = round.to_string();
        assert_eq!(leader.set("x", &value).expect("is applied"), Applied::Done);
        let name = leader.name.clone();
        drop((leader, rest));
        let (first, others): (Vec<&TestNode>, Vec<&TestNode>) =
            places.iter().partition(|place| place.name == name);
        let ordered = first.into_iter().chain(others);
        rest = ordered.map(|place| Process::start(place, &options(&places))).collect();
        let state = loop {
            if let Ok(state) = rest[0].run(rest[0].handle.read()) {
                break state;
            }
        };
        assert_eq!(setting(&state, "x"), Some(&*value), "round {round}");
    }
}

#[test]
fn members_reconnect_after_all_addresses_change() {
    let mut places = places();
    let processes = start_all(&places);
    assert_eq!(processes[0].set("x", "1").expect("is applied"), Applied::Done);
    drop(processes);
    for place in &mut places {
        place.address = self::place(&place.name, true).address;
    }
    let processes = start_all(&places);
    assert_eq!(processes[0].set("x", "2").expect("is applied"), Applied::Done);
    for process in &processes {
        process.wait(|state| {
            setting(state, "x") == Some("2")
                && places.iter().all(|place| state.nodes.values().any(|node| node.address == place.address))
        });
    }
    let recorded = processes[0].wait_status(|status| {
        let at = |place: &TestNode| status.members.iter().any(|member| member.address == place.address);
        status.members.len() == 3 && places.iter().all(at)
    });
    assert!(recorded.leader.is_some());
}

#[test]
fn lagging_member_catches_up_by_snapshot() {
    let places = places();
    let mut rest = start_all(&places);
    let leader = take_leader(&mut rest);
    let lagging = rest.remove(0).name.clone();
    for value in 0..60 {
        assert_eq!(leader.set("x", &value.to_string()).expect("is applied"), Applied::Done);
    }
    let purged = leader.wait_status(|status| status.purged_index > 30).purged_index;
    let place = places.iter().find(|place| place.name == lagging).expect("has a place");
    let back = Process::start(place, &options(&places));
    // Check the member's own state: the node's local copy comes from a remote member until this one runs.
    let own = back.run(async {
        let mut members = back.handle.inner.member.subscribe();
        let member = members.wait_for(Option::is_some).await.expect("is open").clone().expect("runs");
        member.watch().wait_for(|state| setting(state, "x") == Some("59")).await.expect("is open");
        let is_past =
            |metrics: &crate::raft::Metrics| metrics.last_applied.is_some_and(|at| at.index > purged);
        crate::raft::WatchReceiver::wait_until(&mut member.metrics(), is_past).await.expect("is open");
        Status::from(status::message(&back.handle.inner))
    });
    assert!(own.snapshot_index >= purged, "{own:?} holds a snapshot of entries beyond {purged}");
}

#[test]
fn wiped_member_rejoins_with_new_id() {
    let mut places = places();
    let mut rest = start_all(&places);
    let leader = take_leader(&mut rest);
    let lost = rest.remove(0).name.clone();
    let before = leader.wait_status(|status| status.members.len() == 3);
    let old = before.members.iter().find(|member| member.name == lost).expect("was a member").id;
    let at = places.iter().position(|place| place.name == lost).expect("has a place");
    places[at].dir = tempfile::tempdir().expect("an empty directory");
    let _back = Process::start(&places[at], &options(&places));
    let voter = |status: &Status| {
        status.members.len() == 3
            && status
                .members
                .iter()
                .any(|member| member.name == lost && member.role == "follower" && member.id != old)
    };
    let after = leader.wait_status(voter);
    let new = after.members.iter().find(|member| member.name == lost).expect("is a member").id;
    assert!(new > MetaId(3), "id {new} was given before");
}

#[test]
fn a_node_of_another_cluster_is_refused() {
    let here = vec![place("a", true)];
    let there = vec![place("a", true), place("x", false)];
    let single = |places: &[TestNode]| {
        let mut options = options(places);
        options.settings.expected_storage_nodes = 1;
        options
    };
    let first = Process::start(&here[0], &single(&here));
    first.wait(|state| !state.shards.is_empty());
    let second = Process::start(&there[0], &single(&there));
    let stranger = Process::start(&there[1], &single(&there));
    // The copy of the metadata is saved in the background. Without it, the node would restart as a new one.
    let saved = || super::follow::load(&*Env::real().disk, there[1].dir.path());
    stranger.run(async {
        while saved().is_none_or(|state| state.shards.is_empty()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    drop((second, stranger));
    let stranger = Process::start(&there[1], &single(&here));
    let command = Command::SetSetting { name: "x".into(), expect: None, to: Some("1".into()) };
    let answer = stranger.run(stranger.handle.propose(command));
    assert!(
        matches!(&answer, Err(ProposeError::Unknown(why)) if why.contains("another cluster")),
        "{answer:?}"
    );
    assert!(stranger.run(stranger.handle.read()).is_err());
    assert_eq!(first.run(first.handle.read()).expect("reads").nodes.len(), 1);
}

#[test]
fn a_minority_answers_neither_reads_nor_commands() {
    let places = places();
    let mut processes = start_all(&places);
    let leader = take_leader(&mut processes);
    drop(processes);
    let command = Command::SetSetting { name: "x".into(), expect: None, to: Some("1".into()) };
    let answer = leader.run(leader.handle.propose(command));
    assert!(matches!(answer, Err(ProposeError::Unknown(_) | ProposeError::NoLeader(_))), "{answer:?}");
    assert!(leader.run(leader.handle.read()).is_err());
    assert!(!leader.handle.state().shards.is_empty(), "the watched copy stays");
}

/// Sends a request to each member in turn until one succeeds.
async fn until_done<T>(places: &[TestNode], ask: impl AsyncFn(&str) -> MetaResponse<T>) -> T {
    loop {
        for place in places {
            if let MetaResponse::Done(done) = ask(&place.address).await {
                return done;
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn log_indexes_are_monotonic_across_commands_and_reads() {
    let places = places();
    let mut processes = start_all(&places);
    let mut last = 0;
    for round in 0..2 {
        let value = |n: u32| Some(format!("{round}-{n}"));
        processes[0].run(async {
            let client = MetaClient::new(Env::real().net);
            for n in 0..5 {
                let expect = if n == 0 { (round > 0).then(|| "0-4".to_owned()) } else { value(n - 1) };
                let set = Command::SetSetting { name: "x".into(), expect, to: value(n) };
                let proposed = until_done(&places, async |at| client.propose(at, &set).await).await;
                assert_eq!(proposed.answer, Ok(Applied::Done));
                assert!(proposed.log_index > last, "{} after {last}", proposed.log_index);
                last = proposed.log_index;
                let stale = Command::SetSetting { name: "x".into(), expect: None, to: Some("y".into()) };
                let refused = until_done(&places, async |at| client.propose(at, &stale).await).await;
                let what = "x".to_owned();
                let actual = value(n);
                assert_eq!(refused.answer, Err(Rejected::Differs { what, actual: actual.clone() }));
                assert!(refused.log_index > last, "refused at {} after {last}", refused.log_index);
                last = refused.log_index;
                let read = until_done(&places, async |at| client.read(at).await).await;
                assert_eq!(read.state.options.get("x"), actual.as_ref());
                assert!(read.log_index >= last, "read at {} after {last}", read.log_index);
            }
        });
        if round == 0 {
            drop(take_leader(&mut processes));
        }
    }
}

#[test]
fn closed_port_means_unsent_and_follower_redirects() {
    let places = places();
    let processes = start_all(&places);
    let leader = processes[0].leader();
    let address = |leads: bool| {
        let place = places.iter().find(|place| (place.name == leader) == leads);
        place.expect("there are both").address.as_str()
    };
    let unused = place("unused", true).address;
    let set = Command::SetSetting { name: "x".into(), expect: None, to: Some("1".into()) };
    processes[0].run(async {
        let client = MetaClient::new(Env::real().net);
        let sent = client.propose(&unused, &set).await;
        assert!(matches!(sent, MetaResponse::NotSent(_)), "{sent:?}");
        let hint = MetaResponse::NotLeader(address(true).to_owned());
        assert_eq!(client.propose(address(false), &set).await, hint);
        assert!(matches!(client.read(address(false)).await, MetaResponse::NotLeader(_)));
    });
}

#[test]
fn probe_reports_assigned_id_before_member_starts() {
    let fresh = places();
    let given = places();
    Directory::open(&Env::real(), given[1].dir.path(), &MetaLog::Sled)
        .and_then(|directory| {
            Ok(Directory::persist_id(&Env::real(), given[1].dir.path(), directory.incarnation, MetaId(2))?)
        })
        .expect("remembers");
    for (places, used) in [(fresh, false), (given, true)] {
        let process = Process::start(&places[1], &options(&places));
        let service = MetaService { inner: process.handle.inner.clone() };
        let probe = process.run(service.probe(tonic::Request::new(ProbeRequest::default())));
        let probe = probe.expect("answers").into_inner();
        assert!(probe.members.is_empty());
        assert_eq!(probe.used, used);
    }
}

#[test]
fn rolled_back_member_rejoins_with_new_id() {
    let places = places();
    let mut processes = start_all(&places);
    let lost =
        processes.iter().position(|process| process.name != processes[0].leader()).expect("one follows");
    let follower = processes.remove(lost);
    let place = places.iter().find(|place| place.name == follower.name).expect("has a place");
    let old = follower.handle.inner.member().expect("runs").id;
    drop(follower);
    {
        let runtime = Runtime::new().expect("a runtime");
        let opened = runtime.block_on(open_directory(&Env::real(), place.dir.path(), &MetaLog::Sled));
        let log = opened.expect("opens").log;
        let db = log.get("incarnation").expect("reads").expect("is there");
        drop(log);
        std::fs::remove_dir_all(place.dir.path().join("log")).expect("removes");
        std::fs::create_dir(place.dir.path().join("log")).expect("creates");
        let log =
            crate::raft::SledLog::open(&*Env::real().disk, &place.dir.path().join("log")).expect("opens");
        use crate::raft::LogBackend;
        log.write(vec![crate::raft::Change::Set("incarnation", db)]).expect("writes");
        log.sync().expect("syncs");
    }
    let again = Process::start(place, &options(&places));
    let renamed = |status: &Status| {
        status
            .members
            .iter()
            .any(|member| member.name == place.name && member.id > old && member.role == "follower")
    };
    let status = processes[0].wait_status(renamed);
    assert!(status.members.iter().all(|member| member.id != old) || status.members.len() == 4);
    drop(again);
}

#[test]
fn member_resumes_after_full_disk() {
    let disk = Arc::new(FaultyDisk::new(1, false));
    let places = [place("a", true)];
    let env = Env { disk: disk.clone(), ..Env::real() };
    let process = Process::start_in(env.clone(), &places[0], &options(&places));
    process.wait(|state| state.node_by_name("a").is_some());
    let id = process.handle.inner.member().expect("runs").id;
    disk.set_capacity_bytes(Some(0));
    // These writes trigger a snapshot, which is the first write that needs space on this disk.
    let mut stopped = process.handle.stopped();
    let fill = || async {
        let mut written = 0;
        while process.handle.stopped().borrow().is_none() {
            let set = Command::SetSetting { name: format!("x{written}"), expect: None, to: Some("1".into()) };
            written += usize::from(process.handle.propose(set).await.is_ok());
        }
        written
    };
    let written = process.run(fill());
    let why = stopped.borrow_and_update().clone().expect("has stopped");
    assert!(why.contains("No space left on device"), "{why}");
    disk.set_capacity_bytes(None);
    process.run(async { stopped.wait_for(Option::is_none).await.expect("is open").clone() });
    let state = process.run(async { process.handle.read().await.expect("reads") });
    assert!(state.options.len() >= written, "{} of {written} are left", state.options.len());
    assert_eq!(process.handle.inner.member().expect("runs").id, id);
    process.set("y", "1").expect("is written");

    drop(process);
    disk.set_capacity_bytes(Some(0));
    let process = Process::start_in(env, &places[0], &options(&places));
    assert!(process.handle.state().options.len() >= written, "the metadata is there without the member");
    let mut stopped = process.handle.stopped();
    process.run(async { stopped.wait_for(Option::is_some).await.expect("is open").clone() });
    disk.set_capacity_bytes(None);
    process.set("z", "1").expect("is written");
    assert_eq!(process.handle.inner.member().expect("runs").id, id);
}

#[test]
fn a_directory_without_its_log_is_quarantined() {
    let env = Env::real();
    let dir = tempfile::tempdir().expect("a directory");
    let open = || Directory::open(&env, dir.path(), &MetaLog::Sled);
    let reopen = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let opened = runtime.block_on(open_directory(&env, dir.path(), &MetaLog::Sled));
        opened.expect("opens again")
    };
    let first = open().expect("opens");
    let incarnation = first.incarnation;
    let id = MetaId(7);
    assert!(matches!(open(), Err(DirectoryError::InUse(_))));
    Directory::persist_id(&env, dir.path(), incarnation, id).expect("writes");
    first.log.write(vec![crate::raft::Change::Put(0, vec![1])]).expect("writes");
    first.log.sync().expect("syncs");
    drop(first);
    let again = reopen();
    assert_eq!((again.incarnation, again.id), (incarnation, Some(id)));
    drop(again);
    std::fs::remove_dir_all(dir.path().join("log")).expect("removes");
    let lost = reopen();
    assert!(lost.incarnation != incarnation && lost.id.is_none());

    let incarnation = lost.incarnation;
    drop(lost);
    std::fs::write(dir.path().join("snapshot"), b"not what was written").expect("writes");
    let lost = reopen();
    assert!(lost.incarnation != incarnation && lost.id.is_none(), "nor is one without its snapshot");
}
