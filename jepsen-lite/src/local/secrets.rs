//! Certificates and tokens for a local cluster, created as an operator would.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use oteld::config::TlsConfig;
use oteld::tls::Tls;
use oteld_api::admin::SHARDS_PATH;
use oteld_api::admin::access::TOKENS_PATH;
use oteld_env::Env;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::cluster::Setting;
use super::restore::otelctl_beside;
use crate::clients::Access;
use crate::driver::Work;
use crate::driver::requests::{get_json, post_json};

/// The time that a new token has to reach all nodes.
const TOKEN_WAIT: Duration = Duration::from_secs(60);

/// Runs `otelctl cert init` in `dir`. Returns the settings of the nodes, and an administrator's credentials.
///
/// # Errors
/// Fails if the command fails, or its files are unusable.
#[allow(clippy::disallowed_methods, reason = "harness files, not node data")]
pub fn create(oteld: &Path, dir: &Path) -> Result<(Vec<Setting>, Access)> {
    let failed =
        |why: &dyn std::fmt::Display| anyhow!("cannot create certificates in {}: {why}", dir.display());
    let output =
        Command::new(otelctl_beside(oteld)).arg("--secrets").arg(dir).args(["cert", "init"]).output();
    let output = output.map_err(|error| failed(&error))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr)));
    }
    let path = |name: &str| dir.join(name).display().to_string();
    let config = TlsConfig {
        cert_file: path("localhost/tls.crt"),
        key_file: path("localhost/tls.key"),
        ca_file: path("ca.crt"),
        ..TlsConfig::default()
    };
    let tls = Tls::load(&Env::real(), &config).map_err(|error| failed(&error))?.for_peers();
    let token = std::fs::read_to_string(path("admin.token")).map_err(|error| failed(&error))?;
    let settings = vec![
        ("tls.cert_file", config.cert_file),
        ("tls.key_file", config.key_file),
        ("tls.ca_file", config.ca_file),
        ("auth.admin_token_file", path("admin.token")),
    ];
    Ok((settings, Access { tls, token: Some(token.trim().to_owned()) }))
}

/// Replaces the admin token of the workload with one that nodes must verify against the cluster metadata.
pub(super) async fn issue_token(work: &mut Work) -> Result<()> {
    let request = json!({ "name": "workload", "scopes": ["admin"] });
    let front = &work.nodes[&work.fronts[0]].query;
    let response = post_json(&work.access, front, TOKENS_PATH, &request, TOKEN_WAIT).await?;
    let response: Value = serde_json::from_slice(&response)?;
    work.access.token = Some(response["token"].as_str().context("the response has no token")?.to_owned());

    let deadline = Instant::now() + TOKEN_WAIT;
    for node in work.nodes.values() {
        while let Err(error) = get_json::<Value>(&work.access, &node.query, SHARDS_PATH, TOKEN_WAIT).await {
            if Instant::now() >= deadline {
                return Err(error.into());
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}
