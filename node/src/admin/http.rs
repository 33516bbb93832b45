//! The admin API's routes.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, Query, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use oteld_api::admin::backup::{
    BackupSources, COMPLETED_PATH, CompletedBackup, ExportSegments, SNAPSHOTS_PATH, SOURCES_PATH,
    SourcesParameters, StoreSnapshot, TakeSnapshot,
};
use oteld_api::admin::objects::{
    FORGET_PATH, ForgetObjects, OBJECTS_PATH, ObjectInventory, VERIFY_PATH, VerifiedObject, VerifyObject,
};
use oteld_api::admin::sampling::{ChangeSampling, SAMPLING_PATH, SamplingStatus};
use oteld_api::admin::{
    AcceptLoss, CLUSTER_STATUS_PATH, COMPARE_PATH, CONFIRM_TIME_PATH, ChangeNode, ChangeRebalance,
    ChangeReplicas, ChangeResponse, ChangeRetention, ChangeShardCount, ClusterStatus, CompareParameters,
    ConfirmTime, LAYOUTS_PATH, LOSSES_PATH, LostShard, MoveShard, NODES_PATH, NodeStatus, ORPHANS_PATH,
    OrphanedObjects, REBALANCE_PATH, RECOVERY_PATH, REPLICAS_PATH, RETENTION_PATH, RebalanceStatus,
    RecoverMeta, RetentionStatus, SHARDS_PATH, STORAGE_PATH, ShardComparison, ShardLayout, ShardStatus,
    StorageStatus,
};
use oteld_types::Shard;

use super::topology;
use super::verdict;
use crate::gatherer::{AdminError, Gatherer};

/// Default minimum age of the rows in a replica comparison. Newer rows may still be replicating.
const COMPARE_AGE_MIN: Duration = Duration::from_secs(60);

/// Returns the routes that report the state of the cluster.
pub fn status_router(gatherer: Gatherer) -> Router {
    Router::new()
        .route(CLUSTER_STATUS_PATH, get(cluster_status))
        .route(NODES_PATH, get(nodes))
        .route(SHARDS_PATH, get(shards))
        .route(STORAGE_PATH, get(storage))
        .with_state(gatherer)
}

/// Returns the other admin API routes: replica comparison, topology changes, settings, access policies and backups.
pub fn router(gatherer: Gatherer) -> Router {
    super::access::router()
        .merge(super::backup_settings::export_router())
        .route(COMPARE_PATH, get(compare))
        .route(&format!("{NODES_PATH}/{{name}}"), post(change_node))
        .route(&format!("{SHARDS_PATH}/{{shard}}/move"), post(move_shard))
        .route(ORPHANS_PATH, get(orphans).post(remove_orphans))
        .route(OBJECTS_PATH, get(object_inventory))
        .route(VERIFY_PATH, post(verify_object))
        .route(FORGET_PATH, post(forget_objects))
        .route(LAYOUTS_PATH, get(layouts).post(change_shard_count))
        .route(REPLICAS_PATH, post(change_replicas))
        .route(RETENTION_PATH, get(retention).post(change_retention))
        .route(CONFIRM_TIME_PATH, post(confirm_time))
        .route(SAMPLING_PATH, get(sampling).post(change_sampling))
        .route(REBALANCE_PATH, get(rebalance).post(change_rebalance))
        .route(RECOVERY_PATH, post(recover_meta))
        .route(LOSSES_PATH, get(losses).post(accept_loss))
        .route(SOURCES_PATH, get(backup_sources))
        .route(SNAPSHOTS_PATH, post(take_snapshot))
        .route(&format!("{SNAPSHOTS_PATH}/{{node}}/{{id}}/{{segment}}"), get(segment_file))
        .route(&format!("{SNAPSHOTS_PATH}/{{node}}/{{id}}"), post(export_segments))
        .route(&format!("{SNAPSHOTS_PATH}/{{node}}/{{id}}/release"), post(release_snapshot))
        .route(COMPLETED_PATH, post(record_backup))
        .with_state(gatherer)
}

async fn cluster_status(State(gatherer): State<Gatherer>) -> Json<ClusterStatus> {
    Json(verdict::cluster_status(&gatherer.gather().await))
}

async fn nodes(State(gatherer): State<Gatherer>) -> Json<Vec<NodeStatus>> {
    Json(verdict::node_statuses(&gatherer.gather().await))
}

async fn shards(State(gatherer): State<Gatherer>) -> Json<Vec<ShardStatus>> {
    Json(verdict::shard_statuses(&gatherer.gather().await))
}

pub(super) type ApiResult<T> = Result<Json<T>, AdminError>;

async fn change_node(
    State(gatherer): State<Gatherer>,
    Path(name): Path<String>,
    Json(ChangeNode { change }): Json<ChangeNode>,
) -> ApiResult<ChangeResponse> {
    gatherer.change_node(&name, change).await.map(Json)
}

async fn move_shard(
    State(gatherer): State<Gatherer>,
    Path(shard): Path<u32>,
    Json(MoveShard { from, to }): Json<MoveShard>,
) -> ApiResult<ChangeResponse> {
    gatherer.move_shard(Shard(shard), &from, &to).await.map(Json)
}

async fn storage(State(gatherer): State<Gatherer>) -> Json<Vec<StorageStatus>> {
    Json(verdict::storage(&gatherer.gather().await))
}

async fn orphans(State(gatherer): State<Gatherer>) -> ApiResult<Vec<OrphanedObjects>> {
    gatherer.orphans().await.map(Json)
}

async fn remove_orphans(State(gatherer): State<Gatherer>) -> ApiResult<Vec<OrphanedObjects>> {
    gatherer.remove_orphans().await.map(Json)
}

