//! Tests that the listings of label names and values agree with the label sets of the streams.

use oteld_env::Random;
use oteld_query_testing::{attributes, pick};

use super::*;

const KEYS: [&str; 5] = ["service.name", "k8s.pod.name", "k8s_pod_name", "cloud.region", "other"];

#[test]
fn reduced_listings_have_the_names_and_values_of_all_streams() {
    for seed in 0..300 {
        let random = &Random::from_seed(seed);
        let mut set = RowSet::default();
        for request in 0..random.in_range(1..12) {
            let resource = Resource { attributes: attributes(random, &KEYS, 2), ..Resource::default() };
            let scope = Scope { name: pick(random, &["", Scope::LOKI_PUSH]).into(), ..Scope::default() };
            let record = LogRecord { time_unix_nano: SECOND, ..LogRecord::default() };
            set.add(
                &Tenant::default(),
                Shard(0),
                Rows::Logs(vec![row_of(resource, scope, record, request.into())]),
            );
        }
        let context = LeafContext {
            scan: &set,
            tenant: Tenant::default(),
            shards: Arc::new([Shard(0)].into()),
            budget: &ScanBudget::unlimited(),
            limits: &Limits::default(),
        };
        let pairs = |listing| -> BTreeSet<(String, String)> {
            let request = StreamsRequest { selectors: Vec::new(), time_unix_nano: 0..u64::MAX, listing };
            leaf::streams(&context, &request).unwrap().into_iter().flatten().collect()
        };
        let all = pairs(LabelListing::Sets);
        let names = BTreeSet::from_iter(all.iter().map(|(name, _)| (name.clone(), String::new())));
        assert_eq!(pairs(LabelListing::Names), names, "seed {seed}");
        for name in names.into_iter().map(|(name, _)| name).chain(["other".to_owned()]) {
            let expected = BTreeSet::from_iter(all.iter().filter(|(other, _)| *other == name).cloned());
            assert_eq!(pairs(LabelListing::Values(name)), expected, "seed {seed}");
        }
    }
}
