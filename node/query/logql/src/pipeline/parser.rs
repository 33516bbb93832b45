//! The stages whose only input is the line: parsers and `decolorize`.

use std::collections::BTreeSet;

use oteld_query_foundation::regexp::Regex;

use super::super::view::may_become;
use super::pattern::Pattern;
use super::{ERROR, ERROR_DETAILS, LabelSink, json, logfmt};

pub(super) enum Parser {
    Json {
        fields: Vec<(String, Vec<json::Step>)>,
        /// The labels that a later `any()` tests.
        arrays: BTreeSet<String>,
    },
    Logfmt {
        strict: bool,
        keep_empty: bool,
        fields: Vec<(String, String)>,
    },
    Unpack,
    /// Strips the ANSI control sequences that the regular expression matches.
    Decolorize(Regex),
    Pattern(Pattern),
    Regexp(Regex),
}

impl Parser {
    /// Extracts labels from `line`. Returns the new line if the stage changes it.
    pub(super) fn run(&self, line: &str, labels: &mut impl LabelSink) -> Option<String> {
        match self {
            Parser::Json { fields, arrays } => json::extract(line, fields, arrays, labels),
            Parser::Logfmt { strict, keep_empty, fields } => {
                logfmt::extract(line, *strict, *keep_empty, fields, labels)
            }
            Parser::Unpack => return json::unpack(line, labels),
            Parser::Decolorize(regex) => {
                let mut text = String::new();
                let mut end = 0;
                for found in regex.captures_iter(line) {
                    text.push_str(&line[end..found.range().start]);
                    end = found.range().end;
                }
                return (end > 0).then(|| text + &line[end..]);
            }
            Parser::Pattern(pattern) => pattern.extract(line, labels),
            Parser::Regexp(regex) => {
                let found = regex.captures(line)?;
                found.named().for_each(|(name, text)| labels.extract(name, text));
            }
        }
        None
    }

    pub(super) fn writes_line(&self) -> bool {
        matches!(self, Parser::Unpack | Parser::Decolorize(_))
    }

    /// Returns false if the stage never sets `label`.
    pub(super) fn may_write(&self, label: &str) -> bool {
        if label == ERROR || label == ERROR_DETAILS {
            return matches!(
                self,
                Parser::Json { .. } | Parser::Unpack | Parser::Logfmt { strict: true, .. }
            );
        }
        let supplies = |name: &str| may_become(name, label);
        match self {
            Parser::Json { fields, .. } => fields.is_empty() || fields.iter().any(|(name, _)| supplies(name)),
            Parser::Logfmt { fields, .. } => {
                fields.is_empty() || fields.iter().any(|(name, _)| supplies(name))
            }
            Parser::Unpack => true,
            Parser::Decolorize(_) => false,
            Parser::Pattern(pattern) => pattern.names().any(supplies),
            Parser::Regexp(regex) => regex.names().any(supplies),
        }
    }
}
