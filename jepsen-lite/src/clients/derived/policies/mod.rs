//! The workloads for guarantee P12: a row vanishes only if a policy that its tenant has set covers it.
//!
//! Each tenant has one policy and an independent [model](model::Model), with which every complete response must agree. So
//! must a cluster with another shard count into which a backup is restored.

mod deletions;
mod model;
mod retention;
mod tenant;

use std::cell::RefCell;
use std::slice;
use std::time::Duration;

use oteld_api::admin::backup::SegmentFile;
use tokio::time::sleep;

use self::retention::{DAYS_AGO, LARGE_LINE_BYTES, rows_of};
use self::tenant::Tenant;
use super::client::Client;
use super::{LivenessFailure, describe_failures};
use crate::clients::Shared;
use crate::clients::backup::{self, Selection};
use crate::history::evidence;

/// The `storage.size_limit_notice` of the simulated nodes.
pub(crate) const SIZE_LIMIT_NOTICE: Duration = Duration::from_secs(8);

/// All lines of this user have this word. At the end of the workload they are erased, so that no object may have it.
const ERASED_USER: u64 = 9;
pub(crate) const ERASED_WORD: &str = "confidential";

/// Runs the workloads until the faults have ended and all policies have applied. Returns the liveness failures.
pub(in crate::clients) async fn run(shared: &Shared) -> Vec<String> {
    let writes = RefCell::default();
    let catch_up_max = shared.plan.recover_max;
    let client = |tenant| Client::new(shared, &writes, tenant, catch_up_max);
    let [period, rule, limited, exceeding, correcting, restoring, erasing] =
        ["period", "rule", "limited", "exceeding", "correcting", "restoring", "erasing"]
            .map(|name| Tenant::new(client(name)));
    let large = Tenant { padding_bytes: LARGE_LINE_BYTES, ..Tenant::new(client("large")) };

    let expire = async {
        for days_ago in DAYS_AGO {
            // The large rows come last, and cause a flush.
            for tenant in [&period, &rule, &limited, &exceeding, &large] {
                tenant.write(&rows_of(days_ago)).await?;
            }
        }
        tokio::try_join!(
            retention::by_period(&period),
            retention::by_rule(&rule),
            retention::within_limit(&limited),
            retention::beyond_limit(&exceeding)
        )?;
        large.verify().await
    };
    let all = [&period, &rule, &limited, &exceeding, &correcting, &erasing, &large];
    let outcomes = tokio::join!(
        expire,
        deletions::correct(&correcting),
        deletions::restore_over_lifts(&restoring),
        deletions::erase(&erasing),
        deletions::delete_rollups(client("rollups")),
        restore_elsewhere(shared, &all)
    );
    describe_failures::<6>(outcomes.into())
}

/// Takes a backup during the faults, restores it into an empty cluster, and checks the rows of `tenants` there.
async fn restore_elsewhere(shared: &Shared, tenants: &[&Tenant<'_>]) -> Result<(), LivenessFailure> {
    let Some(target) = shared.targets.empty_clusters.first() else { return Ok(()) };
    sleep(Duration::from_millis(shared.env.random.in_range(5_000..20_000))).await;
    let before = Vec::from_iter(tenants.iter().map(|tenant| tenant.model.borrow().clone()));
    let backup = backup::create(shared).await?;
    let copies = Vec::from_iter(tenants.iter().zip(before).map(|(tenant, before)| Tenant {
        model: before.during_backup(&tenant.model.borrow()).into(),
        ..Tenant::new(Client { fronts: slice::from_ref(target), ..tenant.client })
    }));
    let whole = |file: &SegmentFile| vec![Selection { tenant: None, shards: file.shards.clone() }];
    backup::restore(shared, &backup, target, whole).await?;

    // Let the restored size limits act.
    sleep(SIZE_LIMIT_NOTICE + Duration::from_secs(3)).await;
    for copy in copies {
        copy.verify().await?;
    }
    shared.count(evidence::RESTORES_CHECKED);
    Ok(())
}

/// Fills the disk of a single node, and frees it by a retention period. Returns the liveness failures.
pub(in crate::clients) async fn fill_disk(shared: &Shared) -> Vec<String> {
    let writes = RefCell::default();
    let catch_up_max = shared.plan.recover_max;
    let client = |tenant| Client::new(shared, &writes, tenant, catch_up_max);
    let large = Tenant { padding_bytes: LARGE_LINE_BYTES / 4, ..Tenant::new(client("large")) };
    describe_failures([retention::free_full_disk(&Tenant::new(client("small")), &large).await])
}
