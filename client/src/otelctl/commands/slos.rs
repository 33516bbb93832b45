//! `otelctl slos`.

use std::process::ExitCode;

use oteld_api::slos::{SloStatus, WINDOW_VARIABLE};
use oteld_client::{Client, ClientError, Language, QueryTime};
use serde::Serialize;

use crate::output::completeness::report;
use crate::output::table::{cell, table};
use crate::output::{Output, print};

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
        let query =
            status.queries.budget_left.replace(WINDOW_VARIABLE, &format!("{}s", status.period_seconds));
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
        warnings.extend(problems.iter().map(|problem| format!("{}: {problem}", status.slo.name)));
        reports.push(SloReport { status, budget_left });
    }
    print(output, &reports, || render(&reports));
    Ok(report(&warnings))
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
