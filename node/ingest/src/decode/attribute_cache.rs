//! Decodes an attribute once per request. Its items repeat most attributes byte for byte, so a lookup replaces parsing,
//! UTF-8 validation, redaction and copying.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use oteld_columnar::attributes::AttributeCell;

/// Maximum size of a cached `KeyValue` message. It is too short to reach the nesting limit, so it is valid in any item.
const ENCODED_BYTES_MAX: usize = 160;

/// The cache has about one slot for this many bytes of the request.
const REQUEST_BYTES_PER_SLOT: usize = 128;
const SLOTS_MAX: usize = 8192;

/// The protobuf encoding of an attribute, and its redacted form.
pub(super) type Slot<'m> = Option<(&'m [u8], AttributeCell)>;

/// Redacted attributes, by the protobuf encoding of their original. An attribute replaces the one in its slot.
pub(super) struct AttributeCache<'m> {
    hasher: RandomState,
    /// The length is a power of two.
    slots: Vec<Slot<'m>>,
}

impl<'m> AttributeCache<'m> {
    pub(super) fn for_request(request_bytes: usize) -> Self {
        let slots = (request_bytes / REQUEST_BYTES_PER_SLOT).next_power_of_two().min(SLOTS_MAX);
        AttributeCache { hasher: RandomState::default(), slots: vec![None; slots] }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&self.slots[..])
    }

    /// Returns the slot of the attribute whose original is `encoded`, or `None` if it is too long to be cached.
    #[inline]
    pub(super) fn slot(&mut self, encoded: &[u8]) -> Option<&mut Slot<'m>> {
        if encoded.len() > ENCODED_BYTES_MAX {
            return None;
        }
        let index = self.hasher.hash_one(encoded) as usize & (self.slots.len() - 1);
        Some(&mut self.slots[index])
    }
}
