//! Erases oteld's own copies of the text that a deletion removes (`docs/design/derived-data.md`).
//!
//! A deletion is committed together with a *companion* for each holder of such copies: a tombstone of metrics with the same
//! time of creation. Its status is part of the deletion's. Once it is erased, it is lifted, so that later rows with the same text
//! get their statistics and the results of rules.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_api::admin::deletion::DeletionStatus;
use oteld_cluster::command::{Applied, Command, Rejected};
use oteld_cluster::state::{ClusterState, Feature};
use oteld_columnar::batch::SeriesCache;
use oteld_columnar::model::Tenant;
use oteld_query::analysis::statistics::Minute;
use oteld_query::analysis::statistics::zeros::IDLE_NANOS;
use oteld_query::copy_search::{
    Among, Copies, CopiesRequest, DeletedRows, DeletedRowsRequest, SightingsRequest, surrounding_days,
};
use oteld_query::promql::copies::{CopySelection, Holder, hash_text};
use oteld_query::{Merge, QueryError, QueryErrorKind, Request};
use oteld_types::tombstone::{Deletion, Tombstone, Tombstones, intersection};
use oteld_types::{Signal, Window};
use tokio::sync::watch;
use tokio::time::Instant;

use super::plan::Plan;
use super::{Deletions, lift, status};
use crate::admin::verdict::ClusterReport;
use crate::gatherer::AdminError;
use crate::read::execute::run_merged;
use crate::read::leaf_client::ReadState;
use crate::tenancy::TenantView;

/// A companion also covers this time after its creation, in which fronts may still write copies.
const IN_FLIGHT_NANOS: u64 = 5_000_000_000;
/// A point of the statistics is at most this long after its rows, if it is the last zero of an idle counter.
const STATISTICS_DELAY_NANOS: u64 = IDLE_NANOS + 2 * Minute::NANOS;
/// A row up to this long before a copy can be its source.
const SOURCE_AGE_NANOS_MAX: u64 = Window::NANOS;
/// The total length of the texts in one search, in bytes.
const SEARCH_BYTES: usize = 128 << 10;
/// The most texts of one companion. Their hashes take a fifth of the room for the queries of all tombstones.
const ERASED_TEXTS_MAX: usize = 50_000;

/// Rows that are at most this old when a deletion is planned may arrive, and be counted, while it searches for copies.
const ARRIVAL_NANOS: u64 = 2 * Minute::NANOS;

impl Deletions {
    /// Returns the command that adds the tombstone of a plan. That of a request also adds its companions.
    pub(super) async fn command(&self, plan: &Plan) -> Result<Command, AdminError> {
        let deletion = plan.deletion();
        let state = self.gatherer.meta.state();
        let add = |deletion: Deletion, created_unix_nano, unsettled| Command::AddTombstone {
            deletion: deletion.into(),
            created_unix_nano,
            unsettled,
        };
        if !deletion.is_request() || !state.supports(Feature::Tombstones) {
            return Ok(add(deletion.clone(), plan.now_unix_nano(), None));
        }
        let started = Instant::now();
        let search = CopySearch { read: &self.read, state: &state, deletion };
        let rows = search.query(DeletedRowsRequest(deletion.clone())).await.map_err(explain)?;
        let companions = search.companions(&rows).await.map_err(explain)?;
        let arriving = plan.now_unix_nano().saturating_sub(ARRIVAL_NANOS)..u64::MAX;
        let mut deleted = Vec::from_iter(rows.time_unix_nano);
        deleted.push(intersection(&arriving, &deletion.time_unix_nano));
        deleted.retain(|times| !times.is_empty());
        let created_unix_nano = plan.now_unix_nano() + started.elapsed().as_nanos() as u64;

        let mut commands = vec![add(deletion.clone(), created_unix_nano, Some(deleted))];
        for mut companion in companions {
            companion.time_unix_nano.end =
                companion.time_unix_nano.end.min(created_unix_nano + IN_FLIGHT_NANOS);
            if !companion.time_unix_nano.is_empty() {
                commands.push(add(companion, created_unix_nano, Some(Vec::new())));
            }
        }
        let command = Command::Each { commands };
        check_room(&state, &command)?;
        Ok(command)
    }

    /// Lifts the companions that are erased, and whose text no front can still write.
    pub(super) async fn lift_companions(&self, report: &ClusterReport) -> Result<(), AdminError> {
        let now_unix_nano = self.read.env.clock.now_unix_nanos();
        let finished = unlifted_companions(&report.state.tombstones).filter(|companion| {
            companion.deletion.time_unix_nano.end + IN_FLIGHT_NANOS <= now_unix_nano
                && companion.created_unix_nano + IN_FLIGHT_NANOS <= now_unix_nano
                && lift::check(report, companion.id).is_ok()
        });
        let ids = BTreeSet::from_iter(finished.map(|companion| companion.id));
        if ids.is_empty() { Ok(()) } else { self.lift(ids).await }
    }
}

