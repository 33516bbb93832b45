//! All processes of a cluster with the proxies between them: storage nodes, metadata Raft members and front
//! nodes.

#![allow(clippy::disallowed_methods, reason = "test harness code that runs outside the nodes")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use oteld_env::faults::FaultsFile;
use tokio::time::Instant;

use super::mesh::Mesh;
use super::network::Network;
use super::node::Node;
use super::process::Launch;
use super::process_control::ProcessControl;
use crate::clients::Access;
use crate::driver::{self, Addresses, RunContext, RunningNode, loopback, requests};
use crate::nemesis::topology::Topology;

/// Timeout for all processes to become ready, generous enough for a busy machine.
const START_WAIT: Duration = Duration::from_secs(120);

/// A configuration key and its value.
pub type Setting = (&'static str, String);

/// Options of a cluster of processes.
#[derive(Clone, Debug)]
pub struct Options {
    /// Existing directory for the data, logs and settings of all nodes.
    pub dir: PathBuf,
    pub oteld: PathBuf,
    /// An older `oteld`, which each node runs until its first restart.
    pub upgrade_from: Option<PathBuf>,
    pub topology: Topology,
    pub network: Network,
    pub replication_factor: u32,
    pub shards: u32,
    /// Total write rate of the workload.
    pub items_per_second: u64,
    pub seed: u64,
    /// Whether killing a node discards its unsynced data.
    pub power_loss: bool,
    /// Whether to start nodes through the [`super::process::GUARD`] wrapper, which ensures that they are
    /// killed when the harness exits.
    pub guarded: bool,
    /// Further settings of all nodes, which override those of the driver.
    pub settings: Vec<Setting>,
    /// The credentials that these settings require.
    pub access: Access,
    /// Whether the run ends with a backup and a restore.
    pub checks_restore: bool,
}

/// A cluster of local processes. Dropping it kills them all.
pub struct Cluster {
    pub nodes: BTreeMap<String, Node>,
    pub mesh: Mesh,
    pub(super) access: Access,
    sockets: PathBuf,
}

impl Cluster {
    /// Allocates ports, starts the proxies and writes fault settings, without starting any node.
    ///
    /// # Errors
    /// Fails if a port or file cannot be created.
    pub fn prepare(options: &Options) -> Result<Cluster> {
        let failed = || format!("cannot prepare a cluster in {}", options.dir.display());
        let ip = loopback();
        let names = options.topology.all();
        // Keep the listeners open until all ports are allocated, to avoid duplicates.
        let mut ports = Vec::new();
        let mut free = || -> io::Result<SocketAddr> {
            let listener = TcpListener::bind(SocketAddr::new(ip, 0))?;
            let address = listener.local_addr()?;
            ports.push(listener);
            Ok(address)
        };
        let mut addresses = BTreeMap::new();
        for name in &names {
            let four = [free(), free(), free(), free()].into_iter().collect::<io::Result<Vec<_>>>();
            addresses.insert(name.clone(), four.with_context(failed)?);
        }
        let node_addresses = addresses.iter().map(|(name, four)| (name.clone(), four[0])).collect();
        let mesh = Mesh::start(ip, node_addresses, options.network).with_context(failed)?;
        // Unix socket paths must be short. A run has a second cluster for its restore.
        let sockets = std::env::temp_dir().join(format!("jepsen-lite-{}-{}", std::process::id(), names[0]));
        std::fs::create_dir_all(&sockets).with_context(failed)?;
        let members: Vec<String> =
            options.topology.meta.iter().map(|name| format!("{name}={}", addresses[name][0])).collect();
        let mut nodes = BTreeMap::new();
        for (index, name) in names.iter().enumerate() {
            let four = addresses[name].iter().map(SocketAddr::to_string).collect::<Vec<_>>();
            let [node, query, otlp_http, otlp_grpc] = four.try_into().expect("each node has four ports");
            let own = Addresses { node, query, otlp_http, otlp_grpc };
            let control = sockets.join(format!("{name}.sock"));
            let data = options.dir.join("nodes").join(name);
            let faults = options.dir.join(format!("{name}.faults.json"));
            let seed = options.seed.wrapping_mul(1_000).wrapping_add(index as u64);
            let file = FaultsFile {
                seed,
                control: Some(control.clone()),
                power_loss: options.power_loss,
                ..mesh.faults_file(name)
            };
            let file = serde_json::to_vec_pretty(&file).with_context(failed)?;
            std::fs::write(&faults, file).with_context(failed)?;
            let arguments = arguments(options, name, &own, &members, &data, &faults);
            let log = options.dir.join(format!("{name}.log"));
            let launch = Launch { program: options.oteld.clone(), arguments, log, guarded: options.guarded };
            let is_storage = options.topology.storage.contains(name);
            let mut node = Node::new(name, own, control, data, is_storage, launch);
            node.first_program.clone_from(&options.upgrade_from);
            nodes.insert(name.clone(), node);
        }
        Ok(Cluster { nodes, mesh, access: options.access.clone(), sockets })
    }

    /// Waits until every node reports ready.
    ///
    /// # Errors
    /// Fails with the tail of a node's log if the node exits or times out.
    async fn ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_WAIT;
        for node in self.nodes.values_mut() {
            let query = node.addresses.query.clone();
            let ended = async || Ok(node.ended().map(|status| format!("exited with {status}")));
            if let Err(wrong) = requests::until_ready(&query, deadline, ended).await {
                bail!("{}: {wrong:#}:\n{}", node.name, node.tail());
            }
        }
        Ok(())
    }

    /// Returns the named node.
    ///
    /// # Errors
    /// Fails if the node is unknown.
    pub fn node(&mut self, name: &str) -> Result<&mut Node> {
        self.nodes.get_mut(name).with_context(|| format!("the test cluster has no node named {name}"))
    }
}

