//! Tests when rollups are read and rebuilt, as points arrive late, expire or are lost.

use std::time::Duration;

use oteld_env::Clock;
use oteld_query_testing::{Floors, StoreOptions, TestStore};

use super::*;
use crate::{CatalogRequest, CatalogWhat};

/// A store whose rollups are planned and built as a front would.
struct Cluster {
    store: TestStore,
    policy: RollupPolicy,
    requests: u128,
}

impl Cluster {
    async fn new() -> Self {
        let tiers = [(Resolution::Hour, RollupTier::default())].into();
        Cluster {
            store: TestStore::empty().await,
            policy: RollupPolicy { tiers, floor_unix_nano: 0 },
            requests: 0,
        }
    }

    async fn write(&mut self, tenant: &Tenant, rows: Rows) {
        self.requests += 1;
        if !rows.is_empty() {
            self.store.append_to(tenant, RequestId(self.requests), [(Shard(0), rows)]).await;
        }
    }

    async fn write_rollups(&mut self, resolution: Resolution, rows: &[MetricRow]) {
        self.write(&rollup_tenant(&Tenant::default(), resolution), Rows::Metrics(rows.to_vec())).await;
    }

    /// Writes and flushes three series that are 1 in every minute of the first day, and at `extra_ms` after its start.
    async fn write_day(&mut self, extra_ms: &[i64]) {
        for job in ["a", "b", "c"] {
            let series = own_series(&Tenant::default(), "", ("m", "", MetricKind::Gauge), [("job", job)]);
            let times_ms = (0..24 * 60).map(|minute| minute * MINUTE_MS).chain(extra_ms.iter().copied());
            let row =
                |ms| MetricRow { series: series.clone(), point: point(START_MS + ms, 0, PointValue::Int(1)) };
            self.write(&Tenant::default(), Rows::Metrics(times_ms.map(row).collect())).await;
        }
        self.store.store.flush().await.unwrap();
    }

    /// Deletes the raw points of the first hours.
    async fn expire(&mut self, hours: i64) {
        let floor = nanos(START_MS + hours * HOUR_MS);
        let rollups = Resolution::ALL.map(|resolution| (Tenant::new(resolution.default_tenant()), 0));
        let own = [(Signal::Metrics, rollups.into())].into();
        let store = &self.store.store;
        store
            .raise_floors(Floors {
                everyone: [(Signal::Metrics, floor)].into(),
                own,
                version: 1 + hours as u64,
            })
            .await
            .unwrap();
        store.flush().await.unwrap();
        store.compact().await.unwrap();
        self.policy.floor_unix_nano = floor;
    }

    fn coverage(&self) -> Coverage {
        let days = FIRST_DAY..Day(FIRST_DAY.0 + 9);
        let request = CoverageRequest { days, resolutions: self.policy.resolutions().collect() };
        with_context(&self.store.store.pin(), |context| {
            coverage(context, &request, &RowCountCache::new(1 << 20))
        })
        .unwrap()
    }

    fn state(&self) -> DayState {
        self.coverage().state(Resolution::Hour, FIRST_DAY)
    }

    /// Returns the blocks and the checkpoint that were written.
    async fn build_rows(&mut self, day: Day, resolution: Resolution) -> (Vec<MetricRow>, Vec<MetricRow>) {
        let started = Clock::real().now_unix_nanos();
        let (blocks, built) = build_day(&self.store.store.pin(), day, resolution);
        self.write_rollups(resolution, &blocks).await;
        let checkpoint =
            self.coverage().checkpoint_rows(&Tenant::default(), resolution, day, &built, started);
        self.write_rollups(resolution, &checkpoint).await;
        (blocks, checkpoint)
    }

    /// Returns the number of blocks that were written.
    async fn build(&mut self, day: u64) -> usize {
        self.build_rows(Day(FIRST_DAY.0 + day), Resolution::Hour).await.0.len()
    }

