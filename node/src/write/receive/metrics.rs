//! Counters of the receivers, by signal and protocol.

use oteld_columnar::model::Signal;
use prometheus_client::metrics::counter::Counter;

use crate::quota::{Discard, DiscardReason};

/// The protocol and encoding of an export request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Grpc,
    HttpProtobuf,
    HttpJson,
    /// Prometheus remote write, which has metrics only.
    RemoteWrite,
    /// Loki push, which has logs only.
    LokiProtobuf,
    LokiJson,
}

impl Protocol {
    pub const ALL: [Protocol; 6] = [
        Protocol::Grpc,
        Protocol::HttpProtobuf,
        Protocol::HttpJson,
        Protocol::RemoteWrite,
        Protocol::LokiProtobuf,
        Protocol::LokiJson,
    ];

    /// The value of the `protocol` label, spelled as in `OTEL_EXPORTER_OTLP_PROTOCOL`.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Grpc => "grpc",
            Protocol::HttpProtobuf => "http/protobuf",
            Protocol::HttpJson => "http/json",
            Protocol::RemoteWrite => "prometheus/remote_write",
            Protocol::LokiProtobuf => "loki/protobuf",
            Protocol::LokiJson => "loki/json",
        }
    }

    pub(super) fn is_loki(self) -> bool {
        matches!(self, Protocol::LokiProtobuf | Protocol::LokiJson)
    }
}

/// Counters of one signal and protocol.
#[derive(Debug, Default)]
pub(super) struct Counters {
    requests: Counter,
    bytes_received: Counter,
    bytes_decoded: Counter,
    refused: Counter,
    invalid: Counter,
    replication_failures: Counter,
    items_accepted: Counter,
    items_rejected: Counter,
}

impl Counters {
    pub(super) fn requested(&self) {
        self.requests.inc();
    }

    pub(super) fn received(&self, bytes: usize) {
        self.bytes_received.inc_by(bytes as u64);
    }

    pub(super) fn decoded(&self, bytes: usize) {
        self.bytes_decoded.inc_by(bytes as u64);
    }

    pub(super) fn acknowledged(&self, items: u64) {
        self.items_accepted.inc_by(items);
    }

    /// Adds a discard to the node's total for its group of reasons.
    pub(super) fn discarded(&self, discard: &Discard) {
        use DiscardReason::*;
        match discard.reason {
            Malformed | UnsupportedFormat | Incomplete | Conflict => self.invalid.inc(),
            TooLarge | Overloaded | RateLimit => self.refused.inc(),
            Unavailable => self.replication_failures.inc(),
            InvalidItem | OutOfRange | Expired | Deleted | SeriesLimit | ResourceLimit => {
                self.items_rejected.inc_by(discard.items)
            }
            Duplicate => return,
        };
    }
}

/// Counters since the start of the process.
#[derive(Debug, Default)]
pub struct ReceiveMetrics {
    counters: [[Counters; Protocol::ALL.len()]; Signal::ALL.len()],
    /// Acknowledged entries of Loki push that had no valid timestamp.
    pub undated_entries: Counter,
}

/// The counters of one signal and protocol at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiveCount {
    pub signal: Signal,
    pub protocol: Protocol,
    /// Requests received, regardless of outcome.
    pub requests: u64,
    /// Bytes of complete request bodies, before decompression.
    pub bytes_received: u64,
    /// Bytes of valid bodies, uncompressed.
    pub bytes_decoded: u64,
    /// Requests rejected for exceeding the size limit, the memory budget or a rate limit.
    pub refused: u64,
    /// Requests rejected as invalid, incomplete or conflicting.
    pub invalid: u64,
    /// Requests that failed to replicate.
    pub replication_failures: u64,
    /// Points, log records or spans of acknowledged requests.
    pub items_accepted: u64,
    /// Items rejected from otherwise successful requests (partial success).
    pub items_rejected: u64,
}

impl ReceiveMetrics {
    pub(super) fn of(&self, signal: Signal, protocol: Protocol) -> &Counters {
        &self.counters[signal as usize - 1][protocol as usize]
    }

    /// All counters, ordered by signal and protocol.
    pub fn snapshot(&self) -> Vec<ReceiveCount> {
        let pairs =
            Signal::ALL.into_iter().flat_map(|signal| Protocol::ALL.map(|protocol| (signal, protocol)));
        pairs
            .filter(|(signal, protocol)| *protocol != Protocol::RemoteWrite || *signal == Signal::Metrics)
            .filter(|(signal, protocol)| !protocol.is_loki() || *signal == Signal::Logs)
            .map(|(signal, protocol)| {
                let counters = self.of(signal, protocol);
                ReceiveCount {
                    signal,
                    protocol,
                    requests: counters.requests.get(),
                    bytes_received: counters.bytes_received.get(),
                    bytes_decoded: counters.bytes_decoded.get(),
                    refused: counters.refused.get(),
                    invalid: counters.invalid.get(),
                    replication_failures: counters.replication_failures.get(),
                    items_accepted: counters.items_accepted.get(),
                    items_rejected: counters.items_rejected.get(),
                }
            })
            .collect()
    }
}
