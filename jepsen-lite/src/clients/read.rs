//! Readers: searches, counts and trace lookups during faults, and end-of-run reads of all written data.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use oteld::tenancy::TENANT_HEADER;
use oteld_api::data::PARTIAL_RESPONSE_PARAMETER;
use tokio::time::Instant;

use super::exchange::ReadError;
use super::{Phase, Shared};
use crate::history::event::{Count, CountOf, Event, Read, ReadApi, Scope};
use crate::workload::answer::{of_count, of_search, of_trace};
use crate::workload::item::{Item, Signal, tenant_of};
use crate::workload::query::trace_scope;

/// Delay before retrying an end-of-run read.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Issues random reads until fault injection ends. Each read covers one of a fixed set of sequence number
/// ranges. The same query therefore recurs, and its results can be compared across flushes, compactions and
/// shard moves.
pub(super) async fn reader(shared: Rc<Shared>, session: u32) {
    while shared.phase() == Phase::Work {
        let delay = shared.env.random.in_range(shared.plan.read_pause_ms.clone());
        shared.sleep_in_work(Duration::from_millis(delay)).await;
        let signal = Signal::ALL[shared.env.random.in_range(0..3) as usize];
        let Some(scope) = some_cell(&shared, signal) else { continue };
        let invoked_us = shared.timeline.now_us();
        let done = match shared.env.random.in_range(0..8) {
            0 => count(&shared, session, CountOf::Sums, cell_of(&shared, Signal::Metrics, &scope)).await,
            1 => {
                count(&shared, session, CountOf::Histograms, cell_of(&shared, Signal::Metrics, &scope)).await
            }
            2 => count(&shared, session, CountOf::Lines, cell_of(&shared, Signal::Logs, &scope)).await,
            3 | 4 => one_trace(&shared, session).await,
            _ => search(&shared, session, signal, scope.clone(), false).await.map(drop),
        };
        if let Err(error) = done {
            tracing::debug!(target: "jepsen", %error, "read failed");
            shared.recorder.record(Event::Read(failed(&shared, session, signal, scope, invoked_us)));
        }
    }
}

/// Builds the history event for a read that failed or got a malformed response.
fn failed(shared: &Shared, session: u32, signal: Signal, scope: Scope, invoked_us: u64) -> Read {
    let completed_us = shared.timeline.now_us();
    Read { session, signal, scope, invoked_us, completed_us, partial: true, failed: true, ..Read::default() }
}

/// Reads `sequences` of all writers, retrying each range until its response is complete. Returns the liveness failures.
pub(super) async fn final_reads(
    shared: &Shared,
    signal: Signal,
    sequences: Range<u64>,
    deadline: Instant,
) -> Vec<String> {
    let session = shared.plan.readers;
    let mut failures = Vec::new();
    for writers in shared.tenants() {
        let Range { start: mut from, end } = sequences;
        while from < end {
            let to = (from + shared.plan.cell).min(end);
            let scope = Scope { writers: writers.clone(), from, to };
            // The final reads may outlast the recovery deadline, so give each range time for a retry.
            let deadline = deadline.max(Instant::now() + shared.plan.read_timeout * 2);
            if let Err(why) = until_complete(shared, session, signal, scope, deadline).await {
                let bound = shared.plan.recover_max.as_secs();
                failures.push(format!(
                    "{} {from}..{to} cannot be read completely {bound} s after the last fault: {why}",
                    signal.name()
                ));
                break;
            }
            from = to;
        }
    }
    failures
}

