//! Memory of the analyses, on data in which every message and span name is distinct.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::{Rows, Shard, Signal, SpanLink, Window};
use oteld_columnar::scan::ScanBudget;
use oteld_query::analysis::admission::AdmittedNames;
use oteld_query::analysis::doctor::DoctorRequest;
use oteld_query::analysis::errors::ErrorsRequest;
use oteld_query::analysis::errors::join::{
    Exceptions, ExceptionsRequest, LogErrorsRequest, SpanErrorsRequest,
};
use oteld_query::analysis::operations::OperationsRequest;
use oteld_query::analysis::patterns::PatternsRequest;
use oteld_query::analysis::similar::{SimilarRequest, embed};
use oteld_query::analysis::statistics::Minute;
use oteld_query::analysis::statistics::compute::ComputeRequest;
use oteld_query::analysis::statistics::fingerprints::FingerprintsRequest;
use oteld_query::analysis::statistics::links::{LinkedCallsRequest, Links, LinksRequest};
use oteld_query::analysis::statistics::overflow::FirstNamesRequest;
use oteld_query::export::{Cursor, ExportRequest, Page};
use oteld_query::sampling::SelectRequest;
use oteld_query::semi_join::{self, Subquery, TraceIdsRequest};
use oteld_query::usage::BreakdownRequest;
use oteld_query::{Limits, Merge, QueryError, Request};
use oteld_types::sampling::{Rates, TailPolicy};

use crate::harness::{Harness, Outcome, SECOND, START};
use crate::logql::logs;
use crate::promql::gauges;
use crate::traceql::spans;

const TIME: Range<u64> = START..START + 1000 * SECOND;