    /// Returns the sum of a result, the number of windows that are read from rollups, and the warnings.
    fn evaluate(&self, mut plan: Plan) -> (f64, u64, String) {
        let mut warnings = plan.use_rollups(&self.policy, &self.coverage());
        let windows =
            plan.selectors[0].rollups.iter().map(|span| span.windows.end.0 - span.windows.start.0).sum();
        let output = execute(&self.store.store.pin(), plan);
        warnings.extend(output.warnings.iter().cloned());
        (numbers(&output).into_values().sum(), windows, warnings.concat())
    }

    /// Evaluates the sum of all samples.
    fn sum(&self, offset: &str) -> (f64, u64, String) {
        let end_ms = START_MS + 72 * HOUR_MS;
        self.evaluate(plan(&format!("sum(sum_over_time(m[80h] {offset}))"), end_ms, end_ms, 1))
    }

    /// Same as [`Cluster::sum`], and asserts that there is no warning.
    fn total(&self, offset: &str) -> (f64, u64) {
        let (total, windows, warnings) = self.sum(offset);
        assert_eq!(warnings, "");
        (total, windows)
    }
}

#[tokio::test]
async fn stale_rollups_are_read_only_after_points_expire() {
    let mut cluster = Cluster::new().await;
    let tenant = &Tenant::default();
    let samples = |times_ms: &[i64], value| {
        rows(MetricKind::Gauge, times_ms.iter().map(|ms| point(START_MS + ms, 0, PointValue::Int(value))))
    };
    cluster.write(tenant, samples(&Vec::from_iter((0..72 * 60).map(|minute| minute * MINUTE_MS)), 1)).await;
    cluster.store.store.flush().await.unwrap();
    assert_eq!(cluster.total(""), (4320.0, 0));
    assert_eq!([cluster.build(0).await, cluster.build(1).await, cluster.build(1).await], [1, 1, 0]);
    assert_eq!(cluster.total(""), (4320.0, 24));
    assert_eq!(cluster.total("offset 1m"), (4320.0, 0), "an unaligned query reads raw points");

    // A late point, a repeated point, and a point with a greater value, each in the fourth window of the second day.
    for (time_ms, value, total, blocks) in [(1, 5, 4325.0, 1), (0, 1, 4325.0, 0), (0, 3, 4327.0, 1)] {
        cluster.write(tenant, samples(&[30 * HOUR_MS + time_ms], value)).await;
        assert_eq!(cluster.total(""), (total, 15));
        cluster.store.store.flush().await.unwrap();
        assert_eq!(cluster.total(""), (total, 15));
        assert_eq!(cluster.build(1).await, blocks);
        cluster.store.store.compact().await.unwrap();
        assert_eq!(cluster.total("").0, total);
    }

    cluster.expire(36).await;
    assert_eq!(cluster.total(""), (4327.0, 24));
    assert_eq!(cluster.total("offset 1m"), (4327.0, 18));
    assert_eq!(cluster.build(1).await, 0, "the remaining raw points do not replace a complete block");
}

#[tokio::test]
async fn every_day_of_a_memtable_is_listed_as_unflushed() {
    let mut cluster = Cluster::new().await;
    let points = [0, 30, 60].map(|hour| point(START_MS + hour * HOUR_MS, 0, PointValue::Int(1)));
    cluster.write(&Tenant::default(), rows(MetricKind::Gauge, points)).await;
    let coverage = cluster.coverage();
    let states = Vec::from_iter(coverage.days().into_iter().map(|day| coverage.state(Resolution::Hour, day)));
    assert_eq!(states, [DayState::Unflushed; 3]);
}

