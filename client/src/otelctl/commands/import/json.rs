//! Finds the records in JSON that is not one object a line: indented objects, arrays, objects without a newline between
//! them, and the lists in the exports of clouds.
//!
//! Only brackets and quotes are interpreted, so a malformed record, such as one with `NaN`, costs no other.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use oteld_query::logql::{json_members, json_text};
use regex::bytes::Regex;
use serde_json::Value;

use super::entries::{Details, Entry};
use super::error::LineError;
use super::lines::{LINE_BYTES_MAX, Line, TOO_LONG};
use super::timestamps;

/// The keys under which an export lists its records, as in CloudWatch, CloudTrail, Azure Monitor and Cloud Logging.
const LISTS: [&str; 10] =
    ["logEvents", "events", "Records", "records", "entries", "logs", "value", "data", "items", "results"];

/// The unique ids of the journal, Cloud Logging and CloudTrail.
const JOURNAL_ID: &str = "__CURSOR";
const IDS: [&str; 3] = [JOURNAL_ID, "insertId", "eventID"];

/// The id of a CloudWatch event has 56 digits. A short one is another system's, and need not be unique.
const EVENT_ID_BYTES_MIN: usize = 32;

/// The first line of an array of objects, or of an indented object.
static DOCUMENT_START: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r#"(?x-u) ^\s* (?: \[ \s* (?: \{\s*" | [{\]]?\s*$ ) | \{ \s* (?: ".*:\s*\[?\s*[\[{] \s* )? $ )"#;
    Regex::new(pattern).expect("the pattern is valid")
});

static ADJACENT_OBJECTS: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?-u)\}\s*\{").expect("the pattern is valid"));

/// Finds one of [`LISTS`] or [`IDS`], which is faster than parsing the lines that have none.
static EXPORT_KEY: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = format!(r#"(?-u)"(?:(?:{})"\s*:\s*\[|(?:{})")"#, LISTS.join("|"), IDS.join("|"));
    Regex::new(&pattern).expect("the pattern is valid")
});

type Members<'a> = [(Cow<'a, str>, &'a str)];

/// Returns whether the first lines start JSON whose values span lines, or are the elements of an array.
pub(super) fn is_document(head: &[&Line]) -> bool {
    let lines = head.iter().filter_map(|line| line.bytes.as_deref()).map(<[u8]>::trim_ascii);
    let mut lines = lines.filter(|line| !is_remark(line));
    let first = lines.next().unwrap_or_default();
    let second = lines.next().unwrap_or_default();
    let is_open = first.starts_with(b"{") && !first.ends_with(b"}");
    DOCUMENT_START.is_match(first) || is_open && second.starts_with(b"\"")
}

/// Returns whether a line is a comment, or the fence of a Markdown block.
fn is_remark(line: &[u8]) -> bool {
    matches!(line.trim_ascii_start(), [b'/', b'/', ..] | [b'#', ..] | [b'`', b'`', b'`', ..])
}

/// Takes the lines of a document, and returns its outermost objects without their white space.
#[derive(Default)]
pub(super) struct Splitter {
    object: Vec<u8>,
    first_line: u64,
    depth: usize,
}

impl Splitter {
    pub(super) fn push(&mut self, number: u64, line: &[u8]) -> Vec<Entry> {
        let mut objects = Vec::new();
        if is_remark(line) {
            return objects;
        }
        let mut is_in_string = false;
        let mut is_escaped = false;
        for byte in line {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' if is_in_string => is_escaped = true,
                _ if is_in_string => is_in_string = *byte != b'"',
                b' ' | b'\t' => continue,
                b'[' | b']' | b',' if self.depth == 0 => continue,
                b'{' if self.depth == 0 => (self.first_line, self.depth) = (number, 1),
                _ if self.depth == 0 => {
                    objects.push(Entry::new(number, Err(LineError::NotAnObject)));
                    break;
                }
                b'"' => is_in_string = true,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
            let is_too_long = self.object.len() as u64 == LINE_BYTES_MAX;
            if !is_too_long {
                self.object.push(*byte);
            }
            if self.depth == 0 {
                let object = std::mem::take(&mut self.object);
                objects
                    .push(Entry::new(self.first_line, if is_too_long { Err(TOO_LONG) } else { Ok(object) }));
            }
        }
        objects
    }

    pub(super) fn finish(&mut self) -> Option<Entry> {
        let Splitter { first_line, depth, .. } = std::mem::take(self);
        (depth > 0).then(|| Entry::new(first_line, Err(LineError::UnclosedObject)))
    }
}

/// Returns the objects of `text`; `None` if it has anything else.
fn objects(number: u64, text: &[u8]) -> Option<Vec<Entry>> {
    let mut splitter = Splitter::default();
    let objects = splitter.push(number, text);
    (splitter.depth == 0 && objects.iter().all(|object| object.content.is_ok())).then_some(objects)
}

