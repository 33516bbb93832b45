//! Creates clients: endpoint, timeouts, TLS and token.

use std::time::Duration;

use oteld_types::policy::Secret;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Certificate, Identity, Url};

use super::{Client, ClientError, root_cause};

/// Before it responds, a node may need minutes to flush for a snapshot or to download an object.
const TRANSFER_READ_TIMEOUT: Duration = Duration::from_secs(330);
/// A read timeout includes the time to send the request, whose body may come from a bucket over a slow link.
const UPLOAD_READ_TIMEOUT: Duration = Duration::from_hours(2);
const TRANSFER_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// How a client and a node authenticate each other.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// A token or JWT.
    pub token: Option<Secret>,
    /// The trusted certificate authorities. If empty, the system's are used.
    pub authorities: Vec<Certificate>,
    /// A client certificate with its key.
    pub identity: Option<Identity>,
}

impl Client {
    /// Creates a client without credentials for `endpoint` (`http://host:port` or `host:port`). Does not connect.
    pub fn new(endpoint: &str, timeout: Duration) -> Result<Client, ClientError> {
        Client::with_credentials(endpoint, Credentials::default(), Some(timeout))
    }

    /// Creates a client. An endpoint without a scheme uses TLS if `credentials` has certificates. Without a `timeout`, a
    /// request fails only if it stalls, which suits long transfers.
    pub fn with_credentials(
        endpoint: &str,
        credentials: Credentials,
        timeout: Option<Duration>,
    ) -> Result<Client, ClientError> {
        let prefers_tls = !credentials.authorities.is_empty() || credentials.identity.is_some();
        let url = parse_endpoint(endpoint, prefers_tls)?;
        let builder = reqwest::Client::builder;
        if let Some(timeout) = timeout {
            let http = build(builder().timeout(timeout).connect_timeout(timeout), &url, credentials)?;
            return Ok(Client { uploads: http.clone(), http, endpoint: url, tenant: None });
        }
        let [http, uploads] = [TRANSFER_READ_TIMEOUT, UPLOAD_READ_TIMEOUT].map(|timeout| {
            let builder = builder().read_timeout(timeout).connect_timeout(TRANSFER_CONNECT_TIMEOUT);
            build(builder, &url, credentials.clone())
        });
        Ok(Client { http: http?, uploads: uploads?, endpoint: url, tenant: None })
    }
}

fn build(
    builder: reqwest::ClientBuilder,
    url: &Url,
    Credentials { token, authorities, identity }: Credentials,
) -> Result<reqwest::Client, ClientError> {
    let mut headers = HeaderMap::new();
    if let Some(token) = token {
        let invalid = |_| ClientError::Invalid("the token contains invalid characters".to_owned());
        let mut value = HeaderValue::try_from(format!("Bearer {}", token.expose())).map_err(invalid)?;
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
    // Parallel transfers get a connection each.
    let mut http = builder.no_proxy().http1_only().default_headers(headers);
    // Load system certificates only if they are needed: minimal containers have none.
    if url.scheme() == "http" || !authorities.is_empty() {
        http = http.tls_certs_only(authorities);
    }
    let http = identity.into_iter().fold(http, reqwest::ClientBuilder::identity).build();
    http.map_err(|error| ClientError::Invalid(format!("cannot set up TLS: {}", root_cause(&error))))
}

fn parse_endpoint(endpoint: &str, prefers_tls: bool) -> Result<Url, ClientError> {
    // Errors quote the URL.
    if endpoint.contains('@') {
        return Err(ClientError::Invalid(
            "the endpoint must not contain credentials; set OTELCTL_TOKEN instead".to_owned(),
        ));
    }
    let invalid = |reason: String| ClientError::Endpoint {
        endpoint: endpoint.to_owned(),
        reason: format!("{reason}; expected http://host:port or https://host:port"),
    };
    let scheme = if endpoint.contains("://") {
        ""
    } else if prefers_tls {
        "https://"
    } else {
        "http://"
    };
    let url = Url::parse(&format!("{scheme}{endpoint}")).map_err(|error| invalid(error.to_string()))?;
    match url.scheme() {
        "http" | "https" => Ok(url),
        other => Err(invalid(format!("the scheme {other}:// is not supported"))),
    }
}