fn run<R: Request<Reply: Merge>, T>(
    harness: &mut Harness,
    request: R,
    finish: impl FnOnce(R::Reply, &ScanBudget) -> Result<T, QueryError>,
) {
    harness.run(std::any::type_name::<R>(), Some(request), |replies, budget| {
        finish(Merge::merge_all(replies), budget)
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn patterns_error_groups_and_usage_are_charged() {
    let word = |number: u32| {
        number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect::<String>()
    };
    for (lines, words) in [(3000, 4), (40_000, 4), (1000, 150)] {
        let mut harness =
            Harness::new(logs(lines, 3, |number| format!("error {}", (word(number) + " ").repeat(words))))
                .await;
        let request =
            PatternsRequest::new(r#"{service_name=~".+"}"#, TIME, SECOND, &Limits::default()).unwrap();
        run(&mut harness, request, |counts, budget| counts.into_patterns(budget));
        run(&mut harness, ErrorsRequest { time_unix_nano: TIME, ..ErrorsRequest::default() }, |groups, _| {
            Ok(groups)
        });
        let request = BreakdownRequest { replicas: 1, now_unix_nano: START };
        run(&mut harness, request, |sizes, budget| sizes.into_consumers(&[].into(), budget));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_of_exception_records_is_charged() {
    let with_exceptions = |mut rows: Rows| {
        match &mut rows {
            Rows::Traces(rows) => rows.iter_mut().for_each(|row| row.span.status_code = 2),
            Rows::Logs(rows) => {
                for row in rows {
                    row.record.trace_id = u128::from(row.ordinal).to_be_bytes();
                    row.record.span_id = 1_u64.to_be_bytes();
                    row.record.attributes.0[0].0 = "exception.message".into();
                }
            }
            _ => unreachable!(),
        }
        rows
    };
    let rows = spans(10_000, 1, 8).chain(logs(12_000, 3, |_| String::new()));
    let mut harness = Harness::new(rows.map(with_exceptions)).await;
    let errors = ErrorsRequest { time_unix_nano: TIME, ..ErrorsRequest::default() };
    let mut exceptions = Exceptions::default();
    run(&mut harness, ExceptionsRequest(errors.clone()), |found, _| {
        exceptions = found;
        Ok(())
    });
    let mut joined = BTreeSet::new();
    run(&mut harness, SpanErrorsRequest { errors: errors.clone(), exceptions }, |found, _| {
        joined = found.joined;
        Ok(())
    });
    assert_eq!(joined.len(), 10_000);
    run(&mut harness, LogErrorsRequest { errors, joined }, |groups, _| Ok(groups));
    let filter = Subquery::of_exceptions(r#"exception_message!="""#.to_owned());
    let request = TraceIdsRequest::of_subquery(Signal::Logs, &filter, TIME, &Limits::default()).unwrap();
    harness.run("exceptions()", Some(request), |replies, _| Ok(semi_join::merge(replies)));
}

#[tokio::test(flavor = "multi_thread")]
async fn profiles_statistics_and_similar_traces_are_charged() {
    for (count, per_trace) in [(2000, 8), (30_000, 8), (30_000, 1), (50_000, 50_000)] {
        let mut harness = Harness::new(spans(count, per_trace, 8)).await;
        run(&mut harness, OperationsRequest { time_unix_nano: TIME }, |profile, _| Ok(profile));
        let signal = Signal::Traces;
        let minutes = (Minute::of(TIME.start).0..Minute::of(TIME.end).0).map(Minute).collect();
        let request = ComputeRequest {
            signal,
            minutes,
            by_minute: true,
            names: AdmittedNames::default(),
            with_internal_roots: true,
        };
        run(&mut harness, request.clone(), |aggregates, _| Ok(aggregates));
        run(&mut harness, FirstNamesRequest(request), |names, _| Ok(names));
        run(&mut harness, FingerprintsRequest { signal, time_unix_nano: TIME }, |fingerprints, _| {
            Ok(fingerprints)
        });
        let policy = TailPolicy { after_seconds: 3600, slower_than_ms: None, others: Rates::uniform(1.0) };
        run(
            &mut harness,
            SelectRequest { window: Window::of(START), shard: Shard(0), policy, follows_sampled: false },
            |retained, _| Ok(retained),
        );
        let Some(Rows::Traces(rows)) = spans(8, 8, 8).next() else { unreachable!() };
        let (vector, _) = embed(&rows, &ScanBudget::unlimited()).unwrap();
        let request =
            SimilarRequest { trace_id: [0; 16], vector, time_unix_nano: TIME, threshold: -1.0, limit: 5000 };
        run(&mut harness, request, |traces, _| Ok(traces));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn examinations_of_many_metrics_are_charged() {
    for services in [1, 1500] {
        let Rows::Metrics(mut rows) = gauges("m", (3000, 1)) else { unreachable!() };
        for (index, row) in rows.iter_mut().enumerate() {
            let series = Arc::make_mut(&mut row.series);
            let service = format!("service-{}", index % services);
            Arc::make_mut(&mut series.resource).attributes =
                [("service.name", &*service)].into_iter().collect();
            Arc::make_mut(&mut series.metric).name = format!("metric.{index}").into();
            series.attributes = [("user.id", &*index.to_string())].into_iter().collect();
        }
        let mut harness = Harness::new([Rows::Metrics(rows)]).await;
        let request = DoctorRequest { time_unix_nano: TIME, now_unix_nano: TIME.end };
        run(&mut harness, request, |found, _| Ok(found));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_links_and_examinations_are_charged() {
    // Clients of distinct hosts, and consumers that link to them from the other service.
    let with_peers = |rows: Rows| {
        let Rows::Traces(mut rows) = rows else { unreachable!() };
        for index in (0..rows.len()).step_by(2) {
            let [client, consumer] = [index, index + 1];
            rows[client].span.kind = 3;
            rows[client].span.attributes.0[1].0 = "server.address".into();
            let trace_id = rows[client].span.trace_id;
            let span_id = rows[client].span.span_id;
            rows[consumer].span.kind = 5;
            rows[consumer].span.links = vec![SpanLink { trace_id, span_id, ..SpanLink::default() }];
        }
        Rows::Traces(rows)
    };
    let rows = spans(30_000, 1, 8).map(with_peers).chain(logs(10_000, 3, |number| format!("line {number}")));
    let mut harness = Harness::new(rows.chain([gauges("m", (500, 40))])).await;
    let minutes = (Minute::of(TIME.start).0..Minute::of(TIME.end).0).map(Minute).collect();
    let compute = ComputeRequest {
        signal: Signal::Traces,
        minutes,
        by_minute: true,
        names: AdmittedNames::default(),
        with_internal_roots: true,
    };
    run(&mut harness, compute.clone(), |aggregates, _| Ok(aggregates));
    run(&mut harness, DoctorRequest { time_unix_nano: TIME, now_unix_nano: START }, |found, _| Ok(found));
    let mut links = Links::default();
    run(&mut harness, LinksRequest(compute.clone()), |found, _| {
        links = found;
        Ok(())
    });
    assert!(!links.is_empty());
    run(&mut harness, LinkedCallsRequest { compute, links }, |aggregates, _| Ok(aggregates));
}

#[tokio::test(flavor = "multi_thread")]
async fn export_page_fits_a_budget_that_its_rows_exceed() {
    let rows = logs(100_000, 3, |number| format!("line {number}")).into_iter().chain(spans(50_000, 8, 8));
    let mut harness = Harness::new(rows.chain([gauges("m", (500, 400))])).await;
    for signal in Signal::ALL {
        let query = ExportRequest::query_for_all(signal).to_owned();
        let request = ExportRequest {
            signal,
            query,
            time_unix_nano: 0..u64::MAX,
            cursor: Cursor::default(),
            bytes_max: 1 << 20,
        };
        let outcome = harness.run(signal.name(), Some(request), |pages, budget| {
            let page = Page::merge_all(pages);
            page.rows(signal, budget).inspect(|rows| assert!(!rows.is_empty() && page.next.is_some()))
        });
        assert_eq!(outcome, Outcome::Success, "{signal:?}");
    }
}
