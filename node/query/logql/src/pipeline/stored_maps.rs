//! Runs `json` on the map bodies that a page stores as columns, without writing them as lines (ADR 78).
//!
//! The parser runs once per column that it may read, on a *probe*: a line with only that path, and a marker as its value. A
//! label that gets the marker has the values of the column.

use std::collections::BTreeSet;

use oteld_columnar::model::{AnyValue, Attributes, leads_to, value_text};
use oteld_columnar::scan::{AttributeColumn, FormatError, MapBodies, Scalar, Vector};
use oteld_env::cancellation_point;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::vectorized::{SCANNED_COLUMNS_MAX, combine, text_vector};

use super::super::view::may_become;
use super::batch_stages::VectorSink;
use super::json::Step;
use super::parser::Parser;
use super::stored_fields::StoredLabels;

const MARKER: &str = "marker";

impl Parser {
    /// Extracts the labels `names` from the map bodies of a batch, except those in which a label can come from a map that is
    /// stored whole. Returns `None` if a label can come from a repeated key or from too many columns.
    pub(super) fn run_on_maps(
        &self,
        maps: &MapBodies<'_, '_>,
        names: &BTreeSet<&str>,
    ) -> Result<Option<StoredLabels>, FormatError> {
        let Parser::Json(fields) = self else { return Ok(None) };
        let mut columns = readable_columns(maps, fields, names);
        if columns.len() > SCANNED_COLUMNS_MAX {
            return Ok(None);
        }
        columns.sort_by(|a, b| a.path.cmp(&b.path));
        for of_path in columns.chunk_by(|a, b| a.path == b.path) {
            cancellation_point();
            // A line has only the last of equal keys.
            if maps.repeat(of_path)? {
                return Ok(None);
            }
        }
        columns.retain(|column| !column.is_unset());
        // If several expressions set one label, the result depends on which of their values a row has.
        let has_unique_labels =
            BTreeSet::from_iter(fields.iter().map(|(label, _)| label)).len() == fields.len();
        let arrays = Vec::from_iter(columns.extract_if(.., |column| column.is_array() && has_unique_labels));
        let opaque = Vec::from_iter(columns.extract_if(.., |column| column.is_array() || column.is_map()));
        let mut is_parsed = maps.are_groups()?;
        combine(&mut is_parsed, &maps.have_any(&opaque)?, |is_group, is_opaque| is_group & !is_opaque);

        // The first row of the sink has the labels of a body that lacks all these columns.
        let mut sink = VectorSink::new(names, 1 + columns.len());
        self.run("{}", &mut sink);
        for (row, column) in (1..).zip(&columns) {
            sink.row = row;
            self.run(&line_of(&maps.keys(column), MARKER.into()), &mut sink);
        }

        // Without expressions, the parser skips arrays.
        let Some(of_arrays) =
            self.run_on_arrays(maps, if fields.is_empty() { &[] } else { &arrays }, names)?
        else {
            return Ok(None);
        };

        let mut labels = Vec::with_capacity(names.len());
        for (probed, of_arrays) in sink.finish().into_iter().zip(of_arrays) {
            let sources =
                (1..).zip(&columns).filter(|(row, _)| probed.get(*row) == Some(Scalar::Text(MARKER)));
            let sources = Vec::from_iter(sources.map(|(_, column)| column.clone()));
            let Some(values) = maps.values(&sources)? else { return Ok(None) };
            let mut values = values.coalesce(of_arrays);
            values.retain(&is_parsed);
            labels.push(with_default(values.scatter(&is_parsed), probed.get(0), &is_parsed));
        }
        Ok(Some(StoredLabels { is_parsed, labels }))
    }

    /// Returns the non-empty values that the labels `names` get from the columns `arrays`. Parses a line with only the array.
    fn run_on_arrays(
        &self,
        maps: &MapBodies<'_, '_>,
        arrays: &[AttributeColumn],
        names: &BTreeSet<&str>,
    ) -> Result<Option<Vec<Vector>>, FormatError> {
        let mut labels = vec![Vector::nulls(maps.row_count()); names.len()];
        for column in arrays {
            let Some(values) = maps.values(std::slice::from_ref(column))? else { return Ok(None) };
            let keys = maps.keys(column);
            let mut sink = VectorSink::new(names, values.len());
            for (row, array) in (0..values.len()).filter_map(|row| Some((row, values.get(row)?))) {
                sink.row = row;
                self.run(&line_of(&keys, array.to_value().into_owned()), &mut sink);
            }
            let parsed =
                sink.finish().into_iter().map(|label| label.null_if(|value| value == Scalar::Text("")));
            labels =
                labels.into_iter().zip(parsed).map(|(earlier, parsed)| earlier.coalesce(parsed)).collect();
        }
        Ok(Some(labels))
    }
}

/// Returns at least the columns that `json` with the expressions `fields` reads for `names`, and their groups.
fn readable_columns(
    maps: &MapBodies<'_, '_>,
    fields: &[(String, Vec<Step>)],
    names: &BTreeSet<&str>,
) -> Vec<AttributeColumn> {
    if fields.is_empty() {
        // An empty first key is no part of a label's name.
        return maps.columns(|path| path.starts_with('.') || names.iter().any(|name| may_become(path, name)));
    }
    let targets = Vec::from_iter(fields.iter().map(|(_, steps)| leading_keys(steps).join(".")));
    maps.columns(|path| targets.iter().any(|target| leads_to(path, target)))
}

/// Returns the keys of a JSON expression before its first index.
fn leading_keys(steps: &[Step]) -> Vec<&str> {
    steps.iter().map_while(|step| if let Step::Key(key) = step { Some(key.as_str()) } else { None }).collect()
}

/// Returns a line that has only `value`, at `keys`.
fn line_of(keys: &[&str], value: AnyValue) -> String {
    let enclose = |value: AnyValue, key: &&str| AnyValue::KeyValues(Attributes::from_iter([(*key, value)]));
    value_text(&keys.iter().rfold(value, enclose)).into_owned()
}

/// Fills the nulls of `values` with `default`, in the rows at which `mask` is true.
fn with_default(values: Vector, default: Option<Scalar<'_>>, mask: &[bool]) -> Vector {
    if default.is_none() {
        return values;
    }
    let text = scalar_text(default);
    values.coalesce(text_vector(mask.iter().map(|is_set| is_set.then_some(&*text))))
}