async fn until_complete(
    shared: &Shared,
    session: u32,
    signal: Signal,
    scope: Scope,
    deadline: Instant,
) -> Result<(), ReadError> {
    loop {
        let invoked_us = shared.timeline.now_us();
        let searched = search(shared, session, signal, scope.clone(), true).await;
        let is_over = Instant::now() >= deadline;
        let why = match searched {
            Ok(false) => return Ok(()),
            Ok(true) => ReadError::Partial,
            Err(error) => {
                // Failures before the deadline may be transient.
                if is_over {
                    let failed = failed(shared, session, signal, scope.clone(), invoked_us);
                    shared.recorder.record(Event::Read(Read { last: true, ..failed }));
                }
                error
            }
        };
        if is_over {
            return Err(why);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Picks a non-empty range of sequence numbers to read, usually the newest.
fn some_cell(shared: &Shared, signal: Signal) -> Option<Scope> {
    let cell = shared.plan.cell;
    let end = shared.end(signal);
    let cells = end.div_ceil(cell);
    let newest = cells.checked_sub(1)?;
    let which = match shared.env.random.in_range(0..3) {
        0 => shared.env.random.in_range(shared.first_retained.get() / cell..cells),
        _ => newest,
    };
    let tenants = shared.tenants();
    let all = tenants[shared.env.random.in_range(0..tenants.len() as u64) as usize].clone();
    let writers = match shared.env.random.in_range(0..3) {
        // Jaeger searches are not filtered by writer.
        0 if signal != Signal::Traces => {
            let one = shared.env.random.in_range(all.start.into()..all.end.into()) as u32;
            one..one + 1
        }
        _ => all,
    };
    Some(Scope { writers, from: which * cell, to: (which + 1) * cell })
}

/// Clamps `scope` to a range of sequence numbers in which `signal` has data.
fn cell_of(shared: &Shared, signal: Signal, scope: &Scope) -> Scope {
    let newest = shared.end(signal).div_ceil(shared.plan.cell).saturating_sub(1);
    let from = (scope.from / shared.plan.cell).min(newest) * shared.plan.cell;
    Scope { from, to: from + shared.plan.cell, ..scope.clone() }
}

/// Reads the items in `scope` and records the result. Returns whether the response was partial.
async fn search(
    shared: &Shared,
    session: u32,
    signal: Signal,
    scope: Scope,
    last: bool,
) -> Result<bool, ReadError> {
    let path = shared.run.search(signal, &scope);
    let mut read = Read { session, signal, scope, ..Read::default() };
    let body = send_query(shared, &path, "application/json", &mut read, &[200]).await?.1;
    // This thread also runs the proxies between the nodes. Decoding megabytes here would stall the whole cluster.
    let run = shared.run;
    let decode = move || of_search(run, &body, &mut read).map(|()| read);
    let mut read = shared.env.tasks.blocking(decode).await?;
    // The history is in completion order, and other events were recorded meanwhile.
    read.completed_us = shared.timeline.now_us();
    read.last = last;
    let partial = read.partial;
    shared.recorder.record(Event::Read(read));
    Ok(partial)
}

/// Looks up a random trace by id. Its spans were sent in several requests.
async fn one_trace(shared: &Rc<Shared>, session: u32) -> Result<(), ReadError> {
    let end = shared.end(Signal::Traces);
    if end == 0 {
        return Ok(());
    }
    let writer = shared.env.random.in_range(0..u64::from(shared.plan.writers)) as u32;
    let trace =
        Item { writer, sequence: shared.env.random.in_range(shared.first_retained.get()..end) }.trace();
    let path = shared.run.trace_by_id(writer, trace);
    let scope = trace_scope(writer, trace);
    let mut read =
        Read { session, signal: Signal::Traces, way: ReadApi::TraceById, scope, ..Read::default() };
    // In Tempo, 206 is a partial result and 404 is a complete, empty one.
    let (status, body) =
        send_query(shared, &path, "application/protobuf", &mut read, &[200, 206, 404]).await?;
    if status != 404 {
        of_trace(shared.run, &body, &mut read)?;
    }
    read.partial = status == 206;
    shared.recorder.record(Event::Read(read));
    Ok(())
}

/// Sends a query that accepts a partial result, so that the checkers see its rows and whether it is flagged.
async fn send_query(
    shared: &Shared,
    path: &str,
    accept: &str,
    read: &mut Read,
    right: &[u16],
) -> Result<(u16, Bytes), ReadError> {
    let front = shared.some_front();
    read.front = front as u32;
    read.invoked_us = shared.timeline.now_us();
    let tenant = tenant_of(read.scope.writers.start).1;
    let separator = if path.contains('?') { '&' } else { '?' };
    let uri = format!("{path}{separator}{PARTIAL_RESPONSE_PARAMETER}=true");
    let request = Request::get(uri).header("accept", accept).header(TENANT_HEADER, tenant);
    let address = &shared.targets.fronts[front].query;
    let answer = shared.pool.exchange(address, request, Bytes::new(), shared.plan.read_timeout).await;
    read.completed_us = shared.timeline.now_us();
    let answer = answer?;
    if !right.contains(&answer.status) {
        let body = String::from_utf8_lossy(&answer.body).chars().take(300).collect();
        return Err(ReadError::Status { status: answer.status, body });
    }
    Ok((answer.status, answer.body))
}

/// Runs a count query and records the result.
async fn count(shared: &Rc<Shared>, session: u32, of: CountOf, scope: Scope) -> Result<(), ReadError> {
    if scope.from >= shared.end(if of == CountOf::Lines { Signal::Logs } else { Signal::Metrics }) {
        return Ok(());
    }
    let path = shared.run.count(of, &scope);
    let mut read = Read { scope: scope.clone(), ..Read::default() };
    let body = send_query(shared, &path, "application/json", &mut read, &[200]).await?.1;
    let (total, partial) = of_count(&body)?;
    let Read { invoked_us, completed_us, front, .. } = read;
    let count = Count { session, of, scope, invoked_us, completed_us, front, partial, total };
    shared.recorder.record(Event::Count(count));
    Ok(())
}
