//! The connection and the credentials of the exporters.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use opentelemetry_otlp::WithTonicConfig;
use oteld_env::{Conn, Env};
use oteld_types::policy::Secret;
use rustls::pki_types::ServerName;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::interceptor::{InterceptedService, Interceptor};
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Status};

use crate::config::{Config, TelemetryConfig};
use crate::tls::{exporter_config, read_secret};

/// The default of OTLP exporters.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the certificates for each connection and the token for each export, so that both can be replaced.
#[derive(Clone)]
pub(crate) struct Transport {
    env: Env,
    config: Arc<Config>,
    channel: Channel,
}

impl Transport {
    pub(crate) fn new(env: &Env, config: &Config) -> Result<Self, tonic::transport::Error> {
        let env = env.clone();
        let config = Arc::new(config.clone());
        let scheme = if uses_tls(&config) { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{}", config.telemetry.address()))?;
        let target = (env.clone(), config.clone());
        let connector = tower::service_fn(move |uri| connect(target.0.clone(), target.1.clone(), uri));
        let channel =
            endpoint.timeout(TIMEOUT).connect_timeout(TIMEOUT).connect_with_connector_lazy(connector);
        Ok(Transport { env, config, channel })
    }

    /// Makes an exporter use this transport.
    pub(super) fn apply<B: WithTonicConfig>(&self, exporter: B) -> B {
        exporter.with_channel(self.channel.clone()).with_interceptor(self.clone())
    }

    /// Returns the connection for a gRPC client.
    pub(crate) fn service(&self) -> InterceptedService<Channel, Self> {
        InterceptedService::new(self.channel.clone(), self.clone())
    }
}

impl Interceptor for Transport {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let TelemetryConfig { token_file, tenant, .. } = &self.config.telemetry;
        let metadata = request.metadata_mut();
        if !token_file.is_empty() {
            metadata.insert("authorization", bearer(&self.env, token_file)?);
        }
        if !tenant.is_empty() {
            let invalid = |_| Status::invalid_argument("`telemetry.tenant` is not a tenant name");
            metadata.insert(crate::tenancy::TENANT_HEADER, tenant.parse().map_err(invalid)?);
        }
        Ok(request)
    }
}

fn uses_tls(config: &Config) -> bool {
    config.telemetry.endpoint.starts_with("https://")
}

async fn connect(env: Env, config: Arc<Config>, uri: Uri) -> io::Result<TokioIo<Conn>> {
    let mut conn = env.net.connect(config.telemetry.address()).await?;
    if uses_tls(&config) {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let tls = env.tasks.clone().blocking(move || exporter_config(&env, &config.tls)).await;
        conn = conn
            .connect_tls(
                tls.map_err(io::Error::other)?,
                ServerName::try_from(host).map_err(io::Error::other)?,
            )
            .await?;
    }
    Ok(TokioIo::new(conn))
}

fn bearer(env: &Env, path: &str) -> Result<AsciiMetadataValue, Status> {
    let text = read_secret(env, "telemetry.token_file", path)
        .map_err(|error| Status::unauthenticated(error.to_string()))?;
    let token = Secret::in_file(&String::from_utf8_lossy(&text)).next();
    let header = token.and_then(|token| format!("Bearer {}", token.expose()).parse().ok());
    let mut value: AsciiMetadataValue =
        header.ok_or_else(|| Status::unauthenticated("`telemetry.token_file` does not contain a token"))?;
    value.set_sensitive(true);
    Ok(value)
}
