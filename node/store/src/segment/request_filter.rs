//! A probabilistic membership filter over the request ids of a segment, using a few bytes per request.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use oteld_columnar::model::RequestId;
use xorf::{BinaryFuse32, Filter};

/// Tests whether a segment may contain a request id. A false positive costs a read of all request ids from
/// the file, so the rate is kept at 2^-32.
pub(crate) struct RequestFilter(Keys);

enum Keys {
    /// A sorted list of request id hashes. For small sets it uses less memory than a binary fuse filter.
    Few(Vec<u64>),
    Many(BinaryFuse32),
    /// Building the filter failed, so every lookup reports a possible match.
    Unknown,
}

/// Sets with fewer keys than this are stored as a sorted list instead of a filter.
const FEW: usize = 64;

impl RequestFilter {
    pub(crate) fn new(requests: &[RequestId]) -> Self {
        let mut keys: Vec<u64> = requests.iter().copied().map(key).collect();
        keys.sort_unstable();
        keys.dedup();
        RequestFilter(match keys.len() {
            ..FEW => Keys::Few(keys),
            _ => BinaryFuse32::try_from(&keys).map_or(Keys::Unknown, Keys::Many),
        })
    }

    /// Returns false if the segment definitely does not contain `request`.
    pub(crate) fn may_have(&self, request: RequestId) -> bool {
        match &self.0 {
            Keys::Few(keys) => keys.binary_search(&key(request)).is_ok(),
            Keys::Many(filter) => filter.contains(&key(request)),
            Keys::Unknown => true,
        }
    }

    /// Returns the filter's memory usage in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match &self.0 {
            Keys::Few(keys) => keys.len() * size_of::<u64>(),
            Keys::Many(filter) => filter.len() * size_of::<u32>(),
            Keys::Unknown => 0,
        }
    }
}

impl std::fmt::Debug for RequestFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RequestFilter({} bytes)", self.bytes())
    }
}

/// Random per-process hash seed. Clients control request ids, and deliberately colliding keys could otherwise
/// keep filter construction from finishing.
static SECRET: LazyLock<RandomState> = LazyLock::new(RandomState::new);

fn key(request: RequestId) -> u64 {
    SECRET.hash_one(request.0)
}

#[cfg(test)]
mod tests {
    use oteld_env::Random;

    use super::*;

    #[test]
    fn every_request_is_found_and_others_are_not() {
        let random = Random::from_seed(1);
        for count in [0, 1, 2, FEW - 1, FEW, FEW + 1, 1000, 50_000] {
            let mut requests: Vec<RequestId> = (0..count).map(|_| RequestId(random.next_u128())).collect();
            requests.extend_from_within(..count / 2);
            let filter = RequestFilter::new(&requests);
            assert!(requests.iter().all(|request| filter.may_have(*request)), "of {count}");
            assert!(!(0..1000).any(|_| filter.may_have(RequestId(random.next_u128()))), "of {count}");
            assert!(filter.bytes() <= 8 * FEW + 6 * count, "{} bytes for {count}", filter.bytes());
        }
    }
}
