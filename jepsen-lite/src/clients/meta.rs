//! Metadata workload: sessions read and update registers through the metadata Raft leader. A register is a
//! setting that holds a decimal number and is initially absent.

use std::collections::BTreeSet;
use std::time::Duration;

use oteld_cluster::command::{Command, Rejected};
use oteld_cluster::handle::client::{CommittedCommand, MetaClient, MetaResponse};
use oteld_cluster::state::ClusterState;
use oteld_env::Env;
use tokio::time::{Instant, sleep, timeout};

use super::Access;
use crate::history::event::{Event, MetaCall, MetaOp, MetaOutcome};
use crate::timeline::Timeline;

/// Number of metadata settings used as compare-and-set registers. Kept small so that client sessions contend.
pub const REGISTERS: u32 = 4;

/// Sentinel recorded when a register's value is not a number. No session writes it.
pub const NO_NUMBER: u64 = u64::MAX;

/// Timeout after which a call's outcome is unknown.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to search for a leader before recording the operation as failed.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);
/// Backoff before trying the next metadata Raft member, in milliseconds.
const RETRY_MS: std::ops::Range<u64> = 10..60;
/// Delay between operations of a session, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 20..180;

/// Runs a metadata session against `members` (RPC addresses, `host:port`) until `stop` returns true. `number`
/// must be unique within the run.
pub async fn session(
    number: u32,
    env: Env,
    access: Access,
    timeline: Timeline,
    members: Vec<String>,
    record: impl Fn(Event),
    stop: impl Fn() -> bool,
) {
    assert!(!members.is_empty(), "a session needs at least one meta group member");
    let client = access.meta_client(env.net);
    let at = number as usize % members.len();
    let known = [None; REGISTERS as usize];
    let mut session = Session { number, env, timeline, members, client, at, known, written: 0 };
    while !stop() {
        let key = session.env.random.in_range(0..u64::from(REGISTERS)) as u32;
        let call = session.choose(key);
        let (invoked_us, outcome) = session.call(key, call).await;
        let completed_us = timeline.now_us();
        session.learn(key, call, outcome);
        record(Event::Meta(MetaOp { session: number, key, call, outcome, invoked_us, completed_us }));
        session.pause(PAUSE_MS).await;
    }
}

struct Session {
    number: u32,
    env: Env,
    timeline: Timeline,
    members: Vec<String>,
    client: MetaClient,
    /// Index into `members` of the metadata Raft member that receives the next request.
    at: usize,
    /// The last value this session observed in each register.
    known: [Option<u64>; REGISTERS as usize],
    /// Counter that makes written values unique, so that each value identifies its write.
    written: u64,
}

impl Session {
    fn one_in(&self, n: u64) -> bool {
        self.env.random.in_range(0..n) == 0
    }

    async fn pause(&self, milliseconds: std::ops::Range<u64>) {
        sleep(Duration::from_millis(self.env.random.in_range(milliseconds))).await;
    }

    fn choose(&mut self, key: u32) -> MetaCall {
        if self.one_in(3) {
            return MetaCall::Get;
        }
        let expect = self.known[key as usize];
        if expect.is_some() && self.one_in(16) {
            return MetaCall::CompareAndSet { expect, to: None };
        }
        self.written += 1;
        let to = Some(((u64::from(self.number) + 1) << 32) | self.written);
        MetaCall::CompareAndSet { expect, to }
    }

    fn learn(&mut self, key: u32, call: MetaCall, outcome: MetaOutcome) {
        let known = &mut self.known[key as usize];
        match (call, outcome) {
            (_, MetaOutcome::Value { value, .. }) => *known = value,
            (_, MetaOutcome::Differs { actual, .. }) => *known = actual,
            (MetaCall::CompareAndSet { to, .. }, MetaOutcome::Applied { .. }) => *known = to,
            _ => {}
        }
    }

