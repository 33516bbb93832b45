//! Searches all fields of a row for many texts at once.

use std::borrow::Cow;
use std::collections::BTreeSet;

use aho_corasick::AhoCorasick;
use oteld_columnar::model::remote_write::NAME_KEY;
use oteld_columnar::model::{AnyValue, Attributes, LogRow, Series, SpanRow, Stream};
use oteld_env::cancellation_point;
use oteld_logql::json_text;
use oteld_promql::MetadataEntry;
use oteld_promql::translate::job;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::text::value_text;

/// How often a text may have been escaped. A line of JSON can be wrapped by a container runtime, and again by an agent.
const ESCAPE_LEVELS_MAX: usize = 3;

/// The indices of the texts that a row has.
pub(super) type Hits = BTreeSet<usize>;

/// Finds texts that are not part of a longer word, so that `42` is in `user=42`, but not in `4242`.
pub(super) struct TextFinder(AhoCorasick);

/// Returns whether `position` is between two letters or digits.
fn splits_word(field: &str, position: usize) -> bool {
    let (before, after) = field.split_at(position);
    before.ends_with(char::is_alphanumeric) && after.starts_with(char::is_alphanumeric)
}

/// Returns the longest part of a text that no encoder escapes. It may be empty.
pub(super) fn verbatim_part(text: &str) -> &str {
    let parts = text.split(|c: char| !c.is_ascii_alphanumeric() && !" -_.:,@".contains(c));
    parts.max_by_key(|part| part.len()).unwrap_or_default()
}

impl TextFinder {
    pub(super) fn new(texts: &[String]) -> Result<Self, QueryError> {
        let automaton = AhoCorasick::new(texts).map_err(|error| {
            QueryError::bad(format!("cannot search for the copies of deleted text: {error}"))
        })?;
        Ok(TextFinder(automaton))
    }

    pub(super) fn in_log(&self, LogRow { stream, record, .. }: &LogRow) -> Hits {
        let mut hits = self.in_stream(stream);
        self.search_value(&record.body, &mut hits);
        self.search(&record.severity_text, &mut hits);
        self.search(&record.event_name, &mut hits);
        self.search_attributes(&record.attributes, &mut hits);
        hits
    }

    pub(super) fn in_span(&self, SpanRow { stream, span }: &SpanRow) -> Hits {
        let mut hits = self.in_stream(stream);
        self.search(&span.name, &mut hits);
        self.search(&span.status_message, &mut hits);
        self.search_attributes(&span.attributes, &mut hits);
        for event in &span.events {
            self.search(&event.name, &mut hits);
            self.search_attributes(&event.attributes, &mut hits);
        }
        hits
    }

    pub(super) fn in_labels(&self, series: &Series) -> Hits {
        let mut hits = Hits::new();
        for (_, value) in series.attributes.iter().filter(|(key, _)| *key != NAME_KEY) {
            self.search_value(value, &mut hits);
        }
        self.search_attributes(&series.resource.attributes, &mut hits);
        self.search(&job(&series.resource).unwrap_or_default(), &mut hits);
        hits
    }

    /// Finds the texts that can be the family of a metric.
    pub(super) fn in_metric_name(&self, name: &str) -> Hits {
        let prefixes = self.0.find_overlapping_iter(name).filter(|found| found.start() == 0);
        let families = prefixes.filter(|found| MetadataEntry::is_series_suffix(&name[found.end()..]));
        families.map(|found| found.pattern().as_usize()).collect()
    }

    fn in_stream(&self, stream: &Stream) -> Hits {
        let mut hits = Hits::new();
        self.search_attributes(&stream.resource.attributes, &mut hits);
        self.search_attributes(&stream.scope.attributes, &mut hits);
        hits
    }

    fn search_attributes(&self, attributes: &Attributes, hits: &mut Hits) {
        for (_, value) in attributes.iter() {
            self.search_value(value, hits);
        }
    }

    fn search_value(&self, value: &AnyValue, hits: &mut Hits) {
        match value {
            AnyValue::Array(values) => values.iter().for_each(|value| self.search_value(value, hits)),
            AnyValue::KeyValues(attributes) => self.search_attributes(attributes, hits),
            scalar => self.search(&value_text(scalar), hits),
        }
    }

    /// Searches a field as it is, and as a parser of JSON or logfmt would read the strings in it.
    fn search(&self, field: &str, hits: &mut Hits) {
        let mut field = Cow::Borrowed(field);
        self.search_verbatim(&field, hits);
        for _ in 0..ESCAPE_LEVELS_MAX {
            if !field.contains('\\') {
                return;
            }
            field = json_text(&format!("\"{field}\"")).into_owned().into();
            self.search_verbatim(&field, hits);
        }
    }

    fn search_verbatim(&self, field: &str, hits: &mut Hits) {
        cancellation_point();
        for found in self.0.find_overlapping_iter(field) {
            if !splits_word(field, found.start()) && !splits_word(field, found.end()) {
                hits.insert(found.pattern().as_usize());
            }
        }
    }
}