/// Clears a front's cache of series after each request that deletes metrics, until the channel closes. A write takes the whole
/// list of a cached series into the WAL, with the labels of the deleted series in it.
pub(crate) async fn evict_deleted_series(
    cache: Arc<SeriesCache>,
    mut states: watch::Receiver<Arc<ClusterState>>,
) {
    let mut known = 0;
    while let Ok(id) =
        states.wait_for(|state| last_of_metrics(state) > known).await.map(|state| last_of_metrics(&state))
    {
        cache.clear();
        known = id;
    }
}

/// Returns the id of the latest request that deletes metrics; 0 if there is none.
fn last_of_metrics(state: &ClusterState) -> u64 {
    state.tombstones.requests().rfind(|of| of.deletion.signal == Signal::Metrics).map_or(0, |of| of.id)
}

fn explain(error: QueryError) -> AdminError {
    let remedy = match error.kind {
        QueryErrorKind::Limit | QueryErrorKind::Timeout => "; delete the rows in shorter time ranges",
        _ => "",
    };
    let message =
        format!("nothing was deleted, because the search for copies of the text failed: {error}{remedy}");
    QueryError::new(error.kind, message).into()
}

/// Refuses a batch of tombstones unless there is room for all. The metadata would accept a part of it.
fn check_room(state: &ClusterState, command: &Command) -> Result<(), AdminError> {
    if let Ok(Applied::Each(outcomes)) = state.clone().apply(state.changed_at + 1, command.clone())
        && let Some(Rejected::Invalid(_, reason)) = outcomes.into_iter().find_map(Result::err)
    {
        return Err(AdminError::Invalid(reason));
    }
    Ok(())
}

pub(super) fn is_companion(tombstone: &Tombstone) -> bool {
    Holder::of_deletion(&tombstone.deletion).is_some()
}

pub(super) fn unlifted_companions(tombstones: &Tombstones) -> impl Iterator<Item = &Tombstone> {
    tombstones.list.iter().filter(|of| is_companion(of) && of.lifted_unix_nano().is_none())
}

/// Yields the companions of an operator's deletion that are not lifted.
pub(super) fn companions_of<'a>(
    tombstones: &'a Tombstones,
    deletion: &'a Tombstone,
) -> impl Iterator<Item = &'a Tombstone> {
    let later = &tombstones.list[tombstones.list.partition_point(|of| of.id <= deletion.id)..];
    later.iter().take_while(|of| of.created_unix_nano == deletion.created_unix_nano).filter(|of| {
        of.deletion.tenant == deletion.deletion.tenant
            && of.lifted_unix_nano().is_none()
            && is_companion(of)
            && !is_companion(deletion)
    })
}

/// Adds the places that may still have copies to the status of a tombstone that is not lifted.
pub(super) fn add_progress(report: &ClusterReport, tombstone: &Tombstone, progress: &mut DeletionStatus) {
    for companion in companions_of(&report.state.tombstones, tombstone) {
        let of_companion = status(report, companion);
        progress.segments += of_companion.segments;
        progress.objects += of_companion.objects;
        progress.pending_nodes.extend(of_companion.pending_nodes);
        progress.unreachable_nodes.extend(of_companion.unreachable_nodes);
    }
    // Each front has the alerts in its memory, and the ledger on its disk.
    let tenant = &tombstone.deletion.tenant;
    let has_alerts = Holder::of_deletion(&tombstone.deletion) == Some(Holder::Rules)
        || report.state.rule_files.keys().any(|(owner, _)| owner == tenant)
        || report.state.alerting_items.keys().any(|key| key.tenant == *tenant);
    if has_alerts && tombstone.deletion.is_request() {
        for (id, node) in report.state.current_nodes().filter(|(_, node)| node.roles.front) {
            match report.own.get(&id) {
                None => progress.unreachable_nodes.push(node.name.clone()),
                Some(own) if own.erased_alerts_id < tombstone.id => {
                    progress.pending_nodes.push(node.name.clone())
                }
                Some(_) => {}
            }
        }
    }
    for nodes in [&mut progress.pending_nodes, &mut progress.unreachable_nodes] {
        nodes.sort();
        nodes.dedup();
    }
}

/// The search for the copies of one deletion, before it is committed.
struct CopySearch<'a> {
    read: &'a ReadState,
    state: &'a ClusterState,
    deletion: &'a Deletion,
}

