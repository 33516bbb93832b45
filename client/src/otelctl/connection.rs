//! The options for the endpoint and the credentials.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Args;
use oteld_client::{Client, ClientError, Credentials};
use reqwest::{Certificate, Identity};

/// The names of files in the directory `--secrets`.
pub(crate) const CA_CERTIFICATE: &str = "ca.crt";
pub(crate) const ADMIN_TOKEN: &str = "admin.token";

#[derive(Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Connection {
    /// Connect to this node's query or admin port: a URL, or `HOST:PORT`, which uses TLS if certificates are given.
    #[arg(
        long,
        global = true,
        env = "OTELCTL_ENDPOINT",
        hide_env_values = true,
        default_value = "127.0.0.1:8081"
    )]
    pub(crate) endpoint: String,
    /// Use the certificate authority and the admin token in this directory, which `otelctl cert init` creates.
    #[arg(long, global = true, env = "OTELCTL_SECRETS", value_name = "DIR")]
    pub(crate) secrets: Option<PathBuf>,
    /// Authenticate with this token or JWT. Prefer the variable: other users can see arguments.
    #[arg(long, global = true, env = "OTELCTL_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Authenticate with the first token in this file.
    #[arg(long, global = true, env = "OTELCTL_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Trust the certificate authorities in this PEM file instead of the system's.
    #[arg(long, global = true, env = "OTELCTL_CA_FILE", value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Present this client certificate.
    #[arg(long, global = true, env = "OTELCTL_CERT_FILE", value_name = "FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// Use this private key of the client certificate.
    #[arg(long, global = true, env = "OTELCTL_KEY_FILE", value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
}

impl Connection {
    /// Creates a client. Pass no `timeout` for long transfers.
    pub(crate) fn client(&self, timeout: Option<Duration>) -> Result<Client, ClientError> {
        let credentials = self.credentials().map_err(|error| ClientError::Invalid(format!("{error:#}")))?;
        Client::with_credentials(&self.endpoint, credentials, timeout)
    }

    pub(crate) fn credentials(&self) -> anyhow::Result<Credentials> {
        let in_secrets = |name| self.secrets.as_ref().map(|dir| dir.join(name));
        let mut credentials =
            Credentials { token: self.token.as_deref().map(Into::into), ..Credentials::default() };
        if let Some(path) = self.ca_file.clone().or(in_secrets(CA_CERTIFICATE)) {
            credentials.authorities = read_authorities(&path)?;
        }
        if let Some(path) =
            self.token_file.clone().or(in_secrets(ADMIN_TOKEN).filter(|_| self.token.is_none()))
        {
            // The path could be the token itself.
            let text = std::fs::read_to_string(path)
                .map_err(|error| anyhow!("cannot read the token file: {error}"))?;
            credentials.token =
                Some(oteld_types::policy::Secret::in_file(&text).next().context("the token file is empty")?);
        }
        if let Some((certificate, key)) = self.cert_file.as_ref().zip(self.key_file.as_ref()) {
            let identity = read_identity(certificate, key)?;
            credentials.identity =
                Some(identity.context("--cert-file and --key-file must be a PEM certificate and key")?);
        }
        Ok(credentials)
    }
}

pub(crate) fn read_authorities(path: &Path) -> anyhow::Result<Vec<Certificate>> {
    let authorities = Certificate::from_pem_bundle(read(path)?.as_bytes()).ok().filter(|all| !all.is_empty());
    authorities.with_context(|| format!("{} is not a PEM certificate", path.display()))
}

/// Returns `None` if the files are not a PEM certificate and its key.
pub(crate) fn read_identity(certificate: &Path, key: &Path) -> anyhow::Result<Option<Identity>> {
    Ok(Identity::from_pem(format!("{}\n{}", read(certificate)?, read(key)?).as_bytes()).ok())
}

pub(crate) fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).map_err(|error| anyhow!("cannot read {}: {error}", path.display()))
}
