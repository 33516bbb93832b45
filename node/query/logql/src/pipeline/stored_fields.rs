//! Runs `json` and `logfmt` on the bodies that a page stores as columns, without printing their lines
//! (`docs/design/storage.md`).
//!
//! The parser runs once per column that it may read, on a *probe*: a line with only that path, and a marker as its value. A
//! label that gets the marker has the values of the column.

use std::collections::BTreeSet;

use oteld_columnar::model::leads_to;
use oteld_columnar::scan::{AttributeColumn, BodyFields, BodyFormat, FormatError, Scalar, Vector};
use oteld_env::cancellation_point;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::vectorized::{SCANNED_COLUMNS_MAX, combine, text_vector};

use super::super::view::may_become;
use super::batch_stages::VectorSink;
use super::json::Step;
use super::json_scanner::unescape;
use super::parser::Parser;

/// It starts with a digit, so that it is valid without quotes.
const MARKER: Scalar<'_> = Scalar::Text("0marker");

/// The labels of the rows that need no parsing.
pub(super) struct StoredLabels {
    pub(super) is_parsed: Vec<bool>,
    /// One vector per requested label, with nulls in the other rows.
    pub(super) labels: Vec<Vector>,
}

impl Parser {
    /// Returns whether [`Parser::run_on_fields`] can have a result.
    pub(super) fn reads_fields(&self) -> bool {
        matches!(self, Parser::Json { .. } | Parser::Logfmt { .. })
    }

    /// Extracts the labels `names` from the bodies of one format, except those in which a label can come from a map that is
    /// stored whole. Returns `None` if a label can come from a repeated key or from too many columns.
    pub(super) fn run_on_fields(
        &self,
        bodies: &BodyFields<'_, '_>,
        names: &BTreeSet<&str>,
    ) -> Result<Option<StoredLabels>, FormatError> {
        let Some(mut columns) = self.readable_columns(bodies, names) else { return Ok(None) };
        let mut is_parsed = bodies.rows()?;
        if columns.len() > SCANNED_COLUMNS_MAX || !is_parsed.contains(&true) {
            return Ok(None);
        }
        columns.sort_by(|a, b| a.path.cmp(&b.path));
        for of_path in columns.chunk_by(|a, b| a.path == b.path) {
            cancellation_point();
            // Which of equal keys counts depends on the format and on the parser.
            if bodies.repeat(of_path)? {
                return Ok(None);
            }
        }
        columns.retain(|column| !column.is_unset());
        let arrays = self.take_arrays(&mut columns);
        let opaque = Vec::from_iter(columns.extract_if(.., |column| column.is_array() || column.is_map()));
        combine(&mut is_parsed, &bodies.have_any(&opaque)?, |is_parsed, is_opaque| is_parsed & !is_opaque);

        // The first row of the sink has the labels of a body that lacks all these columns.
        let mut sink = VectorSink::new(names, 1 + columns.len());
        self.run(bodies.empty_line(), &mut sink);
        for (row, column) in (1..).zip(&columns) {
            sink.row = row;
            self.run(&bodies.line_with(column, MARKER), &mut sink);
        }
        let nulls = vec![Vector::nulls(is_parsed.len()); names.len()];
        let Some(of_arrays) = self.run_on_arrays(bodies, &arrays, names, nulls)? else { return Ok(None) };

        let mut labels = Vec::with_capacity(names.len());
        for (probed, of_arrays) in sink.finish().into_iter().zip(of_arrays) {
            let sources = (1..).zip(&columns).filter(|(row, _)| probed.get(*row) == Some(MARKER));
            let sources = Vec::from_iter(sources.map(|(_, column)| column.clone()));
            let Some(mut values) = self.read_label(bodies, &sources, of_arrays)? else { return Ok(None) };
            values.retain(&is_parsed);
            labels.push(with_default(values.scatter(&is_parsed), probed.get(0), &is_parsed));
        }
        Ok(Some(StoredLabels { is_parsed, labels }))
    }

