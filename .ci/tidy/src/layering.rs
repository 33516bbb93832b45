//! Checks the top-level folders, and the dependencies between crates and between modules.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::fail_with;
use crate::tree::{TIDY, WORKSPACE_HACK, members, read, root, rust_files};

/// The top-level folders that may contain crates.
const CRATE_FOLDERS: &[&str] =
    &["node", "client", "proto", "cluster", "jepsen-lite", "benches", "env", TIDY, WORKSPACE_HACK];

/// The workspace crates that a query engine may depend on.
const ENGINE: &[&str] = &["env", "node/columnar", "node/query/foundation"];

/// The further crates that the tests of the crates in a folder may depend on.
const MAY_TEST_WITH: &[(&str, &[&str])] =
    &[("", &[WORKSPACE_HACK]), ("node/query", &["node/store", "node/query/testing"])];

/// The workspace crates that each crate may depend on.
const MAY_DEPEND_ON: &[(&str, &[&str])] = &[
    ("proto/types", &[]),
    ("proto/api", &["proto/types"]),
    ("proto/rpc", &[]),
    ("env", &[]),
    (TIDY, &[]),
    (WORKSPACE_HACK, &["env"]),
    ("cluster", &["proto/types", "proto/rpc", "env"]),
    ("cluster/model-check", &["proto/types", "cluster"]),
    ("node/cache", &["env"]),
    ("node/columnar", &["proto/types", "env"]),
    ("node/store", &["proto/types", "env", "node/columnar"]),
    ("node/ingest", &["proto/types", "env", "node/columnar"]),
    // The engines depend neither on each other nor on the store.
    ("node/query/foundation", &["env", "node/columnar"]),
    ("node/query/promql", ENGINE),
    ("node/query/logql", ENGINE),
    ("node/query/traceql", ENGINE),
    (
        "node/query/analysis",
        &[
            "proto/types",
            "env",
            "node/columnar",
            "node/query/foundation",
            "node/query/promql",
            "node/query/logql",
            "node/query/traceql",
        ],
    ),
    (
        "node/query",
        &[
            "proto/types",
            "env",
            "node/columnar",
            "node/query/foundation",
            "node/query/promql",
            "node/query/logql",
            "node/query/traceql",
            "node/query/analysis",
        ],
    ),
    ("node/query/testing", &["env", "node/columnar", "node/store", "node/query/foundation"]),
    ("node/rules", &["proto/api", "node/query"]),
    (
        "node",
        &[
            "proto/types",
            "proto/api",
            "proto/rpc",
            "env",
            "cluster",
            "node/cache",
            "node/columnar",
            "node/store",
            "node/ingest",
            "node/query",
            "node/rules",
        ],
    ),
    ("client", &["proto/types", "proto/api", "env", "node/rules", "node/query"]),
    (
        "jepsen-lite",
        &["proto/types", "proto/api", "env", "cluster", "node", "node/columnar", "node/store", "node/query"],
    ),
    ("benches", &["proto/types"]),
];

