//! Checks the mechanical rules of STYLE.md.

use crate::fail_with;
use crate::tree::{TIDY, documents, read, root, rust_files};

/// Excludes inline tests.
const LINES_MAX: usize = 700;

const TEST_NAME_WORDS_MAX: usize = 12;

const MODULE_NAMES_REFUSED: &[&str] = &["utils", "util", "common", "helpers", "helper", "misc", "manager"];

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
    for file in rust_files().into_iter().chain(documents()).filter(|file| !file.starts_with(TIDY)) {
        for (number, line) in read(&root().join(&file)).lines().enumerate() {
            let words = format!(" {} ", line.to_lowercase().replace(|c: char| !c.is_alphabetic(), " "));
            let found = NONSTANDARD_TERMS.iter().filter(|term| words.contains(&format!(" {term} ")));
            findings.extend(found.map(|term| format!("{}:{}: {term}", file.display(), number + 1)));
        }
    }
    fail_with("use the standard term (STYLE.md, docs/glossary.md)", &findings);
}

#[test]
fn every_file_has_a_module_comment() {
    let findings: Vec<String> = rust_files()
        .into_iter()
        .filter(|file| !read(&root().join(file)).starts_with("//! "))
        .map(|file| file.display().to_string())
        .collect();
    fail_with("a file starts with a //! sentence", &findings);
}

#[test]
fn modules_have_no_generic_names() {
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

#[test]
fn files_are_short() {
    let mut findings = Vec::new();
    for file in rust_files() {
        let text = read(&root().join(&file));
        let lines = text.lines().take_while(|line| *line != "mod tests {").count();
        if lines > LINES_MAX {
            findings.push(format!("{}: {lines} lines", file.display()));
        }
    }
    fail_with(&format!("files exceed {LINES_MAX} lines; split them by responsibility"), &findings);
}

#[test]
fn test_names_are_short() {
    let mut findings = Vec::new();
    for file in rust_files() {
        let text = read(&root().join(&file));
        let names = text.split("fn ").skip(1).filter_map(|rest| rest.split(['(', '<', ' ']).next());
        let long = names.filter(|name| name.split('_').count() > TEST_NAME_WORDS_MAX);
        findings.extend(long.map(|name| format!("{}: {name}", file.display())));
    }
    fail_with(&format!("names exceed {TEST_NAME_WORDS_MAX} words"), &findings);
}

/// Returns whether `code` starts with a `let` that only unpacks a tuple expression.
fn packs_bindings(code: &str) -> bool {
    let Some((_, value)) = code.strip_prefix("let (").and_then(|rest| rest.split_once('=')) else {
        return false;
    };
    let value = value.trim_start();
    let mut depth = 0;
    let closing = value.find(|character| {
        depth += i32::from(character == '(') - i32::from(character == ')');
        depth == 0
    });
    closing.is_some_and(|index| value[index..].starts_with(");"))
}

#[test]
fn one_binding_per_let() {
    assert!(packs_bindings("let (a, b) =\n (f(x), y);"));
    assert!(!packs_bindings("let (a, b) = (0..9).partition(f);"));
    assert!(!packs_bindings("let (Some(a), Some(b)) = (x, y) else { return };"));

    let mut findings = Vec::new();
    for file in rust_files().into_iter().filter(|file| !file.starts_with(TIDY)) {
        let text = read(&root().join(&file));
        for (start, _) in text.match_indices("let (").filter(|(start, _)| packs_bindings(&text[*start..])) {
            findings.push(format!("{}:{}", file.display(), text[..start].lines().count()));
        }
    }
    fail_with("write one `let` for each value", &findings);
}

/// Returns the part of `code` before the first of `ends` that is outside all brackets, or else before the first closing
/// bracket that has no opening one.
fn before_unnested<'a>(code: &'a str, ends: &[&str]) -> &'a str {
    let mut depth = 0;
    for (index, character) in code.char_indices() {
        if depth == 0 && ends.iter().any(|end| code[index..].starts_with(end)) {
            return &code[..index];
        }
        match character {
            '>' if code[..index].ends_with('-') => {}
            '(' | '[' | '<' => depth += 1,
            ')' | ']' | '>' if depth == 0 => return &code[..index],
            ')' | ']' | '>' => depth -= 1,
            _ => {}
        }
    }
    code
}

/// Returns whether `code` starts with a public function whose return type contains `Result<_, String>`.
fn returns_string_error(code: &str) -> bool {
    let first_line = code.lines().next().unwrap_or_default();
    if !(code.starts_with("pub ") || code.starts_with("pub(")) || !first_line.contains(" fn ") {
        return false;
    }
    let signature = before_unnested(code, &["{", ";", " where ", " where\n", "\nwhere\n"]);
    let return_type = &signature[before_unnested(signature, &["->"]).len()..];
    return_type.match_indices("Result<").any(|(start, opening)| {
        let arguments = before_unnested(&return_type[start + opening.len()..], &[]);
        let error_type = &arguments[before_unnested(arguments, &[","]).len()..];
        error_type.trim_matches([',', ' ', '\n']) == "String"
    })
}

#[test]
fn string_errors_are_found_in_signatures() {
    for (code, expected) in [
        ("pub fn f() -> Result<(), String> {}", true),
        ("pub(crate) async fn f(\n    a: [u8; 4],\n) -> Result<(u8, Vec<u8>), String> {}", true),
        ("pub(in crate::a) fn f<F: Fn() -> u8>(f: F) -> Result<\n    u8,\n    String,\n> {}", true),
        ("pub(super) fn f() -> impl Future<Output = Option<Result<u8, String>>> {}", true),
        ("fn f() -> Result<(), String> {}", false),
        ("pub fn f() -> Result<String, Error> {}", false),
        ("pub fn f() -> Result<BTreeMap<String, String>> {}", false),
        ("pub fn f(g: impl Fn() -> Result<(), String>) {}\nfn h() -> Result<(), String> {}", false),
        ("pub fn f<F>(g: F) -> u8\nwhere\n    F: Fn() -> Result<(), String>,\n{}", false),
    ] {
        assert_eq!(returns_string_error(code), expected, "{code}");
    }
}

#[test]
fn public_functions_have_typed_errors() {
    let mut findings = Vec::new();
    for file in rust_files().into_iter().filter(|file| !file.starts_with(TIDY)) {
        let text = read(&root().join(&file));
        let mut rest = text.as_str();
        for (number, line) in text.split_inclusive('\n').enumerate() {
            if returns_string_error(rest.trim_start_matches(' ')) {
                findings.push(format!("{}:{}", file.display(), number + 1));
            }
            rest = &rest[line.len()..];
        }
    }
    fail_with("return an error type instead of `Result<_, String>`", &findings);
}
