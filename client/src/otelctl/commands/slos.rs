//! `otelctl slos`.

use std::process::ExitCode;

use oteld_api::data::Time;
use oteld_api::services::ServiceParameters;
use oteld_api::slos::{SloStatus, WINDOW_VARIABLE};
use oteld_client::{Client, ClientError, Language, QueryTime};
use serde::Serialize;

use crate::output::completeness::report;
use crate::output::table::{cell, table};
use crate::output::{Output, print};

/// By default, the statistics of a minute are stored within this time after its start.
const STATISTICS_LAG_MAX: &str = "210s";

#[derive(Serialize)]
struct SloReport {
    #[serde(flatten)]
    status: SloStatus,
    /// The share of the error budget that is left; absent if the period has no events, or the query failed.
    budget_left: Option<f64>,
}

pub(crate) async fn run(client: &Client, output: Output) -> Result<ExitCode, ClientError> {
    let mut reports = Vec::new();
    let mut warnings = Vec::new();
    for status in client.slos().await?.slos {
        let query = over_period(&status.queries.budget_left, &status);
        let mut problems = Vec::from_iter(status.error.clone());
        let mut budget_left = None;
        match client.query(Language::PromQl, &query, QueryTime::Default, None).await {
            Ok(answer) => {
                budget_left =
                    answer["data"]["result"][0]["value"][1].as_str().and_then(|value| value.parse().ok());
                let texts = answer["warnings"].as_array().into_iter().flatten();
                problems.extend(texts.filter_map(|text| Some(text.as_str()?.to_owned())));
            }
            Err(error) => problems.push(error.cause()),
        }
        if budget_left.is_some() {
            problems.extend(find_doubt(client, &status).await.unwrap_or_else(|error| Some(error.cause())));
        }
        warnings.extend(problems.iter().map(|problem| format!("{}: {problem}", status.slo.name)));
        reports.push(SloReport { status, budget_left });
    }
    print(output, &reports, || render(&reports));
    Ok(report(&warnings))
}

fn over_period(query: &str, status: &SloStatus) -> String {
    query.replace(WINDOW_VARIABLE, &format!("{}s", status.period_seconds))
}

/// Returns why the budget may be wrong although its query succeeds.
async fn find_doubt(client: &Client, status: &SloStatus) -> Result<Option<String>, ClientError> {
    if status.slo.service.is_none() {
        let query = over_period(&format!("count({}\n)", status.queries.errors), status);
        let answer = client.query(Language::PromQl, &query, QueryTime::Default, None).await?;
        let text = "`errors` matches no series; if it is misspelt, the SLO never alerts";
        return Ok(answer["data"]["result"][0].is_null().then(|| text.to_owned()));
    }
    let parameters = ServiceParameters {
        service: status.slo.service.clone(),
        start: Some(Time(format!("{}s", status.period_seconds))),
        end: Some(Time(STATISTICS_LAG_MAX.to_owned())),
        limit: Some(1),
    };
    let minutes = client.service_statistics(&parameters).await?.scanned_minutes;
    Ok((minutes > 0)
        .then(|| format!("the budget lacks the minutes whose statistics are not stored yet: {minutes}")))
}

fn render(reports: &[SloReport]) -> String {
    if reports.is_empty() {
        return "The tenant has no SLOs. Add some to a rule file, under `slos`.".to_owned();
    }
    let mut table = table(&["SLO", "OBJECTIVE", "PERIOD", "BUDGET LEFT", "FIRING", "FILE"], &[1, 3]);
    for SloReport { status: SloStatus { slo, file, firing, is_waiting, .. }, budget_left } in reports {
        let not_firing = if *is_waiting { "not evaluated yet" } else { "-" };
        table.add_row([
            cell(&slo.name),
            format!("{} %", slo.objective),
            slo.period.clone().unwrap_or("30d".to_owned()),
            budget_left.map_or("-".to_owned(), |share| format!("{:.1} %", 100.0 * share)),
            if firing.is_empty() { not_firing.to_owned() } else { firing.join(", ") },
            cell(file),
        ]);
    }
    table.trim_fmt()
}