/// The top-level modules that each top-level module may import, by crate or by source folder. The graph is
/// acyclic.
const MAY_IMPORT: &[(&str, &[(&str, &str)])] = &[
    (
        "node/columnar",
        &[
            ("model", ""),
            ("cache", ""),
            ("format", ""),
            ("column", "model format"),
            ("attributes", "model column"),
            ("entities", "model column attributes"),
            ("series", "model cache column entities"),
            ("index", "model format column attributes"),
            ("page", "model format column attributes entities index"),
            ("batch", "model format column entities series page"),
            ("scan", "model column attributes series index page"),
        ],
    ),
    (
        "node/store",
        &[
            // On-disk formats.
            ("segment", ""),
            ("error", "segment"),
            ("wal", "error"),
            ("manifest", "segment wal error"),
            // The engine and its operations.
            ("memtable", ""),
            ("change_log", "segment"),
            ("scan", "segment manifest memtable change_log"),
            ("options", "scan"),
            ("engine", "wal segment manifest memtable change_log scan options error"),
            ("recovery", "wal segment manifest memtable scan engine options error"),
            ("write", "wal segment manifest memtable change_log engine error"),
            ("compaction", "wal segment manifest memtable scan options engine error"),
            ("tiering", "segment manifest engine compaction error"),
            ("erasure", "segment manifest engine compaction tiering error"),
            ("snapshot", "segment manifest memtable engine compaction tiering error"),
            ("maintenance", "engine compaction tiering erasure error"),
            (
                "store",
                "segment manifest engine recovery write compaction tiering erasure snapshot maintenance scan options error",
            ),
            ("objects", "segment tiering store error"),
            ("replication", "wal segment manifest memtable engine compaction snapshot store options error"),
        ],
    ),
    (
        "node/query/foundation",
        &[
            ("error", ""),
            ("limits", ""),
            ("leaf", "limits"),
            ("footprint", ""),
            ("math", ""),
            ("text", ""),
            ("duration", "error"),
            ("byte_size", ""),
            ("string_literal", ""),
            ("regexp", "error"),
            ("labels", ""),
            ("label_value", "error regexp"),
            ("template", "error duration byte_size string_literal regexp labels"),
            ("vectorized", "error leaf footprint"),
            ("text_search", "error text regexp vectorized"),
            ("subquery", "error"),
            ("union", ""),
            ("own_series", ""),
            ("versions", "error leaf"),
            ("changes", "error leaf"),
            ("timeline", ""),
        ],
    ),
    (
        "node/query",
        &[
            ("sampling", ""),
            ("result_cache", "deletion"),
            ("search", ""),
            ("semi_join", ""),
            ("selection", ""),
            ("deletion", "selection"),
            ("copy_search", "deletion"),
            ("export", "selection"),
            ("usage", "deletion"),
            ("senders", ""),
            ("dispatch", "sampling semi_join deletion copy_search export usage senders"),
            ("restriction", "dispatch"),
            ("tenant_label", ""),
        ],
    ),
    (
        "node",
        &[
            ("config", ""),
            ("faults", ""),
            ("output", ""),
            ("signals", ""),
            ("tls", "config"),
            ("telemetry", "config tls tenancy"),
            ("tenancy", ""),
            ("lease", ""),
            ("cluster_view", "lease"),
            ("readiness", ""),
            ("peers", "cluster_view readiness"),
            // Only its tests import `tenancy`.
            ("parameters", "tenancy"),
            ("rejection", ""),
            ("auth", "config tls tenancy lease cluster_view peers parameters rejection"),
            ("quota", "config lease peers"),
            // `write` and `read` import `storage` because a front uses its node's local store directly.
            ("storage", "config cluster_view peers quota"),
            ("metadata_sync", "lease cluster_view peers storage"),
            ("read", "tenancy cluster_view peers parameters rejection auth quota storage"),
            ("write", "tenancy cluster_view peers parameters rejection quota storage read"),
            ("moves", "cluster_view peers"),
            ("gatherer", "peers metadata_sync"),
            ("admin", "tenancy peers auth metadata_sync gatherer"),
            ("console", ""),
            ("jobs", "cluster_view readiness peers"),
            ("derived", "tenancy cluster_view write read jobs gatherer admin"),
            ("deletion", "tenancy parameters peers auth read derived gatherer admin"),
            ("usage", "tenancy auth read gatherer admin jobs"),
            ("doctor", "read gatherer admin"),
            ("edit", "tenancy gatherer"),
            (
                "alerting",
                "config tls telemetry tenancy peers parameters rejection quota write read jobs derived gatherer admin edit",
            ),
            ("mcp", "tenancy rejection read"),
            (
                "server",
                "config tls telemetry lease cluster_view readiness peers parameters rejection auth quota storage metadata_sync write read jobs derived moves gatherer admin deletion usage doctor edit alerting mcp console",
            ),
            ("demo", "config telemetry gatherer edit"),
            ("dev", "config output signals telemetry server demo"),
            ("inspect", ""),
            ("cli", "config faults output signals tls telemetry server dev inspect"),
        ],
    ),
    (
        "client/src/otelctl",
        &[
            ("time", ""),
            ("output", ""),
            ("connection", ""),
            ("options", "time output connection"),
            ("topology", ""),
            ("retry", "time"),
            ("checkpoint", "options"),
            ("commands", "time output connection options topology retry checkpoint"),
            ("cli", "output options commands"),
        ],
    ),
    (
        "client/src/otelctl/commands",
        &[
            ("analysis", ""),
            ("backup", ""),
            ("cardinality", ""),
            ("cert", ""),
            ("delete", ""),
            ("destinations", ""),
            ("doctor", ""),
            ("export", ""),
            ("import", ""),
            ("migrate", ""),
            ("node", ""),
            ("query", ""),
            ("rollups", ""),
            ("rules", ""),
            ("sampling", ""),
            ("services", ""),
            ("shards", ""),
            ("silences", ""),
            ("slos", ""),
            ("tenant", ""),
            ("token", ""),
            ("trace", ""),
            ("usage", ""),
            // Commands that reuse a part of another one.
            ("cluster", "node"),
            ("diagnose", "analysis"),
            ("logs", "query"),
            ("retention", "delete usage"),
            ("storage", "backup"),
        ],
    ),
];

