//! Gathers what a run needs before it begins: the nodes of the Compose files, ports, images, and a free project.

#![allow(clippy::disallowed_methods, reason = "test harness code that runs outside the nodes")]

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};

use anyhow::{Context, Result};
use serde_json::Value;

use super::docker::{self, words};
use super::{Options, file};
use crate::driver::{self, Addresses, loopback};
use crate::nemesis::topology::Topology;

/// The validated configuration of a Docker Compose test cluster that has not been started yet.
pub struct Plan {
    pub topology: Topology,
    /// Description of the version and image under test.
    pub tested: String,
    pub(super) options: Options,
    /// The Compose file of the run.
    pub(super) document: Value,
    /// Host addresses of the nodes, by name.
    pub(super) addresses: BTreeMap<String, Addresses>,
}

impl Plan {
    /// Reads the Compose files and checks the Docker prerequisites.
    ///
    /// # Errors
    /// Fails if Docker or an image is missing, the project exists, or the files are unsuitable.
    pub fn read(options: Options) -> Result<Plan> {
        docker::check()?;
        let files: Vec<String> = (options.files.iter())
            .flat_map(|file| ["--file".to_owned(), file.display().to_string()])
            .collect();
        let compose = words(&["compose", "--project-name", &options.project], &files);
        let config = ["config", "--format", "json"].map(str::to_owned);
        let config = docker::now(&[compose, config.to_vec()].concat())?;
        let config = serde_json::from_str(&config);
        let config = config.context("cannot parse the output of docker compose config")?;
        // Keep the listeners open until all ports are allocated, to avoid duplicates.
        let mut held = Vec::new();
        let port = || -> std::io::Result<SocketAddr> {
            let listener = TcpListener::bind(SocketAddr::new(loopback(), 0))?;
            let address = listener.local_addr()?;
            held.push(listener);
            Ok(address)
        };
        let nodes = file::nodes(config, &options.project, &environment(&options), port)?;
        let versions: Result<Vec<String>> =
            nodes.images.iter().map(|image| docker::version_of(image, &files.join(" "))).collect();
        docker::check_is_free(&options.project)?;
        Ok(Plan {
            topology: nodes.topology,
            tested: versions?.join(", "),
            options,
            document: nodes.document,
            addresses: nodes.addresses,
        })
    }
}

/// Returns the settings common to all nodes as environment variables.
fn environment(options: &Options) -> Vec<(String, String)> {
    let replicas = ("meta.replication_factor", options.replication_factor.to_string());
    let shards = options.shards.map(|shards| ("meta.shards", shards.to_string()));
    // The run omits the service of the object store, and must not write to a bucket outside the project.
    let no_tiering = ("object_store.url", String::new());
    let settings = driver::settings(options.items_per_second).into_iter();
    let variable = |key: &str| format!("OTELD_{}", key.replace('.', "_").to_ascii_uppercase());
    settings.chain([replicas, no_tiering]).chain(shards).map(|(key, value)| (variable(key), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_become_variables() {
        let options = Options {
            files: Vec::new(),
            project: "p".into(),
            keep: false,
            replication_factor: 3,
            shards: Some(16),
            items_per_second: 4_096,
        };
        let variables: BTreeMap<String, String> = environment(&options).into_iter().collect();
        assert_eq!(variables["OTELD_STORAGE_MEMTABLE_BYTES_MAX"], "8388608");
        assert_eq!(variables["OTELD_META_REPLICATION_FACTOR"], "3");
        assert_eq!(variables["OTELD_META_SHARDS"], "16");
        assert_eq!(variables["OTELD_OBJECT_STORE_URL"], "");
        assert!(
            !environment(&Options { shards: None, ..options }).iter().any(|(key, _)| key.contains("SHARDS"))
        );
    }
}
