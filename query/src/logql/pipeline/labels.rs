//! The labels of a row as it passes through the pipeline.

use std::sync::Arc;

use super::super::view::{EXTRACTED, Labels, sanitized};

/// The label that holds the error type when a pipeline stage fails.
pub(in super::super) const ERROR: &str = "__error__";
/// The common suffix of parser error types, such as `JSONParserErr`.
pub(in super::super) const PARSER_ERROR: &str = "ParserErr";
/// The label that holds the error message when a pipeline stage fails.
pub(in super::super) const ERROR_DETAILS: &str = "__error_details__";

/// A row's labels, split by origin: stream, structured metadata or parsed. Each name occurs in only one set.
#[derive(Clone, Debug)]
pub(in super::super) struct RowLabels {
    pub(in super::super) stream: Arc<Labels>,
    pub(in super::super) metadata: Labels,
    /// Labels that stages extracted or set, and [`ERROR`].
    pub(in super::super) parsed: Labels,
}

impl RowLabels {
    pub(in super::super) fn new(stream: Arc<Labels>, metadata: Labels) -> Self {
        RowLabels { stream, metadata, parsed: Labels::new() }
    }

    pub(in super::super) fn get(&self, name: &str) -> Option<&str> {
        let found = self.parsed.get(name).or_else(|| self.metadata.get(name));
        found.or_else(|| self.stream.get(name)).map(String::as_str)
    }

    /// Adds a label extracted by a parser. If the name collides with a stream or metadata label, `_extracted`
    /// is appended. If the name was already extracted, the first value wins.
    pub(super) fn extract(&mut self, name: &str, value: &str) {
        let mut name = sanitized(name).into_owned();
        if name.starts_with(char::is_numeric) {
            name.insert(0, '_');
        }
        if name.is_empty() {
            return;
        }
        while self.stream.contains_key(&name) || self.metadata.contains_key(&name) {
            name.push_str(EXTRACTED);
        }
        self.parsed.entry(name).or_insert_with(|| value.to_owned());
    }

    /// Sets a label, replacing any existing value.
    pub(super) fn set(&mut self, name: &str, value: String) {
        self.remove(name);
        self.parsed.insert(name.to_owned(), value);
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

    /// Records a stage failure in the error labels, unless an earlier failure is already recorded.
    pub(super) fn fail(&mut self, error: &str, details: impl FnOnce() -> String) {
        if !self.has_error() {
            self.parsed.insert(ERROR.to_owned(), error.to_owned());
            self.parsed.insert(ERROR_DETAILS.to_owned(), details());
        }
    }

    pub(in super::super) fn has_error(&self) -> bool {
        self.parsed.contains_key(ERROR)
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
