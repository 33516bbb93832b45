//! Names the *peers* of spans: databases, message brokers and outside hosts, which send no spans of their own.
//!
//! The precedence of the attributes follows that of Tempo's service graph for databases.

use std::net::IpAddr;

use oteld_columnar::model::conventions::{
    BROKER, DATABASE, DATABASE_SYSTEM, PEER_LOCATION, PEER_NAME, PROVIDER, is_blank,
};
use oteld_columnar::scan::{ColumnBatch, FormatError, Scalar, ScanError, Vector};
use oteld_query_foundation::text::scalar_text;

use super::trace::{KIND_CLIENT, KIND_CONSUMER, KIND_PRODUCER, OperationId};

/// The service under which peers are numbered and limited, as if they were its span names.
pub(super) const PEERS: &str = "\0peers";

/// Returns whether an attribute can name a peer.
pub(super) fn is_peer_attribute(key: &str) -> bool {
    [PEER_NAME, DATABASE, DATABASE_SYSTEM, BROKER, PROVIDER, PEER_LOCATION]
        .iter()
        .any(|keys| keys.contains(&key))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum PeerKind {
    Database,
    Broker,
    /// Any other address. It may also belong to a service whose span is missing.
    Host,
}

/// The peers that the spans of a batch name.
pub(super) struct PeerColumn {
    /// `None` for a span that names no peer.
    pub kinds: Vec<Option<PeerKind>>,
    names: Vector,
    /// Null unless the span has no other name for its peer.
    urls: Vector,
    /// The ids that have been requested, by the code of their name.
    ids: Vec<Option<OperationId>>,
}

impl PeerColumn {
    /// Reads the peers of the client, producer and consumer spans. `span_kinds` has the kind of each span.
    pub(super) fn read(batch: &ColumnBatch<'_>, span_kinds: &[u8]) -> Result<Self, FormatError> {
        let mut mask = Vec::from_iter(
            span_kinds.iter().map(|kind| [KIND_CLIENT, KIND_PRODUCER, KIND_CONSUMER].contains(kind)),
        );
        let selected = batch.subset(&mask);
        let read = |keys| first_present(&selected, keys, is_blank).map(|values| values.scatter(&mask));
        let is_present = |values: &Vector| values.map(|value| value.is_some());
        // Redis numbers its databases.
        let database = read(DATABASE)?
            .null_if(|name| scalar_text(Some(name)).parse::<u32>().is_ok())
            .coalesce(read(DATABASE_SYSTEM)?);
        let broker = read(BROKER)?;
        let is_database = is_present(&database);
        let is_broker = is_present(&broker);
        let names = read(PEER_NAME)?.coalesce(database).coalesce(broker).coalesce(read(PROVIDER)?);

        // URLs are mostly distinct, and therefore expensive to read.
        let has_name = is_present(&names);
        mask.iter_mut().zip(&has_name).for_each(|(is_selected, has_name)| *is_selected &= !has_name);
        let urls =
            first_present(&batch.subset(&mask), PEER_LOCATION, |url| host(url).is_empty())?.scatter(&mask);
        let has_host = is_present(&urls);

        let kind = |(row, span_kind): (usize, &u8)| match *span_kind {
            KIND_CONSUMER => is_broker[row].then_some(PeerKind::Broker),
            _ if is_database[row] => Some(PeerKind::Database),
            _ if !has_name[row] && !has_host[row] => None,
            _ if is_broker[row] || *span_kind == KIND_PRODUCER => Some(PeerKind::Broker),
            _ => Some(PeerKind::Host),
        };
        let ids = vec![None; names.code_count()];
        Ok(PeerColumn { kinds: span_kinds.iter().enumerate().map(kind).collect(), names, urls, ids })
    }

    /// Returns the id of the peer of a span. `intern` must always return the same id for a name.
    pub(super) fn id(
        &mut self,
        row: usize,
        intern: impl FnOnce(&str) -> Result<OperationId, ScanError>,
    ) -> Result<OperationId, ScanError> {
        if let Some(Scalar::Text(url)) = self.urls.get(row) {
            return intern(host(url));
        }
        match &mut self.ids[self.names.codes()[row] as usize] {
            Some(id) => Ok(*id),
            unknown => Ok(*unknown.insert(intern(&scalar_text(self.names.get(row)))?)),
        }
    }
}

/// Returns the value of the first of `keys` that each span has, and that is not blank.
fn first_present(
    batch: &ColumnBatch<'_>,
    keys: &[&str],
    is_blank: impl Fn(&str) -> bool,
) -> Result<Vector, FormatError> {
    let mut values = Vector::nulls(batch.len());
    for key in keys {
        if values.has_nulls() {
            values = values.coalesce(batch.attribute(key)?.null_if(|value| is_blank(&value.text())));
        }
    }
    Ok(values)
}

/// Returns the host of a URL or a socket address, without credentials and port; empty if the URL is relative.
fn host(url: &str) -> &str {
    let has_port = || url.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let rest = match url.split_once("://") {
        Some((scheme, rest)) if !scheme.contains('/') => rest,
        _ if url.parse::<IpAddr>().is_ok() => return url,
        _ if has_port() && !url.contains(['/', '?', '#']) => url,
        _ => return "",
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let address = authority.rsplit('@').next().unwrap_or_default();
    let end = if address.starts_with('[') { ']' } else { ':' };
    address.trim_start_matches('[').split(end).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_omits_credentials_port_and_path() {
        for (url, expected) in [
            ("https://user:secret@api.example.com:8443/a?b=c@d", "api.example.com"),
            ("http://[::1]:80", "::1"),
            ("http://cart?a", "cart"),
            ("10.0.0.7:8080", "10.0.0.7"),
            ("::1", "::1"),
            ("index.html", ""),
            ("/login?next=https://example.com", ""),
        ] {
            assert_eq!(host(url), expected);
        }
    }
}
