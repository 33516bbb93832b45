//! Sends requests to the server that is migrated, and reads responses of bounded size.

use std::cell::Cell;

use anyhow::{Context, anyhow, bail};
use oteld_client::download::Download;
use oteld_client::{Client, ClientError, Credentials};
use reqwest::{Method, RequestBuilder};
use serde::de::DeserializeOwned;

use super::options::MigrateOptions;
use crate::connection::{read_authorities, read_identity};

/// The limit of anything that is decoded as a whole: a response that is not streamed, a frame, or a line.
pub(super) const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Both start with the words that make the slices shorter.
pub(super) const MESSAGE_TOO_LARGE: &str = "limit exceeded: a message has over 256 MiB";
pub(super) const SERIES_TOO_LARGE: &str = "limit exceeded: the samples of a series take over 64 MiB";

pub(super) struct Source {
    client: Client,
    /// The user and password of basic authentication.
    login: Option<(String, Option<String>)>,
    has_responded: Cell<bool>,
}

impl Source {
    pub(super) fn new(options: &MigrateOptions) -> anyhow::Result<Self> {
        // Errors quote the URL.
        if options.url.contains('@') {
            bail!("the URL must not contain credentials; pass --source-user and set OTELCTL_SOURCE_PASSWORD");
        }
        let access = &options.access;
        let mut credentials =
            Credentials { token: access.source_token.as_deref().map(Into::into), ..Credentials::default() };
        if let Some(path) = &access.source_ca_file {
            credentials.authorities = read_authorities(path)?;
        }
        if let Some((certificate, key)) =
            access.source_cert_file.as_ref().zip(access.source_key_file.as_ref())
        {
            let invalid = "--source-cert-file and --source-key-file must be a PEM certificate and key";
            credentials.identity = Some(read_identity(certificate, key)?.context(invalid)?);
        }
        let client = Client::with_credentials(&options.url, credentials, None)
            .map_err(|error| anyhow!(error.cause()))?;
        Ok(Source {
            client: access.source_tenant.iter().fold(client, Client::with_tenant),
            login: access.source_user.clone().map(|user| (user, access.source_password.clone())),
            has_responded: Cell::new(false),
        })
    }

    pub(super) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.client.request(method, path);
        self.login
            .iter()
            .fold(request, |request, (user, password)| request.basic_auth(user, password.as_ref()))
    }

    /// Sends a request once. The kind of an error decides whether it is retried.
    pub(super) async fn send(&self, request: RequestBuilder) -> Result<Download, ClientError> {
        let is_first = !self.has_responded.replace(true);
        Download::start(request).await.map_err(|error| match error {
            // A wrong URL is reported at once.
            ClientError::NoResponse { url, cause } if is_first => {
                ClientError::Invalid(ClientError::NoResponse { url, cause }.to_string())
            }
            // Loki and Mimir use this status if one of their components or the object store is unavailable.
            ClientError::Refused { url, status: 500, message } => {
                ClientError::NoResponse { url, cause: format!("status 500: {message}") }
            }
            error => error,
        })
    }
}

pub(super) async fn read_body(download: &mut Download) -> Result<Vec<u8>, ClientError> {
    let mut body = Vec::new();
    while let Some(piece) = download.next_piece().await? {
        if body.len() + piece.len() > MESSAGE_BYTES_MAX {
            return Err(download.unexpected(MESSAGE_TOO_LARGE));
        }
        body.extend_from_slice(&piece);
    }
    Ok(body)
}

/// Returns the `data` of a response of Prometheus' or Loki's JSON API. A partial result is an error that is retried.
pub(super) async fn read_data<T: DeserializeOwned>(download: &mut Download) -> Result<T, ClientError> {
    #[derive(serde::Deserialize)]
    struct Envelope<T> {
        data: T,
        warnings: Option<Vec<String>>,
    }
    let body = read_body(download).await?;
    let Envelope { data, warnings } =
        serde_json::from_slice(&body).map_err(|error| download.unexpected(error))?;
    match warnings.into_iter().flatten().find(|warning| warning.to_lowercase().contains("partial")) {
        Some(warning) => Err(download.interrupted(warning)),
        None => Ok(data),
    }
}
