//! Rejects configurations that cannot work, before the node starts.

use oteld_cluster::retention::parse_retention;
use oteld_env::objects::check_url;
use thiserror::Error;

use super::{Config, ConfigError, ListenConfig, MetaConfig, Role};

impl Config {
    /// Validates the configuration. The error names the first invalid key.
    pub fn check(&self) -> Result<(), ConfigError> {
        let invalid = |key: &str, reason: String| Err(ConfigError::Invalid { key: key.into(), reason });
        if self.node.name.is_empty() {
            return invalid("node.name", "a node needs a name that is unique in its cluster".into());
        }
        if self.node.roles.is_empty() {
            return invalid("node.roles", "give at least one of front, storage, meta".into());
        }
        if self.meta.shards == 0 || !self.meta.shards.is_power_of_two() || self.meta.shards > 65_536 {
            return invalid("meta.shards", format!("{} is not a power of two up to 65536", self.meta.shards));
        }
        if self.meta.replication_factor == 0 || self.meta.replication_factor > 7 {
            return invalid("meta.replication_factor", "must be between 1 and 7".into());
        }
        for (signal, text) in self.retention.texts() {
            if let Err(error) = parse_retention(text) {
                return invalid(&format!("retention.{}", signal.name()), error.to_string());
            }
        }
        if self.meta.founding_storage_nodes() < self.meta.replication_factor {
            let MetaConfig { expected_storage_nodes: expected, replication_factor: wanted, .. } = self.meta;
            let reason = format!(
                "{expected} storage nodes cannot hold the {wanted} replicas of meta.replication_factor; leave it at 0 \
                 to wait for {wanted}, or lower the replication factor"
            );
            return invalid("meta.expected_storage_nodes", reason);
        }
        if self.listen.node.is_empty() {
            return invalid("listen.node", "every node needs an address for other nodes".into());
        }
        for member in &self.meta.members {
            match member.split_once('=') {
                Some((name, address)) if !name.is_empty() && check_address(address).is_ok() => {}
                _ => return invalid("meta.members", format!("`{member}` is not of the form name=host:port")),
            }
        }
        let listens = self.listen.node.rsplit_once(':').map_or("", |(host, _)| host);
        if self.advertise.is_empty() && ["0.0.0.0", "[::]"].contains(&listens) && self.meta.members.len() > 1
        {
            let reason = format!(
                "other nodes cannot reach this one at `{}`: set it to a reachable host:port",
                self.listen.node
            );
            return invalid("advertise", reason);
        }
        for origin in &self.ingest.cors_origins {
            check_origin(origin).map_err(|error| ConfigError::Invalid {
                key: "ingest.cors_origins".into(),
                reason: error.to_string(),
            })?;
        }
        if !self.object_store.url.is_empty() {
            check_url(&self.object_store.url).map_err(|error| ConfigError::Invalid {
                key: "object_store.url".into(),
                reason: error.to_string(),
            })?;
        }
        self.check_addresses()?;
        self.check_limits()?;
        self.check_security()?;
        self.rules.check()?;
        if self.meta.members.is_empty() && !self.has(Role::Meta) {
            return invalid(
                "meta.members",
                "a node without the meta role needs the list of meta members".into(),
            );
        }
        if !self.node.roles.iter().any(|role| self.has(*role)) {
            return invalid(
                "meta.members",
                format!(
                    "this node has only the meta role, but its name `{}` is not in the list",
                    self.node.name
                ),
            );
        }
        self.check_exposure()
    }

    fn check_addresses(&self) -> Result<(), ConfigError> {
        let ListenConfig { otlp_grpc, otlp_http, query, admin, node, .. } = &self.listen;
        let endpoint = self.telemetry.address();
        for (key, address) in [
            ("listen.otlp_grpc", otlp_grpc.as_str()),
            ("listen.otlp_http", otlp_http),
            ("listen.query", query),
            ("listen.admin", admin),
            ("listen.node", node),
            ("advertise", &self.advertise),
            ("telemetry.endpoint", endpoint),
        ] {
            if !address.is_empty() {
                check_address(address).map_err(|error| ConfigError::Invalid {
                    key: key.to_owned(),
                    reason: error.to_string(),
                })?;
            }
        }
        Ok(())
    }

