//! Lets decoders share one allocation between equal strings.

use std::convert::Infallible;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{AnyValue, Attributes};

/// Maximum length of an interned string, in bytes.
const LENGTH_MAX: usize = 64;
const SLOTS: usize = 512;

/// An interner of short strings with a fixed size. A hash collision just evicts the older string, so hash flooding is
/// harmless.
#[derive(Debug, Default)]
pub struct RecentStrings {
    /// Empty until the first short string.
    slots: Vec<Option<Arc<str>>>,
}

impl RecentStrings {
    /// Returns a recent string that consists of `bytes`, or else the result of `allocate`, which must create that string.
    ///
    /// # Errors
    /// Fails if `allocate` does.
    #[inline]
    pub fn intern<E>(
        &mut self,
        bytes: &[u8],
        allocate: impl FnOnce() -> Result<Arc<str>, E>,
    ) -> Result<Arc<str>, E> {
        if bytes.len() > LENGTH_MAX {
            return allocate();
        }
        if self.slots.is_empty() {
            self.slots = vec![None; SLOTS];
        }
        match &mut self.slots[xxh3_64(bytes) as usize % SLOTS] {
            Some(recent) if recent.as_bytes() == bytes => Ok(recent.clone()),
            slot => Ok(slot.insert(allocate()?).clone()),
        }
    }

    /// Replaces the keys and the string values of `attributes` with equal recent strings.
    pub(crate) fn share(&mut self, attributes: &mut Attributes) {
        for (key, value) in &mut attributes.0 {
            self.share_string(key);
            if let AnyValue::String(text) = value {
                self.share_string(text);
            }
        }
    }

    fn share_string(&mut self, text: &mut Arc<str>) {
        let Ok(shared) = self.intern(text.as_bytes(), || Ok::<_, Infallible>(text.clone()));
        *text = shared;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intern(strings: &mut RecentStrings, text: &str) -> Arc<str> {
        strings.intern(text.as_bytes(), || Ok::<_, Infallible>(text.into())).unwrap()
    }

    #[test]
    fn only_short_strings_are_shared() {
        let mut strings = RecentStrings::default();
        for (len, is_shared) in [(0, true), (LENGTH_MAX, true), (LENGTH_MAX + 1, false)] {
            let text = "x".repeat(len);
            assert_eq!(Arc::ptr_eq(&intern(&mut strings, &text), &intern(&mut strings, &text)), is_shared);
        }
    }

    #[test]
    fn strings_with_the_same_slot_stay_distinct() {
        let mut strings = RecentStrings::default();
        for number in (0..2 * SLOTS).chain(0..2 * SLOTS) {
            let text = number.to_string();
            assert_eq!(*intern(&mut strings, &text), *text);
        }
    }
}
