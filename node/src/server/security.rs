//! Owns the node's certificates and authenticator, reloads their files, and reports insecure settings.

use std::sync::Arc;
use std::time::Duration;

use oteld_env::Env;
use parking_lot::Mutex;
use tracing::warn;

use crate::auth::{Authenticator, Oidc};
use crate::config::{Config, ConfigError};
use crate::telemetry::metrics::Metric;
use crate::tls::Tls;

/// Polling also detects the symlink swaps with which Kubernetes updates secrets.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const EXPIRY_WARNING_DAYS: u64 = 14;

pub(super) struct Security {
    env: Env,
    pub tls: Option<Arc<Tls>>,
    pub auth: Arc<Authenticator>,
    exposure: Vec<String>,
    /// The warnings of the last reload.
    faults: Mutex<Vec<String>>,
}

impl Security {
    pub(super) fn load(env: &Env, config: &Config) -> Result<Arc<Self>, ConfigError> {
        let tls = config.tls.is_enabled().then(|| Tls::load(env, &config.tls)).transpose()?.map(Arc::new);
        let auth = Arc::new(Authenticator::load(env, config)?);
        Ok(Arc::new(Security {
            env: env.clone(),
            tls,
            auth,
            exposure: exposure(config),
            faults: Mutex::default(),
        }))
    }

    /// Warns about the listeners that other machines can reach without protection.
    pub(super) fn warn_of_exposure(&self, config: &Config) {
        for warning in &self.exposure {
            warn!(node = config.node.name, "{warning}");
        }
    }

    /// Keeps the files and signing keys current, until it is cancelled.
    pub(super) async fn run(self: Arc<Self>) {
        let reload = async {
            loop {
                tokio::time::sleep(RELOAD_INTERVAL).await;
                self.refresh().await;
            }
        };
        tokio::join!(
            reload,
            futures_util::future::OptionFuture::from(self.auth.oidc.as_ref().map(Oidc::run))
        );
    }

    /// Reloads the files, and describes the outcome.
    pub(super) async fn reload_on_request(self: &Arc<Self>, config: &Config) -> String {
        self.refresh().await;
        let done = if self.tls.is_some() || config.authenticates() {
            "read the certificates and secrets again"
        } else {
            "there are no certificates or secrets to reload"
        };
        let mut lines = vec![format!("{done}; changes of the configuration need a restart")];
        lines.extend_from_slice(&self.faults.lock());
        lines.join("; ")
    }

    /// Reloads the files, and logs the new faults.
    async fn refresh(self: &Arc<Self>) {
        let security = self.clone();
        let faults = self.env.tasks.blocking(move || security.reload()).await;
        let mut known = self.faults.lock();
        faults.iter().filter(|fault| !known.contains(fault)).for_each(|fault| warn!("{fault}"));
        *known = faults;
    }

    fn reload(&self) -> Vec<String> {
        let errors =
            self.tls.iter().map(|tls| tls.reload()).chain([self.auth.reload()]).filter_map(Result::err);
        let mut faults = Vec::from_iter(
            errors.map(|error| format!("cannot reload {error}; the previous contents stay in use")),
        );
        let now_unix_seconds = self.env.clock.now_unix_nanos() / 1_000_000_000;
        match self
            .tls
            .as_ref()
            .map(|tls| tls.expiry_unix_seconds().saturating_sub(now_unix_seconds).div_ceil(86_400))
        {
            Some(0) => {
                faults.push("a TLS certificate has expired, so new connections fail; renew it".to_owned())
            }
            Some(days @ ..=EXPIRY_WARNING_DAYS) => {
                faults.push(format!("a TLS certificate expires within {days}d; renew it"))
            }
            _ => {}
        }
        faults.extend(self.auth.oidc.iter().filter_map(Oidc::problem).chain(self.auth.audit.problem()));
        faults
    }

    /// Returns the warnings for the cluster status.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.exposure.iter().chain(&*self.faults.lock()).cloned().collect()
    }

    pub(super) fn append_metrics(&self, metrics: &mut Vec<Metric>) {
        let audit = &self.auth.audit;
        let help = "Denied requests and failed TLS handshakes.";
        for (reason, count) in audit.failures() {
            metrics.push(
                Metric::counter("oteld.auth.failures", "{failure}", help, count).with("reason", reason),
            );
        }
        let help = "Requests without credentials that `auth.anonymous_scopes` permitted.";
        metrics.push(Metric::counter(
            "oteld.auth.anonymous_requests",
            "{request}",
            help,
            audit.anonymous_requests(),
        ));
        let help = "Security warnings of this node in `otelctl cluster status`.";
        metrics.push(Metric::gauge(
            "oteld.security.warnings",
            "{warning}",
            help,
            self.warnings().len() as u64,
        ));
        let help = "Unix time at which the first of the node's certificates expires.";
        metrics.extend(
            self.tls.iter().map(|tls| {
                Metric::gauge("oteld.tls.certificate_expiry", "s", help, tls.expiry_unix_seconds())
            }),
        );
    }
}

fn exposure(config: &Config) -> Vec<String> {
    let clients = Vec::from_iter(config.exposed_client_listeners().iter().map(|of| of.key)).join(", ");
    let anonymous = Vec::from_iter(config.auth.anonymous_scopes.iter().map(ToString::to_string)).join(", ");

    let mut warnings = Vec::new();
    if config.exposes_node_listener() {
        warnings.push(
            "unauthenticated access to all data from the network on listen.node; require mutual TLS"
                .to_owned(),
        );
    }
    if !clients.is_empty() {
        if !config.authenticates() {
            warnings.push(format!(
                "unauthenticated access from the network on {clients}; set `auth.admin_token_file`"
            ));
        } else if !config.tls.is_required_of_clients() {
            warnings.push(format!("tokens can cross the network unencrypted on {clients}; require TLS"));
        }
        if !anonymous.is_empty() {
            warnings.push(format!(
                "unauthenticated {anonymous} access from the network, by `auth.anonymous_scopes`"
            ));
        }
    }
    warnings.into_iter().map(|warning| warning + " (docs/security.md)").collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TlsMode;

    #[test]
    fn each_unprotected_listener_beyond_loopback_is_reported() {
        let warnings = |config: &Config, address: &str| {
            let mut config = config.clone();
            config.listen.node = address.to_owned();
            config.listen.query = address.to_owned();
            exposure(&config)
        };
        let mut config = Config::default();
        assert!(warnings(&config, "[::1]:1").is_empty());
        assert!(
            matches!(&warnings(&config, "0.0.0.0:1")[..], [node, query] if node.contains("listen.node") && query.contains("listen.query"))
        );
        config.auth.admin_token_file = "token".into();
        assert!(warnings(&config, "0.0.0.0:1")[1].contains("unencrypted"));
        config.tls.cert_file = "certificate".into();
        assert!(warnings(&config, "0.0.0.0:1").is_empty());
        config.tls.node_mode = TlsMode::Prefer;
        assert_eq!(warnings(&config, "0.0.0.0:1").len(), 1);
    }
}
