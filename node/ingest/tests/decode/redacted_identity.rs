//! Tests that redaction rules change neither which rows are distinct, nor which are retries.

#![allow(clippy::unwrap_used, reason = "a test that fails says where")]

use std::collections::BTreeSet;

use oteld_columnar::batch::SeriesCache;
use oteld_columnar::model::{RequestId, Rows, Signal, Tenant};
use oteld_env::Random;
use oteld_ingest::Occurrence;
use oteld_ingest::admit::{Admission, AdmitOptions};
use oteld_ingest::decode::{DecodeContext, PushFormat, decode_json, decode_loki_push};
use oteld_ingest::identity::{Attempt, Declaration};
use oteld_types::policy::{HashKey, RedactionRules, Redactor};
use oteld_types::record_uid::UID_ATTRIBUTE;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

const MILLISECOND: u64 = 1_000_000;
const START: u64 = 1_800_000_000_000 * MILLISECOND;

/// The attributes of a resource, of a scope and of an item.
const KEYS: [&str; 3] = ["host", "module", "user"];

/// The values of the [`KEYS`]. Nothing else differs between the blocks of a test.
type Values = [u64; 3];

/// What a block consists of. Each has two rows.
#[derive(Clone, Copy, Debug)]
enum Sender {
    PreciseRecords,
    CoarseRecords,
    RecordsWithUids,
    PushedEntries,
    PreciseDeltas,
    DeltasWithIntervals,
    /// Only their block is unique.
    CoarseDeltas,
}

const SENDERS: [Sender; 7] = [
    Sender::PreciseRecords,
    Sender::CoarseRecords,
    Sender::RecordsWithUids,
    Sender::PushedEntries,
    Sender::PreciseDeltas,
    Sender::DeltasWithIntervals,
    Sender::CoarseDeltas,
];

impl Sender {
    /// Returns `None` for Loki push.
    fn signal(self) -> Option<Signal> {
        match self {
            Sender::PreciseRecords | Sender::CoarseRecords | Sender::RecordsWithUids => Some(Signal::Logs),
            Sender::PushedEntries => None,
            Sender::PreciseDeltas | Sender::DeltasWithIntervals | Sender::CoarseDeltas => {
                Some(Signal::Metrics)
            }
        }
    }

    /// Returns a row, given its time in whole milliseconds and the value of its own attribute.
    fn item(self, time: u64, user: &str) -> Value {
        let own = attribute(KEYS[2], user);
        match self {
            Sender::PreciseRecords => json!({"observedTimeUnixNano": time + 7, "attributes": [own]}),
            Sender::CoarseRecords => json!({"timeUnixNano": time, "attributes": [own]}),
            Sender::RecordsWithUids => {
                json!({"timeUnixNano": time, "attributes": [own, attribute(UID_ATTRIBUTE, "reused")]})
            }
            Sender::PushedEntries => json!([(time + 7).to_string(), "line", {"user": user}]),
            Sender::PreciseDeltas => json!({"timeUnixNano": time + 7, "asInt": 1, "attributes": [own]}),
            Sender::DeltasWithIntervals => {
                json!({"startTimeUnixNano": START, "timeUnixNano": time, "asInt": 1, "attributes": [own]})
            }
            Sender::CoarseDeltas => json!({"timeUnixNano": time, "asInt": 1, "attributes": [own]}),
        }
    }

    fn block(self, values: Values) -> Value {
        let [host, module, user] = [0, 1, 2].map(|index| format!("{}-{}", KEYS[index], values[index]));
        let items = [1, 2].map(|step| self.item(START + step * MILLISECOND, &user));
        let resource = json!({"attributes": [attribute(KEYS[0], &host)]});
        let scope = json!({"attributes": [attribute(KEYS[1], &module)]});
        match self.signal() {
            Some(Signal::Logs) => {
                json!({"resource": resource, "scopeLogs": [{"scope": scope, "logRecords": items}]})
            }
            Some(_) => {
                let metric =
                    json!({"name": "orders", "sum": {"aggregationTemporality": 1, "dataPoints": items}});
                json!({"resource": resource, "scopeMetrics": [{"scope": scope, "metrics": [metric]}]})
            }
            None => json!({"stream": {"host": host, "module": module}, "values": items}),
        }
    }

