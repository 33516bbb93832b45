//! Enforces repository conventions: allowed dependencies, file layout, and valid references in the
//! documentation.
#![allow(clippy::disallowed_methods, reason = "reads the source tree, not telemetry")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const LINES_MAX: usize = 600;

/// The workspace crates that each crate may depend on.
const MAY_DEPEND_ON: &[(&str, &[&str])] = &[
    ("proto/types", &[]),
    ("proto/api", &["proto/types"]),
    ("proto/rpc", &[]),
    ("env", &[]),
    ("cluster", &["proto/types", "proto/rpc", "env"]),
    ("node/cache", &["env"]),
    ("node/store", &["proto/types", "env"]),
    ("node/ingest", &["proto/types", "env", "node/store"]),
    ("node/query", &["proto/types", "env", "node/store"]),
    ("node/rules", &["node/query"]),
    (
        "node",
        &[
            "proto/types",
            "proto/api",
            "proto/rpc",
            "env",
            "cluster",
            "node/cache",
            "node/store",
            "node/ingest",
            "node/query",
            "node/rules",
        ],
    ),
    ("client", &["proto/types", "proto/api", "node/rules"]),
    ("jepsen-lite", &["proto/types", "proto/api", "env", "cluster", "node", "node/store", "node/query"]),
    ("benches", &["proto/types"]),
];

