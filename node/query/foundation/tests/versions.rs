//! Tests of the versions that a real store reports.

use oteld_columnar::model::{
    MetricKind, MetricRow, Point, PointValue, RequestId, Rows, Shard, Signal, Tenant,
};
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::own_series::own_series;
use oteld_query_foundation::versions::{TenantNames, TenantsRequest, tenants};
use oteld_query_foundation::{LeafContext, Merge};
use oteld_query_testing::{START, TestStore};

#[tokio::test]
async fn only_its_own_writes_advance_the_time_of_a_tenant() {
    let store = TestStore::empty().await;
    let write = async |request: u64, name: &str| {
        let tenant = Tenant::new(name);
        let series = own_series(&tenant, "", ("m", "", MetricKind::Gauge), []);
        let value = PointValue::Int(1);
        let time_unix_nano = START + request;
        let point = Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() };
        let rows = Rows::Metrics(vec![MetricRow { series, point }]);
        store.append_to(&tenant, RequestId(request.into()), [(Shard(0), rows)]).await;
    };
    let times = || {
        let request = TenantsRequest { signal: Signal::Metrics };
        let list = |context: &LeafContext<'_>| tenants(context, &request).unwrap();
        TenantNames::merge_all(store.on_leaves(&ScanBudget::unlimited(), list)).0
    };
    write(0, "idle").await;
    write(1, "busy").await;
    for (request, name) in [(2, "busy"), (3, "busy/rollups-1h"), (4, "busy")] {
        let before = times();
        write(request, name).await;
        let after = times();
        assert!(after.len() == 2 && after["idle"] == before["idle"] && after["busy"] > before["busy"]);
        store.store.flush().await.unwrap();
        store.store.compact().await.unwrap();
        assert_eq!(times(), after);
    }
}
