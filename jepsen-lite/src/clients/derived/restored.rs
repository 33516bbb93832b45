//! Backs up the cluster while its jobs run, restores it, and compares the derived data there with the restored rows.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::slice;
use std::time::Duration;

use oteld_api::admin::COMPARE_PATH;
use oteld_api::admin::backup::SegmentFile;
use oteld_types::internal_tenant::owner_of;
use serde_json::Value;
use tokio::time::sleep;

use super::client::{ALL_TIMES, Client, Count, PAUSE, spans_path};
use super::{
    LATE_MINUTES, LivenessFailure, ROLLUPS, RULES, SAMPLING, SETTLED_END, SETTLED_WINDOWS, STATISTICS, TODAY,
    check_sampling, rules, until_sampled,
};
use crate::clients::backup::{self, Selection};
use crate::clients::{Front, Phase, Shared};
use crate::history::evidence;

/// The number of times that each query is checked while the jobs of a restored cluster catch up.
const CHECKS: u32 = 10;
/// The time that these jobs have. No fault delays them.
const CATCH_UP_MAX: Duration = Duration::from_secs(15);

type Rows = BTreeSet<(&'static str, u64)>;

/// Restores two backups, if there are clusters for them. The first overlaps the initial work of the jobs. The second has
/// their results, of which its restore omits some.
pub(super) async fn run(source: Client<'_>) -> Result<(), LivenessFailure> {
    let [first, second] = &source.shared.targets.empty_clusters[..] else { return Ok(()) };
    while source.writes.borrow().configured != [ROLLUPS, SAMPLING, RULES].into() {
        if !source.pause().await {
            return Err(LivenessFailure::SettingsNotAcknowledged);
        }
    }
    let delay = |range_ms| Duration::from_millis(source.shared.env.random.in_range(range_ms));
    let whole = |file: &SegmentFile| vec![Selection { tenant: None, shards: file.shards.clone() }];
    let (first, second) = tokio::join!(
        round_trip(source, delay(0..8_000), first, whole),
        round_trip(source, delay(12_000..18_000), second, |file| omit_derived_data(source.shared, file))
    );
    first.and(second)
}

/// Omits random shards of the rollups and statistics that can be rebuilt, as if their pages were corrupt. A checkpoint then
/// often outlives its data.
fn omit_derived_data(shared: &Shared, file: &SegmentFile) -> Vec<Selection> {
    let has_raw_points = file.tenants.iter().any(|tenant| tenant == ROLLUPS);
    let select = |owner: &str| {
        let mut shards = file.shards.clone();
        if file.signal == "metrics" && (owner == STATISTICS || owner == ROLLUPS && !has_raw_points) {
            shards.retain(|_| !shared.one_in(3));
        }
        if shards != file.shards {
            shared.count(evidence::DERIVED_DATA_OMITTED);
        }
        Selection { tenant: Some(owner.to_owned()), shards }
    };
    BTreeSet::from_iter(file.tenants.iter().map(|tenant| owner_of(tenant))).into_iter().map(select).collect()
}

async fn round_trip(
    source: Client<'_>,
    delay: Duration,
    target: &Front,
    select: impl Fn(&SegmentFile) -> Vec<Selection>,
) -> Result<(), LivenessFailure> {
    let shared = source.shared;
    sleep(delay).await;
    let required = source.writes.borrow().acknowledged.clone();
    let backup = backup::create(shared).await?;
    let allowed = source.writes.borrow().sent.clone();
    if shared.phase() == Phase::Work {
        shared.count(evidence::BACKUPS_DURING_FAULTS);
    }
    backup::restore(shared, &backup, target, select).await?;

    let client =
        |tenant| Client { fronts: slice::from_ref(target), tenant, catch_up_max: CATCH_UP_MAX, ..source };
    let bounds = RowBounds { required, allowed };
    tokio::try_join!(
        rollups(client(ROLLUPS), &bounds),
        statistics(client(STATISTICS), &bounds),
        tail_sampling(client(SAMPLING)),
        rules::until_evaluated(client(RULES))
    )?;
    shared.count(evidence::RESTORES_CHECKED);
    Ok(())
}

async fn rollups(client: Client<'_>, bounds: &RowBounds) -> Result<(), LivenessFailure> {
    let path = Count::promql("points", "load%5B5d%5D", TODAY).path + "&resolution=raw";
    let points = bounds.count_rows(client, client.read(&path).await.as_ref().and_then(point_rows))?;
    watch(client, &Count::of_rollups(), &(points..=points)).await;
    // A comparison of the replicas flushes them, after which the days are built.
    client.read(COMPARE_PATH).await;
    watch(client, &Count::of_rollups(), &(points..=points)).await;
    client.until(&Count::of_rollup_days(), 2).await?;
    let of = |body: &Value| Some(body["resolutions"][0]["pending_days"].as_array()?.len() as u64);
    client.until(&Count { what: "days with pending rollups", of, ..Count::of_rollup_days() }, 0).await?;
    client.until(&Count::of_rollups(), points).await
}

async fn statistics(client: Client<'_>, bounds: &RowBounds) -> Result<(), LivenessFailure> {
    let body = client.read(&spans_path(ALL_TIMES)).await;
    let spans = bounds.count_rows(client, body.as_ref().and_then(span_rows))?;
    // The checkpoint of a minute can be in a later snapshot than its statistics. They cannot be computed again if all its
    // spans were sent during the backup, and are not in it.
    let has_empty_minute = body.as_ref().map_or(0, count_minutes) < SETTLED_WINDOWS + LATE_MINUTES;
    let client = Client { expected_warning: has_empty_minute.then_some("counts may be too low"), ..client };
    // A later snapshot can have the counts of spans that an earlier one lacks, and only a deletion lowers their total.
    let counted = spans..=bounds.rows_max(client).max(spans);
    watch(client, &Count::of_statistics(ALL_TIMES), &counted).await;
    client.until_within(&Count::of_stored_statistics(), &counted).await?;
    client.until_within(&Count::of_statistics(ALL_TIMES), &counted).await?;

    // These bounds could hide a loss, but the settled windows have received nothing since their spans.
    if bounds.required.contains(&(client.tenant, SETTLED_WINDOWS)) {
        client.until(&Count::of_stored_statistics_at(SETTLED_END), SETTLED_WINDOWS).await?;
    }
    Ok(())
}

/// All spans were acknowledged before the backup, so the expected values are those of the source cluster.
async fn tail_sampling(client: Client<'_>) -> Result<(), LivenessFailure> {
    for _ in 0..CHECKS {
        check_sampling(client).await;
        sleep(PAUSE).await;
    }
    until_sampled(client).await
}

async fn watch(client: Client<'_>, count: &Count, expected: &RangeInclusive<u64>) {
    for _ in 0..CHECKS {
        client.check_within(count, expected).await;
        sleep(PAUSE).await;
    }
}

/// The rows that a backup can have.
struct RowBounds {
    /// Acknowledged before it began.
    required: Rows,
    /// Sent before it ended.
    allowed: Rows,
}

impl RowBounds {
    fn rows_max(&self, client: Client<'_>) -> u64 {
        self.allowed.iter().filter(|(tenant, _)| *tenant == client.tenant).count() as u64
    }

    /// Checks the raw rows of a tenant against the bounds, and returns their number. Fails if they could not be read.
    fn count_rows(&self, client: Client<'_>, rows: Option<Vec<u64>>) -> Result<u64, LivenessFailure> {
        let rows = rows.ok_or(LivenessFailure::RestoredRowsUnreadable { tenant: client.tenant })?;
        let found = Rows::from_iter(rows.iter().map(|row| (client.tenant, *row)));
        if let Some((_, row)) = self.required.difference(&found).find(|(tenant, _)| *tenant == client.tenant)
        {
            client.record_violation(
                "P1",
                &format!("lacks row {row}, which was acknowledged before the backup"),
            );
        }
        if let Some((_, row)) = found.difference(&self.allowed).next() {
            client.record_violation(
                "A1",
                &format!("has row {row}, which was not sent before the backup ended"),
            );
        }
        if rows.len() > found.len() {
            client.record_violation("P3", "has duplicate rows");
        }
        Ok(found.len() as u64)
    }
}

fn point_rows(body: &Value) -> Option<Vec<u64>> {
    let mut rows = Vec::new();
    for series in body["data"]["result"].as_array()? {
        let service: u64 = series["metric"]["job"].as_str()?.parse().ok()?;
        for sample in series["values"].as_array()? {
            rows.push(sample[0].as_f64()? as u64 * 1_000_000_000 + service);
        }
    }
    Some(rows)
}

fn span_rows(body: &Value) -> Option<Vec<u64>> {
    body["spans"]
        .as_array()?
        .iter()
        .map(|span| u64::from_str_radix(span["span_id"].as_str()?, 16).ok())
        .collect()
}

/// Returns the number of minutes that have spans.
fn count_minutes(body: &Value) -> u64 {
    let spans = body["spans"].as_array().into_iter().flatten();
    BTreeSet::from_iter(spans.filter_map(|span| span["start"].as_str())).len() as u64
}
