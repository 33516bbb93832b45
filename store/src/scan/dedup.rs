//! Deduplication of log records during a scan.

use foldhash::HashMap;

use crate::model::RequestId;

/// The log records seen so far, each identified by its request id and its position in that request. Stores
/// one bitmap of positions per request.
#[derive(Debug, Default)]
pub(super) struct DedupSet {
    slots: HashMap<RequestId, usize>,
    /// One bitmap per write request. Bit `n` is set if the request's `n`th log record has been seen.
    ordinals: Vec<Vec<u64>>,
    last: Option<(RequestId, usize)>,
}

impl DedupSet {
    /// Inserts a record key. Returns false if it was already present.
    pub(super) fn insert(&mut self, request: RequestId, ordinal: u32) -> bool {
        let place = match self.last {
            Some((last, place)) if last == request => place,
            _ => *self.slots.entry(request).or_insert_with(|| {
                self.ordinals.push(Vec::new());
                self.ordinals.len() - 1
            }),
        };
        self.last = Some((request, place));
        let (word, bit) = ((ordinal / u64::BITS) as usize, 1 << (ordinal % u64::BITS));
        let words = &mut self.ordinals[place];
        if words.len() <= word {
            words.resize(word + 1, 0);
        }
        let is_new = words[word] & bit == 0;
        words[word] |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_record_is_new_once(records in proptest::collection::vec((0_u128..5, 0_u32..200), 0..300)) {
            let (mut seen, mut model) = (DedupSet::default(), BTreeSet::new());
            for (request, ordinal) in records {
                prop_assert_eq!(seen.insert(RequestId(request), ordinal), model.insert((request, ordinal)));
            }
        }
    }
}
