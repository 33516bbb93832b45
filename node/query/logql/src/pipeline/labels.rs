//! The labels of a row as it passes through the pipeline.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use oteld_env::cancellation_point;
use oteld_query_foundation::template::LineLabels;

use super::super::view::{EXTRACTED, Labels, may_become, sanitized};

/// The label that holds the error type when a pipeline stage fails.
pub(in super::super) const ERROR: &str = "__error__";
/// The common suffix of parser error types, such as `JSONParserErr`.
pub(in super::super) const PARSER_ERROR: &str = "ParserErr";
/// The label that holds the error message when a pipeline stage fails.
pub(in super::super) const ERROR_DETAILS: &str = "__error_details__";

/// Maximum size of the labels that stages add to one row. Nested keys and captures can multiply a line's size.
const ADDED_BYTES_MAX: usize = 8 << 20;

/// Receives the output of a parser for one line.
pub(in super::super) trait LabelSink {
    /// Returns false if the query uses neither the field `key` nor a field nested in it.
    fn wants(&self, key: &str) -> bool;

    /// Adds a label with a valid name. If the name was already extracted, the first value wins.
    fn insert(&mut self, name: &str, value: &str);

    /// Records a stage failure in the error labels, unless an earlier failure is already recorded.
    fn fail(&mut self, error: &str, details: impl FnOnce() -> String);

    /// Adds a field of the line as a label. A line cannot set the error labels.
    #[inline]
    fn extract(&mut self, key: &str, value: &str) {
        if self.wants(key) {
            match &*sanitized(key) {
                "" | ERROR | ERROR_DETAILS => {}
                name if name.starts_with(char::is_numeric) => self.insert(&format!("_{name}"), value),
                name => self.insert(name, value),
            }
        }
    }
}

/// A row's labels, split by origin: stream, structured metadata or parsed. Each name occurs in only one set.
#[derive(Clone, Debug)]
pub(in super::super) struct RowLabels {
    pub(in super::super) stream: Arc<Labels>,
    pub(in super::super) metadata: Labels,
    /// Labels that stages extracted or set, and [`ERROR`].
    pub(in super::super) parsed: Labels,
    /// If set, parsers may omit other labels.
    pub(super) projection: Option<Rc<BTreeSet<String>>>,
    added_bytes: usize,
}

impl RowLabels {
    pub(in super::super) fn new(stream: Arc<Labels>, metadata: Labels) -> Self {
        RowLabels { stream, metadata, parsed: Labels::new(), projection: None, added_bytes: 0 }
    }

    pub(in super::super) fn get(&self, name: &str) -> Option<&str> {
        let found = self.parsed.get(name).or_else(|| self.metadata.get(name));
        found.or_else(|| self.stream.get(name)).map(String::as_str)
    }

    /// Sets a label, replacing any existing value.
    pub(super) fn set(&mut self, name: &str, value: String) {
        if self.admit(name, &value) {
            self.remove(name);
            self.parsed.insert(name.to_owned(), value);
        }
    }

    /// Counts a new label towards [`ADDED_BYTES_MAX`], and returns whether it fits.
    fn admit(&mut self, name: &str, value: &str) -> bool {
        self.added_bytes += name.len() + value.len() + 2 * size_of::<String>();
        if self.added_bytes > ADDED_BYTES_MAX {
            self.fail("LabelLimitErr", || format!("the labels of the line exceed {ADDED_BYTES_MAX} bytes"));
        }
        self.added_bytes <= ADDED_BYTES_MAX
    }

    pub(in super::super) fn remove(&mut self, name: &str) {
        self.parsed.remove(name);
        self.metadata.remove(name);
        if self.stream.contains_key(name) {
            Arc::make_mut(&mut self.stream).remove(name);
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&str, &str) -> bool) {
        self.parsed.retain(|name, value| keep(name, value));
        self.metadata.retain(|name, value| keep(name, value));
        if !self.stream.iter().all(|(name, value)| keep(name, value)) {
            Arc::make_mut(&mut self.stream).retain(|name, value| keep(name, value));
        }
    }

    pub(super) fn has_error(&self) -> bool {
        self.get(ERROR).is_some()
    }

    /// All labels as one set, without empty ones.
    pub(in super::super) fn all(&self) -> Labels {
        let mut all = (*self.stream).clone();
        for (name, value) in self.metadata.iter().chain(&self.parsed) {
            all.insert(name.clone(), value.clone());
        }
        all.retain(|_, value| !value.is_empty());
        all
    }
}

impl LineLabels for RowLabels {
    fn get(&self, name: &str) -> Option<&str> {
        RowLabels::get(self, name)
    }

    fn all(&self) -> Labels {
        RowLabels::all(self)
    }
}

impl LabelSink for RowLabels {
    fn wants(&self, key: &str) -> bool {
        cancellation_point();
        self.added_bytes <= ADDED_BYTES_MAX
            && self.projection.as_ref().is_none_or(|names| names.iter().any(|name| may_become(key, name)))
    }

    /// Appends `_extracted` to a name that collides with a stream or metadata label.
    fn insert(&mut self, name: &str, value: &str) {
        let mut name = name.to_owned();
        while self.stream.contains_key(&name) || self.metadata.contains_key(&name) {
            name.push_str(EXTRACTED);
        }
        if self.admit(&name, value) {
            self.parsed.entry(name).or_insert_with(|| value.to_owned());
        }
    }

    fn fail(&mut self, error: &str, details: impl FnOnce() -> String) {
        if !self.has_error() {
            self.parsed.insert(ERROR.to_owned(), error.to_owned());
            self.parsed.insert(ERROR_DETAILS.to_owned(), details());
        }
    }
}
