//! Examples of the requests of the analyses and of service statistics.

use oteld_columnar::model::{Resolution, Signal};
use oteld_columnar::scan::ScanBudget;
use oteld_query::Limits;
use oteld_query::analysis::doctor::DoctorRequest;
use oteld_query::analysis::errors::join::{ExceptionsRequest, LogErrorsRequest, SpanErrorsRequest};
use oteld_query::analysis::errors::{ErrorSource, ErrorsRequest};
use oteld_query::analysis::operations::OperationsRequest;
use oteld_query::analysis::patterns::PatternsRequest;
use oteld_query::analysis::similar::{SimilarRequest, embed};
use oteld_query::analysis::statistics::Minute;
use oteld_query::analysis::statistics::checkpoints::CheckpointsRequest;
use oteld_query::analysis::statistics::compute::ComputeRequest;
use oteld_query::analysis::statistics::fingerprints::FingerprintsRequest;
use oteld_query::analysis::statistics::links::{LinkedCallsRequest, LinksRequest};
use oteld_query::analysis::statistics::overflow::{FirstNamesRequest, StoredNamesRequest};
use oteld_query::analysis::statistics::revisions::StoredPointsRequest;
use oteld_query::analysis::statistics::series::StoredRequest;
use oteld_query::analysis::statistics::zeros::ActivityRequest;

use super::Example;
use crate::fixture::{Fixture, compute_request, window};
use crate::rows::{FAILED_TRACE, MINUTE, TIME, failed_trace};

pub(super) fn analyses(fixture: &Fixture) -> Vec<Example> {
    let patterns =
        PatternsRequest::new(r#"{service_name="cart"}"#, TIME, MINUTE, &Limits::default()).unwrap();
    let log_groups = ErrorsRequest {
        time_unix_nano: TIME,
        source: Some(ErrorSource::Log),
        service: Some("cart".into()),
        text: Some("timeout".into()),
    };

    // The three rounds of the join of failed spans with exception records.
    let errors = ErrorsRequest { time_unix_nano: TIME, ..ErrorsRequest::default() };
    let exceptions = ExceptionsRequest(errors.clone());
    let span_errors = SpanErrorsRequest { errors: errors.clone(), exceptions: fixture.reply(&exceptions) };
    let log_errors = LogErrorsRequest { errors, joined: fixture.reply(&span_errors).joined };

    let (vector, _) = embed(&failed_trace(), &ScanBudget::unlimited()).unwrap();
    let similar =
        SimilarRequest { trace_id: FAILED_TRACE, vector, time_unix_nano: TIME, threshold: 0.1, limit: 5 };
    vec![
        ("analysis-patterns", patterns.into()),
        ("analysis-errors", log_groups.into()),
        ("analysis-exceptions", exceptions.into()),
        ("analysis-span-errors", span_errors.into()),
        ("analysis-log-errors", log_errors.into()),
        ("analysis-similar", similar.into()),
        ("analysis-operations", OperationsRequest { time_unix_nano: TIME }.into()),
        ("analysis-doctor", DoctorRequest { time_unix_nano: TIME, now_unix_nano: TIME.end }.into()),
    ]
}

pub(super) fn statistics(fixture: &Fixture) -> Vec<Example> {
    let signal = Signal::Traces;
    let checkpoints = CheckpointsRequest { signal, time_unix_nano: TIME };
    let counts = fixture.reply(&checkpoints).counts_request(signal, &TIME).unwrap();
    let stored_names = StoredNamesRequest { signal, window: window() };
    let compute = ComputeRequest { names: fixture.reply(&stored_names), ..compute_request() };
    let compute_logs = ComputeRequest { signal: Signal::Logs, ..compute_request() };
    let links = LinksRequest(compute_request());
    let linked_calls = LinkedCallsRequest { compute: compute_request(), links: fixture.reply(&links) };
    let first = Minute::of(TIME.start);
    let stored = StoredRequest {
        signal,
        minutes: first..Minute::of(TIME.end),
        except: [Minute(first.0 + 3)].into(),
        rolled_up: Some((Resolution::Hour, Minute(first.0 - 60)..first)),
        only_calls: true,
    };
    vec![
        ("statistics-fingerprints", FingerprintsRequest { signal, time_unix_nano: TIME }.into()),
        ("statistics-checkpoints", checkpoints.into()),
        ("statistics-counts", counts.into()),
        ("statistics-compute", compute.into()),
        ("statistics-compute-logs", compute_logs.into()),
        ("statistics-links", links.into()),
        ("statistics-linked-calls", linked_calls.into()),
        ("statistics-stored-names", stored_names.into()),
        ("statistics-first-names", FirstNamesRequest(compute_request()).into()),
        ("statistics-stored", stored.into()),
        ("statistics-stored-points", StoredPointsRequest { signal, minutes: [first].into() }.into()),
        ("statistics-activity", ActivityRequest { signal, window: window() }.into()),
    ]
}