/// Third-party crates that only some crates may depend on, and why.
const ONLY_IN: &[(&str, &[&str], &str)] = &[
    ("openraft", &["cluster"], "consensus is for metadata"),
    ("sled", &["cluster"], "sled keeps the Raft log and nothing else"),
    ("tonic", &["cluster", "proto/rpc", "node", "benches", "jepsen-lite"], "store and query know no network"),
    ("axum", &["node", "client"], "store and query know no network; client only serves itself in tests"),
    ("reqwest", &["client", "node"], "store and query know no network"),
    (
        "opentelemetry-proto",
        &["node", "client", "benches", "jepsen-lite"],
        "the engines use the model; client converts exports to Parquet",
    ),
    ("rmcp", &["node"], "only fronts serve MCP"),
    ("foyer", &["node/cache"], "the simulator must not link it"),
];

/// Code fragments that may appear only under the given path.
const WORDS_ONLY_IN: &[(&str, &str)] = &[
    ("openraft::", "cluster/src/raft"),
    ("openraft_rt", "cluster/src/raft"),
    ("sled::", "cluster/src/raft"),
    ("rmcp::", "node/src/mcp"),
    ("oteld_cache", "node/src/main.rs"),
];

/// Returns the names in the tables of a workspace member whose names end with `table`.
fn dependencies(member: &str, table: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut in_table = false;
    for line in read(&root().join(member).join("Cargo.toml")).lines() {
        if line.starts_with('[') {
            in_table = line.ends_with(table);
            continue;
        }
        let name: String =
            line.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '-' || *c == '_').collect();
        if in_table && !name.is_empty() {
            names.insert(name);
        }
    }
    names
}

/// Returns the directory of a workspace package, or `None` for a third-party package.
fn member_of(package: &str) -> Option<String> {
    let name = format!("[package]\nname = \"{package}\"");
    members().into_iter().find(|member| read(&root().join(member).join("Cargo.toml")).contains(&name))
}

#[test]
fn crate_dependencies_follow_the_layering() {
    let allowed: BTreeMap<&str, &[&str]> = MAY_DEPEND_ON.iter().copied().collect();
    let mut findings = Vec::new();
    for member in members() {
        let Some(allowed) = allowed.get(member.as_str()) else {
            findings.push(format!("{member} is not in MAY_DEPEND_ON"));
            continue;
        };
        let for_tests = MAY_TEST_WITH.iter().filter(|(folder, _)| member.starts_with(folder));
        let for_tests: Vec<&str> = for_tests.flat_map(|(_, members)| members.iter().copied()).collect();
        let of_library = dependencies(&member, "[dependencies]");
        for dependency in dependencies(&member, "dependencies]") {
            let Some(other) = member_of(&dependency) else { continue };
            let is_test_aid = !of_library.contains(&dependency) && for_tests.contains(&other.as_str());
            if !is_test_aid && !allowed.contains(&other.as_str()) {
                findings.push(format!("{member} depends on {dependency}"));
            }
        }
    }
    fail_with("crate dependencies not allowed by MAY_DEPEND_ON", &findings);
}

/// Returns the top-level modules referenced by a line of code in a file `depth` modules below their parent,
/// whose path is `parent`, such as `crate::`.
fn modules_named_in(line: &str, parent: &str, depth: usize) -> Vec<String> {
    let up = "super::".repeat(depth);
    let paths = line.split(parent).skip(1).chain(line.split(&up).skip(1));
    let first = |path: &str| path.chars().take_while(|c| c.is_ascii_lowercase() || *c == '_').collect();
    paths.map(first).collect()
}

