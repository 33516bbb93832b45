//! `jepsen-lite proxy`: the links of a network, for nodes that another program starts.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use jepsen_lite::local::mesh::Mesh;
use jepsen_lite::local::network::{Network, Zone};
use oteld_env::faults::FaultsFile;
use serde::Serialize;

const ABOUT: &str = "Example:
  jepsen-lite proxy --network distant node-1=127.0.0.1:7001 node-2=127.0.0.1:7002 node-3=127.0.0.1:7003

The first line of output is a JSON object with the `zone` of each node, and the `faults` to save in a file for its
`oteld run --faults FILE`. For each line of input, the command then prints the bytes that have crossed between zones.
It exits at the end of the input.";

#[derive(Args)]
#[command(after_help = ABOUT)]
pub(super) struct ProxyOptions {
    /// Connect the nodes through this network
    #[arg(long, value_enum)]
    network: Network,
    /// The name and the `listen.node` address of each node; the number that ends a name selects its zone
    #[arg(required = true, value_name = "NAME=ADDRESS", value_parser = node)]
    nodes: Vec<(String, SocketAddr)>,
}

/// What a node needs to use the network.
#[derive(Serialize)]
struct Attachment {
    zone: Zone,
    faults: FaultsFile,
}

fn node(text: &str) -> Result<(String, SocketAddr)> {
    let parsed = text.split_once('=').and_then(|(name, address)| Some((name.into(), address.parse().ok()?)));
    parsed.with_context(|| format!("invalid node `{text}`: expected a value such as node-1=127.0.0.1:7001"))
}

pub(super) fn proxy(options: &ProxyOptions) -> Result<ExitCode> {
    let nodes = BTreeMap::from_iter(options.nodes.iter().cloned());
    let mesh = Mesh::start(Ipv4Addr::LOCALHOST.into(), nodes, options.network);
    let mesh = mesh.context("cannot start the proxies")?;
    let attach = |name: &str| Attachment { zone: Zone::of(name), faults: mesh.faults_file(name) };
    let attachments = BTreeMap::from_iter(options.nodes.iter().map(|(name, _)| (name, attach(name))));
    println!("{}", serde_json::to_string(&attachments)?);
    for line in std::io::stdin().lines() {
        line.context("cannot read the standard input")?;
        println!("{}", mesh.bytes_between_zones());
    }
    Ok(ExitCode::SUCCESS)
}
