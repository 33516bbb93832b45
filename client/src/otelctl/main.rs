//! `otelctl`: inspects, administers and queries an oteld cluster.

mod analysis;
mod arguments;
mod backup;
mod cardinality;
mod cert;
mod checkpoint;
mod completeness;
mod connection;
mod delete;
mod diagnose;
mod doctor;
mod explain;
mod export;
mod import;
mod logs;
mod migrate;
mod objects;
mod query;
mod query_table;
mod retry;
mod rollups;
mod rules;
mod sampling;
mod services;
mod status_table;
mod storage_arguments;
mod tenant;
mod time;
mod token;
mod topology;
mod trace;
mod usage;

use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use oteld_api::admin::{ChangeReplicas, ChangeRetention, ConfirmTime, OrphanedObjects, RecoverMeta, Verdict};
use oteld_client::ClientError;
use oteld_types::rollup::Resolution;
use serde::Serialize;

use arguments::{Arguments, ClusterCommand, Command, Output, RetentionCommand, ShardsCommand};
use storage_arguments::StorageCommand;

const EXIT_DEGRADED: u8 = 1;
const EXIT_DIFFERENT: u8 = 1;
const EXIT_REFUSED: u8 = 1;
const EXIT_UNAVAILABLE: u8 = 2;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(&arguments).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("otelctl: {error}");
            if let Some(advice) = advice(&error) {
                eprintln!("{advice}");
            }
            // `cluster status` reports any failure to get the status as "unavailable".
            let status = matches!(arguments.command, Command::Cluster { command: ClusterCommand::Status });
            let refused = matches!(error, ClientError::Refused { .. });
            ExitCode::from(if refused && !status { EXIT_REFUSED } else { EXIT_UNAVAILABLE })
        }
    }
}

