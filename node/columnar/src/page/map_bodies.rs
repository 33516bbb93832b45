//! The log bodies that are maps. A segment page has them in a field table, in which each is the attribute with the empty
//! key. Among the other bodies, an empty value takes their place.

use super::bodies;
use crate::attributes::{Blocks, FieldTable, FieldTableWriter, Shapes};
use crate::column::{FormatError, Scalar, Selection, Table, TableWriter, values};
use crate::model::{AnyValue, Attributes};

/// Same as [`bodies::encode_with_lines`], and adds the maps as a field table too.
pub(super) fn encode(page: &mut TableWriter<'_>, bodies: &[Scalar<'_>], streams: &[u32]) {
    let is_map = |body: &Scalar<'_>| body.type_code() == values::MAP;
    if !bodies.iter().any(is_map) {
        return bodies::encode_with_lines(page, bodies, streams);
    }
    let maps = Shapes::of_unnamed(bodies.iter().map(|body| Some(*body).filter(is_map)));
    FieldTableWriter::new(maps).encode(page, Blocks::BODIES);
    let others = Vec::from_iter(bodies.iter().map(|body| if is_map(body) { Scalar::EMPTY } else { *body }));
    bodies::encode_with_lines(page, &others, streams);
}

/// Returns the body of each selected row if it is in the field table. The result is empty if the page has no such table.
pub(super) fn decode(
    page: &mut Table<'_>,
    selection: &Selection,
) -> Result<Vec<Option<AnyValue>>, FormatError> {
    let Some(table) = FieldTable::read(page, Blocks::BODIES, selection.count())? else {
        return Ok(Vec::new());
    };
    let rows = table.materialize(page, selection, &|_| true)?;
    let body = |mut row: Attributes| match row.0.pop() {
        None => Ok(None),
        Some((_, map @ AnyValue::KeyValues(_))) => Ok(Some(map)),
        Some(_) => Err(FormatError::Invalid { what: "map bodies" }),
    };
    rows.into_iter().map(body).collect()
}