    /// Rejects zero limits and intervals, which would refuse every request or cause a busy loop.
    fn check_limits(&self) -> Result<(), ConfigError> {
        for (key, value) in [
            ("ingest.request_bytes_max", self.ingest.request_bytes_max as u64),
            ("ingest.memory_bytes_max", self.ingest.memory_bytes_max as u64),
            ("ingest.timeout", self.ingest.timeout.as_millis() as u64),
            ("storage.memtable_bytes_max", self.storage.memtable_bytes_max),
            ("storage.query_memory_bytes_max", self.storage.query_memory_bytes_max),
            ("query.timeout", self.query.timeout.as_millis() as u64),
            ("query.concurrency_max", self.query.concurrency_max as u64),
            ("query.memory_bytes_max", self.query.memory_bytes_max),
            ("storage.memtable_parts_max", self.storage.memtable_parts_max as u64),
            ("rules.concurrency_max", self.rules.concurrency_max as u64),
            ("sampling.interval", self.sampling.interval.as_millis() as u64),
            ("telemetry.interval", self.telemetry.interval.as_millis() as u64),
        ] {
            if value == 0 {
                let reason = "must be greater than 0".to_owned();
                return Err(ConfigError::Invalid { key: key.to_owned(), reason });
            }
        }
        Ok(())
    }
}

/// An invalid network address.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum AddressError {
    #[error("an address must not contain credentials")]
    Credentials,
    #[error("`{address}` is not of the form host:port, such as 127.0.0.1:4317")]
    Malformed { address: String },
}

/// Checks that `address` is a `host:port` that can be listened on or connected to; the name is not looked up.
pub fn check_address(address: &str) -> Result<(), AddressError> {
    if address.contains('@') {
        return Err(AddressError::Credentials);
    }
    let bad = || AddressError::Malformed { address: address.to_owned() };
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    let is_ipv6 = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).is_some();
    port.parse::<u16>().map_err(|_| bad())?;
    if is_ipv6 || is_host_name(host) { Ok(()) } else { Err(bad()) }
}

pub(super) fn is_host_name(host: &str) -> bool {
    !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

/// A text that no browser sends as an `Origin` header.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error(
    "`{origin}` is not a web origin; use a lower-case scheme and host without a path or a default port, such as \
     https://shop.example or http://localhost:3000, or `*` for any"
)]
pub struct InvalidOrigin {
    origin: String,
}

/// Checks that `origin` has the form of an `Origin` header, or is `*`.
pub fn check_origin(origin: &str) -> Result<(), InvalidOrigin> {
    let host = origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://"));
    let is_origin = |host: &str| {
        let is_allowed =
            |byte: u8| byte.is_ascii_graphic() && !byte.is_ascii_uppercase() && !b"/?#*@,".contains(&byte);
        let port = if origin.starts_with("https") { ":443" } else { ":80" };
        !host.is_empty() && host.bytes().all(is_allowed) && !host.ends_with(port)
    };
    if origin == "*" || host.is_some_and(is_origin) {
        Ok(())
    } else {
        Err(InvalidOrigin { origin: origin.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_what_browsers_send() {
        for origin in ["*", "https://shop.example", "http://localhost:3000", "http://[::1]:8080"] {
            assert_eq!(check_origin(origin), Ok(()), "{origin}");
        }
        for origin in [
            "",
            "shop.example",
            "https://",
            "https://shop.example/",
            "https://*.example",
            "null",
            "https://Shop.example",
            "https://a:443",
        ] {
            assert!(check_origin(origin).is_err(), "{origin}");
        }
    }

    #[test]
    fn the_meta_role_applies_only_to_listed_nodes() {
        let mut config = Config::default();
        config.meta.members = vec!["oteld-0=oteld-0:7070".into()];
        for (name, is_member) in [("oteld-0", true), ("oteld-3", false)] {
            config.node.name = name.into();
            config.check().unwrap();
            assert_eq!((config.has(Role::Meta), config.has(Role::Storage)), (is_member, true));
        }
        config.node.roles = vec![Role::Meta];
        assert!(config.check().is_err(), "the node would have no role");
    }
}