async fn run(arguments: &Arguments) -> Result<ExitCode, ClientError> {
    if let Command::Cert(command) = &arguments.command {
        return cert::run(command, arguments.connection.secrets.as_deref())
            .map(|()| ExitCode::SUCCESS)
            .map_err(|error| ClientError::Invalid(format!("{error:#}")));
    }
    if let Command::Completions { shell } = arguments.command {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Arguments::command(), "otelctl", &mut script);
        print(Output::Table, &(), || String::from_utf8_lossy(&script).into_owned());
        return Ok(ExitCode::SUCCESS);
    }
    let mut client = arguments.connection.client(Some(arguments.timeout))?;
    if let Some(tenant) = &arguments.tenant {
        client = client.with_tenant(tenant);
    }
    let output = arguments.output;
    match &arguments.command {
        Command::Cluster { command: ClusterCommand::Status } => {
            let status = client.cluster_status().await?;
            print(output, &status, || status_table::cluster(&status));
            return Ok(ExitCode::from(match status.verdict {
                Verdict::Healthy => 0,
                Verdict::Degraded => EXIT_DEGRADED,
                Verdict::Unavailable => EXIT_UNAVAILABLE,
            }));
        }
        Command::Cluster { command: ClusterCommand::Recover { node, lost, yes } } => {
            let asked = RecoverMeta { node: node.clone(), lost: lost.clone(), is_confirmed: *yes };
            println!("{}", client.recover_meta(&asked).await?.message);
            return Ok(ExitCode::from(if *yes { 0 } else { EXIT_REFUSED }));
        }
        Command::Backup(asked) => return Ok(backup::backup(arguments, asked).await),
        Command::Restore(asked) => return Ok(backup::restore(arguments, asked).await),
        Command::Export(options) => return export::run(&client, arguments, options).await,
        Command::Import(options) => return import::run(&client, arguments, options).await,
        Command::Migrate(options) => return migrate::run(&client, arguments, options).await,
        Command::Node { command } => return topology::node(&client, command, output).await,
        Command::Shards { command: ShardsCommand::Rebalance(arguments) } => {
            return topology::rebalance(&client, arguments, output).await;
        }
        Command::Shards { command: ShardsCommand::Move { shard, from, to, no_wait } } => {
            return topology::move_shard(&client, *shard, (from, to), *no_wait).await;
        }
        Command::Shards { command: ShardsCommand::Replicas { replicas, yes, no_wait } } => {
            let change = ChangeReplicas { replicas: *replicas, may_delete: *yes };
            return topology::replicas(&client, change, *no_wait).await;
        }
        Command::Shards { command: ShardsCommand::Count { shards } } => {
            if let Some(shards) = shards {
                println!("{}", client.change_shard_count(*shards).await?.message);
            }
            let layouts = client.layouts().await?;
            print(output, &layouts, || status_table::layouts(&layouts));
        }
        Command::Shards { command: ShardsCommand::AcceptLoss { yes } } => {
            return topology::accept_loss(&client, *yes, output).await;
        }
        Command::Storage { command: Some(StorageCommand::Orphans { yes }) } => {
            let count = |left: &[OrphanedObjects]| left.iter().map(|of| of.objects).sum::<u64>();
            let mut left = client.orphans().await?;
            let mut deleted = 0;
            while *yes && !left.is_empty() {
                let before = count(&left);
                left = client.remove_orphans().await?;
                deleted += before.saturating_sub(count(&left));
                eprintln!("deleted {deleted} objects, {} remaining", count(&left));
                if left.is_empty() {
                    // List again: other nodes may use a different object store.
                    left = client.orphans().await?;
                }
                if count(&left) >= before {
                    break;
                }
            }
            print(output, &left, || status_table::orphans(&left));
        }
        Command::Storage { command: Some(StorageCommand::Verify { quick, selection }) } => {
            return objects::verify(arguments, *quick, selection).await;
        }
        Command::Storage { command: Some(StorageCommand::Forget { names, yes, force }) } => {
            return objects::forget(arguments, names, *yes, *force).await;
        }
        Command::Storage { command: Some(StorageCommand::Import(import)) } => {
            return Ok(backup::import(arguments, import).await);
        }
        Command::Storage { command: None } => {
            let mut storage = client.storage().await?;
            // Keep multi-tenant segments, which may contain rows of the selected tenant.
            storage.retain(|of| matches_tenant(arguments, of.tenant.as_deref()));
            print(output, &storage, || status_table::storage(&storage));
        }
        Command::Usage(options) => return usage::show(&client, arguments, options).await,
        Command::Retention { command: RetentionCommand::Size(options) } => {
            return usage::change_limit(&client, arguments, options).await;
        }
        Command::Delete(command) => return delete::run(&client, arguments, command).await,
        Command::Retention { command: RetentionCommand::Rule(command) } => {
            return delete::rules(&client, arguments, command).await;
        }
        Command::Retention { command: RetentionCommand::List } => {
            let mut retention = client.retention().await?;
            retention.retain(|of| matches_tenant(arguments, of.tenant.as_deref()));
            print(output, &retention, || status_table::retention(&retention));
        }
        Command::Retention { command: RetentionCommand::Set { signal, keep, yes } } => {
            let removal = if Resolution::from_name(signal).is_some() && arguments.tenant.is_none() {
                "off"
            } else {
                "everyone"
            };
            let change = ChangeRetention {
                signal: signal.clone(),
                keep: Some(keep.clone()).filter(|keep| keep != removal),
                tenant: arguments.tenant.clone(),
                may_delete: *yes,
            };
            println!("{}", client.change_retention(&change).await?.message);
        }
        Command::Retention { command: RetentionCommand::ConfirmTime { yes } } => {
            let time = ConfirmTime { unix_nano: arguments::now_unix_nano(), may_delete: *yes };
            println!("{}", client.confirm_time(time).await?.message);
        }
        Command::Shards { command: ShardsCommand::List } => {
            let shards = client.shards().await?;
            print(output, &shards, || status_table::shards(&shards));
        }
        Command::Shards { command: ShardsCommand::Compare { shards } } => {
            let compared = client.compare_shards(shards).await?;
            print(output, &compared, || status_table::comparison(&compared));
            let equal = !compared.is_empty() && compared.iter().all(|shard| shard.equal);
            return Ok(ExitCode::from(if equal { 0 } else { EXIT_DIFFERENT }));
        }
        Command::Cardinality(selection) => return cardinality::show(&client, selection, output).await,
        Command::Cert(_) | Command::Completions { .. } => unreachable!("handled above"),
        Command::Token(command) => token::run(&client, arguments, command).await?,
        Command::Tenant { command } => tenant::limits(&client, arguments, command.as_ref()).await?,
        Command::Redact { command } => tenant::redact(&client, arguments, command.as_ref()).await?,
        Command::Rollups => return rollups::show(&client, output).await,
        Command::Rules(command) => return rules::run(&client, arguments, command).await,
        Command::Sampling { command } => return sampling::run(&client, arguments, command.as_ref()).await,
        Command::Doctor(arguments) => return doctor::show(&client, arguments, output).await,
        Command::Services(arguments) => return services::show(&client, arguments, output).await,
        Command::Similar(arguments) => return analysis::similar(&client, arguments, output).await,
        Command::Errors(arguments) => return analysis::errors(&client, arguments, output).await,
        Command::Patterns(arguments) => return analysis::patterns(&client, arguments, output).await,
        Command::Diagnose(arguments) => return diagnose::run(&client, arguments, output).await,
        Command::Logs(arguments) => return logs::run(&client, arguments, output).await,
        Command::Trace(arguments) => return trace::show(&client, arguments, output).await,
        Command::Query { command, explain } => return query::run(&client, command, *explain, output).await,
    }
    Ok(ExitCode::SUCCESS)
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
}