/// The top-level modules that each top-level module may import, by crate. The graph is acyclic.
const MAY_IMPORT: &[(&str, &[(&str, &str)])] = &[
    (
        "node/store",
        &[
            // Data model and encodings.
            ("model", ""),
            ("cache", ""),
            ("format", ""),
            ("column", "model format"),
            ("attributes", "model column"),
            ("entities", "model column attributes"),
            ("series", "model cache column entities"),
            ("index", "model column attributes"),
            ("page", "model column attributes entities index"),
            ("batch", "model format column entities series page"),
            // On-disk formats.
            ("segment", "model cache format column entities series index page"),
            ("error", "format segment"),
            ("wal", "model format batch error"),
            ("manifest", "model format segment wal error"),
            // The engine and its operations.
            ("options", "model"),
            ("memtable", "model column series page batch"),
            ("engine", "model column batch wal segment manifest memtable options error"),
            ("recovery", "model batch wal segment manifest memtable engine options error"),
            ("write", "model batch wal segment manifest memtable engine error"),
            ("compaction", "model column series page batch wal segment manifest memtable engine error"),
            ("tiering", "model column segment manifest engine compaction error"),
            ("maintenance", "engine tiering error"),
            ("scan", "model column attributes series index page segment manifest memtable engine"),
            (
                "node/store",
                "model column batch segment manifest engine recovery write maintenance scan options error",
            ),
            ("objects", "segment tiering store error"),
            (
                "replication",
                "model column batch wal segment manifest memtable engine compaction tiering store options error",
            ),
        ],
    ),
    (
        "node/query",
        &[
            // Foundations.
            ("error", ""),
            ("limits", ""),
            ("leaf", "limits"),
            ("cache", ""),
            ("footprint", ""),
            ("math", ""),
            ("text", ""),
            ("duration", "error"),
            ("byte_size", ""),
            ("string_literal", ""),
            ("regexp", "error"),
            ("labels", ""),
            ("label_value", "error regexp"),
            ("timeline", ""),
            ("template", "error duration byte_size string_literal regexp labels"),
            ("vectorized", "error leaf"),
            ("own_series", ""),
            ("versions", "error leaf"),
            ("test_store", "limits leaf"),
            // The engines do not import each other.
            (
                "promql",
                "error limits leaf cache footprint math text duration regexp labels label_value timeline own_series test_store",
            ),
            (
                "logql",
                "error limits leaf footprint math text duration byte_size string_literal regexp label_value timeline template vectorized test_store",
            ),
            ("traceql", "error limits leaf footprint math text duration regexp vectorized test_store"),
            // Users of the engines.
            (
                "analysis",
                "error limits leaf cache footprint math text vectorized own_series versions test_store promql logql traceql",
            ),
            ("sampling", "error leaf test_store traceql analysis"),
            ("result_cache", "error limits leaf cache timeline versions test_store promql logql"),
            ("dispatch", "error leaf versions promql logql traceql analysis sampling"),
        ],
    ),
    (
        "node",
        &[
            ("config", ""),
            ("faults", ""),
            ("signals", ""),
            ("tls", "config"),
            ("telemetry", "config tls tenancy"),
            ("tenancy", ""),
            ("cluster_view", ""),
            ("peers", "cluster_view"),
            ("rejection", ""),
            ("auth", "config tls tenancy cluster_view rejection"),
            ("quota", "peers"),
            // `write` and `read` import `storage` because a front uses its node's local store directly.
            ("storage", "config cluster_view peers"),
            ("write", "tenancy cluster_view peers rejection quota storage"),
            ("read", "tenancy cluster_view peers rejection auth quota storage"),
            ("moves", "cluster_view peers"),
            ("admin", "tenancy peers auth"),
            ("console", ""),
            ("jobs", "cluster_view peers"),
            ("ruler", "config tls telemetry tenancy peers rejection write read jobs derived"),
            ("derived", "cluster_view write read jobs admin"),
            (
                "server",
                "config tls telemetry cluster_view peers rejection auth quota storage write read jobs derived ruler moves admin console",
            ),
            ("demo", "config telemetry"),
            ("dev", "config signals telemetry server demo"),
            ("inspect", ""),
            ("cli", "config faults signals tls telemetry server dev inspect"),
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
    ("opentelemetry-proto", &["node", "benches", "jepsen-lite"], "OTLP types end at decode"),
    ("foyer", &["node/cache"], "the simulator must not link it"),
];

/// Code fragments that may appear only under the given path.
const WORDS_ONLY_IN: &[(&str, &str)] = &[
    ("openraft::", "cluster/src/raft"),
    ("sled::", "cluster/src/raft"),
    ("oteld_cache", "node/src/main.rs"),
];

const MODULE_NAMES_REFUSED: &[&str] = &["utils", "util", "common", "helpers", "helper", "misc", "manager"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("node/ stands in the workspace").to_owned()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

fn members() -> Vec<String> {
    let manifest = read(&root().join("Cargo.toml"));
    let line = manifest.lines().find(|line| line.starts_with("members")).expect("a workspace has members");
    line.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns the dependency names of a workspace member, including dev and build dependencies.
fn dependencies(member: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut in_dependencies = false;
    for line in read(&root().join(member).join("Cargo.toml")).lines() {
        if let Some(table) = line.strip_prefix('[') {
            in_dependencies = table.trim_end_matches(']').ends_with("dependencies");
            continue;
        }
        let name: String =
            line.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '-' || *c == '_').collect();
        if in_dependencies && !name.is_empty() {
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

/// Every file with this extension below the folders, relative to the root, sorted.
fn files_below(folders: &[String], extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders: Vec<PathBuf> = folders.iter().map(|folder| root().join(folder)).collect();
    while let Some(folder) = folders.pop() {
        for entry in
            fs::read_dir(&folder).expect("a folder of the workspace").map(|entry| entry.expect("an entry"))
        {
            let path = entry.path();
            if path.is_dir() && entry.file_name() != "target" && entry.file_name() != "node_modules" {
                folders.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                files.push(path.strip_prefix(root()).expect("below the root").to_owned());
            }
        }
    }
    files.sort();
    // Crates nest, so a file can be below several folders.
    files.dedup();
    files
}

/// Every Rust file of the workspace and the fuzz targets, relative to the root, sorted.
fn rust_files() -> Vec<PathBuf> {
    let files = files_below(&members(), "rs");
    assert!(files.len() > 50, "the walk found {} files only", files.len());
    files
}

/// Lists the Markdown files in the root and under `docs/`, except the changelog, which may mention removed
/// files.
fn documents() -> Vec<PathBuf> {
    let beside = fs::read_dir(root()).expect("the root").map(|entry| entry.expect("an entry").file_name());
    let mut files: Vec<PathBuf> = beside.map(PathBuf::from).collect();
    files.retain(|file| {
        file.extension().is_some_and(|found| found == "md") && !file.ends_with("CHANGELOG.md")
    });
    files.extend(files_below(&["docs".to_owned()], "md"));
    files.sort();
    files
}

fn fail_with(rule: &str, findings: &[String]) {
    assert!(findings.is_empty(), "{rule}:\n  {}", findings.join("\n  "));
}

#[test]
fn dependencies_between_crates_point_one_way() {
    let allowed: BTreeMap<&str, &[&str]> = MAY_DEPEND_ON.iter().copied().collect();
    let mut findings = Vec::new();
    for member in members() {
        let Some(allowed) = allowed.get(member.as_str()) else {
            findings.push(format!("{member} is not in MAY_DEPEND_ON"));
            continue;
        };
        for dependency in dependencies(&member) {
            if let Some(other) = member_of(&dependency)
                && !allowed.contains(&other.as_str())
            {
                findings.push(format!("{member} depends on {dependency}"));
            }
        }
    }
    fail_with("crate dependencies not allowed by MAY_DEPEND_ON", &findings);
}

/// Returns the top-level modules referenced by a line of code in a file `depth` modules below the crate root.
fn modules_named_in(line: &str, depth: usize) -> Vec<String> {
    let up = "super::".repeat(depth);
    let paths = line.split("crate::").skip(1).chain(line.split(&up).skip(1));
    let first = |path: &str| path.chars().take_while(|c| c.is_ascii_lowercase() || *c == '_').collect();
    paths.map(first).collect()
}

#[test]
fn modules_import_one_way() {
    let mut findings = Vec::new();
    for (member, modules) in MAY_IMPORT {
        let modules: BTreeMap<&str, Vec<&str>> =
            modules.iter().map(|(module, allowed)| (*module, allowed.split(' ').collect())).collect();
        let sources = Path::new(member).join("src");
        for file in rust_files().into_iter().filter(|file| file.starts_with(&sources)) {
            let within = file.strip_prefix(&sources).expect("below the sources").with_extension("");
            let names: Vec<String> = within.iter().map(|part| part.to_string_lossy().into_owned()).collect();
            let (own, depth) = (names[0].as_str(), names.iter().filter(|name| *name != "mod").count());
            if ["lib", "main"].contains(&own) {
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
                    modules_named_in(line, depth)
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
    for member in members() {
        let dependencies = dependencies(&member);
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
            if file.starts_with(folder) || file.ends_with("tidy.rs") {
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

/// Paraphrases that STYLE.md replaces with standard terms.
const NONSTANDARD_TERMS: &[&str] = &[
    "asker",
    "askers",
    "shelve",
    "shelves",
    "shelving",
    "anew",
    "lately",
    "somebody",
    "for good",
    "not there yet",
];

#[test]
fn code_and_documents_use_standard_terms() {
    let mut findings = Vec::new();
    for file in rust_files().into_iter().chain(documents()).filter(|file| !file.ends_with("tidy.rs")) {
        for (number, line) in read(&root().join(&file)).lines().enumerate() {
            let words = format!(" {} ", line.to_lowercase().replace(|c: char| !c.is_alphabetic(), " "));
            let found = NONSTANDARD_TERMS.iter().filter(|term| words.contains(&format!(" {term} ")));
            findings.extend(found.map(|term| format!("{}:{}: {term}", file.display(), number + 1)));
        }
    }
    fail_with("use the standard term (STYLE.md, docs/glossary.md)", &findings);
}

#[test]
fn files_are_short() {
    let lengths = rust_files().into_iter().map(|file| (read(&root().join(&file)).lines().count(), file));
    let findings: Vec<String> = lengths
        .filter(|(lines, _)| *lines > LINES_MAX)
        .map(|(lines, file)| format!("{}: {lines} lines", file.display()))
        .collect();
    fail_with("files exceed 600 lines; split them by responsibility", &findings);
}

#[test]
fn every_file_says_what_it_is_for() {
    let findings: Vec<String> = rust_files()
        .into_iter()
        .filter(|file| !read(&root().join(file)).starts_with("//! "))
        .map(|file| file.display().to_string())
        .collect();
    fail_with("a file starts with a //! sentence", &findings);
}

#[test]
fn no_module_is_a_drawer() {
    let findings: Vec<String> = rust_files()
        .into_iter()
        .filter(|file| {
            let names = file.iter().map(|part| part.to_string_lossy().trim_end_matches(".rs").to_owned());
            names.into_iter().any(|name| MODULE_NAMES_REFUSED.contains(&name.as_str()))
        })
        .map(|file| file.display().to_string())
        .collect();
    fail_with("name each module after its responsibility", &findings);
}

/// Returns the names passed to `mutant` calls in the source text.
fn mutants_planted_in(text: &str) -> impl Iterator<Item = &str> {
    text.split("mutant(\"").skip(1).filter_map(|rest| rest.split('"').next())
}

#[test]
fn every_mutant_of_the_table_is_planted_and_no_other() {
    let named: BTreeSet<String> =
        oteld_env::mutant::ALL.iter().map(|mutant| mutant.name.to_owned()).collect();
    let files = rust_files().into_iter().filter(|file| !file.ends_with("tidy.rs"));
    let texts: Vec<String> = files.map(|file| read(&root().join(file))).collect();
    let planted: BTreeSet<String> =
        texts.iter().flat_map(|text| mutants_planted_in(text)).map(str::to_owned).collect();
    let findings: Vec<String> = named.symmetric_difference(&planted).cloned().collect();
    fail_with("mutants missing from either the table or the code", &findings);
}

/// Extracts the repository paths that a document quotes in backticks, such as `docker/smoke.sh`.
fn paths_named_in(document: &str) -> Vec<String> {
    const ENDINGS: &[&str] = &[".rs", ".md", ".toml", ".yml", ".yaml", ".sh", ".proto", "/"];
    let mut inside_fence = false;
    let mut paths = Vec::new();
    for line in document.lines() {
        if line.trim_start().starts_with("```") {
            inside_fence = !inside_fence;
        } else if !inside_fence {
            let quoted = line.split('`').skip(1).step_by(2);
            let is_path = |text: &&str| {
                ENDINGS.iter().any(|ending| text.ends_with(ending))
                    && !text.starts_with(['/', '.', '*'])
                    && text.chars().all(|c| c.is_ascii_alphanumeric() || "/-_.".contains(c))
            };
            paths.extend(quoted.filter(is_path).map(str::to_owned));
        }
    }
    paths
}

/// Files that a document links to, relative to its own folder: `[text](format/wal.md#file)`.
fn links_in(document: &str) -> impl Iterator<Item = &str> {
    let links = document.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
    links.filter(|link| !link.is_empty() && !link.contains("://"))
}

#[test]
fn documents_name_files_that_exist() {
    let mut findings = Vec::new();
    let (mut paths, mut links) = (0, 0);
    for document in documents() {
        let text = read(&root().join(&document));
        for path in paths_named_in(&text) {
            paths += 1;
            if !root().join(&path).exists() {
                findings.push(format!("{}: `{path}`", document.display()));
            }
        }
        for link in links_in(&text) {
            links += 1;
            if !root().join(&document).with_file_name(link).exists() {
                findings.push(format!("{}: a link to {link}", document.display()));
            }
        }
    }
    assert!(paths > 100 && links > 10, "the documents name {paths} paths and {links} links only");
    fail_with("documents refer to missing files", &findings);
}

/// Extracts words that look like section, rule or failure ids of `docs/protocol.md`: `LOSS`, `M3`,
/// `failure 14`.
fn protocol_names_in(text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let (mut words, mut names) = (words.peekable(), Vec::new());
    while let Some(word) = words.next() {
        if word == "failure" {
            let number = words.next_if(|next| next.parse::<u32>().is_ok());
            names.extend(number.map(|number| format!("failure {number}")));
        } else if word.starts_with(|c: char| c.is_ascii_uppercase()) && word == word.to_ascii_uppercase() {
            names.push(word.to_owned());
        }
    }
    names
}

/// Returns the ids defined in `docs/protocol.md`: sections from headings, and rules and failures from the
/// first column of tables.
fn protocol_anchors() -> BTreeSet<String> {
    let anchor = |line: &str| {
        let heading = line.strip_prefix("## ").and_then(|heading| heading.split(':').next());
        let name = heading.or_else(|| line.strip_prefix("| ")?.split(" |").next())?;
        (protocol_names_in(name) == [name]).then(|| name.to_owned())
    };
    let anchors: BTreeSet<String> =
        read(&root().join("docs/protocol.md")).lines().filter_map(anchor).collect();
    assert!(anchors.len() > 40, "docs/protocol.md has {} names only", anchors.len());
    anchors
}

/// Reports invalid protocol citations in a line. A citation has the form `PROTOCOL, M3 and failure 14`, on
/// one line, so that searching for an id finds all code that depends on it.
fn wrong_citations(line: &str, anchors: &BTreeSet<String>) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut pieces = line.split("PROTOCOL,");
    let mut rest = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (cited, after) =
            piece.split_at(piece.find([')', '.', ':', ';', '"', '`']).unwrap_or(piece.len()));
        let names = protocol_names_in(cited);
        if names.is_empty() {
            wrong.push("no name follows PROTOCOL on the same line".to_owned());
        }
        let unknown = names.iter().filter(|name| !anchors.contains(*name));
        wrong.extend(unknown.map(|name| format!("docs/protocol.md has no {name}")));
        rest.push_str(after);
    }
    let comment = rest.split_once("//").map_or("", |(_, comment)| comment);
    let is_rule = |name: &String| match name.as_bytes() {
        [b'A' | b'E' | b'F' | b'M' | b'R' | b'T', b'1'..=b'9'] => true,
        _ => name.starts_with("failure ") && anchors.contains(name),
    };
    let bare = protocol_names_in(comment).into_iter().filter(is_rule);
    wrong.extend(bare.map(|name| format!("{name} is cited without PROTOCOL before it")));
    wrong
}

#[test]
fn the_protocol_is_cited_by_names_that_it_has() {
    let anchors = protocol_anchors();
    let code = rust_files().into_iter().chain(files_below(&members(), "proto"));
    let mut findings = Vec::new();
    for file in code.chain(documents()).filter(|file| !file.ends_with("tidy.rs")) {
        for (number, line) in read(&root().join(&file)).lines().enumerate() {
            let wrong = wrong_citations(line, &anchors).into_iter();
            findings.extend(wrong.map(|wrong| format!("{}:{}: {wrong}", file.display(), number + 1)));
        }
    }
    // A mutant that violates no protocol rule cites its guarantee instead.
    for mutant in oteld_env::mutant::ALL.iter().filter(|mutant| mutant.rule != mutant.guarantee) {
        if !anchors.contains(mutant.rule) {
            findings.push(format!("the mutant {}: docs/protocol.md has no {}", mutant.name, mutant.rule));
        }
    }
    fail_with("invalid protocol citations", &findings);
}

#[test]
fn a_wrong_citation_of_the_protocol_is_noticed() {
    let anchors = protocol_anchors();
    let wrong = |line: &str| wrong_citations(line, &anchors).len();
    for right in
        ["/// Why (PROTOCOL, A1 to A4 and failure 14). WAL", r#"from: "PROTOCOL, LOSS","#, "let t = T1;"]
    {
        assert_eq!(wrong(right), 0, "{right}");
    }
    for line in [
        "// (PROTOCOL, M9)",
        "// (PROTOCOL, failure 17)",
        "// (PROTOCOL, PULL)",
        "// (PROTOCOL,",
        "// see M3",
    ] {
        assert_eq!(wrong(line), 1, "{line}");
    }
}

#[test]
fn decisions_are_numbered_without_gaps_and_have_the_four_parts() {
    let mut names: Vec<String> = fs::read_dir(root().join("docs/adr"))
        .expect("docs/adr")
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    let mut findings = Vec::new();
    for (index, name) in names.iter().enumerate() {
        if !name.starts_with(&format!("{:04}-", index + 1)) {
            findings.push(format!("{name}: expected number {:04}", index + 1));
        }
        let text = read(&root().join("docs/adr").join(name));
        for part in ["## Context", "## Decision", "## Rejected", "## Consequences"] {
            if !text.contains(part) {
                findings.push(format!("{name}: no {part:?}"));
            }
        }
    }
    fail_with("docs/adr", &findings);
}