#[tokio::test]
async fn resent_values_reach_the_rollups_whenever_they_are_merged() {
    let mut resent_states = 0;
    for seed in 0..12 {
        let random = Random::from_seed(seed);
        let options = StoreOptions { full_compaction_after: Duration::ZERO, ..StoreOptions::default() };
        let mut cluster = Cluster { store: TestStore::with_options(options).await, ..Cluster::new().await };
        let mut model = BTreeMap::from_iter((0..24).map(|hour| (hour * HOUR_MS, 1)));
        let mut written = Vec::from_iter(model.clone());
        for _ in 0..8 {
            let points = written.iter().map(|(ms, value)| point(START_MS + ms, 0, PointValue::Int(*value)));
            cluster.write(&Tenant::default(), rows(MetricKind::Gauge, points)).await;
            if random.in_range(0..2) == 0 {
                // The point is built from the memtable, and then replaced in the same one.
                let ms = random.in_range(0..24) as i64 * HOUR_MS + 1;
                let value = model.entry(ms).or_insert(0);
                let sample =
                    |value| rows(MetricKind::Gauge, [point(START_MS + ms, 0, PointValue::Int(value))]);
                cluster.write(&Tenant::default(), sample(*value)).await;
                cluster.build(0).await;
                *value += 5;
                cluster.write(&Tenant::default(), sample(*value)).await;
            }
            cluster.store.store.flush().await.unwrap();
            if random.in_range(0..4) > 0 {
                cluster.store.store.compact().await.unwrap();
            }
            resent_states += u32::from(matches!(cluster.state(), DayState::Resent(_)));
            if random.in_range(0..2) == 0 && cluster.state() != DayState::Current {
                cluster.build(0).await;
            }
            assert_eq!(cluster.total("").0, model.values().sum::<i64>() as f64, "seed {seed}");
            written = vec![(random.in_range(0..24) as i64 * HOUR_MS, random.in_range(0..100) as i64)];
            model.entry(written[0].0).and_modify(|value| *value = written[0].1.max(*value));
        }
        cluster.store.store.compact().await.unwrap();
        cluster.build(0).await;
        assert_eq!(cluster.state(), DayState::Current, "seed {seed}");
    }
    assert!(resent_states > 0);
}

#[tokio::test]
async fn restored_rollups_are_outdated_only_by_later_resends() {
    let day = |value| {
        rows(
            MetricKind::Gauge,
            (0..24).map(|hour| point(START_MS + hour * HOUR_MS, 0, PointValue::Int(value))),
        )
    };
    let mut source = Cluster::new().await;
    source.write(&Tenant::default(), day(1)).await;
    source.store.store.flush().await.unwrap();
    let before = Clock::real().now_unix_nanos() - 1;
    let (blocks, checkpoint) = source.build_rows(FIRST_DAY, Resolution::Hour).await;
    let after = Clock::real().now_unix_nanos() + 1;

    let mut cluster = Cluster::new().await;
    cluster.write(&Tenant::default(), day(2)).await;
    cluster.write_rollups(Resolution::Hour, &[blocks, checkpoint].concat()).await;
    cluster.store.store.flush().await.unwrap();
    for (time, state) in [(before, DayState::Current), (after, DayState::Resent(after))] {
        let mark = resent_row(&Tenant::default(), Resolution::Hour, FIRST_DAY, time);
        cluster.write_rollups(Resolution::Hour, &[mark]).await;
        assert_eq!(cluster.state(), state);
    }
    assert_eq!(cluster.total("").0, 48.0);
    cluster.build(0).await;
    assert_eq!((cluster.state(), cluster.total("").0), (DayState::Current, 48.0));
}

/// Returns the hourly rollups of [`Cluster::write_day`]: the first blocks, those after a late point, and the checkpoint.
async fn rollups_with_a_late_point() -> [Vec<MetricRow>; 3] {
    let mut source = Cluster::new().await;
    source.write_day(&[]).await;
    let (first, _) = source.build_rows(FIRST_DAY, Resolution::Hour).await;
    source.write_day(&[1]).await;
    let (second, checkpoint) = source.build_rows(FIRST_DAY, Resolution::Hour).await;
    [first, second, checkpoint]
}

#[tokio::test]
async fn days_with_lost_blocks_are_read_raw_and_rebuilt() {
    let [first, second, checkpoint] = rollups_with_a_late_point().await;
    let blocks = [first, second].concat();
    for (kept, is_flushed) in [(0..0, true), (0..3, true), (0..5, false), (1..6, true), (2..4, false)] {
        let mut cluster = Cluster::new().await;
        cluster.write_day(&[1]).await;
        cluster.write_rollups(Resolution::Hour, &checkpoint).await;
        // Duplicates must not make up for the lost blocks.
        for _ in 0..2 {
            cluster.write_rollups(Resolution::Hour, &blocks[kept.clone()]).await;
            if is_flushed {
                cluster.store.store.flush().await.unwrap();
            }
            assert_eq!(cluster.total(""), (4323.0, 0));
            let state = cluster.state();
            assert!(
                matches!(state, DayState::Inconsistent { blocks, raw_rows: 1.. } if blocks == kept.len() as u64),
                "{state:?}"
            );
        }
        cluster.build(0).await;
        assert_eq!((cluster.total(""), cluster.state()), ((4323.0, 12), DayState::Current), "{kept:?}");
    }
}