/// Returns true if an entry passes the `--tenant` filter. Entries without a tenant always pass.
fn matches_tenant(arguments: &Arguments, tenant: Option<&str>) -> bool {
    let asked = arguments.tenant.as_deref();
    asked.is_none() || tenant.is_none() || tenant == asked
}

fn print(output: Output, value: &impl Serialize, table: impl FnOnce() -> String) {
    use std::io::Write;
    let text = match output {
        Output::Table => table(),
        Output::Json => serde_json::to_string_pretty(value).expect("these types have string keys only"),
    };
    // Ignore a closed pipe, as in `otelctl ... | head`.
    let _ = writeln!(std::io::stdout(), "{}", text.trim_end());
}

fn advice(error: &ClientError) -> Option<&'static str> {
    match error {
        ClientError::NoResponse { cause, .. } if cause == oteld_client::TIMED_OUT => {
            Some("To wait longer, pass --timeout SECONDS.")
        }
        ClientError::NoResponse { cause, .. } if cause.to_lowercase().contains("certificate") => Some(
            "Check --ca-file and the endpoint's host name, and --cert-file if the node requires a client certificate.",
        ),
        ClientError::NoResponse { cause, .. } if cause.contains("InvalidContentType") => {
            Some("The node does not use TLS on this port; pass an http:// endpoint.")
        }
        ClientError::Refused { status: 401, .. } => {
            Some("Pass a token with --token-file, --secrets or OTELCTL_TOKEN.")
        }
        ClientError::NoResponse { .. } => Some(
            "Is a node running there? `oteld dev` starts a cluster whose query port is 8081.\n\
             To use another node, run otelctl --endpoint http://HOST:8081 …, or set OTELCTL_ENDPOINT.",
        ),
        ClientError::Unexpected { .. } => Some(
            "Check that the endpoint is oteld's query port (8081 by default) and that the versions match.",
        ),
        ClientError::Endpoint { .. } | ClientError::Invalid(_) | ClientError::Refused { .. } => None,
    }
}