    /// Performs a get or compare-and-set, retrying on other Raft members as long as no attempt can have taken
    /// effect. Returns the start time of the last attempt and the outcome. The later start time makes the
    /// linearizability check stricter.
    async fn call(&mut self, key: u32, call: MetaCall) -> (u64, MetaOutcome) {
        // A deposed leader must stop serving. Send some calls to a random member, especially reads, since
        // only they expose stale state.
        if self.one_in(if call == MetaCall::Get { 2 } else { 8 }) {
            self.at = self.env.random.in_range(0..self.members.len() as u64) as usize;
        }
        let deadline = Instant::now() + LEADER_TIMEOUT;
        let mut silent = BTreeSet::new();
        loop {
            let invoked_us = self.timeline.now_us();
            let asked = match call {
                MetaCall::Get => self.get(key).await,
                MetaCall::CompareAndSet { expect, to } => self.compare_and_set(key, expect, to).await,
            };
            match asked {
                MetaResponse::Done(outcome) => return (invoked_us, outcome),
                // Do not retry: the command may have been applied.
                MetaResponse::Unknown(_) if call != MetaCall::Get => {
                    self.next();
                    return (invoked_us, MetaOutcome::Unknown);
                }
                MetaResponse::NotLeader(leader) => self.follow(&leader, &silent),
                MetaResponse::NotSent(_) | MetaResponse::Unknown(_) => {
                    silent.insert(self.at);
                    self.next();
                }
            }
            if Instant::now() >= deadline {
                return (invoked_us, MetaOutcome::Failed);
            }
            self.pause(RETRY_MS).await;
        }
    }

    fn next(&mut self) {
        self.at = (self.at + 1) % self.members.len();
    }

    /// Directs the next request to the hinted Raft `leader`. Falls back to the next member if the hinted one
    /// is unknown or has just failed to respond.
    fn follow(&mut self, leader: &str, silent: &BTreeSet<usize>) {
        let named = self.members.iter().position(|member| member == leader);
        match named.filter(|named| *named != self.at && !silent.contains(named)) {
            Some(named) => self.at = named,
            None => self.next(),
        }
    }

    async fn get(&self, key: u32) -> MetaResponse<MetaOutcome> {
        let read = timeout(CALL_TIMEOUT, self.client.read(&self.members[self.at])).await;
        to_outcome(read, |read| {
            let value = value_of(&read.state, key);
            MetaOutcome::Value { value, index: read.log_index }
        })
    }

    async fn compare_and_set(
        &self,
        key: u32,
        expect: Option<u64>,
        to: Option<u64>,
    ) -> MetaResponse<MetaOutcome> {
        let text = |value: Option<u64>| value.map(|value| value.to_string());
        let command = Command::SetSetting { name: name(key), expect: text(expect), to: text(to) };
        let proposed = timeout(CALL_TIMEOUT, self.client.propose(&self.members[self.at], &command)).await;
        to_outcome(proposed, |CommittedCommand { log_index: index, answer }| match answer {
            Ok(_) => MetaOutcome::Applied { index },
            Err(Rejected::Differs { actual, .. }) => {
                MetaOutcome::Differs { actual: actual.as_deref().map(number), index }
            }
            // The cluster is not initialized yet.
            Err(_) => MetaOutcome::Failed,
        })
    }
}

/// Converts a response to an outcome. A timeout is an unknown outcome.
fn to_outcome<T>(
    answer: Result<MetaResponse<T>, tokio::time::error::Elapsed>,
    outcome: impl FnOnce(T) -> MetaOutcome,
) -> MetaResponse<MetaOutcome> {
    match answer {
        Ok(MetaResponse::Done(done)) => MetaResponse::Done(outcome(done)),
        Ok(MetaResponse::NotLeader(leader)) => MetaResponse::NotLeader(leader),
        Ok(MetaResponse::NotSent(why)) => MetaResponse::NotSent(why),
        Ok(MetaResponse::Unknown(why)) => MetaResponse::Unknown(why),
        Err(elapsed) => MetaResponse::Unknown(elapsed.to_string()),
    }
}

fn name(key: u32) -> String {
    format!("jepsen.register-{key}")
}

fn value_of(state: &ClusterState, key: u32) -> Option<u64> {
    state.options.get(&name(key)).map(|text| number(text))
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or(NO_NUMBER)
}
