//! Metrics of the whole cluster. Each meta node exports them, so that they outlive the meta leader.

use std::sync::Arc;
use std::time::Duration;

use oteld_api::admin::{MetaRole, NodeState, ShardTotals, Verdict};
use parking_lot::Mutex;

use crate::admin::backlogs::meta_lags_ms;
use crate::admin::backup::last_backup_unix_seconds;
use crate::admin::outliers::{clock_offsets_ms, slow_nodes};
use crate::admin::verdict::{ClusterReport, cluster_status};
use crate::gatherer::Gatherer;
use crate::telemetry::metrics::Metric;

/// Interval between refreshes. A refresh contacts every node, so scrapes use the latest result.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The latest cluster status of a meta node, as metrics. Clones share their state.
#[derive(Clone)]
pub(super) struct ClusterMetrics(Arc<Mutex<Summary>>);

#[derive(Clone, Default)]
struct Summary {
    /// `None` until the first refresh.
    verdict: Option<Verdict>,
    shards: ShardTotals,
    without_quorum: u64,
    unreachable_nodes: u64,
    is_retention_paused: bool,
    notices: u64,
    has_leader: bool,
    is_leader: bool,
    term: u64,
    last_backup_unix_seconds: u64,
    /// The nodes that responded.
    nodes: Vec<NodeSummary>,
}

#[derive(Clone)]
struct NodeSummary {
    name: String,
    is_slow: bool,
    clock_offset_ms: i64,
    /// `None` without the meta role.
    meta_lag_ms: Option<u64>,
}

impl Summary {
    fn of(report: &ClusterReport, own_name: &str) -> Summary {
        let status = cluster_status(report);
        let meta = &report.meta;
        // A leader that lost its majority still considers itself the leader.
        let reachable = meta.voters().filter(|member| member.role != MetaRole::Unreachable);
        let has_majority = 2 * reachable.count() > meta.voters().count();
        let leader = meta.leader.as_deref().filter(|_| has_majority);
        let slow = slow_nodes(report);
        let lags_ms = meta_lags_ms(report);
        let node = |(id, clock_offset_ms)| {
            let node = report.state.nodes.get(&id)?;
            let meta_lag_ms = node.roles.meta.then(|| lags_ms.get(&*node.name).copied().unwrap_or(0));
            Some(NodeSummary {
                name: node.name.clone(),
                is_slow: slow.contains(&id),
                clock_offset_ms,
                meta_lag_ms,
            })
        };
        Summary {
            verdict: Some(status.verdict),
            shards: status.shards,
            without_quorum: report.without_quorum().len() as u64,
            unreachable_nodes: status.nodes.iter().filter(|node| node.state == NodeState::Unreachable).count()
                as u64,
            is_retention_paused: report.retention_waits.is_some(),
            notices: report.state.notices().count() as u64,
            has_leader: leader.is_some(),
            is_leader: leader == Some(own_name),
            term: meta.term,
            last_backup_unix_seconds: last_backup_unix_seconds(&report.state),
            nodes: clock_offsets_ms(report).into_iter().filter_map(node).collect(),
        }
    }
}

impl ClusterMetrics {
    /// Starts with the local node, because OTLP export knows only the metrics that exist at startup.
    pub(super) fn new(own_name: &str) -> Self {
        let own = NodeSummary {
            name: own_name.to_owned(),
            is_slow: false,
            clock_offset_ms: 0,
            meta_lag_ms: Some(0),
        };
        ClusterMetrics(Arc::new(Mutex::new(Summary { nodes: vec![own], ..Summary::default() })))
    }

    /// Refreshes the metrics until cancelled.
    pub(super) async fn refresh(self, gatherer: Gatherer) {
        loop {
            let summary = Summary::of(&gatherer.gather().await, &gatherer.own_name);
            *self.0.lock() = summary;
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    pub(super) fn append_to(&self, metrics: &mut Vec<Metric>) {
        let summary = self.0.lock().clone();
        for state in [Verdict::Healthy, Verdict::Degraded, Verdict::Unavailable] {
            let help = "1 for the state that `otelctl cluster status` reports on this node.";
            let metric =
                Metric::gauge("oteld.cluster.state", "", help, (summary.verdict == Some(state)).into());
            metrics.push(metric.with("state", state.to_string()));
        }
        let ShardTotals { total, under_replicated, moving } = summary.shards;
        for (name, unit, help, value) in [
            ("oteld.cluster.shards", "{shard}", "Shards of all layouts.", total.into()),
            (
                "oteld.cluster.shards_under_replicated",
                "{shard}",
                "Shards with a missing, unreachable, read-only or lagging replica.",
                under_replicated.into(),
            ),
            (
                "oteld.cluster.shards_without_quorum",
                "{shard}",
                "Shards without a majority of reachable, writable replicas.",
                summary.without_quorum,
            ),
            ("oteld.cluster.shards_moving", "{shard}", "Shards with a move in progress.", moving.into()),
            (
                "oteld.cluster.nodes_unreachable",
                "{node}",
                "Nodes that do not respond.",
                summary.unreachable_nodes,
            ),
            (
                "oteld.cluster.retention_paused",
                "",
                "1 when retention is paused after a clock jump or a long downtime.",
                summary.is_retention_paused.into(),
            ),
            (
                "oteld.size_limits.announced_deletions",
                "{notice}",
                "Size limits and changes of retention or tail sampling that are about to delete data.",
                summary.notices,
            ),
            (
                "oteld.meta.has_leader",
                "",
                "1 when the meta group has a leader and a majority.",
                summary.has_leader.into(),
            ),
            ("oteld.meta.is_leader", "", "1 when this node is the meta leader.", summary.is_leader.into()),
            (
                "oteld.meta.term",
                "{term}",
                "Raft term of the meta group; rises with each election.",
                summary.term,
            ),
            (
                "oteld.backup.last_success_timestamp",
                "s",
                "Unix time at which the last complete backup started; 0 if there was none.",
                summary.last_backup_unix_seconds,
            ),
        ] {
            metrics.push(Metric::gauge(name, unit, help, value));
        }
        append_nodes(&summary.nodes, metrics);
    }
}

fn append_nodes(nodes: &[NodeSummary], metrics: &mut Vec<Metric>) {
    for node in nodes {
        let help = "1 for a storage node that queries keep avoiding because it is slow.";
        let metric = Metric::gauge("oteld.cluster.node_slow", "", help, node.is_slow.into());
        metrics.push(metric.with("node", &node.name));
    }
    for node in nodes {
        let help = "Time by which a node's clock is ahead of the median of all nodes.";
        let metric = Metric::gauge("oteld.cluster.node_clock_offset", "s", help, 0);
        metrics.push(Metric { value: node.clock_offset_ms as f64 / 1e3, ..metric }.with("node", &node.name));
    }
    for node in nodes {
        let help = "Time for which a meta member has lacked a change of the leader.";
        let metric = |lag_ms: u64| Metric::gauge("oteld.meta.member_lag", "s", help, lag_ms / 1000);
        metrics.extend(node.meta_lag_ms.map(|lag_ms| metric(lag_ms).with("node", &node.name)));
    }
}
