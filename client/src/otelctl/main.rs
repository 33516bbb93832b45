//! `otelctl`: inspects, administers and queries an oteld cluster.
//!
//! Each module imports only those that are declared after it.

// The standard macros panic on a closed pipe.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

/// Replaces the standard macro, which panics if the reader has closed the pipe, as in `otelctl ... | head`.
macro_rules! println {
    ($($arguments:tt)*) => { crate::output::write_line(std::io::stdout(), format_args!($($arguments)*)) };
}

/// Same as [`println`], for standard error.
macro_rules! eprintln {
    ($($arguments:tt)*) => { crate::output::write_line(std::io::stderr(), format_args!($($arguments)*)) };
}

mod cli;
mod commands;
mod checkpoint;
mod retry;
mod topology;
mod options;
mod connection;
mod output;
mod time;

use std::process::ExitCode;

use clap::Parser;
use oteld_client::ClientError;

use crate::cli::{Arguments, Command};
use crate::commands::cluster::ClusterCommand;
use crate::output::exit::{EXIT_REFUSED, EXIT_UNAVAILABLE};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match cli::run(&arguments).await {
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