/// Returns the folder of the modules in a row of [`MAY_IMPORT`].
fn source_folder(row: &str) -> PathBuf {
    let is_crate = root().join(row).join("Cargo.toml").exists();
    if is_crate { Path::new(row).join("src") } else { PathBuf::from(row) }
}

/// Returns the start of the paths of the modules in a folder, such as `crate::commands::`.
fn module_path(folder: &Path) -> String {
    match folder.parent().zip(folder.file_name()) {
        Some((parent, name)) if root().join(folder).join("mod.rs").exists() => {
            format!("{}{}::", module_path(parent), name.display())
        }
        _ => "crate::".to_owned(),
    }
}

#[test]
fn module_imports_follow_the_layering() {
    let mut findings = Vec::new();
    for (member, modules) in MAY_IMPORT {
        let modules: BTreeMap<&str, Vec<&str>> =
            modules.iter().map(|(module, allowed)| (*module, allowed.split(' ').collect())).collect();
        let sources = source_folder(member);
        let parent = module_path(&sources);
        for file in rust_files().into_iter().filter(|file| file.starts_with(&sources)) {
            let within = file.strip_prefix(&sources).expect("below the sources").with_extension("");
            let names: Vec<String> = within.iter().map(|part| part.to_string_lossy().into_owned()).collect();
            let own = names[0].as_str();
            let depth = names.iter().filter(|name| *name != "mod").count();
            if ["lib", "main", "mod"].contains(&own) {
                continue;
            }
            let Some(allowed) = modules.get(own) else {
                findings.push(format!("{} is not in MAY_IMPORT", file.display()));
                continue;
            };
            for (number, line) in read(&root().join(&file)).lines().enumerate() {
                let named = if line.trim_start().starts_with("//") {
                    Vec::new()
                } else {
                    modules_named_in(line, &parent, depth)
                };
                let is_wrong = |name: &String| {
                    name != own && modules.contains_key(name.as_str()) && !allowed.contains(&name.as_str())
                };
                let wrong = named.into_iter().filter(is_wrong);
                findings.extend(wrong.map(|name| format!("{}:{}: {name}", file.display(), number + 1)));
            }
        }
    }
    fail_with("module imports not allowed by MAY_IMPORT", &findings);
}

#[test]
fn network_consensus_and_otlp_stay_in_their_crates() {
    let mut findings = Vec::new();
    for member in members().into_iter().filter(|member| member != WORKSPACE_HACK) {
        let dependencies = dependencies(&member, "dependencies]");
        for (name, allowed, why) in ONLY_IN {
            if dependencies.contains(*name) && !allowed.contains(&member.as_str()) {
                findings.push(format!("{member} depends on {name}: {why}"));
            }
        }
    }
    fail_with("third-party dependencies not allowed by ONLY_IN", &findings);
}

#[test]
fn confined_crates_are_named_only_in_their_own_modules() {
    let mut findings = Vec::new();
    for file in rust_files() {
        for (word, folder) in WORDS_ONLY_IN {
            if file.starts_with(folder) || file.starts_with(TIDY) {
                continue;
            }
            for (number, line) in read(&root().join(&file)).lines().enumerate() {
                if line.contains(word) && !line.trim_start().starts_with("//") {
                    findings.push(format!("{}:{}: {word}", file.display(), number + 1));
                }
            }
        }
    }
    fail_with("used outside of its folder", &findings);
}

#[test]
fn crates_stay_in_the_listed_folders() {
    let mut findings = members();
    findings.retain(|member| !CRATE_FOLDERS.iter().any(|folder| Path::new(member).starts_with(folder)));
    fail_with("crates outside of CRATE_FOLDERS", &findings);
}

#[test]
fn query_execution_is_independent_of_http() {
    let mut files = rust_files();
    files.retain(|file| file.starts_with("node/src/read/execute"));
    assert!(!files.is_empty());
    files.retain(|file| ["axum", "http::"].iter().any(|word| read(&root().join(file)).contains(word)));
    assert!(files.is_empty(), "HTTP types belong in the handlers: {files:?}");
}
