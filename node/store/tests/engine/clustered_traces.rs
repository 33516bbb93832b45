//! Tests of compressed trace segments, whose pages hold similar traces instead of consecutive ids
//! (`docs/design/storage.md`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::{
    RequestId, Resource, Rows, Shard, Signal, Span, SpanRow, Stream, Tenant, Window, identity,
};
use oteld_columnar::scan::{Counter, Flow, Order, Predicate, Projection, Scan, ScanBudget, ScanRequest};
use oteld_env::Random;
use oteld_store::Store;

use crate::reads::{self, scope};
use crate::recorder::Recorder;
use crate::world::{Request, START, World};

const SERVICES: u64 = 8;
const ERROR: u8 = 2;

fn stream(service: &str) -> Arc<Stream> {
    let attributes = [("service.name", service)].into_iter().collect();
    let resource = Arc::new(Resource { attributes, ..Resource::default() });
    let scope = Arc::default();
    Arc::new(Stream { id: identity::stream_id(&Tenant::default(), &resource, &scope), resource, scope })
}

fn service_of(stream: &Stream) -> &str {
    stream.resource.attributes.get_str("service.name").unwrap()
}

/// Generates traces with the given ids and span counts. Each has a root in the gateway, and its other spans in one of
/// several services. One span in a hundred fails.
fn spans(random: &Random, traces: impl IntoIterator<Item = (u128, usize)>) -> Vec<SpanRow> {
    let gateway = stream("gateway");
    let services = Vec::from_iter((0..SERVICES).map(|number| stream(&number.to_string())));
    let mut rows = Vec::new();
    for (id, len) in traces {
        let service = &services[random.in_range(0..SERVICES) as usize];
        rows.extend((0..len).map(|index| SpanRow {
            stream: if index == 0 { &gateway } else { service }.clone(),
            span: Span {
                trace_id: id.to_be_bytes(),
                span_id: random.next_u64().to_be_bytes(),
                start_time_unix_nano: START + random.in_range(0..Window::NANOS),
                status_code: if random.in_range(0..100) == 0 { ERROR } else { 0 },
                ..Span::default()
            },
        }));
    }
    rows
}

fn world() -> World {
    let mut world = crate::dataset::world(1);
    world.options.full_compaction_after = Duration::ZERO;
    world
}

/// Adds spans to one shard, and merges them into the window's compressed segment.
async fn compact_with(world: &mut World, store: &Store, spans: &[SpanRow]) {
    for rows in spans.chunks(10_000) {
        let id = RequestId(world.random.next_u128());
        let parts = vec![(Shard(0), Rows::Traces(rows.to_vec()))];
        world.append(store, &Request { signal: Signal::Traces, id, tenant: Tenant::default(), parts }).await;
    }
    store.flush().await.unwrap();
    store.compact().await.unwrap();
}

#[tokio::test]
async fn errors_and_services_prune_pages_locally_and_in_the_bucket() {
    let mut world = world();
    let objects = Recorder::attach(&mut world);
    let store = world.open().await;
    let rows = spans(&world.random, (0..15_000).map(|_| (world.random.next_u128(), 4)));
    compact_with(&mut world, &store, &rows).await;
    store.set_cluster_id(7).await.unwrap();

    for is_tiered in [false, true] {
        if is_tiered {
            crate::tiering::tier(&store).await;
        }
        // Checks that no match is lost. Returns the pages read and the bytes fetched.
        let cost = |predicate: &Predicate<'_>, matches: &dyn Fn(&SpanRow) -> bool| {
            let budget = ScanBudget::unlimited();
            objects.take();
            let found =
                reads::spans(&store.pin(), &reads::request(Signal::Traces, &scope(), predicate), &budget);
            let [found, expected] =
                [&found, &rows].map(|rows| rows.iter().filter(|row| matches(row)).count());
            assert_eq!(found, expected, "{predicate}");
            (budget.profile().count(Counter::PagesRead), objects.take().bytes)
        };
        let total = store.status().tiered_bytes;
        let (pages, bytes) = cost(&Predicate::Level(ERROR..=ERROR), &|row| row.span.status_code == ERROR);
        assert!(pages == 1 && bytes <= total / 8, "{pages} pages, {bytes} of {total} bytes");
        for service in (0..SERVICES).map(|number| number.to_string()) {
            let predicate = Predicate::stream(&service, |stream| service_of(stream) == service);
            let (pages, bytes) = cost(&predicate, &|row| service_of(&row.stream) == service);
            assert!(pages <= 4 && bytes <= total / 3, "{pages} pages, {bytes} of {total} bytes");
        }
        let id = rows[0].span.trace_id;
        assert_eq!(cost(&Predicate::TraceIds([id].into()), &|row| row.span.trace_id == id).0, 1);
        assert!(cost(&Predicate::True, &|_| true).0 >= 15);
    }
}