impl CopySearch<'_> {
    /// Returns the companions. Their time ranges can end in the future.
    async fn companions(&self, rows: &DeletedRows) -> Result<Vec<Deletion>, QueryError> {
        let mut companions = Vec::new();
        for holder in Holder::of_source(self.deletion.signal) {
            companions.extend(self.companion(holder, rows).await?);
        }
        Ok(companions)
    }

    async fn companion(&self, holder: Holder, rows: &DeletedRows) -> Result<Option<Deletion>, QueryError> {
        let Some(bounds) = self.times_of_copies(holder, rows) else { return Ok(None) };
        let mut copies = self.query(CopiesRequest { holder, time_unix_nano: bounds.clone() }).await?;
        match holder {
            Holder::SpanStatistics => {
                for (name, time) in rows.names.0.iter().filter(|(_, time)| time.end > bounds.start) {
                    copies.add(name, time.start..time.end.saturating_add(STATISTICS_DELAY_NANOS));
                }
            }
            Holder::Rules => self.remove_text_of_rules(&mut copies),
            Holder::LogStatistics | Holder::Metadata => {}
        }

        let mut erased = self.take_seen(holder, &mut copies, Among::Deleted).await?;
        for &signal in holder.sources() {
            let Some(time) = erased.time_unix_nano() else { break };
            // The time of metadata is that of its arrival.
            let time_unix_nano = if holder == Holder::Metadata {
                0..u64::MAX
            } else {
                time.start.saturating_sub(SOURCE_AGE_NANOS_MAX)..time.end.saturating_add(Minute::NANOS)
            };
            self.take_seen(holder, &mut erased, Among::Remaining { signal, time_unix_nano }).await?;
        }
        let Some(time) = erased.time_unix_nano() else { return Ok(None) };
        if erased.0.len() > ERASED_TEXTS_MAX {
            let message =
                format!("the rows have over {ERASED_TEXTS_MAX} names that statistics or rules repeat");
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        }
        let selection =
            CopySelection { holder, hashes: erased.0.keys().map(|text| hash_text(text)).collect() };
        // Further points may follow the last one.
        let time = time.start..time.end.saturating_add(STATISTICS_DELAY_NANOS);
        Ok(Some(Deletion {
            tenant: self.deletion.tenant.clone(),
            signal: Signal::Metrics,
            query: selection.to_query(),
            time_unix_nano: intersection(&surrounding_days(time), &bounds),
            ..Deletion::default()
        }))
    }

    /// Returns the times at which a holder can have copies of the deleted rows; `None` if there are none.
    fn times_of_copies(&self, holder: Holder, rows: &DeletedRows) -> Option<Range<u64>> {
        let Range { start, end } = rows.time_unix_nano.clone()?;
        let times = match holder {
            Holder::SpanStatistics | Holder::LogStatistics => {
                start..end.saturating_add(STATISTICS_DELAY_NANOS)
            }
            Holder::Rules => start..u64::MAX,
            Holder::Metadata => return Some(0..u64::MAX),
        };
        // Before the floor, nothing shows whether other rows had the same text.
        let floor = self.state.storage_floor(&self.deletion.tenant, self.deletion.signal);
        let start = if floor == 0 || self.deletion.signal == Signal::Metrics { floor } else { floor + 1 };
        Some(intersection(&surrounding_days(times), &(start..u64::MAX))).filter(|times| !times.is_empty())
    }

    /// Removes the label values that the tenant's rules spell out, which their results can have without any row.
    fn remove_text_of_rules(&self, copies: &mut Copies) {
        if copies.0.is_empty() {
            return;
        }
        let files = self.state.rule_files.iter().filter(|((tenant, _), _)| *tenant == self.deletion.tenant);
        let groups = files.flat_map(|(_, content)| oteld_rules::decode(content).unwrap_or_default());
        for rule in groups.flat_map(|group| group.rules) {
            let strings = rule.expression.split(['"', '\'', '`']).skip(1).step_by(2);
            for text in strings.chain(rule.labels.values().map(String::as_str)) {
                copies.0.remove(text);
            }
        }
    }

    /// Removes and returns the texts of `copies` that some rows have.
    async fn take_seen(
        &self,
        holder: Holder,
        copies: &mut Copies,
        among: Among,
    ) -> Result<Copies, QueryError> {
        let mut batches = BTreeMap::<usize, Vec<String>>::new();
        let mut bytes = 0;
        for text in copies.0.keys() {
            bytes += text.len();
            batches.entry(bytes / SEARCH_BYTES).or_default().push(text.clone());
        }
        let mut seen = Copies::default();
        for texts in batches.into_values() {
            let deletion = self.deletion.clone();
            let request = SightingsRequest { deletion, holder, texts: texts.clone(), among: among.clone() };
            for text in self.query(request).await?.0.into_iter().filter_map(|index| texts.get(index)) {
                seen.0.extend(copies.0.remove_entry(text));
            }
        }
        Ok(seen)
    }

    async fn query<R: Request<Reply: Merge>>(&self, request: R) -> Result<R::Reply, QueryError> {
        let view = TenantView::whole(Tenant::new(&self.deletion.tenant));
        Ok(run_merged(self.read, &view, request).await?.require_complete()?.value)
    }
}
