//! Tests of windows whose series or streams do not fit into one merge.

use std::sync::Arc;

use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::sample::Sample;
use oteld_columnar::model::{
    Attributes, RequestId, Resource, Rows, Scope, Series, Signal, Stream, Tenant, Window,
};
use oteld_env::Random;

use crate::shared_objects::Replicas;
use crate::snapshots::all;
use crate::tiering::tier;
use crate::world::{Request, START, split};

const REQUESTS: usize = 10;
const REQUEST_ROWS: usize = 100;
/// Enough for the rows of two to four requests.
const SMALL_MEMORY_BYTES: u64 = 400 << 10;

/// Returns a request in which every row has its own series or resource.
fn with_unique_ids(random: &Random, signal: Signal) -> Request {
    let tenant = Tenant::default();
    let id = RequestId(random.next_u128());
    let sample = Sample { tenant: tenant.clone(), time_unix_nano: START..START + Window::NANOS, request: id };
    let unique = || Attributes::from_iter([("id", format!("{:032x}", random.next_u128()))]);
    let stream = || {
        let resource = Arc::new(Resource { attributes: unique(), ..Resource::default() });
        let scope = Arc::new(Scope::default());
        Arc::new(Stream { id: stream_id(&tenant, &resource, &scope), resource, scope })
    };
    let mut rows = sample.rows(random, signal, REQUEST_ROWS);
    match &mut rows {
        Rows::Metrics(rows) => rows.iter_mut().for_each(|row| {
            let attributes = unique();
            let Series { resource, scope, metric, .. } = &*row.series;
            let id = series_id(&tenant, resource, scope, metric, &attributes);
            row.series = Arc::new(Series { id, attributes, ..Series::clone(&row.series) });
        }),
        Rows::Logs(rows) => rows.iter_mut().for_each(|row| row.stream = stream()),
        Rows::Traces(rows) => rows.iter_mut().for_each(|row| row.stream = stream()),
    }
    Request { signal, id, tenant, parts: split(rows) }
}

/// Returns another request with the same keys. Every second point or span has another value; the key of a log record
/// determines its value.
fn revised(random: &Random, request: &Request) -> Request {
    let mut parts = request.parts.clone();
    for (_, rows) in &mut parts {
        match rows {
            Rows::Metrics(rows) => {
                rows.iter_mut().step_by(2).for_each(|row| row.point.start_time_unix_nano ^= 1)
            }
            Rows::Logs(_) => {}
            Rows::Traces(rows) => rows.iter_mut().step_by(2).for_each(|row| row.span.flags ^= 1),
        }
    }
    Request { id: RequestId(random.next_u128()), parts, ..request.clone() }
}

/// Returns two compacted replicas with the same requests, of which the first has little memory.
async fn exploded(seed: u64, signal: Signal) -> Replicas {
    let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1, 2]]).await;
    replicas.worlds[0].options.merge_memory_bytes_max = SMALL_MEMORY_BYTES;
    replicas.restart(0).await;
    let random = Random::from_seed(seed);
    let mut requests = Vec::from_iter((0..REQUESTS).map(|_| with_unique_ids(&random, signal)));
    let revisions = Vec::from_iter(requests.iter().step_by(3).map(|request| revised(&random, request)));
    requests.extend(revisions);
    for request in &requests {
        for replica in 0..2 {
            replicas.append(replica, request).await;
            replicas.stores[replica].flush().await.unwrap();
            if random.in_range(0..4) == 0 {
                replicas.stores[replica].compact().await.unwrap();
            }
        }
    }
    for store in &replicas.stores {
        store.compact().await.unwrap();
    }
    replicas
}

#[tokio::test]
async fn replicas_with_different_memory_have_equal_rows_and_digests() {
    for (seed, signal) in (600..606).zip(Signal::ALL.into_iter().cycle()) {
        let mut replicas = exploded(seed, signal).await;
        let [small, large] = [0, 1].map(|replica| replicas.stores[replica].status());
        assert!(small.segments > large.segments, "seed {seed}: {small:?}");
        replicas.worlds[0].check(&replicas.stores[0].pin());
        let expected = replicas.stores[1].digests(all(), u64::MAX).await.unwrap();
        assert_eq!(replicas.stores[0].digests(all(), u64::MAX).await.unwrap(), expected, "seed {seed}");

        replicas.stores[0].compact().await.unwrap();
        assert_eq!(
            replicas.stores[0].status().compactions,
            small.compactions,
            "seed {seed}: no merge is left"
        );
        // With more memory, the merges continue.
        replicas.worlds[0].options = replicas.worlds[1].options.clone();
        replicas.restart(0).await;
        replicas.stores[0].compact().await.unwrap();
        assert!(replicas.stores[0].status().segments < small.segments, "seed {seed}");
    }
}

#[tokio::test]
async fn replicas_with_different_memory_share_objects() {
    for (seed, signal) in (610..616).zip(Signal::ALL.into_iter().cycle()) {
        let mut replicas = exploded(seed, signal).await;
        let uploader = seed as usize % 2;
        tier(&replicas.stores[uploader]).await;
        let uploaded = replicas.objects.names();
        assert_eq!(uploaded.len() > 1, uploader == 0, "seed {seed}: {uploaded:?}");

        tier(&replicas.stores[1 - uploader]).await;
        assert_eq!(replicas.objects.names(), uploaded, "seed {seed}");
        for replica in 0..2 {
            replicas.restart(replica).await;
            assert_eq!(replicas.stores[replica].object_references().len(), uploaded.len(), "seed {seed}");
        }
        replicas.check();
    }
}

#[tokio::test]
async fn a_set_of_objects_that_lacks_a_request_is_not_adopted() {
    let mut replicas = exploded(621, Signal::Metrics).await;
    replicas.append(1, &with_unique_ids(&Random::from_seed(1), Signal::Metrics)).await;
    replicas.stores[1].flush().await.unwrap();
    tier(&replicas.stores[0]).await;
    let uploaded = replicas.objects.names().len();
    tier(&replicas.stores[1]).await;
    assert_eq!(replicas.objects.names().len(), uploaded + 1);
    replicas.check();
}
