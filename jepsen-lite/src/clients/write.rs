//! Writers. Each owns its series, streams and traces and behaves like an OTLP exporter. Some requests are
//! delayed, some are resent after acknowledgement, and retries go to other front nodes. Some gauge points are
//! rewritten with smaller values.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use oteld::tenancy::TENANT_HEADER;
use oteld::write::receive::IDEMPOTENCY_KEY_HEADER;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::exchange::RequestError;
use super::{AcknowledgedRequest, Phase, Shared};
use crate::history::event::{Event, Outcome, Write};
use crate::history::evidence;
use crate::workload::item::{Signal, otlp_path, tenant_of};
use crate::workload::request::{Block, Body, GRPC};

/// Maximum number of in-flight requests per writer.
const IN_FLIGHT_MAX: usize = 8;

/// Initial retry backoff. Doubles with each attempt and is jittered, with a minimum of 100 ms.
const BACKOFF_FIRST: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// One in this many requests is delayed and sent out of order.
const HOLD_ONE_IN: u64 = 16;
const RESEND_ONE_IN: u64 = 10;

/// One in this many metrics requests is followed by a conflicting write of smaller gauge values at the same
/// timestamps. Reads must still return the larger values.
const LESSER_ONE_IN: u64 = 6;

/// Number of copies sent when the workload includes distinct requests with identical bytes.
const EQUAL_REQUESTS: usize = 3;

/// A request that is sent later than its successors.
struct DelayedRequest {
    due: Instant,
    block: Block,
}

/// Items per signal that each writer sends after all faults have ended, enough to reach many shards.
const FRESH_ITEMS: u64 = 64;

/// Writes until fault injection ends, then sends the delayed requests and waits for all requests to finish.
pub(super) async fn writer(shared: Rc<Shared>, writer: u32) {
    let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let mut held: Vec<DelayedRequest> = Vec::new();
    let mut blocks = Blocks { writer, echo: None };
    while shared.phase() == Phase::Work {
        let block = blocks.next(&shared);
        let pause = shared.pause_after(block.count());
        if shared.one_in(HOLD_ONE_IN) {
            let late = Duration::from_millis(shared.env.random.in_range(500..10_000));
            held.push(DelayedRequest { due: Instant::now() + late, block });
        } else {
            let again = shared.plan.sends_identical_requests.then(|| block.identical_request()).flatten();
            start(&shared, &in_flight, block).await;
            for _ in 0..EQUAL_REQUESTS {
                if let Some(again) = &again {
                    start(&shared, &in_flight, again.clone()).await;
                }
            }
        }
        let now = Instant::now();
        while let Some(place) = held.iter().position(|held| held.due <= now) {
            start(&shared, &in_flight, held.swap_remove(place).block).await;
        }
        shared.sleep_in_work(pause).await;
    }
    for held in held {
        start(&shared, &in_flight, held.block).await;
    }
    // Acquiring all permits waits for the in-flight requests.
    let _ = in_flight.acquire_many(IN_FLIGHT_MAX as u32).await;
}

/// Checks that new writes of every signal are acknowledged by `deadline`. Returns the liveness failures.
pub(super) async fn fresh(shared: &Rc<Shared>, writer: u32, deadline: Instant) -> Vec<String> {
    let mut failures = Vec::new();
    for signal in Signal::ALL {
        let sequences = shared.extend(signal, writer, FRESH_ITEMS);
        let block = Block { signal, writer, sequences, echo: None };
        loop {
            let write = send(shared, &block, deadline).await;
            let outcome = write.outcome;
            let why = write.why.clone().unwrap_or_default();
            shared.recorder.record(Event::Write(write));
            match outcome {
                Outcome::Acknowledged => break,
                _ if Instant::now() < deadline => {}
                _ => {
                    let bound = shared.plan.recover_max.as_secs();
                    let name = signal.name();
                    failures.push(format!(
                        "new {name} are still not acknowledged {bound} s after the last fault: {why}"
                    ));
                    break;
                }
            }
        }
    }
    failures
}

