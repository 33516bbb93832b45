//! Merges the configuration layers: profile, file, environment, flags. The error for an unknown key suggests a known one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use oteld_env::Disk;
use serde_json::{Map, Value};
use thiserror::Error;

use super::{Config, YamlError, parse_yaml};

/// Variables that start with `OTELD_` and are not configuration.
const OTHER_VARIABLES: &[&str] = &["OTELD_HEALTH_ENDPOINT", "OTELD_MUTANT"];

#[derive(Debug, Error)]
pub enum ConfigError {
    #[error("cannot read the configuration file {path}: {reason}")]
    Unreadable { path: PathBuf, reason: std::io::Error },
    #[error("the configuration file {path} is not valid YAML: {reason}")]
    NotYaml { path: PathBuf, reason: YamlError },
    #[error("unknown key `{key}` in {layer}{}", nearest_text(.nearest))]
    UnknownKey { key: String, layer: String, nearest: Option<String> },
    #[error("`{key}`: {reason}")]
    Invalid { key: String, reason: String },
    #[error(
        "`{key}`: anyone who reaches {address} could read and change all data. Listen on loopback, or {remedy} \
         (docs/security.md). To allow it, set `listen.open: true`, and list the DNS names that clients use in `listen.hosts`"
    )]
    Unprotected { key: &'static str, address: String, remedy: &'static str },
}

fn nearest_text(nearest: &Option<String>) -> String {
    nearest.as_ref().map_or(String::new(), |nearest| format!("; did you mean `{nearest}`?"))
}

/// Loads the file (if one is given), then `environment` (name, value), then `flags` (key with dots, value).
///
/// # Errors
/// Names the key or the file that is wrong and why.
pub fn load(
    disk: &dyn Disk,
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, ConfigError> {
    let known = leaves(&defaults());
    let mut layers = Vec::new();
    if let Some(path) = file {
        let bytes =
            disk.read(path).map_err(|reason| ConfigError::Unreadable { path: path.to_owned(), reason })?;
        let not_yaml = |reason| ConfigError::NotYaml { path: path.to_owned(), reason };
        let overlay = parse_yaml(&bytes).map_err(not_yaml)?;
        let source = path.display().to_string();
        layers.push((flatten(overlay, &source)?, source));
    }
    layers.push((from_environment(environment, &known)?, "the environment".to_owned()));
    let flags = flags.into_iter().map(|(key, text)| (key, Value::String(text)));
    layers.push((flags.collect(), "the flags".to_owned()));
    let on_top_of = |base: Config| -> Result<Config, ConfigError> {
        let mut tree = to_tree(&base);
        layers.iter().try_for_each(|(settings, name)| apply(&mut tree, settings.clone(), name, &known))?;
        serde_path_to_error::deserialize(tree).map_err(|error| ConfigError::Invalid {
            key: error.path().to_string(),
            reason: error.inner().to_string(),
        })
    };
    // Any layer can select the profile, which is below all of them.
    let config = on_top_of(on_top_of(Config::default())?.node.profile.defaults())?;
    config.check()?;
    Ok(config)
}

fn defaults() -> Value {
    to_tree(&Config::default())
}

fn to_tree(config: &Config) -> Value {
    serde_json::to_value(config).expect("a configuration is plain data")
}

/// Maps every dotted configuration key to its default value.
fn leaves(tree: &Value) -> BTreeMap<String, Value> {
    fn walk(value: &Value, path: String, into: &mut BTreeMap<String, Value>) {
        match value {
            Value::Object(map) => {
                for (key, value) in map {
                    let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                    walk(value, path, into);
                }
            }
            leaf => {
                into.insert(path, leaf.clone());
            }
        }
    }
    let mut into = BTreeMap::new();
    walk(tree, String::new(), &mut into);
    into
}

fn variable_of(key: &str) -> String {
    format!("OTELD_{}", key.replace('.', "_").to_ascii_uppercase())
}

fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<String> {
    known
        .map(|candidate| (strsim::normalized_damerau_levenshtein(name, candidate), candidate))
        .filter(|(similarity, _)| *similarity > 0.5)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, candidate)| candidate.to_owned())
}

