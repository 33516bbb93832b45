//! Ingestion tests for OTLP and Prometheus remote write: compares the decoder with prost, and exercises the
//! receivers over loopback sockets.

mod decode;
mod excess;
mod grpc;
mod http;
mod json;
mod limits;
mod loki;
mod remote_write;
mod sdk;
mod unknown;

mod generate;
mod malformed;
mod oracle;
mod server;
