//! Tests that linked columns round-trip, store repeated text once, and reject corrupt input.

use std::collections::BTreeMap;

use oteld_env::Random;
use proptest::prelude::*;

use super::*;
use crate::model::Tenant;

const MIB: usize = 1 << 20;

/// The encoded columns of one history.
struct Columns {
    history: TextHistory,
    encoded: BTreeMap<ColumnAddress, (Tenant, Vec<u8>)>,
}

impl Columns {
    fn new(literals_bytes_max: usize) -> Self {
        Columns { history: TextHistory::new(literals_bytes_max), encoded: BTreeMap::new() }
    }

    /// Encodes a column, and asserts that it can be rebuilt from the columns of its tenant. Returns its encoded size.
    fn add(&mut self, tenant: &str, column: &[u8]) -> usize {
        let tenant = Tenant::new(tenant);
        let count = self.encoded.len() as u32;
        let address = ColumnAddress { page: count / 2, column: count % 2 };
        let encoded = self.history.encode(&tenant, address, column);
        self.encoded.insert(address, (tenant.clone(), encoded.clone()));

        let literals_of = |source| {
            let (owner, encoded) = &self.encoded[&source];
            assert_eq!(*owner, tenant);
            LinkedColumn::parse(encoded).map(|source| source.literals())
        };
        let expanded = LinkedColumn::parse(&encoded).unwrap().expand(column.len() as u64, literals_of);
        assert!(expanded.unwrap() == column);
        encoded.len()
    }
}

fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let random = Random::from_seed(seed);
    (0..len).map(|_| random.next_u64() as u8).collect()
}

/// A part of a column: a range of a common text, repeated.
fn piece() -> impl Strategy<Value = Vec<u8>> {
    let lengths = prop_oneof![0_usize..4, 0_usize..200, 0_usize..2000];
    (0_u64..3, 0_usize..2000, lengths, prop_oneof![Just(1), 1_usize..40])
        .prop_map(|(text, start, len, count)| random_bytes(text, start + len)[start..].repeat(count))
}

fn column() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(piece(), 0..8).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn any_columns_round_trip(
        columns in prop::collection::vec(("[ab]", column()), 1..8),
        literals_bytes_max in prop_oneof![0_usize..9000, Just(MIB)],
    ) {
        let mut encoded = Columns::new(literals_bytes_max);
        for (tenant, column) in columns {
            encoded.add(&tenant, &column);
        }
    }

    #[test]
    fn corrupt_columns_never_panic(
        column in column(),
        flips in prop::collection::vec((0_usize..40, any::<u8>()), 1..4),
        len in prop::option::of(any::<u64>()),
    ) {
        let address = ColumnAddress { page: 0, column: 0 };
        let mut bytes = TextHistory::new(MIB).encode(&Tenant::default(), address, &column);
        for (from_end, byte) in flips {
            let at = bytes.len().saturating_sub(from_end + 1);
            bytes[at] = byte;
        }
        if let Ok(linked) = LinkedColumn::parse(&bytes) {
            let len = len.unwrap_or(column.len() as u64);
            let expanded = linked.expand(len, |_| Ok::<_, FormatError>(linked.literals()));
            prop_assert!(expanded.is_err() || expanded.is_ok_and(|expanded| expanded.len() as u64 == len));
        }
    }
}

#[test]
fn growing_conversations_are_stored_once_in_any_order() {
    const TURNS: usize = 20;
    const TURN_BYTES: usize = 1000;
    let conversations = Vec::from_iter((0..10).map(|seed| random_bytes(seed, TURNS * TURN_BYTES)));
    let mut columns = Columns::new(MIB);
    let mut stored = 0;
    for turns in (0..TURNS).map(|page| 1 + page * 7 % TURNS) {
        let prompts = conversations.iter().flat_map(|text| &text[..turns * TURN_BYTES]);
        stored += columns.add("a", &Vec::from_iter(prompts.copied()));
    }
    let distinct = conversations.concat().len();
    assert!(stored < distinct * 21 / 20, "{stored} bytes for {distinct} distinct ones");
}

#[test]
fn a_column_copies_from_itself() {
    assert!(Columns::new(MIB).add("a", &random_bytes(1, 5000).repeat(50)) < 6000);
}

#[test]
fn other_tenants_do_not_affect_the_size_of_a_column() {
    let text = random_bytes(1, 5000);
    let mut columns = Columns::new(MIB);
    let sizes = ["a", "b", "a", "b"].map(|tenant| columns.add(tenant, &text));
    assert!(sizes[0] == sizes[1] && sizes[2] < 20 && sizes[3] < 20, "{sizes:?}");
}

#[test]
fn a_full_history_keeps_its_sources_and_gains_none() {
    let [early, late] = [1, 2].map(|seed| random_bytes(seed, 5000));
    let mut columns = Columns::new(4000);
    let is_copied = [&early, &late, &early, &late].map(|text| columns.add("a", text) < 20);
    assert_eq!(is_copied, [false, false, true, false]);
}

#[test]
fn short_periods_round_trip_in_large_columns() {
    for period in [1, 7, 50, 95, 96, 97, 300] {
        Columns::new(MIB).add("a", &random_bytes(period as u64, period).repeat(2 * MIB / period));
    }
}