/// Returns the entries of a line: the line itself, or the objects that follow each other in it, as Firehose writes them.
pub(super) fn split_line(number: u64, line: Vec<u8>, has_newline: bool) -> Vec<Entry> {
    let may_split = line.starts_with(b"{") && (!has_newline || ADJACENT_OBJECTS.is_match(&line));
    match may_split.then(|| objects(number, &line)).flatten() {
        Some(objects) if objects.len() > 1 => objects,
        object => {
            vec![Entry { is_complete: has_newline || object.is_some(), ..Entry::new(number, Ok(line)) }]
        }
    }
}

/// Returns the records that an entry lists, or else the entry itself. `time_field` is the operator's.
pub(super) fn records(entry: Entry, time_field: Option<&str>) -> Vec<Entry> {
    let Some(text) =
        entry.text().filter(|text| text.starts_with('{') && EXPORT_KEY.is_match(text.as_bytes()))
    else {
        return vec![entry];
    };
    let members = json_members(&text);
    let is_lossy = matches!(text, Cow::Owned(_));
    if let Some(mut listed) = listed(entry.position.line, &members, time_field).filter(|_| entry.is_complete)
    {
        for record in &mut listed {
            record.details.is_lossy = is_lossy;
        }
        return listed;
    }
    let id = id_of(&members);
    // journalctl varies the order of the keys.
    let is_journal = value_of(&members, JOURNAL_ID).is_some() && is_whole(&text);
    let sorted = is_journal.then(|| sorted(&members));
    let details = Details { is_lossy, ..Details::default() };
    vec![Entry { id, content: sorted.map_or(entry.content, Ok), details, ..entry }]
}

/// [`json_members`] ends silently at an error, so the members of a malformed object are not all of its content.
fn is_whole(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

fn value_of<'a>(members: &Members<'a>, name: &str) -> Option<&'a str> {
    members.iter().find(|(key, _)| key == name).map(|(_, value)| *value)
}

fn id_of(members: &Members<'_>) -> Option<String> {
    IDS.iter().find_map(|name| value_of(members, name)).map(str::to_owned)
}

fn sorted(members: &Members<'_>) -> Vec<u8> {
    let mut members =
        Vec::from_iter(members.iter().map(|(key, value)| format!("{}:{value}", Value::from(&**key))));
    members.sort();
    format!("{{{}}}", members.join(",")).into_bytes()
}

fn has_time(members: &Members<'_>, time_field: Option<&str>) -> bool {
    members.iter().any(|(key, _)| timestamps::field_names(time_field).any(|name| name == key))
}

/// Returns the records of an object that has no time of its own, and lists objects that do. Its other members become their
/// attributes.
fn listed(line: u64, members: &Members<'_>, time_field: Option<&str>) -> Option<Vec<Entry>> {
    let (name, list) =
        members.iter().find(|(key, value)| LISTS.contains(&&**key) && value.starts_with('['))?;
    if has_time(members, time_field) {
        return None;
    }
    let objects = objects(line, list.as_bytes())?;
    if !has_time(&json_members(&objects.first()?.text()?), time_field) {
        return None;
    }
    let shared = attributes(members, &[name]);
    let mut records = Vec::new();
    for object in objects {
        let text = object.text()?.into_owned();
        let members = json_members(&text);
        let event = is_whole(&text).then(|| cloudwatch_event(line, &members)).flatten();
        let mut record = event.unwrap_or_else(|| Entry { id: id_of(&members), ..object });
        for (key, value) in &shared {
            record.details.attributes.entry(key.clone()).or_insert_with(|| value.clone());
        }
        records.push(record);
    }
    Some(records)
}

fn attributes(members: &Members<'_>, except: &[&str]) -> BTreeMap<String, Value> {
    let others = members.iter().filter(|(key, _)| !except.contains(&&**key));
    others.map(|(key, value)| (key.to_string(), attribute(value))).collect()
}

fn attribute(source: &str) -> Value {
    let nested = source.starts_with(['{', '[']).then(|| serde_json::from_str(source).ok()).flatten();
    nested.unwrap_or_else(|| json_text(source).into())
}

/// Unwraps an event of CloudWatch Logs, whose `message` is the application's line.
fn cloudwatch_event(line: u64, members: &Members<'_>) -> Option<Entry> {
    let time =
        value_of(members, "timestamp").filter(|time| time.bytes().all(|byte| byte.is_ascii_digit()))?;
    let message = json_text(value_of(members, "message")?);
    let mut attributes = attributes(members, &["timestamp", "message", "ingestionTime"]);
    let is_unique = |key: &&str| {
        attributes.get(*key).and_then(Value::as_str).is_some_and(|id| id.len() >= EVENT_ID_BYTES_MIN)
    };
    let id = ["id", "eventId"].into_iter().find(is_unique).and_then(|key| attributes.remove(key));
    let id = id.as_ref().and_then(Value::as_str).map(str::to_owned);
    Some(Entry {
        time: Some(time.to_owned()),
        id,
        details: Details { attributes, ..Details::default() },
        ..Entry::new(line, Ok(message.trim_end_matches(['\r', '\n']).into()))
    })
}
