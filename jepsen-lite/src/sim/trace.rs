//! The simulation trace: all log events of oteld, turmoil and the clients, as lines and as a hash. Two runs
//! of a seed must produce the same trace.
//!
//! Also extracts fault evidence from the events: dropped messages, leader changes and WAL replays.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use xxhash_rust::xxh3::Xxh3;

/// Collects and hashes the log events of a simulation. Cheap to clone.
#[derive(Clone, Default)]
pub struct Trace(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    hash: Xxh3,
    count: u64,
    /// Optional writer that receives each trace line as it is recorded.
    output: Option<Box<dyn std::io::Write + Send>>,
    seen: Observed,
}

/// Effects of faults seen in the simulation's log events so far, such as dropped messages and leader changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Observed {
    /// Number of messages dropped or buffered by network faults, by sender and receiver.
    pub(super) held_back: BTreeMap<(IpAddr, IpAddr), u64>,
    /// Term and name of the latest leader of the metadata Raft group.
    pub(super) leader: Option<(u64, String)>,
    /// Number of rows replayed from the WAL at startup.
    pub(super) replayed_rows: u64,
    pub(super) moves_finished: u64,
}

impl Trace {
    /// Creates a trace collector that also writes every line to `output`.
    pub fn with_output(output: Box<dyn std::io::Write + Send>) -> Self {
        let trace = Trace::default();
        trace.lock().output = Some(output);
        trace
    }

    pub fn add(&self, line: &str) {
        let mut inner = self.lock();
        inner.hash.update(line.as_bytes());
        inner.hash.update(b"\n");
        inner.count += 1;
        if let Some(output) = &mut inner.output {
            // A closed output must not affect the simulation.
            let _ = writeln!(output, "{line}");
        }
    }

    /// Number of lines, and the hash over all of them.
    pub fn digest(&self) -> (u64, u64) {
        let inner = self.lock();
        (inner.count, inner.hash.digest())
    }

    pub(super) fn seen(&self) -> Observed {
        self.lock().seen.clone()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts dropped and buffered messages. Network events are too numerous to add to the trace.
    fn watch_network(&self, event: &Event<'_>) {
        let mut held_back = IsHeldBack(false);
        event.record(&mut held_back);
        if !held_back.0 {
            return;
        }
        let mut message = Message::default();
        event.record(&mut message);
        if let Message { source: Some(source), target: Some(target) } = message {
            *self.lock().seen.held_back.entry((source, target)).or_default() += 1;
        }
    }

    fn watch_node(&self, event: &Event<'_>) {
        let mut said = EvidenceFields::default();
        event.record(&mut said);
        let mut inner = self.lock();
        if let (Some(leader), Some(term)) = (said.leader, said.term)
            && inner.seen.leader.as_ref().is_none_or(|(known, _)| *known <= term)
        {
            inner.seen.leader = Some((term, leader));
        }
        inner.seen.replayed_rows += said.unflushed_rows;
        inner.seen.moves_finished += u64::from(said.is_end_of_move);
    }
}

/// Whether events from this `tracing` call site belong in the simulation trace. Other call sites are disabled
/// to avoid the cost of verbose libraries.
fn is_part(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    let level = *metadata.level();
    let is_ours = ["oteld", "jepsen", "turmoil"].iter().any(|prefix| target.starts_with(prefix));
    let least = if is_ours { Level::DEBUG } else { Level::WARN };
    metadata.is_event() && (level <= least || is_of_network(metadata))
}

fn is_of_network(metadata: &Metadata<'_>) -> bool {
    metadata.target() == "turmoil" && *metadata.level() == Level::TRACE
}

impl<S: Subscriber> Layer<S> for Trace {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_part(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        is_part(metadata)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let target = event.metadata().target();
        let level = *event.metadata().level();
        if is_of_network(event.metadata()) {
            return self.watch_network(event);
        }
        if level <= Level::INFO && target.starts_with("oteld") {
            self.watch_node(event);
        }
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        let mut line = format!("{:>12} {level} {target}:", elapsed.as_micros());
        event.record(&mut Fields(&mut line));
        self.add(&line);
    }
}

struct Fields<'a>(&'a mut String);

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let _ = write!(self.0, " {}={value:?}", field.name());
    }
}

/// Visitor that detects network events for dropped or buffered messages.
struct IsHeldBack(bool);

impl Visit for IsHeldBack {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            let text = format!("{value:?}");
            self.0 = text == "Drop" || text == "Hold";
        }
    }
}

/// A message of the simulated network.
#[derive(Default)]
struct Message {
    source: Option<IpAddr>,
    target: Option<IpAddr>,
}

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let address =
            || format!("{value:?}").parse::<std::net::SocketAddr>().ok().map(|address| address.ip());
        match field.name() {
            "src" => self.source = address(),
            "dst" => self.target = address(),
            _ => {}
        }
    }
}

/// Fields extracted from a node's log event to detect leader changes, finished shard moves and WAL replays.
#[derive(Default)]
struct EvidenceFields {
    leader: Option<String>,
    term: Option<u64>,
    is_end_of_move: bool,
    unflushed_rows: u64,
}

impl Visit for EvidenceFields {
    fn record_u64(&mut self, field: &Field, value: u64) {
        match field.name() {
            "unflushed_rows" => self.unflushed_rows = value,
            "term" => self.term = Some(value),
            _ => {}
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "leader" {
            self.leader = Some(value.to_owned());
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            self.is_end_of_move = format!("{value:?}") == "shard move finished";
        }
    }
}
