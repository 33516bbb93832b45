//! The configuration of TLS, authentication and the audit log. See `docs/security.md`.

use std::net::SocketAddr;

use oteld_types::policy::Scope;
use reqwest::Url;
use rustls::pki_types::DnsName;
use serde::{Deserialize, Serialize};

use super::validate::is_host_name;
use super::{Config, ConfigError, Role};

/// The entry of `listen.hosts` that stands for every name.
pub const ANY_HOST: &str = "*";

/// A listener that other machines may be able to reach.
pub struct ExposedListener<'a> {
    pub key: &'static str,
    pub address: &'a str,
}

/// PEM files, which are reloaded when they change. TLS is enabled if `cert_file` is set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsConfig {
    /// The node's certificate chain, for server and client authentication.
    pub cert_file: String,
    pub key_file: String,
    /// The certificate authorities that issue node certificates.
    pub ca_file: String,
    /// The DNS name that marks a certificate as a node's. Other certificates of the same authority cannot join the cluster.
    pub node_name: String,
    /// Use of TLS between nodes.
    pub node_mode: TlsMode,
    /// Use of TLS on the other listeners.
    pub client_mode: TlsMode,
    /// The certificate chain for clients, if it differs from `cert_file`.
    pub public_cert_file: String,
    pub public_key_file: String,
    /// If set, clients must present a certificate from one of these authorities.
    pub client_ca_file: String,
}

/// A step of the migration to TLS. Nodes at adjacent steps can communicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TlsMode {
    /// Accept TLS and plaintext; connect in plaintext.
    Allow,
    /// Accept TLS and plaintext; connect with TLS.
    Prefer,
    Require,
}

/// Authentication is enabled if `admin_token_file` or `oidc.issuer` is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuthConfig {
    /// A file with one admin token per line, which is reloaded when it changes.
    pub admin_token_file: String,
    /// The scopes of requests without credentials, for every tenant.
    pub anonymous_scopes: Vec<Scope>,
}

/// Verification of JWTs from an OpenID Connect provider.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OidcConfig {
    /// The required `iss` claim.
    pub issuer: String,
    /// The required `aud` claim.
    pub audience: String,
    /// The location of the signing keys. If empty, it is discovered from the issuer.
    pub jwks_url: String,
    /// The certificate authorities of the provider. If empty, the system's are used.
    pub ca_file: String,
    /// The claim with a tenant or a list of tenants.
    pub tenant_claim: String,
    /// The claim with scopes such as `oteld:read`.
    pub scope_claim: String,
    /// The claim with a selector or a list of selectors. If it is set, a JWT needs it in order to read.
    pub selector_claim: String,
    /// The scopes of a JWT that names none.
    pub default_scopes: Vec<Scope>,
    /// The client with which users sign in to the console. Its ID tokens are accepted too.
    pub client_id: String,
    /// A file with the secret of that client, unless it is a public one.
    pub client_secret_file: String,
    /// The scopes that a sign-in requests from the provider.
    pub scopes: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditConfig {
    /// A file to which audit records are appended as JSON lines, in addition to the node's log.
    pub file: String,
    /// Whether each request with the scope `read` is recorded too.
    pub reads: bool,
}

impl Default for TlsConfig {
    fn default() -> Self {
        TlsConfig {
            cert_file: String::new(),
            key_file: String::new(),
            ca_file: String::new(),
            node_name: oteld_api::NODE_CERTIFICATE_NAME.into(),
            node_mode: TlsMode::Require,
            client_mode: TlsMode::Require,
            public_cert_file: String::new(),
            public_key_file: String::new(),
            client_ca_file: String::new(),
        }
    }
}

impl Default for OidcConfig {
    fn default() -> Self {
        OidcConfig {
            issuer: String::new(),
            audience: String::new(),
            jwks_url: String::new(),
            ca_file: String::new(),
            tenant_claim: "tenant".into(),
            scope_claim: "scope".into(),
            selector_claim: String::new(),
            default_scopes: Vec::new(),
            client_id: String::new(),
            client_secret_file: String::new(),
            scopes: vec!["openid".into(), "profile".into()],
        }
    }
}

impl OidcConfig {
    /// Returns whether the node reads the provider's discovery document.
    pub fn needs_discovery(&self) -> bool {
        self.jwks_url.is_empty() || !self.client_id.is_empty()
    }
}

impl TlsConfig {
    pub fn is_enabled(&self) -> bool {
        !self.cert_file.is_empty()
    }

    /// Returns whether the client listeners refuse plaintext.
    pub fn is_required_of_clients(&self) -> bool {
        self.is_enabled() && self.client_mode == TlsMode::Require
    }