/// Splits a writer's items into requests.
struct Blocks {
    writer: u32,
    /// Id of the deliberately duplicated log record that the previous log request contained and the next one
    /// must repeat.
    echo: Option<u64>,
}

impl Blocks {
    fn next(&mut self, shared: &Shared) -> Block {
        let which = shared.env.random.in_range(0..3) as usize;
        let signal = Signal::ALL[which];
        let count = shared.env.random.in_range(shared.plan.items_per_request.clone());
        let sequences = shared.extend(signal, self.writer, count);
        let echo = (signal == Signal::Logs).then(|| self.echo(sequences.start));
        Block { signal, writer: self.writer, sequences, echo }
    }

    /// Returns the id of the deliberately duplicated log record for the next log request. Each id is returned
    /// twice in a row, so two requests contain an identical record.
    fn echo(&mut self, first: u64) -> u64 {
        match self.echo.take() {
            Some(echo) => echo,
            None => *self.echo.insert(first),
        }
    }
}

/// Waits for an in-flight permit, then sends `block` in the background.
async fn start(shared: &Rc<Shared>, in_flight: &Arc<Semaphore>, block: Block) {
    let Ok(permit) = in_flight.clone().acquire_owned().await else { return };
    let shared = shared.clone();
    tokio::task::spawn_local(async move {
        let deadline = Instant::now() + shared.plan.retry_timeout;
        let write = send(&shared, &block, deadline).await;
        let outcome = write.outcome;
        let front = write.front as usize;
        shared.recorder.record(Event::Write(write));
        if outcome == Outcome::Acknowledged {
            follow(&shared, &block, front + 1).await;
        }
        drop(permit);
    });
}

/// Tests deduplication after an acknowledged write: at random, resends this or an older request, also in another
/// batch, or rewrites its gauge points with smaller values. Neither may change query results. Only a rejected resend is recorded
/// in the history.
async fn follow(shared: &Shared, block: &Block, front: usize) {
    let earlier = shared.exchange_acknowledged(block);
    let is_retained = |block: &Block| block.sequences.start >= shared.first_retained.get();
    let block = earlier.as_ref().filter(|earlier| shared.one_in(2) && is_retained(earlier)).unwrap_or(block);
    if shared.run.is_recognizable(block) && shared.one_in(RESEND_ONE_IN) {
        // Mimics a client that crashed before recording the response.
        let block = &block.other_batch().filter(|_| shared.one_in(2)).unwrap_or_else(|| block.clone());
        let invoked_us = shared.timeline.now_us();
        match attempt(shared, block, shared.run.request(block), front).await {
            Attempt::Acknowledged => shared.count(evidence::RESENT),
            Attempt::Refused(why) => {
                shared.recorder.record(Event::Write(Write {
                    front: (front % shared.targets.fronts.len()) as u32,
                    attempts: 1,
                    outcome: Outcome::Rejected,
                    why: Some(why),
                    completed_us: shared.timeline.now_us(),
                    ..begun(block, invoked_us)
                }));
            }
            Attempt::Again { .. } => {}
        }
    }
    if block.signal == Signal::Metrics
        && shared.one_in(LESSER_ONE_IN)
        && let Some(body) = shared.run.lesser_request(block)
        && let Attempt::Acknowledged = attempt(shared, block, body, front).await
    {
        shared.count(evidence::LESSER_SENT);
    }
}

fn begun(block: &Block, invoked_us: u64) -> Write {
    Write {
        signal: block.signal,
        writer: block.writer,
        from: block.sequences.start,
        to: block.sequences.end,
        echo: block.echo,
        invoked_us,
        outcome: Outcome::Unknown,
        ..Write::default()
    }
}

