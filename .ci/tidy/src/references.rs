//! Checks the references to files, protocol rules, design pages and planted bugs.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::fail_with;
use crate::tree::{TIDY, documents, files_below, members, read, root, rust_files};

// Included by path, because `oteld-env` takes minutes to build.
#[path = "../../../env/src/mutant.rs"]
#[allow(dead_code, unreachable_pub, reason = "only the table is used")]
mod mutant;

/// Returns the names passed to `mutant` calls in the source text.
fn mutants_planted_in(text: &str) -> impl Iterator<Item = &str> {
    text.split("mutant(\"").skip(1).filter_map(|rest| rest.split('"').next())
}

#[test]
fn mutant_table_matches_the_code() {
    let named: BTreeSet<String> = mutant::ALL.iter().map(|mutant| mutant.name.to_owned()).collect();
    let files = rust_files().into_iter().filter(|file| !file.starts_with(TIDY));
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
    let mut paths = 0;
    let mut links = 0;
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

/// Returns the info string and the lines of each fenced block.
fn blocks_in(document: &str) -> Vec<(&str, Vec<&str>)> {
    let mut blocks = Vec::new();
    let mut lines = document.lines();
    while let Some(line) = lines.next() {
        if let Some(info) = line.trim_start().strip_prefix("```") {
            blocks.push((info, lines.by_ref().take_while(|line| line.trim() != "```").collect()));
        }
    }
    blocks
}

/// Returns whether `block` occurs in `file` as consecutive lines, apart from indentation.
fn is_part_of(block: &[&str], file: &[&str]) -> bool {
    let is_same = |lines: &[&str]| lines.iter().zip(block).all(|(a, b)| a.trim_start() == b.trim_start());
    !block.is_empty() && file.windows(block.len()).any(is_same)
}

/// A block with the marker `copy-of=PATH` or `part-of=PATH` shows code that another suite tests.
#[test]
fn quoted_code_matches_its_file() {
    let mut findings = Vec::new();
    let mut quotations = 0;
    for document in documents() {
        for (info, block) in blocks_in(&read(&root().join(&document))) {
            let markers = info.split(' ').filter_map(|marker| marker.split_once('='));
            for (marker, path) in markers.filter(|(marker, _)| ["copy-of", "part-of"].contains(marker)) {
                quotations += 1;
                let text = read(&root().join(path));
                let file: Vec<&str> = text.lines().collect();
                let matches = if marker == "copy-of" { block == file } else { is_part_of(&block, &file) };
                if !matches {
                    findings.push(format!("{}: {marker}={path}", document.display()));
                }
            }
        }
    }
    assert!(quotations > 0, "no document quotes a file");
    fail_with("blocks differ from the files that they quote", &findings);
}

/// Extracts words that look like section, rule or failure ids of `docs/protocol.md`: `LOSS`, `M3`,
/// `failure 14`.
fn protocol_names_in(text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut words = words.peekable();
    let mut names = Vec::new();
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
fn protocol_citations_are_valid() {
    let anchors = protocol_anchors();
    let code = rust_files().into_iter().chain(files_below(&members(), "proto"));
    let mut findings = Vec::new();
    for file in code.chain(documents()).filter(|file| !file.starts_with(TIDY)) {
        for (number, line) in read(&root().join(&file)).lines().enumerate() {
            let wrong = wrong_citations(line, &anchors).into_iter();
            findings.extend(wrong.map(|wrong| format!("{}:{}: {wrong}", file.display(), number + 1)));
        }
    }
    // A mutant that violates no protocol rule cites its guarantee instead.
    for mutant in mutant::ALL.iter().filter(|mutant| mutant.rule != mutant.guarantee) {
        if !anchors.contains(mutant.rule) {
            findings.push(format!("the mutant {}: docs/protocol.md has no {}", mutant.name, mutant.rule));
        }
    }
    fail_with("invalid protocol citations", &findings);
}

#[test]
fn invalid_protocol_citation_is_detected() {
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

/// The paragraphs that follow the description of each topic on a design page.
const TOPIC_PARTS: [&str; 2] = ["**Rejected.** ", "**Consequences.** "];

fn design_pages() -> Vec<PathBuf> {
    let pages = files_below(&["docs/design".to_owned()], "md");
    assert!(pages.len() >= 12, "docs/design has {} pages only", pages.len());
    pages
}

/// Returns the heading and the text of each topic of a design page.
fn topics_in(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("\n## ").skip(1).map(|topic| topic.split_once('\n').unwrap_or((topic, "")))
}

/// Reports the parts that the topics of a design page lack.
fn missing_parts(page: &str) -> Vec<String> {
    let mut missing = Vec::new();
    if topics_in(page).next().is_none() {
        missing.push("no topic".to_owned());
    }
    for (heading, text) in topics_in(page) {
        let text = text.trim_start();
        if text.is_empty() || TOPIC_PARTS.iter().any(|part| text.starts_with(part)) {
            missing.push(format!("{heading}: no description"));
        }
        for part in TOPIC_PARTS {
            if !text.lines().any(|line| line.starts_with(part)) {
                missing.push(format!("{heading}: no paragraph that starts with {part:?}"));
            }
        }
    }
    missing
}

#[test]
fn design_pages_are_listed_and_have_all_parts() {
    let index = read(&root().join("docs/README.md"));
    let listed: BTreeSet<PathBuf> = links_in(&index).map(|link| PathBuf::from("docs").join(link)).collect();
    let mut findings = Vec::new();
    for page in design_pages() {
        if !listed.contains(&page) {
            findings.push(format!("{}: not listed in docs/README.md", page.display()));
        }
        let missing = missing_parts(&read(&root().join(&page))).into_iter();
        findings.extend(missing.map(|missing| format!("{}: {missing}", page.display())));
    }
    fail_with("incomplete design pages", &findings);
}

#[test]
fn incomplete_design_page_is_detected() {
    for (page, missing) in [
        ("# Area\n## Topic\nHow.\n\n**Rejected.** This.\n\n**Consequences.** That.\n", 0),
        ("# Area\nHow.\n", 1),
        ("# Area\n## Topic\n**Rejected.** This.\n\n**Consequences.** That.\n", 1),
        ("# Area\n## One\nHow.\n\n**Rejected.** This.\n## Two\nHow.\n\n**Consequences.** That.\n", 2),
    ] {
        assert_eq!(missing_parts(page).len(), missing, "{page}");
    }
}

/// Returns the fragment by which a link refers to a heading.
fn fragment_of(heading: &str) -> String {
    let mut fragment = heading.to_lowercase().replace(' ', "-");
    fragment.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
    fragment
}

/// Returns every way to refer to a design page or a topic: `cluster.md` and `cluster.md#shards`.
fn design_targets() -> BTreeSet<String> {
    let mut targets = BTreeSet::new();
    for page in design_pages() {
        let name = page.file_name().expect("a page is a file").to_string_lossy().into_owned();
        let text = read(&root().join(&page));
        targets.extend(topics_in(&text).map(|(heading, _)| format!("{name}#{}", fragment_of(heading))));
        targets.insert(name);
    }
    targets
}

/// Extracts the page and any fragment after each `prefix`. References to other folders are omitted.
fn pages_named_after<'a>(prefix: &'a str, text: &'a str) -> impl Iterator<Item = &'a str> {
    let ends_name = |c: char| !c.is_ascii_alphanumeric() && !"-_.#/".contains(c);
    let names = text.split(prefix).skip(1).filter_map(move |rest| rest.split(ends_name).next());
    names.map(|name| name.trim_end_matches('.')).filter(|name| name.contains(".md") && !name.contains('/'))
}

#[test]
fn design_citations_are_valid() {
    let targets = design_targets();
    let code = rust_files().into_iter().chain(files_below(&members(), "proto"));
    let mut findings = Vec::new();
    let mut citations = 0;
    for file in code.chain(documents()).filter(|file| !file.starts_with(TIDY)) {
        // Design pages link to each other without the folder.
        let prefix = if file.starts_with("docs/design") { "](" } else { "design/" };
        for cited in pages_named_after(prefix, &read(&root().join(&file))) {
            citations += 1;
            if !targets.contains(cited) {
                findings.push(format!("{}: {cited}", file.display()));
            }
        }
    }
    assert!(citations > 100, "the design pages are cited {citations} times only");
    fail_with("references to missing design pages or topics", &findings);
}
