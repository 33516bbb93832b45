//! Generates log records with text, JSON and logfmt bodies, and replays real log files.

use std::time::{Duration, UNIX_EPOCH};

use super::random::Random;
use super::shop::{Call, Client, FAILURES, SERVICES, TABLES, stack_trace};
use super::wire::Message;
use super::wire::Value::{Double, Text};
use super::{Batch, Dataset, LogFile, RARE_REQUEST_ID, RARE_TRACE_ID, RARE_WORD};

// Field numbers of `LogRecord`.
const TIME: u32 = 1;
const SEVERITY_NUMBER: u32 = 2;
const SEVERITY_TEXT: u32 = 3;
const BODY: u32 = 5;
const ATTRIBUTES: u32 = 6;
const TRACE_ID: u32 = 9;
const SPAN_ID: u32 = 10;
const OBSERVED_TIME: u32 = 11;

/// Adds record `index` to the batch. `lines_read` has one counter per log file.
pub(super) fn add(dataset: &Dataset, index: u64, lines_read: &mut [usize], batch: &mut Batch) {
    let random = &mut Random::new(dataset.seed, index);
    let time = dataset.time_unix_nano(index, random);
    let is_rare = super::rare_ordinal(index, dataset.items).is_some();
    let is_real = !is_rare && !dataset.files.is_empty() && random.below(100) < dataset.real_percent;
    let file = is_real.then(|| random.below(dataset.files.len() as u64) as usize);
    let service = file.map_or_else(|| random.zipf(SERVICES.len()), |file| SERVICES.len() + file);
    let pod = if is_real { 0 } else { random.bits() };
    batch.add(service, pod, |record| {
        record.fixed64(TIME, time);
        record.fixed64(OBSERVED_TIME, time + random.below(200_000));
        match file {
            Some(file) => real(record, &dataset.files[file], &mut lines_read[file], random),
            None => synthetic(record, service, time, is_rare, random),
        }
    });
}

/// Writes a line as a file tailer does, without a severity.
fn real(record: &mut Message, file: &LogFile, lines_read: &mut usize, random: &mut Random) {
    let mut line = file.lines[*lines_read % file.lines.len()].clone();
    if *lines_read >= file.lines.len() {
        line = vary_numbers(&line, random);
    }
    *lines_read += 1;
    record.value(BODY, Text(&line));
    record.attributes(ATTRIBUTES, &[("log.file.name", Text(&file.name))]);
}

/// Randomizes each number from its fifth digit on. Exact repeats of a short file would compress too well.
fn vary_numbers(line: &str, random: &mut Random) -> String {
    let mut digits = 0;
    let vary = |character: char| {
        digits = if character.is_ascii_digit() { digits + 1 } else { 0 };
        if digits > 4 { char::from(b'0' + random.below(10) as u8) } else { character }
    };
    line.chars().map(vary).collect()
}

fn severity(record: &mut Message, level: &str) {
    let number = match level {
        "ERROR" => 17,
        "WARN" => 13,
        "DEBUG" => 5,
        _ => 9,
    };
    record.varint(SEVERITY_NUMBER, number);
    record.bytes(SEVERITY_TEXT, level);
}

fn synthetic(record: &mut Message, service: usize, time_unix_nano: u64, is_rare: bool, random: &mut Random) {
    let mut client = Client::new(random);
    let call = Call::new(random);
    let level = match call.status {
        500.. => "ERROR",
        400.. => "WARN",
        _ if random.below(8) == 0 => "DEBUG",
        _ => "INFO",
    };
    let mut message = message(&call, random);
    if is_rare {
        message = format!("{message} after {RARE_WORD} fallback");
        client.request_id = RARE_REQUEST_ID.to_owned();
    }
    let thread = format!("worker-{}", random.below(32));
    let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_nanos(time_unix_nano));
    let Client { request_id, user, address, agent, .. } = &client;
    let Call { method, path, status, size_bytes, duration_ms, .. } = &call;
    let table = random.pick(&TABLES);
    let count = 1 + random.zipf(30);
    let mut body = match service % 3 {
        0 => format!(
            "{time} {level} [{thread}] {address} {method} {path} returned {status} with {size_bytes} bytes \
             in {duration_ms} ms for {user} request {request_id}: {message}"
        ),
        1 => format!(
            "{{\"ts\":\"{time}\",\"lvl\":\"{level}\",\"msg\":\"{message}\",\"method\":\"{method}\",\
             \"path\":\"{path}\",\"status\":{status},\"latency\":{duration_ms},\"customer\":\"{user}\",\
             \"sku\":\"SKU-{}\",\"db\":{{\"table\":\"{table}\",\"rows\":{count}}},\"req\":\"{request_id}\"}}",
            1000 + random.zipf(2000)
        ),
        _ => format!(
            "ts={time} lvl={level} caller={table}.go:{} msg=\"{message}\" method={method} path={path} \
             status={status} took={duration_ms}ms table={table} rows={count} customer={user} peer={address}",
            20 + random.zipf(300)
        ),
    };
    if service.is_multiple_of(3) && *status == 500 {
        body = format!("{body}\n{}", stack_trace(random, "RequestException"));
    }
    severity(record, level);
    record.value(BODY, Text(&body));
    record.attributes(ATTRIBUTES, &client.attributes());
    record.attributes(ATTRIBUTES, &call.attributes());
    record.attributes(ATTRIBUTES, &[("duration_ms", Double(*duration_ms)), ("thread.name", Text(&thread))]);
    record.attributes(ATTRIBUTES, &[("user_agent.original", Text(agent))]);
    if is_rare || random.below(10) > 0 {
        record.bytes(TRACE_ID, if is_rare { RARE_TRACE_ID } else { random.id() }.to_be_bytes());
        record.bytes(SPAN_ID, random.bits().to_be_bytes());
    }
}

fn message(call: &Call, random: &mut Random) -> String {
    let table = random.pick(&TABLES);
    let peer = random.pick(&SERVICES);
    let small = 1 + random.zipf(64);
    let large = random.below(100_000_000);
    let hash = random.bits() >> 16;
    if call.status >= 500 {
        let (_, cause) = random.pick(&FAILURES);
        return format!(
            "call to {peer}-{small}.shop.svc:8080 failed: {cause}, retrying in {} ms",
            large % 5000
        );
    }
    match random.zipf(8) {
        0 => format!("request completed via {peer}-{small}.shop.svc with {} queued", large % 100),
        1 => format!("cache miss for key {table}:{hash:012x}, loaded {small} entries from the primary"),
        2 => format!("order {large} updated with {small} items, total {}.{:02} EUR", hash % 900, large % 100),
        3 => format!("published event to topic {table}.changed partition {small} at offset {large}"),
        4 => format!("session {hash:012x} refreshed, token expires in {} seconds", large % 3600),
        5 => format!("slow statement on {table} examined {} rows on replica {small}", large % 90_000),
        6 => format!("feature flag {peer}_v{small} evaluated to variant {}", large % 4),
        _ => format!("uploaded s3://shop-{table}/{small}/{hash:012x}.json version {large}"),
    }
}