impl driver::Cluster for Cluster {
    type Control = ProcessControl;

    async fn start(&mut self) -> Result<()> {
        self.nodes.values_mut().try_for_each(Node::start)?;
        self.ready().await
    }

    fn addresses(&self) -> BTreeMap<String, Addresses> {
        self.nodes.iter().map(|(name, node)| (name.clone(), node.addresses.clone())).collect()
    }

    fn access(&self) -> Access {
        self.access.clone()
    }

    fn running(&self) -> Vec<RunningNode> {
        let running = |node: &Node| RunningNode {
            node: node.name.clone(),
            boot: node.boot,
            resident_bytes: node.resident_bytes(),
            usage: node.usage(),
            query: node.addresses.query.clone(),
        };
        self.nodes.values().filter(|node| node.runs()).map(running).collect()
    }

    fn control(cluster: Rc<RefCell<Self>>, scene: RunContext) -> ProcessControl {
        ProcessControl::new(cluster, scene)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.clear();
        let _ = std::fs::remove_dir_all(&self.sockets);
    }
}

fn arguments(
    options: &Options,
    name: &String,
    own: &Addresses,
    members: &[String],
    data: &Path,
    faults: &Path,
) -> Vec<String> {
    let topology = &options.topology;
    let roles = [("storage", &topology.storage), ("meta", &topology.meta), ("front", &topology.fronts)];
    let roles: Vec<&str> =
        roles.into_iter().filter(|(_, names)| names.contains(name)).map(|(role, _)| role).collect();
    let own_settings = [
        ("node.name", name.clone()),
        ("node.roles", roles.join(",")),
        ("node.data_dir", data.display().to_string()),
        ("listen.node", own.node.clone()),
        ("listen.query", own.query.clone()),
        ("listen.otlp_http", own.otlp_http.clone()),
        ("listen.otlp_grpc", own.otlp_grpc.clone()),
        ("meta.members", members.join(",")),
        ("meta.expected_storage_nodes", topology.storage.len().to_string()),
        ("meta.replication_factor", options.replication_factor.to_string()),
        ("meta.shards", options.shards.to_string()),
    ];
    let all = driver::settings(options.items_per_second)
        .into_iter()
        .chain(own_settings)
        .chain(options.network.zone(name).map(|zone| ("node.zone", zone.name().to_owned())))
        .chain(options.settings.clone());
    let mut arguments = vec!["run".to_owned(), "--faults".to_owned(), faults.display().to_string()];
    for (key, value) in all {
        arguments.extend(["--set".to_owned(), format!("{key}={value}")]);
    }
    arguments
}

#[cfg(test)]
pub(super) mod tests {
    use std::path::Path;

    use super::*;

    pub(in crate::local) fn options(dir: &Path) -> Options {
        Options {
            dir: dir.to_owned(),
            oteld: "/bin/true".into(),
            upgrade_from: None,
            topology: Topology::new(3, 1, 1),
            network: Network::Zones,
            replication_factor: 3,
            shards: 16,
            seed: 7,
            power_loss: true,
            guarded: false,
            items_per_second: 500,
            settings: Vec::new(),
            access: Access::default(),
            checks_restore: true,
        }
    }

    #[test]
    fn nodes_have_distinct_ports_and_redirects() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Cluster::prepare(&options(dir.path())).unwrap();
        let mut addresses: Vec<&String> = (cluster.nodes.values())
            .flat_map(|node| [&node.addresses.node, &node.addresses.query, &node.addresses.otlp_http])
            .collect();
        addresses.sort();
        addresses.dedup();
        assert_eq!(addresses.len(), 15);
        let detours = cluster.mesh.faults_file("front-1").dial;
        assert_eq!(detours.len(), 4);
        for name in ["storage-1", "storage-2", "storage-3", "meta-1"] {
            let own = &cluster.nodes[name].addresses.node;
            assert!(detours.contains_key(own) && detours[own] != *own);
        }
        let file = std::fs::read_to_string(dir.path().join("front-1.faults.json")).unwrap();
        let file: serde_json::Value = serde_json::from_str(&file).unwrap();
        assert_eq!(file["dial"].as_object().unwrap().len(), 4);
        let arguments = cluster.nodes["meta-1"].launch.arguments.join(" ");
        assert!(arguments.contains("node.roles=meta ") && arguments.contains("meta.members=meta-1="));
        assert!(cluster.nodes["storage-3"].launch.arguments.contains(&"node.zone=c".to_owned()));
    }
}
