//! The directory entries of a page's columns, in their compact in-memory form.
//!
//! A billion spans have millions of columns. Their entries are the largest part of the segment cache, and a scan needs
//! those of only one page at a time.

use oteld_columnar::column::{FormatError, Reader, put_varint};

/// Id, size and checksum of a page column. Columns are stored contiguously, up to the end of the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageColumn {
    pub id: u32,
    pub bytes: u64,
    pub checksum: u64,
    /// Size of the column after decompression; 0 if it is not compressed.
    pub uncompressed_bytes: u64,
    /// Size of a [linked column](super::linked_columns) after its copies are applied; 0 for other columns.
    pub expanded_bytes: u64,
}

impl PageColumn {
    pub(super) fn is_linked(&self) -> bool {
        self.expanded_bytes > 0
    }

    /// Returns the largest size that the column has while it is read.
    pub(super) fn encoded_bytes(&self) -> u64 {
        self.bytes.max(self.uncompressed_bytes).max(self.expanded_bytes)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.id.into());
        put_varint(out, self.bytes);
        out.extend(self.checksum.to_le_bytes());
        put_varint(out, self.uncompressed_bytes);
        put_varint(out, self.expanded_bytes);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(PageColumn {
            id: reader.varint()? as u32,
            bytes: reader.varint()?,
            checksum: reader.u64()?,
            uncompressed_bytes: reader.varint()?,
            expanded_bytes: reader.varint()?,
        })
    }
}

/// The columns of a page, in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ColumnList {
    encoded: Box<[u8]>,
    len: usize,
    stored_bytes: u64,
    expansion_bytes: u64,
    linked_bytes: u64,
}

impl ColumnList {
    pub(super) fn new(columns: &[PageColumn]) -> Self {
        let mut encoded = Vec::with_capacity(size_of_val(columns));
        columns.iter().for_each(|column| column.encode(&mut encoded));
        let total = |bytes: fn(&PageColumn) -> u64| columns.iter().map(bytes).fold(0, u64::saturating_add);
        ColumnList {
            // Shrinking the buffer would take longer than this copy.
            encoded: encoded[..].into(),
            len: columns.len(),
            stored_bytes: total(|column| column.bytes),
            expansion_bytes: total(|column| column.encoded_bytes() - column.bytes),
            linked_bytes: total(|column| column.expanded_bytes),
        }
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = PageColumn> + Clone {
        let mut reader = Reader::new(&self.encoded, "column list");
        (0..self.len).map(move |_| PageColumn::decode(&mut reader).expect("encoded by `new`"))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the total size of the columns in the file, or `u64::MAX` if it overflows.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Returns the number of bytes that decompressing and expanding all columns adds.
    pub(super) fn expansion_bytes(&self) -> u64 {
        self.expansion_bytes
    }

    /// Returns the total size of the linked columns when they are expanded.
    pub(super) fn linked_bytes(&self) -> u64 {
        self.linked_bytes
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.encoded.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn column() -> impl Strategy<Value = PageColumn> {
        let size = || (any::<u64>(), 0..64).prop_map(|(bits, shift)| bits >> shift);
        (any::<u32>(), any::<u64>(), [size(), size(), size()]).prop_map(|(id, checksum, sizes)| {
            let [bytes, uncompressed_bytes, expanded_bytes] = sizes;
            PageColumn { id, bytes, checksum, uncompressed_bytes, expanded_bytes }
        })
    }

    proptest! {
        #[test]
        fn a_list_yields_its_columns(columns in prop::collection::vec(column(), 0..99)) {
            let list = ColumnList::new(&columns);
            let total: u128 = columns.iter().map(|column| u128::from(column.bytes)).sum();
            prop_assert_eq!(list.stored_bytes(), u64::try_from(total).unwrap_or(u64::MAX));
            prop_assert_eq!(list.is_empty(), columns.is_empty());
            prop_assert_eq!(Vec::from_iter(list.iter()), columns);
        }
    }
}
