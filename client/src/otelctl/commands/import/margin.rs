//! Finds the text that precedes the lines of a log, but was not written by its logger.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::Regex;

/// The name of a container, as `docker compose logs` and `kubectl logs --prefix` print it.
static LABEL: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x-u) ^ (?: COLOUR* [A-Za-z][\w.-]* \ + \| COLOUR* | \[pod/[\w./-]+\] ) (?: \  | $ )";
    Regex::new(&pattern.replace("COLOUR", r"(?:\x1b\[[0-9;]*m)")).expect("the pattern is valid")
});

#[derive(Clone, Debug, Default)]
pub(super) struct Margin {
    /// The indentation of the whole file.
    indentation: String,
    /// Whether the file merges the logs of several containers, and names one on each line.
    has_labels: bool,
}

/// A line without its margin.
pub(super) struct LabelledLine<'a> {
    pub(super) label: Option<&'a str>,
    pub(super) text: &'a str,
}

impl Margin {
    /// Derives the margin from the first lines of a file.
    pub(super) fn of(lines: &[Cow<'_, str>]) -> Self {
        let lines = lines.iter().map(|line| &**line);
        let indentations = lines.clone().map(|line| &line[..line.len() - line.trim_start().len()]);
        let indentation = indentations.min_by_key(|indentation| indentation.len()).unwrap_or_default();
        let labels = lines.clone().filter(|line| LABEL.is_match(line.trim_start())).count();
        Margin { indentation: indentation.to_owned(), has_labels: 2 * labels > lines.len() }
    }

    /// Returns the length of the file's indentation, if the line has it.
    pub(super) fn indentation_len(&self, line: &[u8]) -> usize {
        if line.starts_with(self.indentation.as_bytes()) { self.indentation.len() } else { 0 }
    }

    pub(super) fn strip<'a>(&self, line: &'a str) -> LabelledLine<'a> {
        let line = &line[self.indentation_len(line.as_bytes())..];
        let label = self.has_labels.then(|| LABEL.find(line)).flatten().map(|label| label.as_str());
        LabelledLine { label, text: &line[label.map_or(0, str::len)..] }
    }
}
