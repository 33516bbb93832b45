//! `otelctl retention`: shows and changes how long data is retained.

use std::process::ExitCode;

use clap::Subcommand;
use oteld_api::admin::{ChangeRetention, ConfirmTime, RetentionStatus};
use oteld_client::{Client, ClientError};
use oteld_types::rollup::Resolution;

use super::delete::{self, RuleCommand};
use super::usage::{self, SizeArguments};
use crate::options::GlobalOptions;
use crate::output::print;
use crate::output::table::{or_unknown, table};
use crate::output::text::{format_bytes, format_retention};
use crate::time::{self, now_unix_nano};

#[derive(Subcommand)]
pub(crate) enum RetentionCommand {
    /// List the default retention of each signal and all tenant overrides.
    List,
    /// Set the retention period of metrics, logs, traces or rollups. Older data is deleted in two-hour windows.
    #[command(after_help = "\
With --tenant, sets an override for that tenant; pass `everyone` as the period to remove the override.
A change that shortens a period (the default is `forever`) or deletes stored data requires --yes.
Without it, the command lists the tenants and times that would be deleted, and changes nothing.
The data is deleted after a notice, by default an hour. Setting the old period again until then keeps it.
Setting a period for rollups enables them; `off` disables them, and they expire with the default of metrics.

Examples:
  otelctl retention set rollups-1h 1y
  otelctl retention set logs 30d --yes
  otelctl retention set traces forever
  otelctl --tenant shop retention set logs 1w --yes")]
    Set {
        #[arg(value_parser = ["metrics", "logs", "traces", "rollups-1h", "rollups-5m"])]
        signal: String,
        /// Retention period such as 36h, 30d, 2w or `forever`; `everyone` removes a tenant's override.
        keep: String,
        /// Confirm a shorter retention period, which permanently deletes older data.
        #[arg(long)]
        yes: bool,
        /// Delete the older data at once, without the notice in which the change can be undone.
        #[arg(long, requires = "yes")]
        now: bool,
    },
    /// Limit the stored size of a tenant. Its oldest data is deleted first.
    Size(SizeArguments),
    /// Add, list or remove rules that retain some rows for a shorter time.
    #[command(
        subcommand,
        after_help = "\
Examples:
  otelctl retention rule add logs '{service_name=~\".+\"} | detected_level=\"debug\"' 3d --dry-run
  otelctl retention rule add traces '{ name = \"GET /health\" }' 6h --yes
  otelctl retention rule list"
    )]
    Rule(RuleCommand),
    /// Resume retention after a long downtime by confirming this machine's time. Expired data is deleted.
    #[command(after_help = "\
If the nodes' clocks jump ahead by more than 6 hours, as after a long downtime, retention pauses for
24 hours in case the clocks are wrong. This command ends the pause if they agree with this machine's clock.

Example:
  otelctl retention confirm-time --yes")]
    ConfirmTime {
        /// Confirm the time, which permanently deletes the data that has expired by then.
        #[arg(long)]
        yes: bool,
    },
}

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    command: &RetentionCommand,
) -> Result<ExitCode, ClientError> {
    match command {
        RetentionCommand::List => {
            let mut retention = client.retention().await?;
            retention.retain(|of| global.matches_tenant(of.tenant.as_deref()));
            print(global.output, &retention, || render(&retention));
        }
        RetentionCommand::Set { signal, keep, yes, now } => {
            let removal = if Resolution::from_name(signal).is_some() && global.tenant.is_none() {
                "off"
            } else {
                "everyone"
            };
            let change = ChangeRetention {
                signal: signal.clone(),
                keep: Some(keep.clone()).filter(|keep| keep != removal),
                tenant: global.tenant.clone(),
                may_delete: *yes,
                is_immediate: *now,
            };
            println!("{}", client.change_retention(&change).await?.message);
        }
        RetentionCommand::Size(options) => return usage::change_limit(client, global, options).await,
        RetentionCommand::Rule(command) => return delete::rules(client, global, command).await,
        RetentionCommand::ConfirmTime { yes } => {
            let time = ConfirmTime { unix_nano: now_unix_nano(), may_delete: *yes };
            println!("{}", client.confirm_time(time).await?.message);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn render(retention: &[RetentionStatus]) -> String {
    let mut rows = table(&["SIGNAL", "TENANT", "RETENTION", "EXPIRED BEFORE"], &[]);
    for one in retention {
        let limit =
            one.bytes_max.map(|bytes_max| format!(", within {} for all signals", format_bytes(bytes_max)));
        let floor = Some(one.floor_unix_nano).filter(|floor| *floor > 0);
        let notice = one.due_unix_nano.map(|due| format!(" from {}", time::format(due)));
        rows.add_row([
            one.signal.clone(),
            one.tenant.clone().unwrap_or_else(|| "everyone".to_owned()),
            format_retention(one.seconds) + &notice.unwrap_or_default() + &limit.unwrap_or_default(),
            or_unknown(floor.map(time::format)),
        ]);
    }
    rows.to_string()
}