    /// Returns at least the columns that the parser reads for `names`, and their groups. Returns `None` if it needs the lines.
    fn readable_columns(
        &self,
        bodies: &BodyFields<'_, '_>,
        names: &BTreeSet<&str>,
    ) -> Option<Vec<AttributeColumn>> {
        // An empty first key is no part of a label's name.
        let is_named = |path: &str| path.starts_with('.') || names.iter().any(|name| may_become(path, name));
        Some(match (self, bodies.format()) {
            // It fails at the first byte.
            (Parser::Json { .. }, BodyFormat::Logfmt) => Vec::new(),
            (Parser::Json { fields, .. }, _) if fields.is_empty() => bodies.columns(is_named),
            (Parser::Json { fields, .. }, _) => {
                let targets = Vec::from_iter(fields.iter().map(|(_, steps)| leading_keys(steps).join(".")));
                bodies.columns(|path| targets.iter().any(|target| leads_to(path, target)))
            }
            (Parser::Logfmt { fields, .. }, BodyFormat::Logfmt) if fields.is_empty() => {
                bodies.columns(is_named)
            }
            (Parser::Logfmt { fields, .. }, BodyFormat::Logfmt) => {
                bodies.columns(|path| fields.iter().any(|(_, key)| key == path))
            }
            _ => return None,
        })
    }

    /// Removes the arrays that need no line from `columns`, and returns those that the parser reads.
    fn take_arrays(&self, columns: &mut Vec<AttributeColumn>) -> Vec<AttributeColumn> {
        let Parser::Json { fields, arrays: tested } = self else { return Vec::new() };
        if fields.is_empty() && !tested.is_empty() {
            return Vec::new();
        }
        // If several expressions set one label, the result depends on which of their values a row has.
        if BTreeSet::from_iter(fields.iter().map(|(label, _)| label)).len() < fields.len() {
            return Vec::new();
        }
        let arrays = Vec::from_iter(columns.extract_if(.., |column| column.is_array()));
        // Without expressions, the parser skips arrays.
        if fields.is_empty() { Vec::new() } else { arrays }
    }

    /// Adds to `labels` the non-empty values that they get from the columns `arrays`. Parses a line with only the array.
    fn run_on_arrays(
        &self,
        bodies: &BodyFields<'_, '_>,
        arrays: &[AttributeColumn],
        names: &BTreeSet<&str>,
        mut labels: Vec<Vector>,
    ) -> Result<Option<Vec<Vector>>, FormatError> {
        for column in arrays {
            let Some(values) = bodies.values(std::slice::from_ref(column))? else { return Ok(None) };
            let mut sink = VectorSink::new(names, values.code_count());
            for code in 0..values.code_count() {
                let Some(array) = values.decode(code as u32) else { continue };
                sink.row = code;
                self.run(&bodies.line_with(column, array), &mut sink);
            }
            let parsed = sink.finish().into_iter().map(|label| without_empty(label).gather(values.codes()));
            labels =
                labels.into_iter().zip(parsed).map(|(earlier, parsed)| earlier.coalesce(parsed)).collect();
        }
        Ok(Some(labels))
    }

    /// Adds to `label` the values of the columns `sources`. Returns `None` if one is a group, or if a row has several.
    fn read_label(
        &self,
        bodies: &BodyFields<'_, '_>,
        sources: &[AttributeColumn],
        mut label: Vector,
    ) -> Result<Option<Vector>, FormatError> {
        if sources.len() > 1 && bodies.repeat(sources)? {
            return Ok(None);
        }
        for source in sources {
            cancellation_point();
            let Some(mut values) = bodies.values(std::slice::from_ref(source))? else { return Ok(None) };
            if bodies.has_escapes(source) && values.any_text_contains(b'\\') {
                let texts = values.map_codes(|value| value.map(|_| unescape(&scalar_text(value))));
                values = text_vector(texts.into_iter()).gather(values.codes());
            }
            label = values.coalesce(label);
        }
        let skips_empty = matches!(self, Parser::Logfmt { keep_empty: false, .. });
        Ok(Some(if skips_empty { without_empty(label) } else { label }))
    }
}

/// Returns the keys of a JSON expression before its first index.
fn leading_keys(steps: &[Step]) -> Vec<&str> {
    steps.iter().map_while(|step| if let Step::Key(key) = step { Some(key.as_str()) } else { None }).collect()
}

fn without_empty(values: Vector) -> Vector {
    if values.lacks_empty_values() { values } else { values.null_if(|value| value == Scalar::Text("")) }
}

/// Fills the nulls of `values` with `default`, in the rows at which `mask` is true.
fn with_default(values: Vector, default: Option<Scalar<'_>>, mask: &[bool]) -> Vector {
    if default.is_none() {
        return values;
    }
    let text = scalar_text(default);
    values.coalesce(text_vector(mask.iter().map(|is_set| is_set.then_some(&*text))))
}
