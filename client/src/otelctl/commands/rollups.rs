//! `otelctl rollups`.

use std::process::ExitCode;

use oteld_api::rollups::Rollups;
use oteld_client::{Client, ClientError};

use crate::output::table::table;
use crate::output::text::format_retention;
use crate::output::{Output, completeness, print};

pub(crate) async fn show(client: &Client, output: Output) -> Result<ExitCode, ClientError> {
    let response = client.rollups().await?;
    print(output, &response, || render(&response));
    Ok(completeness::report(&response.warnings))
}

fn render(response: &Rollups) -> String {
    if response.resolutions.is_empty() {
        return "Rollups are disabled. Enable them with `otelctl retention set rollups-1h 1y`.".to_owned();
    }
    let mut rows = table(&["RESOLUTION", "RETENTION", "DAYS", "FIRST", "LAST", "PENDING DAYS"], &[2]);
    for status in &response.resolutions {
        let [first, last] =
            [&status.first_day, &status.last_day].map(|day| day.clone().unwrap_or("-".to_owned()));
        let pending = match &status.pending_days[..] {
            [] => "0".to_owned(),
            days @ [oldest, ..] => format!("{}, from {oldest}", days.len()),
        };
        let retention = format_retention(status.retention_seconds);
        rows.add_row([status.resolution.clone(), retention, status.days.to_string(), first, last, pending]);
    }
    let skipped = response.resolutions.iter().filter(|status| status.skipped_days > 0).map(|status| {
        let days = status.skipped_days;
        let resolution = &status.resolution;
        format!("\n{days} days of raw samples are too old to get {resolution} rollups.")
    });
    rows.to_string() + &skipped.collect::<String>()
}
