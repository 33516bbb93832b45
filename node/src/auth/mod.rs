//! Authentication and authorization of client requests (`docs/design/security.md`).
//!
//! [`Authenticator`] turns credentials into a principal without contacting another node. [`Routes`] gives every route a
//! scope, and rejects the requests whose principal lacks it.

mod credentials;
mod oidc;
pub mod sign_in;
mod principal;
mod origin;
mod hosts;
mod routes;
mod denial;
mod audit;

use std::time::Duration;

use oteld_env::Env;
use oteld_types::policy::{Scope, Secret, TokenError, TokenHash};
use parking_lot::RwLock;
use tokio::time::timeout;

pub use self::audit::{AuditDetail, AuditLog};
pub use self::credentials::SUBPROTOCOL_NAME;
use self::denial::Denial;
pub use self::denial::tls_required;
pub use self::hosts::{Transport, check_hosts};
pub use self::oidc::Oidc;
pub use self::origin::is_cross_origin;
use self::principal::Principal;
pub use self::routes::Routes;
use crate::cluster_view::ClusterView;
use crate::config::{AuthConfig, Config, ConfigError};
use crate::tls::read_secret;

/// Shorter admin tokens could be guessed.
const ADMIN_TOKEN_BYTES_MIN: usize = 32;

/// Longest wait for the metadata or the signing key that a credential needs. Some exporters never retry.
const PENDING_TIMEOUT: Duration = Duration::from_secs(4);

/// The node's own means of verifying credentials, and its audit log.
pub struct Authenticator {
    env: Env,
    config: AuthConfig,
    is_enabled: bool,
    admin_tokens: RwLock<Vec<TokenHash>>,
    pub oidc: Option<Oidc>,
    pub audit: AuditLog,
}

impl Authenticator {
    /// Reads the configured files. The error names the configuration key of the faulty file.
    pub fn load(env: &Env, config: &Config) -> Result<Self, ConfigError> {
        let authenticator = Authenticator {
            env: env.clone(),
            config: config.auth.clone(),
            is_enabled: config.authenticates(),
            admin_tokens: RwLock::default(),
            oidc: (!config.oidc.issuer.is_empty()).then(|| Oidc::new(env, &config.oidc)).transpose()?,
            audit: AuditLog::open(env, config)?,
        };
        authenticator.reload()?;
        Ok(authenticator)
    }

    /// Reads the admin tokens and the client secret again. After an error, the previous ones stay valid. Blocks.
    pub fn reload(&self) -> Result<(), ConfigError> {
        self.reload_admin_tokens()?;
        if let Some(oidc) = self.oidc.as_ref().filter(|oidc| !oidc.config.client_secret_file.is_empty()) {
            let bytes = read_secret(&self.env, "oidc.client_secret_file", &oidc.config.client_secret_file)?;
            *oidc.client_secret.write() = Some(Secret::from(&*String::from_utf8_lossy(&bytes)));
        }
        Ok(())
    }

    fn reload_admin_tokens(&self) -> Result<(), ConfigError> {
        const KEY: &str = "auth.admin_token_file";
        if self.config.admin_token_file.is_empty() {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&read_secret(&self.env, KEY, &self.config.admin_token_file)?)
            .into_owned();
        let tokens = Vec::from_iter(Secret::in_file(&text));
        if tokens.iter().map(Secret::expose).any(|line| {
            line.len() < ADMIN_TOKEN_BYTES_MIN || !line.bytes().all(|byte| byte.is_ascii_graphic())
        }) {
            let reason = format!(
                "each line must be a token of at least {ADMIN_TOKEN_BYTES_MIN} characters, such as the output of `openssl rand -hex 32`"
            );
            return Err(ConfigError::Invalid { key: KEY.into(), reason });
        }
        *self.admin_tokens.write() = tokens.iter().map(Secret::hash).collect();
        Ok(())
    }

    /// Same as [`Authenticator::verify`], but waits briefly if the credential cannot be verified yet.
    async fn authenticate(&self, view: &ClusterView, secret: Option<&Secret>) -> Result<Principal, Denial> {
        match (self.verify(view, secret), &self.oidc) {
            (Err(Denial::Token(TokenError::TooNew)), _) => {
                let mut changes = view.changes();
                let is_pending =
                    || matches!(self.verify(view, secret), Err(Denial::Token(TokenError::TooNew)));
                _ = timeout(PENDING_TIMEOUT, async {
                    while is_pending() && changes.changed().await.is_ok() {}
                })
                .await;
            }
            (Err(Denial::UnknownKey), Some(oidc)) => {
                if timeout(PENDING_TIMEOUT, oidc.refresh()).await != Ok(true) {
                    return Err(Denial::KeysUnavailable);
                }
            }
            (verdict, _) => return verdict,
        }
        self.verify(view, secret)
    }

    fn verify(&self, view: &ClusterView, secret: Option<&Secret>) -> Result<Principal, Denial> {
        if !self.is_enabled {
            return Ok(Principal::of_all_tenants("anonymous", &[Scope::Admin]));
        }
        let Some(secret) = secret else {
            return Ok(Principal::of_all_tenants("anonymous", &self.config.anonymous_scopes));
        };
        if self.admin_tokens.read().contains(&secret.hash()) {
            return Ok(Principal::of_all_tenants("admin token", &[Scope::Admin]));
        }
        if let Some(oidc) = self.oidc.as_ref().filter(|_| secret.expose().contains('.')) {
            return oidc.verify(secret);
        }
        let state = view.state();
        let now_unix_seconds = self.env.clock.now_unix_nanos() / 1_000_000_000;
        let token = state.policies.tokens.verify(state.cluster.map(|id| id.0), secret, now_unix_seconds);
        token.map(|(id, grant)| Principal::of_token(id, grant)).map_err(Denial::Token)
    }
}
