//! Detects the fields in a sample of log entries, which Grafana suggests as filters.

use std::collections::{BTreeMap, BTreeSet};

use oteld_env::cancellation_point;
use oteld_query_foundation::byte_size;
use oteld_query_foundation::duration::duration_seconds;

use super::evaluate::Entry;
use super::pipeline::json_scanner::{self, Scanner};
use super::pipeline::{ERROR, ERROR_DETAILS, RowLabels, logfmt};
use super::view::{EXTRACTED, sanitized};

/// A field detected in a sample of log entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DetectedField {
    pub label: String,
    pub values: BTreeSet<String>,
    /// The parsers (`json`, `logfmt`) needed to extract the field from the line. Empty for structured
    /// metadata and for labels that only other stages set.
    pub parsers: BTreeSet<&'static str>,
    /// The field's path from the root of the JSON document. Empty for non-JSON fields.
    pub json_path: Vec<String>,
}

impl DetectedField {
    /// Infers the field's type from its values: `int`, `float`, `boolean`, `duration`, `bytes` or `string`.
    pub fn kind(&self) -> &'static str {
        let values = || self.values.iter().inspect(|_| cancellation_point());
        let all = |reads: fn(&str) -> bool| values().all(|value| reads(value));
        match () {
            () if all(|value| value.parse::<i64>().is_ok()) => "int",
            () if all(|value| value.parse::<f64>().is_ok()) => "float",
            () if all(|value| value.parse::<bool>().is_ok()) => "boolean",
            () if all(|value| duration_seconds(value).is_some()) => "duration",
            () if all(|value| byte_size::bytes(value).is_some()) => "bytes",
            () => "string",
        }
    }
}

/// Returns the fields of `entries`, sorted by label: structured metadata, parsed labels, and fields found by
/// parsing each line as JSON or, failing that, as logfmt. Stream labels are excluded.
pub fn detect_fields(entries: &[Entry]) -> Vec<DetectedField> {
    let mut fields = BTreeMap::new();
    for entry in entries {
        for (name, value) in entry.metadata.iter().chain(&entry.parsed) {
            if name != ERROR && name != ERROR_DETAILS {
                add(&mut fields, name, value, None, &[]);
            }
        }
        // A field that the query extracts still names its parser, or it would pass for structured metadata.
        let mut add_parsed = |name: &str, value: &str, parser, path: &[String]| {
            add(&mut fields, name, entry.parsed.get(name).map_or(value, String::as_str), Some(parser), path);
        };
        let mut scanner = Scanner::new(&entry.line);
        if scanner.enter(b'{') && { scanner }.key().is_ok() {
            // The fields that precede an error count, as in the `json` stage.
            _ = walk(&mut scanner, &mut Vec::new(), &mut |path, value| {
                let mut name = sanitized(&path.join("_")).into_owned();
                if name.starts_with(char::is_numeric) {
                    name.insert(0, '_');
                }
                // Resolve name collisions the way the `json` stage does.
                while entry.stream.contains_key(&name) || entry.metadata.contains_key(&name) {
                    name.push_str(EXTRACTED);
                }
                add_parsed(&name, value, "json", path);
            });
        } else {
            let mut labels = RowLabels::new(entry.stream.clone(), entry.metadata.clone());
            logfmt::extract(&entry.line, false, false, &[], &mut labels);
            labels.parsed.iter().for_each(|(name, value)| add_parsed(name, value, "logfmt", &[]));
        }
    }
    fields.into_values().collect()
}

fn add(
    fields: &mut BTreeMap<String, DetectedField>,
    name: &str,
    value: &str,
    parser: Option<&'static str>,
    path: &[String],
) {
    cancellation_point();
    if value.is_empty() {
        return;
    }
    let new = || DetectedField { label: name.to_owned(), ..DetectedField::default() };
    let field = fields.entry(name.to_owned()).or_insert_with(new);
    field.values.insert(value.to_owned());
    field.parsers.extend(parser);
    if field.json_path.is_empty() {
        field.json_path = path.to_vec();
    }
}

/// Visits every scalar JSON value with its path. Skips arrays, like the `json` stage.
fn walk(
    scanner: &mut Scanner<'_>,
    path: &mut Vec<String>,
    visit: &mut dyn FnMut(&[String], &str),
) -> json_scanner::Result<()> {
    while let Some(key) = scanner.key()? {
        path.push(key.into_owned());
        if scanner.enter(b'{') {
            walk(scanner, path, visit)?;
        } else if let Some(value) = Some(scanner.value()?).filter(|value| !value.starts_with('[')) {
            visit(path, &json_scanner::text(value));
        }
        path.pop();
    }
    Ok(())
}