/// Flattens a YAML document into dotted keys. `source` names the file in errors.
fn flatten(document: Value, source: &str) -> Result<Vec<(String, Value)>, ConfigError> {
    let entries = |key: &str, value| match value {
        Value::Object(map) => Ok(map),
        Value::Null => Ok(Map::new()),
        // The value could be a secret.
        _ => Err(ConfigError::Invalid { key: key.into(), reason: "expected a section with keys".to_owned() }),
    };
    let defaults = defaults();
    let mut settings = Vec::new();
    for (name, value) in entries(source, document)? {
        if defaults[&name].is_object() {
            settings.extend(
                entries(&name, value)?.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)),
            );
        } else {
            settings.push((name, value));
        }
    }
    Ok(settings)
}

/// Maps the `OTELD_*` variables to their keys.
fn from_environment(
    environment: impl IntoIterator<Item = (String, String)>,
    known: &BTreeMap<String, Value>,
) -> Result<Vec<(String, Value)>, ConfigError> {
    let mut settings = Vec::new();
    for (name, text) in environment {
        if !name.starts_with("OTELD_") || OTHER_VARIABLES.contains(&name.as_str()) {
            continue;
        }
        if let Some(key) = known.keys().find(|key| variable_of(key) == name) {
            settings.push((key.to_owned(), Value::String(text)));
        } else if !is_kubernetes_service_variable(&name, &text) {
            let variables: Vec<String> = known.keys().map(|key| variable_of(key)).collect();
            let nearest = nearest(&name, variables.iter().map(String::as_str));
            return Err(ConfigError::UnknownKey { key: name, layer: "the environment".into(), nearest });
        }
    }
    Ok(settings)
}

/// Applies one layer to `tree`. Text is converted to a list, a number or a boolean if the key's default is one.
fn apply(
    tree: &mut Value,
    settings: Vec<(String, Value)>,
    layer: &str,
    known: &BTreeMap<String, Value>,
) -> Result<(), ConfigError> {
    for (key, value) in settings {
        let Some(default) = known.get(&key) else {
            let sections = known.keys().filter_map(|key| key.split_once('.')).map(|(section, _)| section);
            let candidates = known.keys().map(String::as_str).chain(sections);
            let nearest = nearest(&key, candidates.filter(|candidate| *candidate != key));
            return Err(ConfigError::UnknownKey { key, layer: layer.into(), nearest });
        };
        *key.split('.').fold(&mut *tree, |node, name| &mut node[name]) = match (default, value) {
            (Value::Array(_), Value::String(text)) => {
                text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
            }
            (Value::Number(_), Value::String(text)) => {
                let reason = format!("`{text}` is not a whole number");
                text.parse::<u64>().map_err(|_| ConfigError::Invalid { key: key.clone(), reason })?.into()
            }
            (Value::Bool(_), Value::String(text)) => {
                let reason = format!("`{text}` is neither `true` nor `false`");
                text.parse::<bool>().map_err(|_| ConfigError::Invalid { key: key.clone(), reason })?.into()
            }
            (_, value) => value,
        };
    }
    Ok(())
}

/// True for variables of a Kubernetes service: every container gets them for every service of its namespace, and a
/// service may be called `oteld` (kubernetes.io/docs/concepts/services-networking/service, "Environment variables").
fn is_kubernetes_service_variable(name: &str, value: &str) -> bool {
    let is_link = |name: &str| {
        let mut end = name.rsplit("_PORT_").next().unwrap_or_default().split('_');
        let is_port = end.next().is_some_and(|port| port.parse::<u16>().is_ok());
        let is_protocol = end.next().is_some_and(|protocol| ["TCP", "UDP", "SCTP"].contains(&protocol));
        is_port && is_protocol && matches!(end.next(), None | Some("ADDR" | "PORT" | "PROTO"))
    };
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && is_url)
        || is_link(name)
}

#[cfg(test)]
mod tests {
    use oteld_env::RealDisk;

    use super::*;
    use crate::config::Role;