#[tokio::test]
async fn lost_blocks_cause_a_warning_without_raw_points() {
    let [first, second, checkpoint] = rollups_with_a_late_point().await;
    for (rows, total) in [([first.clone(), checkpoint].concat(), 4320.0), ([first, second].concat(), 4323.0)]
    {
        let mut cluster = Cluster::new().await;
        cluster.write_rollups(Resolution::Hour, &rows).await;
        for expired_hours in [0, 24] {
            cluster.expire(expired_hours).await;
            cluster.build(0).await;
            let (found, _, warnings) = cluster.sum("");
            assert_eq!(found, total);
            assert!(warnings.contains("the rollups of 2024-10-04 are incomplete"), "{warnings}");
        }
    }
}

#[tokio::test]
async fn partly_built_resolution_does_not_hide_a_complete_one() {
    for [earlier, later] in [Resolution::ALL, [Resolution::FiveMinutes, Resolution::Hour]] {
        let mut cluster = Cluster::new().await;
        cluster.policy.tiers = Resolution::ALL.map(|resolution| (resolution, RollupTier::default())).into();
        cluster.write_day(&[]).await;
        cluster.build_rows(FIRST_DAY, earlier).await;
        cluster.expire(12).await;
        cluster.build_rows(FIRST_DAY, later).await;
        for expired_hours in [12, 24] {
            cluster.expire(expired_hours).await;
            for step_ms in [5 * MINUTE_MS, HOUR_MS, 23 * MINUTE_MS] {
                let query = format!("count_over_time(m[{step_ms}ms])");
                let (count, _, warnings) =
                    cluster.evaluate(plan(&query, START_MS, START_MS + 25 * HOUR_MS, step_ms));
                let expected = if step_ms % earlier.millis() == 0 { "" } else { APPROXIMATE };
                assert_eq!(count, 4320.0, "{earlier:?}, {step_ms} ms");
                assert!(warnings == expected || earlier == Resolution::FiveMinutes && warnings.is_empty());
            }
        }
    }
}

#[tokio::test]
async fn listings_are_the_same_after_raw_points_expire() {
    let random = &Random::from_seed(1);
    let mut cluster = Cluster::new().await;
    for kind in KINDS {
        let points = random_points(random, kind, START_MS + HOUR_MS..START_MS + 2 * HOUR_MS);
        cluster.write(&Tenant::default(), rows(kind, points)).await;
    }
    cluster.build(0).await;
    let list = |cluster: &Cluster, start_ms: i64, only_raw| {
        let values = |label: &str| CatalogWhat::LabelValues(label.to_owned());
        let all = [CatalogWhat::Series, CatalogWhat::LabelNames, CatalogWhat::Metadata(None)];
        let all = all.into_iter().chain(["__name__", "job", "le", "quantile"].map(values));
        Vec::from_iter(all.map(|what| {
            let end_ms = start_ms + 3 * HOUR_MS;
            let request = CatalogRequest { selectors: Vec::new(), start_ms, end_ms, what, only_raw };
            with_context(&cluster.store.store.pin(), |context| crate::listing::leaf(context, &request))
                .unwrap()
        }))
    };
    let before = list(&cluster, START_MS, false);
    let empty = list(&cluster, START_MS + 5 * HOUR_MS, false);
    assert!(before.iter().zip(&empty).all(|(before, empty)| before != empty));
    for expired_hours in [4, 48] {
        cluster.expire(expired_hours).await;
        assert_eq!(list(&cluster, START_MS, false), before);
        assert_eq!(list(&cluster, START_MS, true), empty);
        assert_eq!(list(&cluster, START_MS + 25 * HOUR_MS, false), empty);
    }
}
