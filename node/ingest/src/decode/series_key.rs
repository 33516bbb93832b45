//! The undecoded bytes that describe a series, by which the series cache finds it.

/// Builds a cache key from fields of a request. Equal keys imply equal fields.
#[derive(Debug, Default)]
pub(super) struct SeriesKey(Vec<u8>);

/// Starts every key that is assembled from parts. No protobuf field starts with it, so such a key differs from any that
/// consists of unchanged fields.
const ASSEMBLED: u8 = 0;

impl SeriesKey {
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Appends the content of a field.
    #[inline]
    pub(super) fn push(&mut self, bytes: &[u8]) {
        if self.0.is_empty() {
            self.0.push(ASSEMBLED);
        }
        self.0.extend((bytes.len() as u32).to_le_bytes());
        self.0.extend_from_slice(bytes);
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}
