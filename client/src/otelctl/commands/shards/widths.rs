//! `otelctl shards width`.

use std::num::NonZeroU32;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use oteld_client::{Client, ClientError};

use super::table;
use crate::output::{Output, print};

#[derive(Args)]
pub(crate) struct WidthArguments {
    /// Set the width of the tenants without their own: a number of shards, or `all`.
    #[arg(long, value_name = "WIDTH", value_parser = parse_width)]
    default: Option<u32>,
    /// Give a tenant its own width: a number of shards, or `all`. `default` removes it.
    #[arg(value_name = "TENANT=WIDTH", value_parser = parse_own_width)]
    own: Vec<OwnWidth>,
}

#[derive(Clone)]
struct OwnWidth {
    tenant: String,
    /// `None` returns the tenant to the default width.
    width: Option<u32>,
}

pub(super) async fn run(
    client: &Client,
    arguments: &WidthArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let mut layouts = client.layouts().await?;
    if arguments.default.is_some() || !arguments.own.is_empty() {
        let mut widths = layouts.pop().map(|last| last.widths).unwrap_or_default();
        widths.default = arguments.default.unwrap_or(widths.default);
        for OwnWidth { tenant, width } in &arguments.own {
            widths.by_tenant.remove(tenant);
            widths.by_tenant.extend(width.map(|width| (tenant.clone(), width)));
        }
        eprintln!("{}", client.change_widths(widths).await?.message);
        layouts = client.layouts().await?;
    }
    print(output, &layouts, || table::layouts(&layouts));
    Ok(ExitCode::SUCCESS)
}

fn parse_width(text: &str) -> anyhow::Result<u32> {
    if text == "all" {
        return Ok(0);
    }
    Ok(text.parse::<NonZeroU32>().ok().context("expected a positive number of shards, or `all`")?.get())
}

fn parse_own_width(text: &str) -> anyhow::Result<OwnWidth> {
    let (tenant, width) = text.split_once('=').context("expected TENANT=WIDTH, such as shop=16")?;
    let width = (width != "default").then(|| parse_width(width)).transpose()?;
    Ok(OwnWidth { tenant: tenant.to_owned(), width })
}
