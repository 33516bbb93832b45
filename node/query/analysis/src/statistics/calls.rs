//! Defines the edges of the service graph, and finds them in a trace. Their labels follow Tempo's metrics generator.

use super::super::peers::PeerKind;
use super::super::trace::{KIND_CONSUMER, KIND_PRODUCER, KIND_SERVER, TimedSpan, Trace};
use super::{Key, Measure, awaits, queue_reach, reach};

/// The client of a call that a server span without a parent received.
pub const EXTERNAL_CLIENT: &str = "user";

/// The values of the label `virtual_node`, which names the end of an edge that sends no spans.
pub(super) const VIRTUAL_CLIENT: &str = "client";
pub(super) const VIRTUAL_SERVER: &str = "server";
/// The value of the label `connection_type` for [`EXTERNAL_CLIENT`] and for outside hosts.
pub(super) const VIRTUAL_CONNECTION: &str = "virtual_node";
const MESSAGING_CONNECTION: &str = "messaging_system";

/// The kind of an edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Connection {
    /// From one service to another.
    Request,
    /// From the producer of a message to its consumer.
    Message,
    FromUser,
    FromBroker,
    ToPeer(PeerKind),
}

impl Connection {
    pub(super) fn key(self, measure: Measure, client: &str, server: &str) -> Key {
        let (connection_type, virtual_node) = match self {
            Connection::Request => ("", ""),
            Connection::Message => (MESSAGING_CONNECTION, ""),
            Connection::FromUser => (VIRTUAL_CONNECTION, VIRTUAL_CLIENT),
            Connection::FromBroker => (MESSAGING_CONNECTION, VIRTUAL_CLIENT),
            Connection::ToPeer(PeerKind::Database) => ("database", VIRTUAL_SERVER),
            Connection::ToPeer(PeerKind::Broker) => (MESSAGING_CONNECTION, VIRTUAL_SERVER),
            Connection::ToPeer(PeerKind::Host) => (VIRTUAL_CONNECTION, VIRTUAL_SERVER),
        };
        Key { measure, labels: [client, server, connection_type, virtual_node].map(str::to_owned).into() }
    }
}

/// An edge by the numbers of operations. The number of a service is that of any of its operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct NumberedEdge {
    pub connection: Connection,
    /// Meaningless for [`Connection::FromUser`].
    pub client: u32,
    pub server: u32,
}

/// One call along an edge.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    /// `None` if the client has no span.
    pub client_nanos: Option<u64>,
    pub server_nanos: u64,
    pub has_failed: bool,
    /// The number of calls that this one represents after sampling.
    pub weight: u32,
}

impl Call {
    fn between(client: Option<&TimedSpan>, server: &TimedSpan) -> Self {
        Call {
            client_nanos: client.map(TimedSpan::duration),
            server_nanos: server.duration(),
            has_failed: server.has_failed() || client.is_some_and(TimedSpan::has_failed),
            // With consistent sampling, both spans are stored whenever the less probable one is.
            weight: client.map_or(server.weight, |client| client.weight.max(server.weight)),
        }
    }

    /// Yields the measures that count this call, each with its duration in nanoseconds.
    pub(super) fn measures(self) -> impl Iterator<Item = (Measure, u64)> {
        let at_client = self.client_nanos.map(|nanos| (Measure::ClientCalls, nanos));
        let failed = self.has_failed.then_some((Measure::FailedCalls, 0));
        [Some((Measure::Calls, self.server_nanos)), at_client, failed].into_iter().flatten()
    }
}

/// Returns the call that a span received from another service, from a user or from a broker.
pub(super) fn incoming(trace: &Trace, index: usize) -> Option<(NumberedEdge, Call)> {
    let span = &trace.spans[index];
    let parent = trace.parents[index].map(|parent| &trace.spans[parent]);
    let (connection, client) = match parent {
        Some(parent) if parent.operation.service_hash == span.operation.service_hash => return None,
        Some(parent) if reaches(parent, span) => {
            let is_message = parent.kind == KIND_PRODUCER || span.kind == KIND_CONSUMER;
            (
                if is_message { Connection::Message } else { Connection::Request },
                parent.operation.service_number,
            )
        }
        None if span.parent_id == [0; 8] && span.kind == KIND_SERVER => (Connection::FromUser, 0),
        // Whether a scan has a parent beyond the reach depends on its range.
        _ if span.kind == KIND_CONSUMER => (Connection::FromBroker, trace.peer(index)?.id.number),
        _ => return None,
    };
    let edge = NumberedEdge { connection, client, server: span.operation.service_number };
    Some((edge, Call::between(parent.filter(|_| connection != Connection::FromBroker), span)))
}

fn reaches(parent: &TimedSpan, child: &TimedSpan) -> bool {
    let is_queued = parent.kind == KIND_PRODUCER && child.kind == KIND_CONSUMER;
    let times = if is_queued { queue_reach(parent.start) } else { reach(parent.start, parent.duration()) };
    times.contains(&child.start)
}

/// Returns the call from a producer that the scan of its consumer's trace lacked.
pub(super) fn lagging(producer: &TimedSpan, consumer: &TimedSpan) -> Option<(NumberedEdge, Call)> {
    let edge = NumberedEdge {
        connection: Connection::Message,
        client: producer.operation.service_number,
        server: consumer.operation.service_number,
    };
    (producer.operation.service_hash != consumer.operation.service_hash && reaches(producer, consumer))
        .then(|| (edge, Call::between(Some(producer), consumer)))
}

/// Returns the call from the parent that a consumer has [awaited](awaits), and the start of that parent.
pub(super) fn awaited(trace: &Trace, index: usize) -> Option<(NumberedEdge, Call, u64)> {
    let span = trace.spans.get(index).filter(|span| span.kind == KIND_CONSUMER)?;
    let parent = &trace.spans[trace.parents[index]?];
    let edge = NumberedEdge {
        connection: Connection::Message,
        client: parent.operation.service_number,
        server: span.operation.service_number,
    };
    (parent.operation.service_hash != span.operation.service_hash
        && awaits(span.start..span.end, parent.start))
    .then(|| (edge, Call::between(Some(parent), span), parent.start))
}

/// Returns the call that a span made to a peer. The span stands for both ends.
pub(super) fn outgoing(trace: &Trace, index: usize) -> Option<(NumberedEdge, Call)> {
    let span = &trace.spans[index];
    let peer = trace.called_peer(index)?;
    let connection = Connection::ToPeer(peer.kind);
    let edge = NumberedEdge { connection, client: span.operation.service_number, server: peer.id.number };
    Some((edge, Call::between(Some(span), span)))
}