    pub fn requires_client_certificates(&self) -> bool {
        self.is_required_of_clients() && !self.client_ca_file.is_empty()
    }
}

impl Config {
    /// Returns whether the client listeners check credentials.
    pub fn authenticates(&self) -> bool {
        !self.auth.admin_token_file.is_empty() || !self.oidc.issuer.is_empty()
    }

    /// Returns the client listeners beyond loopback, unless they require client certificates.
    pub fn exposed_client_listeners(&self) -> Vec<ExposedListener<'_>> {
        let listen = &self.listen;
        let mut listeners = Vec::new();
        if self.has(Role::Front) {
            listeners.push(ExposedListener { key: "listen.otlp_grpc", address: &listen.otlp_grpc });
            listeners.push(ExposedListener { key: "listen.otlp_http", address: &listen.otlp_http });
        }
        listeners.push(ExposedListener { key: "listen.query", address: &listen.query });
        listeners.push(ExposedListener { key: "listen.admin", address: &listen.admin });
        listeners.retain(|of| is_beyond_loopback(of.address) && !self.tls.requires_client_certificates());
        listeners
    }

    /// Returns whether `listen.node` is beyond loopback and accepts plaintext. Tokens do not protect it.
    pub fn exposes_node_listener(&self) -> bool {
        is_beyond_loopback(&self.listen.node)
            && !(self.tls.is_enabled() && self.tls.node_mode == TlsMode::Require)
    }

    /// Rejects a listener that would admit anyone on the network, unless the node is declared open.
    pub(super) fn check_exposure(&self) -> Result<(), ConfigError> {
        if let Some(host) = self.listen.hosts.iter().find(|host| !is_host_name(host) && *host != ANY_HOST) {
            let reason = format!("`{host}` is neither `*` nor a DNS name without a scheme and a port");
            return Err(ConfigError::Invalid { key: "listen.hosts".into(), reason });
        }
        if self.listen.open {
            return Ok(());
        }
        if !self.authenticates()
            && let Some(ExposedListener { key, address }) = self.exposed_client_listeners().into_iter().next()
        {
            let remedy = "set `auth.admin_token_file`";
            return Err(ConfigError::Unprotected { key, address: address.to_owned(), remedy });
        }
        if self.exposes_node_listener() {
            let remedy = "require TLS between nodes";
            return Err(ConfigError::Unprotected {
                key: "listen.node",
                address: self.listen.node.clone(),
                remedy,
            });
        }
        Ok(())
    }

    /// Rejects incomplete settings, which would silently leave the node unprotected.
    pub(super) fn check_security(&self) -> Result<(), ConfigError> {
        let invalid =
            |key: &str, reason: &str| Err(ConfigError::Invalid { key: key.into(), reason: reason.into() });
        let Config { tls, auth, oidc, .. } = self;
        let has_tls = *tls != TlsConfig::default();
        let has_oidc = *oidc != OidcConfig::default();
        for (key, value, is_needed, cause) in [
            ("tls.cert_file", &tls.cert_file, has_tls, "another `tls` key"),
            ("tls.key_file", &tls.key_file, has_tls, "another `tls` key"),
            ("tls.ca_file", &tls.ca_file, has_tls, "another `tls` key"),
            ("tls.public_cert_file", &tls.public_cert_file, !tls.public_key_file.is_empty(), "its key"),
            (
                "tls.public_key_file",
                &tls.public_key_file,
                !tls.public_cert_file.is_empty(),
                "its certificate",
            ),
            ("oidc.issuer", &oidc.issuer, has_oidc, "another `oidc` key"),
            ("oidc.client_id", &oidc.client_id, !oidc.client_secret_file.is_empty(), "its secret"),
            ("oidc.audience", &oidc.audience, has_oidc && oidc.client_id.is_empty(), "another `oidc` key"),
        ] {
            if is_needed && value.is_empty() {
                return invalid(key, &format!("is required, because {cause} is set"));
            }
        }
        if DnsName::try_from(&*tls.node_name).is_err() {
            return invalid("tls.node_name", "must be a DNS name");
        }
        if !auth.anonymous_scopes.is_empty() && !self.authenticates() {
            return invalid(
                "auth.anonymous_scopes",
                "has no effect without `auth.admin_token_file` or `oidc.issuer`",
            );
        }
        if self.authenticates() && !self.telemetry.endpoint.is_empty() && self.telemetry.tenant.is_empty() {
            return invalid(
                "telemetry.tenant",
                "is required with authentication, because the node's log quotes the queries of all tenants; name a \
                 tenant that only operators read",
            );
        }
        for (key, scopes) in
            [("auth.anonymous_scopes", &auth.anonymous_scopes), ("oidc.default_scopes", &oidc.default_scopes)]
        {
            if scopes.contains(&Scope::Admin) {
                return invalid(key, "cannot include `admin`");
            }
        }
        if !oidc.scopes.iter().any(|scope| scope == "openid") {
            return invalid("oidc.scopes", "must include `openid`");
        }
        for (key, url, is_fetched) in [
            ("oidc.issuer", &oidc.issuer, has_oidc && oidc.needs_discovery()),
            ("oidc.jwks_url", &oidc.jwks_url, !oidc.jwks_url.is_empty()),
        ] {
            if is_fetched && !is_secure_url(url) {
                return invalid(
                    key,
                    "must be an https:// URL, or an http:// URL on loopback, without credentials",
                );
            }
        }
        Ok(())
    }
}