#[tokio::test]
async fn a_count_over_time_fetches_each_column_of_many_pages_at_once() {
    let mut world = world();
    let objects = Recorder::attach(&mut world);
    let store = world.open().await;
    let mut rows = spans(&world.random, (0..50_000).map(|_| (world.random.next_u128(), 4)));
    for trace in rows.chunks_mut(4) {
        let first = trace[0].span.start_time_unix_nano - trace[0].span.start_time_unix_nano % 1_000_000;
        trace
            .iter_mut()
            .for_each(|row| row.span.start_time_unix_nano = first + world.random.in_range(0..1_000_000));
    }
    compact_with(&mut world, &store, &rows).await;
    store.set_cluster_id(7).await.unwrap();
    crate::tiering::tier(&store).await;

    objects.take();
    let scope = scope();
    let request = ScanRequest { by_start: true, ..reads::request(Signal::Traces, &scope, &Predicate::True) };
    let budget = ScanBudget::unlimited();
    let minute = |time: u64| ((time - START).div_ceil(60_000_000_000)) as u32;
    let mut minutes = Vec::new();
    let scanned = store.pin().scan(&request, &budget, &mut |batch| {
        batch.references()?;
        minutes.extend(batch.map_start_seconds(minute)?.expect("the segment is compressed"));
        Ok(Flow::Continue)
    });
    scanned.unwrap();
    assert_eq!(
        reads::sorted(minutes),
        reads::sorted(rows.iter().map(|row| minute(row.span.start_time_unix_nano)))
    );
    let pages = budget.profile().count(Counter::PagesRead);
    let downloads = objects.take();
    assert!(pages >= 49 && downloads.requests <= 12, "{pages} pages in {} requests", downloads.requests);
    assert!(downloads.bytes <= store.status().tiered_bytes / 12, "{} bytes", downloads.bytes);
}

#[tokio::test]
async fn traces_stay_whole_across_pages_blocks_and_merges() {
    let mut world = world();
    let store = world.open().await;
    let random = &world.random.clone();
    // The first block ends within the third of these traces.
    let large = [(1, 5000), (2, 55_000), (3, 72_000)];
    let small = Vec::from_iter((0..3000).map(|_| (random.next_u128(), random.in_range(1..9) as usize)));
    let first = spans(random, large.into_iter().chain(small.iter().copied()));
    // Late spans of known traces, and duplicates.
    let mut late = spans(random, small.iter().step_by(7).map(|(id, _)| (*id, 1)));
    late.extend(first.iter().step_by(50).cloned());

    let mut expected = BTreeSet::new();
    for rows in [first, late] {
        compact_with(&mut world, &store, &rows).await;
        expected.extend(rows.iter().map(|row| (row.span.trace_id, row.span.span_id)));
        let budget = ScanBudget::unlimited();
        let traces = reads::traces(&store.pin(), &scope(), &budget, Order::Any, &Projection::ALL).unwrap();
        assert_eq!(traces.len(), large.len() + small.len());
        let found = traces.iter().flatten().map(|row| (row.span.trace_id, row.span.span_id));
        assert!(reads::sorted(found).iter().eq(&expected));
    }
}