    fn load_text(yaml: &str, environment: &[(&str, &str)]) -> Result<Config, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("oteld.yaml");
        RealDisk::new().replace(&path, yaml.as_bytes()).expect("a written file");
        let environment = environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        load(&RealDisk::new(), Some(&path), environment, []).map_err(|error| error.to_string())
    }

    #[test]
    fn the_environment_overrides_the_file() {
        let config = load_text(
            "node: {name: a, roles: [front, meta]}\nlisten: {otlp_grpc: '127.0.0.1:1'}",
            &[
                ("OTELD_LISTEN_OTLP_GRPC", "127.0.0.1:2"),
                ("OTELD_NODE_ROLES", "meta, storage"),
                ("PATH", "x"),
            ],
        )
        .expect("a valid configuration");
        assert_eq!(config.listen.otlp_grpc, "127.0.0.1:2");
        assert_eq!(config.node.roles, [Role::Meta, Role::Storage]);
        assert_eq!(config.node.name, "a");
    }

    #[test]
    fn a_key_of_any_layer_overrides_the_profile() {
        let config =
            load_text("query: {concurrency_max: 32}", &[("OTELD_NODE_PROFILE", "low-memory")]).unwrap();
        assert_eq!((config.query.concurrency_max, config.query.memory_bytes_max), (32, 256 << 20));
        let error = load_text("node: {profile: fast}", &[]).expect_err("an unknown profile");
        assert!(error.contains("`node.profile`") && error.contains("low-latency"), "{error}");
    }

    #[test]
    fn the_tuning_guide_lists_the_keys_of_each_profile() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/tuning.md");
        let document = String::from_utf8(RealDisk::new().read(&path).unwrap()).unwrap();
        let rows = document.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` |"));
        for (column, name) in
            ["balanced", "low-memory", "low-latency", "high-throughput"].into_iter().enumerate()
        {
            let cells = rows.clone().map(|(key, cells)| {
                (key.to_owned(), cells.split('|').nth(column).unwrap().trim().to_owned())
            });
            let documented =
                load(&RealDisk::new(), None, [], cells.filter(|(_, value)| !value.is_empty())).unwrap();
            let profile = load_text("", &[("OTELD_NODE_PROFILE", name)]).unwrap().node.profile;
            assert_eq!(documented, profile.defaults(), "{name}");
        }
    }

    #[test]
    fn an_unknown_key_is_named_with_the_nearest_known_one() {
        let error = load_text("listen: {otlp_grcp: ':1'}", &[]).expect_err("an unknown key");
        assert!(error.contains("`listen.otlp_grcp`") && error.contains("`listen.otlp_grpc`"), "{error}");
        let error = load_text("", &[("OTELD_NODE_NAM", "a")]).expect_err("an unknown variable");
        assert!(error.contains("OTELD_NODE_NAME"), "{error}");
    }

    #[test]
    fn a_wrong_value_names_its_key() {
        let error = load_text("meta: {shards: many}", &[]).expect_err("a wrong type");
        assert!(error.contains("meta.shards"), "{error}");
        let error = load_text("meta: {shards: 63}", &[]).expect_err("a wrong number");
        assert!(error.contains("power of two"), "{error}");
        let error = load_text("retention: {logs: 30}", &[]).expect_err("no unit");
        assert!(error.contains("retention.logs"), "{error}");
        let error = load_text("", &[("OTELD_RETENTION_TRACES", "a while")]).expect_err("no time");
        assert!(error.contains("retention.traces") && error.contains("30d"), "{error}");
    }

    #[test]
    fn bootstrap_waits_for_one_storage_node_per_replica() {
        let founding = |yaml: &str| load_text(yaml, &[]).map(|config| config.meta.founding_storage_nodes());
        assert_eq!(founding(""), Ok(3));
        assert_eq!(founding("meta: {replication_factor: 1}"), Ok(1));
        assert_eq!(founding("meta: {expected_storage_nodes: 5}"), Ok(5));
        let error = founding("meta: {expected_storage_nodes: 1}").expect_err("fewer nodes than replicas");
        assert!(error.contains("meta.expected_storage_nodes") && error.contains("3 replicas"), "{error}");
    }

    #[test]
    fn kubernetes_service_variables_are_ignored() {
        let injected = [
            ("OTELD_SERVICE_HOST", "10.0.0.1"),
            ("OTELD_SERVICE_PORT", "8081"),
            ("OTELD_SERVICE_PORT_OTLP_GRPC", "4317"),
            ("OTELD_PORT", "tcp://10.0.0.1:8081"),
            ("OTELD_PORT_8081_TCP", "tcp://10.0.0.1:8081"),
            ("OTELD_PORT_8081_TCP_PROTO", "tcp"),
            ("OTELD_PORT_8081_TCP_PORT", "8081"),
            ("OTELD_PORT_8081_TCP_ADDR", "10.0.0.1"),
            ("OTELD_FRONT_SERVICE_HOST", "10.0.0.2"),
        ];
        assert_eq!(load_text("", &injected), Ok(Config::default()));
        for mistake in [("OTELD_PORT", "8081"), ("OTELD_LISTEN_PORT", "1"), ("OTELD_PORT_X_TCP", "1")] {
            let error = load_text("", &[mistake]).expect_err("not of Kubernetes");
            assert!(error.contains(mistake.0), "{error}");
        }
    }

    #[test]
    fn sizes_and_times_may_have_units() {
        let config = load_text(
            "storage: {memtable_bytes_max: 256MiB, min_free_bytes: 1 GB, wal_retention_bytes: 17}",
            &[("OTELD_INGEST_TIMEOUT", "30s"), ("OTELD_QUERY_BYTES_SCANNED_MAX", "2GiB")],
        )
        .expect("a valid configuration");
        assert_eq!(config.storage.memtable_bytes_max, 256 << 20);
        assert_eq!((config.storage.min_free_bytes, config.storage.wal_retention_bytes), (1_000_000_000, 17));
        assert_eq!((config.ingest.timeout.as_millis(), config.query.bytes_scanned_max), (30_000, 2 << 30));
        for yaml in [
            "storage: {min_free_bytes: 1 XB}",
            "ingest: {timeout: 5MiB}",
            "ingest: {timeout: 5}",
            "storage: {min_free_bytes: -1}",
        ] {
            let error = load_text(yaml, &[]).expect_err("no such unit");
            assert!(error.contains("min_free_bytes") || error.contains("ingest.timeout"), "{error}");
        }
    }

    #[test]
    fn invalid_values_are_rejected_with_their_key() {
        for (key, yaml) in [
            ("listen.otlp_grpc", "listen: {otlp_grpc: nonsense}"),
            ("listen.otlp_http", "listen: {otlp_http: ':4318'}"),
            ("listen.query", "listen: {query: 'http://127.0.0.1:8081'}"),
            ("listen.node", "listen: {node: '127.0.0.1:70700'}"),
            ("advertise", "advertise: a:b"),
            ("telemetry.endpoint", "telemetry: {endpoint: 'ftp://x:1'}"),
            ("telemetry.interval", "telemetry: {interval: 0}"),
            ("storage.memtable_bytes_max", "storage: {memtable_bytes_max: 0}"),
            ("meta.members", "meta: {members: [node-1=x:y]}"),
        ] {
            let error = load_text(yaml, &[]).expect_err(yaml);
            assert!(error.contains(&format!("`{key}`")), "{error}");
        }
        for yaml in [
            "listen: {query: '[::1]:8081', otlp_http: 'localhost:1', otlp_grpc: ''}",
            "telemetry: {endpoint: 'http://front-1:4317'}",
        ] {
            load_text(yaml, &[]).expect(yaml);
        }
    }

    #[test]
    fn the_document_has_every_key_its_variable_and_its_default() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/configuration.md");
        let document = String::from_utf8(RealDisk::new().read(&path).expect("the document")).expect("UTF-8");
        let known = leaves(&defaults());
        for key in known.keys() {
            let start = format!("| `{key}` | `{}` | ", variable_of(key));
            let row = document.lines().find_map(|line| line.strip_prefix(&start));
            let row =
                row.unwrap_or_else(|| panic!("docs/configuration.md has no row that begins with\n{start}"));
            let default = if row.starts_with("empty") { "" } else { row.split('`').nth(1).unwrap() };
            assert_eq!(
                load_text("", &[(&variable_of(key), default)]),
                Ok(Config::default()),
                "default of {key}"
            );
        }
        let rows = document.lines().filter(|line| line.starts_with("| `")).count();
        assert_eq!(rows, known.len(), "docs/configuration.md has rows of keys that do not exist");
    }

    #[test]
    fn an_empty_file_is_the_defaults() {
        assert_eq!(load_text("", &[]).expect("defaults"), Config::default());
    }
}