async fn object_inventory(State(gatherer): State<Gatherer>) -> ApiResult<ObjectInventory> {
    gatherer.object_inventory().await.map(Json)
}

async fn verify_object(
    State(gatherer): State<Gatherer>,
    Json(request): Json<VerifyObject>,
) -> ApiResult<VerifiedObject> {
    gatherer.verify_object(request).await.map(Json)
}

async fn forget_objects(
    State(gatherer): State<Gatherer>,
    Json(request): Json<ForgetObjects>,
) -> ApiResult<ChangeResponse> {
    gatherer.forget_objects(request).await.map(Json)
}

async fn layouts(State(gatherer): State<Gatherer>) -> Json<Vec<ShardLayout>> {
    Json(verdict::layouts(&gatherer.meta.state()))
}

async fn change_shard_count(
    State(gatherer): State<Gatherer>,
    Json(change): Json<ChangeShardCount>,
) -> ApiResult<ChangeResponse> {
    gatherer.change_shard_count(change).await.map(Json)
}

async fn change_replicas(
    State(gatherer): State<Gatherer>,
    Json(change): Json<ChangeReplicas>,
) -> ApiResult<ChangeResponse> {
    gatherer.change_replicas(change).await.map(Json)
}

async fn retention(State(gatherer): State<Gatherer>) -> Json<Vec<RetentionStatus>> {
    Json(verdict::retention(&gatherer.meta.state()))
}

async fn change_retention(
    State(gatherer): State<Gatherer>,
    Json(change): Json<ChangeRetention>,
) -> ApiResult<ChangeResponse> {
    gatherer.change_retention(change).await.map(Json)
}

async fn confirm_time(
    State(gatherer): State<Gatherer>,
    Json(time): Json<ConfirmTime>,
) -> ApiResult<ChangeResponse> {
    gatherer.confirm_time(time).await.map(Json)
}

async fn sampling(State(gatherer): State<Gatherer>) -> Json<Vec<SamplingStatus>> {
    Json(super::sampling::statuses(&gatherer.gather().await))
}

async fn change_sampling(
    State(gatherer): State<Gatherer>,
    change: Result<Json<ChangeSampling>, JsonRejection>,
) -> ApiResult<ChangeResponse> {
    gatherer.change_sampling(change?.0).await.map(Json)
}

async fn rebalance(State(gatherer): State<Gatherer>) -> Json<RebalanceStatus> {
    Json(topology::rebalance_status(&gatherer.gather().await))
}

async fn change_rebalance(
    State(gatherer): State<Gatherer>,
    Json(ChangeRebalance { change }): Json<ChangeRebalance>,
) -> ApiResult<ChangeResponse> {
    gatherer.change_rebalance(change).await.map(Json)
}

async fn losses(State(gatherer): State<Gatherer>) -> Json<Vec<LostShard>> {
    Json(topology::losses(&gatherer.gather().await))
}

async fn accept_loss(
    State(gatherer): State<Gatherer>,
    Json(AcceptLoss { shards }): Json<AcceptLoss>,
) -> ApiResult<ChangeResponse> {
    gatherer.accept_loss(&shards).await.map(Json)
}

async fn recover_meta(
    State(gatherer): State<Gatherer>,
    Json(requested): Json<RecoverMeta>,
) -> ApiResult<ChangeResponse> {
    gatherer.recover_meta(requested).await.map(Json)
}

async fn backup_sources(
    State(gatherer): State<Gatherer>,
    Query(SourcesParameters { avoid }): Query<SourcesParameters>,
) -> ApiResult<BackupSources> {
    gatherer.backup_sources(&avoid.split(',').collect()).await.map(Json)
}

async fn take_snapshot(
    State(gatherer): State<Gatherer>,
    Json(requested): Json<TakeSnapshot>,
) -> ApiResult<StoreSnapshot> {
    gatherer.take_snapshot(requested).await.map(Json)
}

async fn export_segments(
    State(gatherer): State<Gatherer>,
    Path((node, id)): Path<(String, String)>,
    Json(request): Json<ExportSegments>,
) -> Result<Body, AdminError> {
    gatherer.export_segments(&node, &id, request).await
}

async fn release_snapshot(
    State(gatherer): State<Gatherer>,
    Path((node, id)): Path<(String, String)>,
) -> ApiResult<()> {
    gatherer.release_snapshot(&node, &id).await.map(Json)
}

async fn record_backup(
    State(gatherer): State<Gatherer>,
    Json(backup): Json<CompletedBackup>,
) -> ApiResult<()> {
    gatherer.record_backup(backup.unix_nano).await.map(Json)
}

async fn segment_file(
    State(gatherer): State<Gatherer>,
    Path((node, id, segment)): Path<(String, String, u64)>,
) -> Result<Body, AdminError> {
    gatherer.segment_file(&node, &id, segment).await
}

async fn compare(
    State(gatherer): State<Gatherer>,
    Query(compared): Query<CompareParameters>,
) -> ApiResult<Vec<ShardComparison>> {
    let shards = compared.shards.map(|shards| shards.split(',').map(str::parse).collect());
    let shards: Option<BTreeSet<u32>> = shards.transpose().map_err(|error| {
        AdminError::Invalid(format!("`shards` must be a comma-separated list of numbers: {error}"))
    })?;
    let before = compared.before_unix_nano.unwrap_or_else(|| {
        gatherer.env.clock.now_unix_nanos().saturating_sub(COMPARE_AGE_MIN.as_nanos() as u64)
    });
    Ok(Json(gatherer.compare(shards.as_ref(), before).await))
}
