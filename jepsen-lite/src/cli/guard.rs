//! Hidden command that the local driver uses to start processes that exit when jepsen-lite does.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, anyhow};
use clap::Args;
use jepsen_lite::local::process;

#[derive(Args)]
pub(super) struct GuardOptions {
    /// Fail unless the parent process has this id, which shows that the harness is still running
    parent: u32,
    program: PathBuf,
    arguments: Vec<OsString>,
}

pub(super) fn guard(options: &GuardOptions) -> Result<ExitCode> {
    let error = process::guard(options.parent, &options.program, &options.arguments);
    Err(anyhow!("cannot execute {}: {error}", options.program.display()))
}