/// Sends `block` until it is acknowledged, permanently rejected, or `deadline` passes. Each retry sends
/// identical bytes, usually to the next front node.
async fn send(shared: &Shared, block: &Block, deadline: Instant) -> Write {
    let mut front = shared.env.random.in_range(0..shared.targets.fronts.len() as u64) as usize;
    let mut write = begun(block, shared.timeline.now_us());
    let mut backoff = BACKOFF_FIRST;
    let may_retry_in_doubt = shared.run.is_recognizable(block);
    loop {
        write.attempts += 1;
        write.front = (front % shared.targets.fronts.len()) as u32;
        let pause = match attempt(shared, block, shared.run.request(block), front).await {
            Attempt::Acknowledged => {
                (write.outcome, write.why) = (Outcome::Acknowledged, None);
                break;
            }
            Attempt::Refused(why) => {
                (write.outcome, write.why) = (Outcome::Rejected, Some(why));
                break;
            }
            Attempt::Again { why, after, ambiguous, is_discarded } => {
                // A gRPC client whose connection survives retries on that connection.
                front += usize::from(!is_discarded || shared.one_in(2));
                write.ambiguous += u32::from(ambiguous);
                write.why = Some(why);
                if ambiguous && !may_retry_in_doubt {
                    break;
                }
                let jitter = Duration::from_millis(shared.env.random.in_range(0..backoff.as_millis() as u64));
                after.unwrap_or(backoff / 2 + jitter)
            }
        };
        if Instant::now() + pause >= deadline {
            break;
        }
        tokio::time::sleep(pause).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
    write.completed_us = shared.timeline.now_us();
    write
}

enum Attempt {
    Acknowledged,
    Refused(String),
    Again { why: String, after: Option<Duration>, ambiguous: bool, is_discarded: bool },
}

async fn attempt(shared: &Shared, block: &Block, body: Body, front: usize) -> Attempt {
    let front = &shared.targets.fronts[front % shared.targets.fronts.len()];
    let tenant = tenant_of(block.writer).1;
    let wait = shared.plan.write_timeout;
    let sent = Bytes::from(body.bytes);
    let idempotency_key = block.idempotency_key();
    let mut headers = vec![(TENANT_HEADER, tenant.clone())];
    headers.extend(idempotency_key.clone().map(|key| (IDEMPOTENCY_KEY_HEADER, key)));
    let is_discarded = Cell::new(false);
    let is_lost = || {
        is_discarded.set(shared.lost_responses.discards(&front.name));
        is_discarded.get()
    };
    let answered = if body.content_type == GRPC {
        shared.calls.export(&front.otlp_grpc, block.signal, &headers, sent.clone(), wait, &is_lost).await
    } else {
        let mut request = Request::post(otlp_path(block.signal)).header("content-type", body.content_type);
        for (name, value) in &headers {
            request = request.header(*name, value);
        }
        shared.pool.lossy_exchange(&front.otlp_http, request, sent.clone(), wait, &is_lost).await
    };
    let answer = match answered {
        Ok(answer) => answer,
        Err(no_answer) => {
            let ambiguous = matches!(no_answer, RequestError::Lost(_));
            let why = no_answer.to_string();
            let is_discarded = is_discarded.get();
            return Attempt::Again { why, after: None, ambiguous, is_discarded };
        }
    };
    let text = || String::from_utf8_lossy(&answer.body).chars().take(300).collect::<String>();
    match answer.status {
        // An empty body means full success; anything else is a `partial_success`.
        200 if answer.body.is_empty() || &answer.body[..] == b"{}" => {
            // A request that a sender can repeat has a random id.
            if let Some(inspect) = shared.inspect.as_ref().filter(|_| shared.run.is_recognizable(block)) {
                inspect(AcknowledgedRequest { signal: block.signal, tenant, idempotency_key, body: sent });
            }
            Attempt::Acknowledged
        }
        200 => Attempt::Refused(format!("partial success: {}", text())),
        // The OTLP specification, "Retryable response codes".
        status @ (429 | 502 | 503 | 504) => Attempt::Again {
            why: format!("{status}: {}", text()),
            after: answer.retry_after,
            ambiguous: status != 429,
            is_discarded: false,
        },
        status => Attempt::Refused(format!("{status}: {}", text())),
    }
}
