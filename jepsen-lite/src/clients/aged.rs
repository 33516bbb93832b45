//! Retention workload: log records above the retention floor must stay, and records below it must be
//! deleted.
//!
//! Requires that the floor stays constant throughout the run on nodes with correct clocks.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use oteld_types::Window;
use tokio::time::Instant;

use super::probe::{PROTOBUF, noise};
use super::{Phase, Shared};
use crate::history::event::{Breach, Event};
use crate::history::evidence;
use crate::workload::answer::of_lines;

/// Delay between operations of the retention workload, in milliseconds.
const PAUSE_MS: Range<u64> = 50..500;

/// Polling interval while waiting for expired records to disappear.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An acknowledged log record with a timestamp near the retention floor.
struct AgedRecord {
    number: u64,
    time_unix_nano: u64,
}

/// Writes and reads records near the retention floor until fault injection ends, then waits for expired
/// records to disappear.
pub(super) async fn aged(shared: Rc<Shared>) {
    let floor = shared.plan.floor_unix_nano;
    let mut records = Vec::new();
    let mut number = 0;
    while shared.phase() == Phase::Work {
        let delay = shared.env.random.in_range(PAUSE_MS);
        shared.sleep_in_work(Duration::from_millis(delay)).await;
        if shared.one_in(3) {
            check_retention(&shared, &records).await;
        } else {
            records.extend(write(&shared, number, some_time(&shared, floor)).await);
            number += 1;
        }
    }
    let deadline = Instant::now() + shared.plan.recover_max;
    loop {
        let old = check_retention(&shared, &records).await;
        match old {
            Some(0) => return,
            Some(old) if Instant::now() >= deadline => {
                let bound = shared.plan.recover_max.as_secs();
                let what =
                    format!("{old} log records below the retention floor are still shown after {bound} s");
                return record_violation(&shared, "A1", what);
            }
            // The readers report unavailability.
            None if Instant::now() >= deadline => return,
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Picks a timestamp within two storage time windows (two hours each) of the retention floor `floor`. Favors
/// window boundaries.
fn some_time(shared: &Shared, floor: u64) -> u64 {
    let far = shared.env.random.in_range(0..4 * Window::NANOS);
    match shared.env.random.in_range(0..6) {
        0 => floor,
        1 => floor - 1,
        2 => floor + Window::NANOS - 1,
        3 => floor + Window::NANOS,
        _ => floor - 2 * Window::NANOS + far,
    }
}

fn text(number: u64) -> String {
    format!("aged {number}.")
}

/// Sends one log record. Returns `None` unless it was acknowledged.
async fn write(shared: &Shared, number: u64, time_unix_nano: u64) -> Option<AgedRecord> {
    let address = &shared.targets.fronts[shared.some_front()].otlp_http;
    let request = Request::post("/v1/logs").header("content-type", PROTOBUF);
    let body = noise(&text(number), time_unix_nano);
    let answer = shared.pool.exchange(address, request, body.into(), shared.plan.write_timeout).await.ok()?;
    // A non-empty body is a `partial_success`.
    if answer.status == 200 && !answer.body.is_empty() && time_unix_nano >= shared.plan.floor_unix_nano {
        let what =
            format!("a log record above the retention floor was rejected as too old (time {time_unix_nano})");
        record_violation(shared, "failure 13", what);
    }
    (answer.status == 200).then_some(AgedRecord { number, time_unix_nano })
}

/// Checks that each record above the retention floor appears exactly once. Returns the number of expired
/// records still visible, or `None` if the query failed or was partial.
async fn check_retention(shared: &Shared, records: &[AgedRecord]) -> Option<usize> {
    let floor = shared.plan.floor_unix_nano;
    let path = shared.run.aged(floor - 2 * Window::NANOS..floor + 2 * Window::NANOS);
    let address = &shared.targets.fronts[shared.some_front()].query;
    let answer = shared.pool.exchange(address, Request::get(&path), Bytes::new(), shared.plan.read_timeout);
    let answer = answer.await.ok().filter(|answer| answer.status == 200)?;
    let (lines, false) = of_lines(&answer.body).ok()? else { return None };
    shared.count(evidence::AGED_LOOKS);
    for AgedRecord { number, time_unix_nano } in
        records.iter().filter(|record| record.time_unix_nano >= floor)
    {
        let sent = (*time_unix_nano, text(*number));
        let count = lines.iter().filter(|line| **line == sent).count();
        if count != 1 {
            let after = (time_unix_nano - floor) / 1_000_000_000;
            let what = format!(
                "log record {number}, {after} s above the retention floor, was acknowledged but appears {count} times"
            );
            record_violation(shared, "failure 13", what);
        }
    }
    Some(lines.iter().filter(|(time, _)| *time < floor).count())
}

fn record_violation(shared: &Shared, rule: &str, what: String) {
    let at_us = shared.timeline.now_us();
    shared.recorder.record(Event::Breach(Breach { at_us, rule: rule.to_owned(), what }));
}
