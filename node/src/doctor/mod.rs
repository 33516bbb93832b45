//! The endpoint that lists the faults of a tenant's senders, each with its remedy (`docs/doctor.md`).
//!
//! Storage nodes examine the stored telemetry, and fronts report what they rejected.

mod remedies;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use axum::Router;
use axum::routing::get;
use oteld_api::admin::access::{DiscardCount, DiscardExample, TenantStatus};
use oteld_api::doctor::{DOCTOR_PATH, DoctorParameters, DoctorReport, Finding, Problem};
use oteld_query::analysis::doctor::{DoctorRequest, Examination, Fault, Symptom};

use self::remedies::LastHop;
use crate::gatherer::Gatherer;
use crate::read::api::{ApiRequest, ApiResult, MINUTE_NANOS, respond, timestamp};
use crate::read::execute::run_merged;
use crate::read::leaf_client::{QueryOutcome, ReadState};

const DEFAULT_RANGE_NANOS: u64 = 15 * MINUTE_NANOS;

/// Returns the route, which belongs with those of the query APIs.
pub(crate) fn router(gatherer: Gatherer) -> Router<ReadState> {
    Router::new().route(DOCTOR_PATH, get(move |request| report(gatherer, request)))
}

async fn report(
    gatherer: Gatherer,
    ApiRequest(context, parameters): ApiRequest<DoctorParameters>,
) -> ApiResult {
    let DoctorParameters { service, start, end } = &parameters;
    let tenant = context.tenant.unrestricted()?;
    let shown = context.named_range(["start", "end"], [start, end], DEFAULT_RANGE_NANOS, None)?;
    let time = shown.start..if end.is_some() { shown.end } else { u64::MAX };
    let request = DoctorRequest { time_unix_nano: time.clone(), now_unix_nano: context.now_unix_nano };
    let (examined, mut tenants) =
        tokio::join!(run_merged(&context.state, &context.tenant, request), gatherer.tenants());
    let QueryOutcome { value: examination, incomplete: mut warnings, budget, .. } = examined?;
    warnings.append(&mut tenants.warnings);
    if examination.omits_services {
        warnings.push(
            "there are too many services, so some were not examined: keep ids out of service names".into(),
        );
    }

    let status = tenants.tenants.remove(&*tenant.0).unwrap_or_default();
    let mut findings = rejections(status, &time, &examination.sdks);
    findings.extend(faults(&examination));
    let is_selected = |name: &String| service.as_ref().is_none_or(|only| only == name);
    findings.retain(|finding| is_selected(&finding.service));
    findings.sort_by(|a, b| (&a.service, a.problem).cmp(&(&b.service, b.problem)));
    let examined = BTreeSet::from_iter(examination.sdks.keys().filter(|name| is_selected(name)));
    // Rules write series without a service name. These count as a service only if they have a problem, or are all there is.
    let named = examined.iter().copied().filter(|name| !name.is_empty() || examined.len() == 1);
    let services = BTreeSet::from_iter(named.chain(findings.iter().map(|finding| &finding.service))).len();
    let body = DoctorReport {
        start: timestamp(shown.start),
        end: timestamp(shown.end),
        services,
        findings,
        warnings,
    };
    Ok(respond(&body, &body.warnings, budget)?)
}

fn faults(examination: &Examination) -> impl Iterator<Item = Finding> {
    examination.faults().map(|(service, fault, Symptom { count, latest: (time, example, sdk), .. })| {
        Finding {
            service: service.to_owned(),
            problem: match fault {
                Fault::CollidingWriters => Problem::CollidingWriters,
                Fault::MissingServiceName => Problem::MissingServiceName,
                Fault::ClockSkew => Problem::ClockSkew,
                Fault::IdsInSpanNames => Problem::IdsInSpanNames,
                Fault::DroppedSpanAttributes
                | Fault::DroppedSpanEvents
                | Fault::DroppedSpanLinks
                | Fault::DroppedLogAttributes => Problem::DroppedAttributes,
                Fault::CollidingMetricNames => Problem::CollidingMetricNames,
                Fault::IdsInMetricAttributes => Problem::IdsInMetricAttributes,
                Fault::CoarseBuckets => Problem::CoarseBuckets,
            },
            sdk: Some(sdk.clone()).filter(|sdk| !sdk.is_empty()),
            count,
            last_seen: timestamp(time),
            example,
            remedy: remedies::of_fault(fault, &sdk).to_owned(),
        }
    })
}

/// Returns the senders whose latest rejection is within `time`. `sdks` has the SDK of each service.
fn rejections(status: TenantStatus, time: &Range<u64>, sdks: &BTreeMap<String, String>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for DiscardCount { signal, reason, examples, .. } in status.discards {
        for DiscardExample { time_unix_nano, service, client, message, requests } in examples {
            let last_hop = LastHop::of(&client);
            let of_service = || sdks.get(&service).filter(|_| !service.is_empty()).map_or("", String::as_str);
            let sdk = if last_hop == LastHop::Collector { "collector" } else { of_service() };
            let remedy = remedies::of_rejection(&reason, &signal, last_hop);
            let Some(remedy) = remedy.filter(|_| time.contains(&time_unix_nano)) else { continue };
            findings.push(Finding {
                problem: Problem::RejectedData,
                sdk: Some(sdk.to_owned()).filter(|sdk| !sdk.is_empty()),
                count: requests,
                last_seen: timestamp(time_unix_nano),
                example: format!("{signal} from {client}: {message}"),
                remedy: remedy.to_owned(),
                service,
            });
        }
    }
    findings
}