/// A name other than `localhost` can resolve to any address. An empty address disables its listener.
fn is_beyond_loopback(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => !address.ip().to_canonical().is_loopback(),
        Err(_) => !address.is_empty() && !address.starts_with("localhost:"),
    }
}

/// Returns whether signing keys from `url` cannot be replaced in transit, and the URL is safe to log.
pub fn is_secure_url(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| {
        let is_local = matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
        (url.scheme() == "https" || url.scheme() == "http" && is_local) && !url.authority().contains('@')
    })
}

#[cfg(test)]
mod tests {
    use oteld_env::RealDisk;

    use super::*;

    fn load(flags: &str) -> Result<Config, ConfigError> {
        let flags = flags.split(' ').filter_map(|flag| flag.split_once('='));
        super::super::load(&RealDisk::new(), None, [], flags.map(|(key, value)| (key.into(), value.into())))
    }

    #[test]
    fn listener_beyond_loopback_needs_protection_or_a_declaration() {
        const TLS: &str = "tls.cert_file=a tls.key_file=b tls.ca_file=c";
        const TOKENS: &str = "auth.admin_token_file=a";
        for (key, address, more, is_accepted) in [
            ("query", "127.0.0.2:1", "", true),
            ("query", "[::1]:1", "", true),
            ("query", "localhost:1", "", true),
            ("query", "0.0.0.0:1", "", false),
            ("admin", "[::]:1", "", false),
            ("otlp_grpc", "10.0.0.1:1", "", false),
            ("otlp_http", "localhost.example:1", "", false),
            ("otlp_http", "0.0.0.0:1", "node.roles=storage,meta", true),
            ("query", "0.0.0.0:1", "listen.open=true", true),
            ("query", "0.0.0.0:1", TOKENS, true),
            ("query", "0.0.0.0:1", TLS, false),
            ("query", "0.0.0.0:1", &format!("{TLS} tls.client_ca_file=d"), true),
            ("query", "0.0.0.0:1", &format!("{TLS} tls.client_ca_file=d tls.client_mode=allow"), false),
            ("node", "0.0.0.0:1", TOKENS, false),
            ("node", "0.0.0.0:1", TLS, true),
            ("node", "0.0.0.0:1", &format!("{TLS} tls.node_mode=prefer"), false),
        ] {
            match load(&format!("listen.{key}={address} {more}")) {
                Ok(_) => assert!(is_accepted, "{key} {address} {more}"),
                Err(error) => {
                    assert!(!is_accepted, "{error}");
                    assert!(error.to_string().starts_with(&format!("`listen.{key}`: anyone")), "{error}");
                }
            }
        }
    }

    #[test]
    fn incomplete_security_settings_are_rejected() {
        for (flags, key) in [
            ("listen.hosts=oteld.example:8081", "listen.hosts"),
            ("auth.admin_token_file=a telemetry.endpoint=localhost:4317", "telemetry.tenant"),
            ("tls.client_ca_file=ca", "tls.cert_file"),
            ("tls.cert_file=a tls.key_file=b", "tls.ca_file"),
            ("auth.anonymous_scopes=write", "auth.anonymous_scopes"),
            ("auth.admin_token_file=a auth.anonymous_scopes=admin", "auth.anonymous_scopes"),
            ("oidc.issuer=https://id.example", "oidc.audience"),
            ("oidc.issuer=https://id.example oidc.client_secret_file=a", "oidc.client_id"),
            ("oidc.issuer=https://id.example oidc.client_id=a oidc.scopes=email", "oidc.scopes"),
            ("oidc.issuer=http://id.example oidc.audience=a", "oidc.issuer"),
        ] {
            let error = load(flags).unwrap_err().to_string();
            assert!(error.starts_with(&format!("`{key}`")), "{error}");
        }
    }
}
