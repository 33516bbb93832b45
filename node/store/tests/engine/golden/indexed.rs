//! A log segment and a trace segment that are just large enough for skip indexes, split attribute columns and
//! blocks of bodies.
//!
//! The checks prune with the stored filters, so they fail if a hash function or the filter layout changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::{
    AnyValue, Attributes, LogRecord, LogRow, RecordClassifier, RequestId, Rows, Shard, Signal, Span,
    SpanEvent, SpanRow, Stream, Tenant, Window, identity,
};
use oteld_columnar::scan::{
    ColumnBatch, Deduplication, Flow, FormatError, KeyPattern, Listing, Predicate, Scalar, Scan, ScanBudget,
    ScanRequest, ScanScope, ValueTest,
};
use oteld_env::Random;
use oteld_store::Store;

use crate::pruning::body_contains;

/// The segments have a window of their own, and one page per shard.
const START: u64 = super::START + Window::NANOS;
const PAGE_ROWS: u64 = 128;
const WORDS: [&str; 2] = ["Connection refused", "Zeitüberschreitung"];

pub(super) const CLASSIFIER: RecordClassifier =
    RecordClassifier { version: 3, classify: |record| record.time_unix_nano as u8 };

fn user(row: u64) -> String {
    format!("{:016x}", (row + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_pow(3))
}

fn trace_id(row: u64) -> [u8; 16] {
    // The id ranges of the pages overlap, so only a filter can tell them apart.
    u128::from(1 + row % PAGE_ROWS / 2 * 2 + row / PAGE_ROWS).to_be_bytes()
}

/// Appends the rows of both segments.
pub(super) async fn append(store: &Store) {
    let resource = Arc::default();
    let scope = Arc::default();
    let stream =
        Arc::new(Stream { id: identity::stream_id(&Tenant::default(), &resource, &scope), resource, scope });
    // Padding is incompressible within a page. All pages have the same, so that archives can compress it.
    let attributes = |row: u64| -> Attributes {
        let random = Random::from_seed(row % PAGE_ROWS);
        let padding = AnyValue::Bytes((0..1024).map(|_| random.next_u64() as u8).collect());
        [("user", user(row).into()), ("row", AnyValue::Int(row as i64)), ("padding", padding)]
            .into_iter()
            .collect()
    };
    for (page, words) in (0..).zip(WORDS) {
        let record = |row| LogRecord {
            time_unix_nano: START + row,
            severity_number: page as u8,
            body: format!("{words} for {:2400}", user(row)).into(),
            attributes: attributes(row),
            trace_id: trace_id(row),
            ..LogRecord::default()
        };
        let event = |row| SpanEvent {
            attributes: [("peer", user(row))].into_iter().collect(),
            ..SpanEvent::default()
        };
        let span = |row: u64| Span {
            trace_id: trace_id(row),
            span_id: (row + 1).to_be_bytes(),
            parent_span_id: (row % 2 * row).to_be_bytes(),
            name: words.into(),
            start_time_unix_nano: START + row,
            end_time_unix_nano: START + 2 * row,
            status_code: page as u8,
            attributes: attributes(row),
            events: vec![event(row)],
            ..Span::default()
        };
        let rows = page * PAGE_ROWS..(page + 1) * PAGE_ROWS;
        let logs = rows.clone().map(|row| LogRow {
            stream: stream.clone(),
            request: RequestId(1),
            ordinal: row as u32,
            record: record(row),
        });
        let spans = rows.map(|row| SpanRow { stream: stream.clone(), span: span(row) });
        for (request, rows) in [(1, Rows::Logs(logs.collect())), (2, Rows::Traces(spans.collect()))] {
            let signal = rows.signal();
            let request = RequestId(request);
            let shard = Shard(page as u32);
            let part = PartRows { request, digest: 1, tenant: Tenant::default(), shard, epoch: 3, rows };
            store.append(&Batch::encode(signal, vec![part]), &[0]).await.unwrap();
        }
    }
}

fn check_derived_columns(batch: &ColumnBatch<'_>) -> Result<(), FormatError> {
    assert!(batch.body_lengths()?.is_some());
    let classes = batch.record_classes(CLASSIFIER)?.unwrap();
    for (row, time) in batch.times()?.iter().enumerate() {
        assert_eq!(classes.get(row), Some(Scalar::Int(i64::from(*time as u8))));
    }
    assert!(batch.record_classes(RecordClassifier { version: 4, ..CLASSIFIER })?.is_none());
    Ok(())
}

/// Asserts that every kind of index always selects the page of a row, and usually prunes the other page.
pub(super) fn check(scan: &dyn Scan) {
    let scope = &ScanScope {
        tenant: Tenant::default(),
        shards: Arc::new([Shard(0), Shard(1)].into()),
        time_unix_nano: START..u64::MAX,
    };
    let budget = &ScanBudget::unlimited();
    let mut false_positives = BTreeMap::<_, usize>::new();
    for row in (0..2 * PAGE_ROWS).step_by(3) {
        let page = row / PAGE_ROWS;
        let user = user(row);
        let number = row as f64;
        let logs = &[Signal::Logs][..];
        let traces = &[Signal::Traces][..];
        let both = &[Signal::Logs, Signal::Traces][..];
        let cases = [
            (both, Predicate::Attribute(KeyPattern::exact("user"), ValueTest::Equals(&user))),
            (both, Predicate::Attribute(KeyPattern::exact("row"), ValueTest::Range(number..=number))),
            (both, Predicate::TraceIds([trace_id(row)].into())),
            (both, Predicate::Level(page as u8..=page as u8)),
            (logs, body_contains(WORDS[page as usize].to_ascii_uppercase())),
            (logs, body_contains(user.clone())),
            (traces, Predicate::EventAttribute(KeyPattern::exact("peer"), ValueTest::Equals(&user))),
            (traces, Predicate::Duration(number..=number)),
        ];
        for (case, (signals, predicate)) in cases.iter().enumerate() {
            for &signal in *signals {
                let request = ScanRequest {
                    deduplication: Deduplication::Off,
                    ..ScanRequest::new(signal, scope, predicate)
                };
                let mut pages = Vec::new();
                scan.scan(&request, budget, &mut |batch| {
                    // Spans of the previous window can reach into the scope.
                    if let Some(first) = batch.times()?[0].checked_sub(START) {
                        pages.push(first / PAGE_ROWS);
                        if signal == Signal::Logs {
                            check_derived_columns(&batch)?;
                        }
                    }
                    Ok(Flow::Continue)
                })
                .unwrap();
                assert!(pages.contains(&page), "{request}");
                *false_positives.entry((case, signal)).or_default() += pages.len() - 1;
            }
        }
    }
    assert!(false_positives.values().all(|count| *count < 20), "{false_positives:?}");
    let list = |listing| scan.span_dictionary(scope, budget, &listing).unwrap().0;
    assert_eq!(list(Listing::EventKeys), ["peer".into()]);
    assert_eq!(
        list(Listing::Values("row".into())),
        (0..2 * PAGE_ROWS as i64).map(AnyValue::Int).collect::<Vec<_>>()
    );
    assert_eq!([Listing::Operations, Listing::SpanKeys].map(|listing| list(listing).len()), [2, 3]);
}
