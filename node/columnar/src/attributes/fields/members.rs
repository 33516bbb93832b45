//! The shapes that have a column. A shape is listed once for each of its values in the column.

use crate::column::{FormatError, Reader, put_varint};

/// Takes the place of the length of a list.
const BITMAP: u64 = 0;

/// Appends `shapes`, which are sorted and less than `shape_count`. There must be at least one.
pub(super) fn encode(out: &mut Vec<u8>, shapes: &[u32], shape_count: usize) {
    let bitmap_bytes = shape_count.div_ceil(8);
    if bitmap_bytes <= shapes.len() && shapes.is_sorted_by(|a, b| a < b) {
        put_varint(out, BITMAP);
        let start = out.len();
        out.resize(start + bitmap_bytes, 0);
        for shape in shapes {
            out[start + *shape as usize / 8] |= 1 << (shape % 8);
        }
        return;
    }
    put_varint(out, shapes.len() as u64);
    let mut previous = 0;
    for shape in shapes {
        put_varint(out, u64::from(shape - previous));
        previous = *shape;
    }
}

/// Decodes the result of [`encode`].
pub(super) fn decode(reader: &mut Reader<'_>, shape_count: usize) -> Result<Vec<u32>, FormatError> {
    let len = reader.length()?;
    let mut shapes = Vec::with_capacity(len);
    if len as u64 == BITMAP {
        for (first, byte) in (0_u32..).step_by(8).zip(reader.take(shape_count.div_ceil(8))?) {
            let mut bits = *byte;
            while bits != 0 {
                shapes.push(first + bits.trailing_zeros());
                bits &= bits - 1;
            }
        }
    }
    let mut shape = 0_u32;
    for _ in 0..len {
        shape = shape.saturating_add(u32::try_from(reader.varint()?).unwrap_or(u32::MAX));
        shapes.push(shape);
    }
    if shapes.last().is_some_and(|last| (*last as usize) < shape_count) {
        Ok(shapes)
    } else {
        Err(reader.invalid())
    }
}
