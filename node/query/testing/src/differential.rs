//! Runs a request on the store's columnar scans and on a plain list of the same rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::model::sample::Sample;
use oteld_columnar::model::{RequestId, Rows, Shard, Signal, Tenant, Window};
use oteld_columnar::scan::{RowSet, Scan, ScanBudget};
use oteld_env::Random;
use oteld_query_foundation::{LeafContext, Limits};
use oteld_store::StoreOptions;

use crate::{Leaf, START, TestStore};

const SHARDS: u32 = 2;
const REQUESTS: usize = 6;

/// A store with rows in both segments and memtables, and a deduplicated reference list of the same rows.
pub struct Differential {
    pub store: TestStore,
    pub rows: RowSet,
}

impl Differential {
    /// Writes random requests whose time ranges are either identical or disjoint. The disjoint case covers
    /// ranges served by a single segment or memtable.
    pub async fn new(random: &Random) -> Self {
        let share = Window::NANOS / REQUESTS as u64;
        let is_in_turn = random.in_range(0..2) == 1;
        let options = StoreOptions { wal_file_bytes: 1 << 20, ..StoreOptions::default() };
        let store = TestStore::with_options(options).await;
        let mut held: BTreeMap<(Signal, Vec<u8>), (Shard, Rows)> = BTreeMap::new();
        for number in 0..REQUESTS {
            for signal in Signal::ALL {
                let request = RequestId(random.next_u128());
                let start = START + share * number as u64;
                let time_unix_nano =
                    if is_in_turn { start..start + share } else { START..START + Window::NANOS };
                let sample = Sample { tenant: Tenant::default(), time_unix_nano, request };
                let rows = sample.rows(random, signal, 40);
                let ones = rows.clone().split(std::iter::repeat_n(1, rows.len()));
                let mut parts: BTreeMap<Shard, Rows> = BTreeMap::new();
                for one in ones {
                    let (key, shard) = key_of(&one);
                    // Reuse the first row for a repeated key. The store's own tests cover conflict
                    // resolution.
                    let (_, one) = held.entry((signal, key)).or_insert((shard, one)).clone();
                    parts.entry(shard).or_insert_with(|| Rows::new(signal)).append(one);
                }
                store.append(request, parts).await;
            }
            if number == 1 || number == 3 {
                store.store.flush().await.unwrap();
            }
        }
        let mut rows = RowSet::default();
        held.into_values().for_each(|(shard, one)| rows.add(&Tenant::default(), shard, one));
        Differential { store, rows }
    }

    /// Runs a request on the store and on the reference list, and returns the replies in that order.
    pub fn query<Q, R>(&self, leaf: Leaf<Q, R>, request: &Q) -> [R; 2] {
        let pin = self.store.store.pin();
        [&pin as &dyn Scan, &self.rows].map(|scan| {
            let budget = ScanBudget::unlimited();
            let limits = Limits::default();
            let shards = Arc::new((0..SHARDS).map(Shard).collect());
            let context =
                LeafContext { scan, tenant: Tenant::default(), shards, budget: &budget, limits: &limits };
            leaf(&context, request).unwrap()
        })
    }
}

/// Returns a row's deduplication key and a shard derived from it.
fn key_of(one: &Rows) -> (Vec<u8>, Shard) {
    let (key, by) = match one {
        Rows::Metrics(rows) => {
            let id = rows[0].series.id.0.to_be_bytes();
            ([&id[..], &rows[0].point.time_unix_nano.to_be_bytes()].concat(), id[3])
        }
        Rows::Logs(rows) => {
            let ordinal = rows[0].ordinal.to_be_bytes();
            ([&rows[0].request.0.to_be_bytes()[..], &ordinal].concat(), ordinal[3])
        }
        Rows::Traces(rows) => {
            let span = &rows[0].span;
            ([&span.trace_id[..], &span.span_id, &[span.kind]].concat(), span.trace_id[3])
        }
    };
    (key, Shard(u32::from(by) % SHARDS))
}
