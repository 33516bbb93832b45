//! Generates traces of eight spans: a root, two calls to other services, and a database query in each service.

use super::random::Random;
use super::shop::{Call, Client, FAILURES, SERVICES, TABLES, stack_trace};
use super::wire::Message;
use super::wire::Value::{Int, Text};
use super::{Batch, Dataset, RARE_REQUEST_ID, RARE_TRACE_ID, RARE_WORD, SPANS_PER_TRACE};

// Field numbers of `Span`.
const TRACE_ID: u32 = 1;
const SPAN_ID: u32 = 2;
const PARENT_SPAN_ID: u32 = 4;
const NAME: u32 = 5;
const KIND: u32 = 6;
const START_TIME: u32 = 7;
const END_TIME: u32 = 8;
const ATTRIBUTES: u32 = 9;
const EVENTS: u32 = 11;
const STATUS: u32 = 15;

const KIND_SERVER: u64 = 2;
const KIND_CLIENT: u64 = 3;
const STATUS_ERROR: u64 = 2;

/// The position of a span in its trace.
#[derive(Clone, Copy)]
struct Span {
    id: u64,
    parent: Option<u64>,
    service: usize,
    start_unix_nano: u64,
    duration_ns: u64,
}

struct Trace<'a> {
    id: u128,
    is_rare: bool,
    client: Client,
    random: Random,
    batch: &'a mut Batch,
}

/// Adds the spans of trace `index` to the batch.
pub(super) fn add(dataset: &Dataset, index: u64, batch: &mut Batch) {
    let mut random = Random::new(!dataset.seed, index);
    let rare = super::rare_ordinal(index, dataset.items / SPANS_PER_TRACE);
    let mut client = Client::new(&mut random);
    let call = Call::new(&mut random);
    if rare.is_some() {
        client.request_id = RARE_REQUEST_ID.to_owned();
    }
    let root = Span {
        id: random.bits(),
        parent: None,
        service: if rare.is_some() { 0 } else { random.zipf(3) },
        start_unix_nano: dataset.time_unix_nano(index * SPANS_PER_TRACE, &mut random),
        duration_ns: (call.duration_ms * 3e6).min(30e9) as u64 + random.below(100_000),
    };
    let id = if rare == Some(1) { RARE_TRACE_ID } else { random.id() };
    let mut trace = Trace { id, is_rare: rare.is_some(), client, random, batch };
    trace.http(root, KIND_SERVER, &call, root.service);
    trace.database(root);
    let mut caller = root;
    for _ in 0..2 {
        let call = Call::new(&mut trace.random);
        let service = (caller.service + 1 + trace.random.zipf(SERVICES.len() - 1)) % SERVICES.len();
        let client = trace.child(caller);
        let server = Span { service, ..trace.child(client) };
        trace.http(client, KIND_CLIENT, &call, service);
        trace.http(server, KIND_SERVER, &call, service);
        trace.database(server);
        caller = trace.random.pick(&[root, server]);
    }
}

impl Trace<'_> {
    fn child(&mut self, parent: Span) -> Span {
        let duration_ns = parent.duration_ns * (200 + self.random.below(750)) / 1000;
        let start_unix_nano =
            parent.start_unix_nano + self.random.below(parent.duration_ns - duration_ns + 1);
        Span { id: self.random.bits(), parent: Some(parent.id), start_unix_nano, duration_ns, ..parent }
    }

    fn http(&mut self, span: Span, kind: u64, call: &Call, server: usize) {
        let agent = self.client.agent;
        let has_rare_tag = self.is_rare && span.parent.is_none();
        self.write(span, kind, &[call.method, call.route].join(" "), |message, random| {
            message.attributes(ATTRIBUTES, &call.attributes());
            let peer = match kind {
                KIND_SERVER => ("user_agent.original", Text(agent)),
                _ => ("peer.service", Text(SERVICES[server])),
            };
            message.attributes(ATTRIBUTES, &[("url.path", Text(&call.path)), peer]);
            if has_rare_tag {
                message.attributes(ATTRIBUTES, &[("debug.tag", Text(RARE_WORD))]);
            }
            if call.status >= 500 {
                fail(message, span, random);
            }
        });
    }

    fn database(&mut self, parent: Span) {
        let span = self.child(parent);
        let table = self.random.pick(&TABLES);
        self.write(span, KIND_CLIENT, &["SELECT", table].join(" "), |message, random| {
            let statement = format!("SELECT * FROM {table} WHERE owner = $1 LIMIT {}", 1 + random.zipf(50));
            let attributes = [
                ("db.system.name", Text(random.pick(&["postgresql", "mysql"]))),
                ("db.collection.name", Text(table)),
                ("db.query.text", Text(&statement)),
                ("db.response.returned_rows", Int(random.zipf(50) as u64)),
            ];
            message.attributes(ATTRIBUTES, &attributes);
            if random.below(500) == 0 {
                fail(message, span, random);
            }
        });
    }

    fn write(&mut self, span: Span, kind: u64, name: &str, details: impl FnOnce(&mut Message, &mut Random)) {
        let pod = (self.id >> span.service) as u64;
        self.batch.add(span.service, pod, |message| {
            message.bytes(TRACE_ID, self.id.to_be_bytes());
            message.bytes(SPAN_ID, span.id.to_be_bytes());
            if let Some(parent) = span.parent {
                message.bytes(PARENT_SPAN_ID, parent.to_be_bytes());
            }
            message.bytes(NAME, name);
            message.varint(KIND, kind);
            message.fixed64(START_TIME, span.start_unix_nano);
            message.fixed64(END_TIME, span.start_unix_nano + span.duration_ns);
            message.attributes(ATTRIBUTES, &self.client.attributes());
            message.attributes(ATTRIBUTES, &[("thread.id", Int(self.random.below(64)))]);
            details(message, &mut self.random);
        });
    }
}

/// Adds an exception event and the error status.
fn fail(message: &mut Message, span: Span, random: &mut Random) {
    let (exception, cause) = random.pick(&FAILURES);
    message.nested(EVENTS, |event| {
        event.fixed64(1, span.start_unix_nano + span.duration_ns);
        event.bytes(2, "exception");
        event.attributes(3, &[("exception.type", Text(exception)), ("exception.message", Text(cause))]);
        event.attributes(3, &[("exception.stacktrace", Text(&stack_trace(random, exception)))]);
    });
    message.nested(STATUS, |status| {
        status.bytes(2, cause);
        status.varint(3, STATUS_ERROR);
    });
}
