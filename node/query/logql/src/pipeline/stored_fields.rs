//! Runs `json` and `logfmt` on the lines that a page stores as fields, without reassembling them (ADR 51).
//!
//! The parser runs once per skeleton, with a marker in each hole. A label that gets a marker has the values of that field.

use std::collections::BTreeSet;
use std::fmt::Write;

use oteld_columnar::scan::{BodyFields, FormatError, LineFormat, Scalar, Skeleton, Vector};
use oteld_env::cancellation_point;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::vectorized::text_vector;

use super::batch_stages::VectorSink;
use super::json_scanner::unescape;
use super::parser::Parser;

/// A marker is this prefix, the number of a field, and [`ESCAPE`]. It starts with a digit, so that it is valid without quotes.
const MARKER: &str = "0\u{e000}";
/// Shows whether the parser resolves the escapes of a value.
const ESCAPE: &str = "\\/";

/// The origin of a label in the rows of one skeleton.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source<'a> {
    Constant(Option<&'a str>),
    Field {
        field: u8,
        has_escapes: bool,
    },
    /// The value contains fields, as the source text of a JSON array does.
    Composite,
}

impl<'a> Source<'a> {
    fn of(value: Option<Scalar<'a>>, skeleton: &Skeleton) -> Self {
        let Some(Scalar::Text(text)) = value else { return Source::Constant(None) };
        let field = || {
            let marker = text.strip_prefix(MARKER)?.strip_suffix('/')?;
            let number = marker.strip_suffix('\\');
            let field =
                number.unwrap_or(marker).parse().ok().filter(|field| skeleton.fields.contains(field))?;
            Some(Source::Field { field, has_escapes: number.is_none() })
        };
        if text.contains(MARKER) {
            field().unwrap_or(Source::Composite)
        } else {
            Source::Constant(Some(text))
        }
    }
}

/// The labels of the rows that need no parsing.
pub(super) struct StoredLabels {
    pub(super) is_parsed: Vec<bool>,
    /// One vector per requested label, with nulls in the other rows.
    pub(super) labels: Vec<Vector>,
}

impl Parser {
    /// Returns whether the result for a line of `format` depends on its values only by extracting them.
    pub(super) fn reads_fields_of(&self, format: LineFormat) -> bool {
        match self {
            // It fails at the first byte of a logfmt line.
            Parser::Json(_) => true,
            Parser::Logfmt { .. } => format == LineFormat::Logfmt,
            _ => false,
        }
    }

    /// Extracts the labels `names` from the fields of a batch.
    pub(super) fn run_on_fields(
        &self,
        fields: &BodyFields<'_>,
        names: &BTreeSet<&str>,
    ) -> Result<StoredLabels, FormatError> {
        // Index 0 stands for the rows without a skeleton.
        let skeletons = fields.skeletons();
        let ids = fields.skeleton_ids();
        let mut is_parsed = vec![false; 1 + skeletons.len()];
        ids.iter().for_each(|id| is_parsed[*id as usize] = *id != 0);
        let mut sink = VectorSink::new(names, is_parsed.len());
        for (id, skeleton) in (1..).zip(skeletons) {
            is_parsed[id] &= self.reads_fields_of(skeleton.format);
            if is_parsed[id] {
                sink.row = id;
                self.run(&with_markers(skeleton), &mut sink);
            }
        }

        let extracted = sink.finish();
        let sources = Vec::from_iter(extracted.iter().map(|values| {
            let sources = (1..).zip(skeletons).map(|(id, skeleton)| Source::of(values.get(id), skeleton));
            Vec::from_iter([Source::Constant(None)].into_iter().chain(sources))
        }));
        for (id, is_parsed) in is_parsed.iter_mut().enumerate() {
            *is_parsed &= sources.iter().all(|sources| sources[id] != Source::Composite);
        }
        let label = |mut sources: Vec<Source<'_>>| {
            let unparsed = sources.iter_mut().zip(&is_parsed).filter(|(_, is_parsed)| !**is_parsed);
            unparsed.for_each(|(source, _)| *source = Source::Constant(None));
            label(fields, &sources, &ids)
        };
        let labels = sources.into_iter().map(label).collect::<Result<_, _>>()?;
        Ok(StoredLabels { is_parsed: ids.iter().map(|id| is_parsed[*id as usize]).collect(), labels })
    }
}

fn with_markers(skeleton: &Skeleton) -> String {
    let mut line = skeleton.literals[0].clone();
    for (field, literal) in skeleton.fields.iter().zip(&skeleton.literals[1..]) {
        write!(line, "{MARKER}{field}{ESCAPE}{literal}").expect("writing to a String cannot fail");
    }
    line
}

/// Assembles a label from its source in each skeleton, given the skeleton id of each row.
fn label(fields: &BodyFields<'_>, sources: &[Source<'_>], ids: &[u32]) -> Result<Vector, FormatError> {
    let constants =
        sources.iter().map(|source| if let Source::Constant(text) = source { *text } else { None });
    let mut label = text_vector(constants).gather(ids);
    for source in BTreeSet::from_iter(sources) {
        cancellation_point();
        let Source::Field { field, has_escapes } = *source else { continue };
        let mut values = fields.values(field)?;
        let mut skeletons = fields.skeletons().iter().zip(&sources[1..]);
        if skeletons.any(|(skeleton, other)| other != source && skeleton.fields.contains(&field)) {
            let is_source = Vec::from_iter(ids.iter().map(|id| sources[*id as usize] == *source));
            values.retain(&is_source);
            values = values.scatter(&is_source);
        }
        if has_escapes && values.any_text_contains(b'\\') {
            let texts = values.map_codes(|value| value.map(|_| unescape(&scalar_text(value))));
            values = text_vector(texts.into_iter()).gather(values.codes());
        }
        label = label.coalesce(values);
    }
    Ok(label)
}
