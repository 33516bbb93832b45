//! Certificates from `otelctl cert`, and clients that use them and tokens.

use std::process::Command;

use reqwest::header::AUTHORIZATION;
use reqwest::{Certificate, ClientBuilder, Identity};
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{PATIENCE, otelctl, until};
use crate::send::{Front, post};

/// A directory that `otelctl cert init` has filled.
pub(crate) struct Secrets(TempDir);

impl Secrets {
    pub(crate) fn new() -> Self {
        let secrets = Secrets(TempDir::new().unwrap());
        assert!(secrets.cert("init"));
        secrets
    }

    /// Runs `otelctl cert`, and returns whether it succeeded.
    pub(crate) fn cert(&self, line: &str) -> bool {
        let mut command = Command::new(otelctl());
        command
            .arg("cert")
            .args(line.split(' '))
            .arg("--secrets")
            .arg(self.0.path())
            .output()
            .unwrap()
            .status
            .success()
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    pub(crate) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    /// Returns the `tls` section of a configuration, with the keys in `more`.
    pub(crate) fn tls_section(&self, more: &str) -> String {
        let dir = self.path("localhost");
        format!("tls: {{ cert_file: {dir}/tls.crt, key_file: {dir}/tls.key, ca_file: {dir}/ca.crt, {more} }}")
    }

    /// Returns a client that trusts only this authority, and opens a connection per request.
    pub(crate) fn client(&self) -> ClientBuilder {
        let authority = Certificate::from_pem(self.read("ca.crt").as_bytes()).unwrap();
        reqwest::Client::builder()
            .no_proxy()
            .timeout(PATIENCE)
            .pool_max_idle_per_host(0)
            .tls_certs_only([authority])
    }

    pub(crate) fn identity(&self, name: &str) -> Identity {
        Identity::from_pem(
            ["crt", "key"].map(|suffix| self.read(&format!("{name}/tls.{suffix}"))).concat().as_bytes(),
        )
        .unwrap()
    }

    /// Returns a client of `front` that uses TLS and `token`.
    pub(crate) fn connect(&self, front: &Front, token: &str) -> Front {
        let headers =
            [(AUTHORIZATION, format!("Bearer {}", token.trim()).parse().unwrap())].into_iter().collect();
        let [query, otlp_grpc, otlp_http] =
            [&front.query, &front.otlp_grpc, &front.otlp_http].map(|url| url.replace("http:", "https:"));
        Front {
            http: self.client().http1_only().default_headers(headers).build().unwrap(),
            query,
            otlp_grpc,
            otlp_http,
        }
    }
}

/// Sends a token creation request, and returns the token.
pub(crate) async fn create_token(request: reqwest::RequestBuilder) -> String {
    until("the token is created", async || {
        let response: Value = post(request.try_clone().unwrap()).await.json().await.unwrap();
        response["token"].as_str().map(str::to_owned).ok_or(response.to_string().into())
    })
    .await
}

/// Repeats a request until its status and body, or its error, contain `expected`.
pub(crate) async fn responds(request: reqwest::RequestBuilder, expected: &str) {
    until(&format!("the response has `{expected}`"), async || {
        let found = match request.try_clone().unwrap().send().await {
            Ok(response) => format!("{} {}", response.status(), response.text().await.unwrap_or_default()),
            Err(error) => format!("{error:?}"),
        };
        if found.contains(expected) { Ok(()) } else { Err(found.into()) }
    })
    .await;
}