    fn request(self, blocks: &[Values]) -> String {
        let blocks = Vec::from_iter(blocks.iter().map(|values| self.block(*values)));
        let request = match self.signal() {
            Some(Signal::Logs) => json!({"resourceLogs": blocks}),
            Some(_) => json!({"resourceMetrics": blocks}),
            None => json!({"streams": blocks}),
        };
        request.to_string()
    }
}

fn attribute(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}

/// Keeps, drops, hashes or masks each of the [`KEYS`].
fn random_rules(random: &Random) -> RedactionRules {
    let mut rules = RedactionRules::default();
    for key in KEYS {
        match random.in_range(0..4) {
            0 => {}
            1 => rules.drop.extend([key.to_owned()]),
            2 => rules.hash.extend([key.to_owned()]),
            _ => rules.mask.extend([format!(r"{key}-\d")]),
        }
    }
    rules
}

/// Returns the keys under which a store keeps the rows of a request.
fn keys(sender: Sender, blocks: &[Values], redactor: &Redactor, nonce: u64) -> Vec<String> {
    let body = sender.request(blocks).into_bytes();
    let id = RequestId(xxh3_128(&body));
    let context = DecodeContext {
        tenant: &Tenant::default(),
        occurrence: Occurrence { id, arrived_unix_nano: START },
        series_cache: &SeriesCache::new(0),
        redactor: Some(redactor),
        keeps_entity_refs: true,
    };
    let ticket = &mut Admission::new(AdmitOptions::default()).ticket();
    let decoded = match sender.signal() {
        Some(signal) => decode_json(signal, context, &body, ticket),
        None => decode_loki_push(PushFormat::Json, context, &body, ticket),
    };
    let mut decoded = decoded.unwrap();
    assert_eq!(decoded.rejection, None);
    decoded.evidence.conceal(redactor);
    let attempt = Attempt { request: id, nonce, declaration: Declaration::Nothing, identifies_content: true };
    decoded.evidence.identify(&mut decoded.rows, attempt);
    match decoded.rows.materialize().unwrap() {
        Rows::Logs(rows) => {
            let keys = rows.iter().map(|row| (row.record.effective_time_unix_nano(), row.id(), row.ordinal));
            keys.map(|key| format!("{key:?}")).collect()
        }
        Rows::Metrics(rows) => {
            let milliseconds =
                BTreeSet::from_iter(rows.iter().map(|row| row.point.time_unix_nano / MILLISECOND));
            assert_eq!(milliseconds, BTreeSet::from([1, 2].map(|step| START / MILLISECOND + step)));
            rows.iter().map(|row| format!("{:?} {}", row.series.id, row.point.time_unix_nano)).collect()
        }
        Rows::Traces(_) => panic!("spans"),
    }
}

#[test]
fn distinct_rows_are_kept_and_retries_count_once_under_any_rules() {
    for seed in 0..140 {
        let random = Random::from_seed(seed);
        let sender = SENDERS[seed as usize % SENDERS.len()];
        let rules = random_rules(&random);
        let redactor = Redactor::new(&rules, HashKey([1; 16]), "t").unwrap();
        let mut sent = BTreeSet::new();
        let mut stored = BTreeSet::new();
        // Later requests mix new blocks with retries. They have no two blocks that only the attributes of their items tell
        // apart, because Loki push would join those.
        for nonce in 0..8 {
            let mut blocks = Vec::from_iter((0..3).map(|_| [0; 3].map(|_| random.in_range(0..2))));
            blocks.sort_unstable();
            blocks.dedup_by_key(|[host, module, _]| (*host, *module));
            stored.extend(keys(sender, &blocks, &redactor, nonce));
            sent.extend(blocks);
            assert_eq!(stored.len(), 2 * sent.len(), "seed {seed}: {sender:?}, {rules:?}");
        }
    }
}

#[test]
fn keys_of_rows_with_removed_text_depend_on_the_secret_key() {
    for (sender, key) in SENDERS.into_iter().flat_map(|sender| KEYS.map(|key| (sender, key))) {
        let rules = RedactionRules { drop: [key.to_owned()].into(), ..RedactionRules::default() };
        let [own, guessed] = [1, 2].map(|byte| {
            keys(sender, &[[0; 3]], &Redactor::new(&rules, HashKey([byte; 16]), "t").unwrap(), 0)
        });
        assert_ne!(own, guessed, "{sender:?} without {key}");
    }
}
