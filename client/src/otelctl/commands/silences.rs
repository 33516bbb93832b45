//! `otelctl silences`.

use std::process::ExitCode;

use clap::Subcommand;
use oteld_api::admin::ChangeResponse;
use oteld_api::notifications::{CreateSilence, Silence};
use oteld_client::{Client, ClientError};

use crate::output::table::{cell, table};
use crate::output::text::{counted, whole_seconds};
use crate::output::{Output, print};

#[derive(Subcommand)]
pub(crate) enum SilencesCommand {
    /// List the current and the recently expired silences. This is the default.
    List,
    /// Keep the alerts with these labels from all destinations for a while.
    ///
    /// Alertmanager gets no new ones, but keeps repeating those that it already has.
    #[command(after_help = "\
Examples:
  otelctl silences add 'alertname=\"DiskFull\", host=~\"db-.*\"' --duration 8h --comment 'replacing disks'
  otelctl silences add 'service_name=\"shop\"' --start 2026-01-31T22:00:00Z")]
    Add {
        /// Label matchers, as in PromQL.
        selector: String,
        /// End the silence after this time.
        #[arg(long, default_value = "2h")]
        duration: String,
        /// Start at a time like 2026-01-31T12:00:00Z (default: now).
        #[arg(long, value_name = "TIME")]
        start: Option<String>,
        /// Record the reason.
        #[arg(long, default_value = "")]
        comment: String,
    },
    /// End a silence now. Its alerts are announced if they still fire.
    End { id: String },
}

pub(crate) async fn run(
    client: &Client,
    output: Output,
    command: Option<&SilencesCommand>,
) -> Result<ExitCode, ClientError> {
    match command {
        None | Some(SilencesCommand::List) => {
            let list = client.silences().await?;
            print(output, &list, || render(&list.silences));
        }
        Some(SilencesCommand::Add { selector, duration, start, comment }) => {
            let request = CreateSilence {
                selector: selector.clone(),
                starts_at: start.clone(),
                duration: duration.clone(),
                comment: comment.clone(),
            };
            let silence = client.create_silence(&request).await?;
            let alerts = counted(silence.matching_alerts as u64, "active alert");
            let end = whole_seconds(&silence.ends_at);
            print(output, &silence, || format!("silence {} ends at {end}, and matches {alerts}", silence.id));
        }
        Some(SilencesCommand::End { id }) => {
            client.end_silence(id).await?;
            let response = ChangeResponse { message: format!("silence {id} has ended") };
            print(output, &response, || response.message.clone());
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn render(silences: &[Silence]) -> String {
    if silences.is_empty() {
        return "The tenant has no silences.".to_owned();
    }
    let mut table = table(&["ID", "STATE", "START", "END", "ALERTS", "SELECTOR", "COMMENT"], &[4]);
    for Silence { id, selector, starts_at, ends_at, comment, state, matching_alerts } in silences {
        table.add_row([
            id.clone(),
            state.clone(),
            whole_seconds(starts_at),
            whole_seconds(ends_at),
            matching_alerts.to_string(),
            cell(selector),
            cell(comment),
        ]);
    }
    table.trim_fmt()
}
