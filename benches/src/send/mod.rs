//! Sends encoded requests over OTLP/gRPC or OTLP/HTTP and reports their outcomes.

mod grpc;
mod http;
pub mod scrapes;

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use clap::ValueEnum;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceResponse;
use prost::Message;

use crate::signal::Signal;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    Grpc,
    Http,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Compression {
    None,
    Gzip,
    Zstd,
}

/// The server under load, and the protocol options for sending to it.
#[derive(Clone, Debug)]
pub struct Target {
    pub signal: Signal,
    pub protocol: Protocol,
    /// Server URL, as `http://host:port`.
    pub endpoint: String,
    pub compression: Compression,
    pub tenant: Option<String>,
    pub timeout: Duration,
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was acknowledged. `rejected` is the number of items rejected in `partial_success`.
    Accepted { rejected: u64 },
    /// The request failed. `status` is the gRPC or HTTP status, or describes the transport error.
    Failed { status: String },
}

impl Outcome {
    fn failed(status: impl Into<String>) -> Outcome {
        Outcome::Failed { status: status.into() }
    }

    /// Reads `partial_success` of a response. The three signals' responses have the same wire form.
    fn accepted(response: &[u8]) -> Outcome {
        match ExportMetricsServiceResponse::decode(response) {
            Ok(response) => {
                let rejected = response.partial_success.map_or(0, |partial| partial.rejected_data_points);
                Outcome::Accepted { rejected: u64::try_from(rejected).unwrap_or(0) }
            }
            Err(_) => Outcome::failed("undecodable response"),
        }
    }
}

/// An OTLP client with a single connection, which clones share.
#[derive(Clone)]
pub enum Sender {
    Grpc(grpc::GrpcSender),
    Http(http::HttpSender),
}

impl Sender {
    /// Creates a sender, which connects on first use.
    ///
    /// # Errors
    /// If the endpoint or tenant is invalid.
    pub fn new(target: &Target) -> Result<Sender> {
        Ok(match target.protocol {
            Protocol::Grpc => Sender::Grpc(grpc::GrpcSender::new(target)?),
            Protocol::Http => Sender::Http(http::HttpSender::new(target)?),
        })
    }

    pub async fn send(&mut self, body: Bytes) -> Outcome {
        match self {
            Sender::Grpc(sender) => sender.send(body).await,
            Sender::Http(sender) => sender.send(body).await,
        }
    }
}
