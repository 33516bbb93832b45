//! Reports and changes the sampling policies of tenants.

use oteld_api::admin::ChangeResponse;
use oteld_api::admin::sampling::{ChangeSampling, SamplingStatus};
use oteld_cluster::command::Command;
use oteld_cluster::state::{ClusterState, Feature, NoticeCause, TenantSampling};
use oteld_types::Signal;
use oteld_types::sampling::Policy;
use thiserror::Error;

use super::access::check_tenant;
use super::notices;
use super::verdict::ClusterReport;
use crate::gatherer::{AdminError, Gatherer};

/// A change of head sampling applies to the spans that start this much later. By then, every front should know of it.
pub const CHANGE_DELAY_NANOS: u64 = 2_000_000_000;

pub(super) fn statuses(report: &ClusterReport) -> Vec<SamplingStatus> {
    let status = |(tenant, sampling): (&String, &TenantSampling)| SamplingStatus {
        tenant: tenant.clone(),
        policy: sampling.policy.clone(),
        adaptive_factors: sampling.factors.clone(),
        head_dropped_spans: report.own.values().filter_map(|own| own.head_dropped_spans.get(tenant)).sum(),
        tail_until_unix_nano: sampling.tail_until_unix_nano,
        tail: sampling.tail_counts,
    };
    report.state.sampling.iter().map(status).collect()
}

impl Gatherer {
    pub(super) async fn change_sampling(&self, change: ChangeSampling) -> Result<ChangeResponse, AdminError> {
        let tenant = check_tenant(&change.tenant)?;
        change.policy.validate().map_err(|error| AdminError::Invalid(error.to_string()))?;
        let state = self.latest_state().await?;
        let current = state.sampling_policy(&tenant);
        check_change(&current, &change)
            .map_err(|reason| AdminError::Conflict(format!("cannot change the sampling policy: {reason}")))?;
        let mut message = describe(&state, &tenant, &current, &change.policy);
        let mut tail_due_unix_nano = None;
        if change.is_immediate {
            tail_due_unix_nano = state.supports(Feature::RetentionNotices).then_some(0);
        } else if change.policy.tail.is_some() && change.policy.tail != current.tail {
            notices::require_notices(&state)?;
            tail_due_unix_nano = Some(self.due_time().await?);
        }
        let from_unix_nano = self.env.clock.now_unix_nanos() + CHANGE_DELAY_NANOS;
        let expect = current.into();
        let policy = change.policy.into();
        self.commit(Command::SetSampling {
            tenant: tenant.clone(),
            expect,
            policy,
            from_unix_nano,
            tail_due_unix_nano,
        })
        .await?;
        notices::append(&mut message, &self.meta.state(), &tenant, NoticeCause::TailSampling);
        Ok(ChangeResponse { message })
    }
}

/// The reason why a valid policy does not replace the current one.
#[derive(Debug, Error)]
enum ChangeConflict {
    #[error("it differs from `expect`, because it was changed concurrently; retry")]
    ConcurrentChange,
    #[error("`tail` permanently deletes stored traces; pass --yes (`may_delete`) to confirm")]
    DeletesTraces,
    #[error(
        "`head.rules` and the head budgets of services apply to single spans, and can drop part of a trace. The \
         stages `remote` and `tail` keep traces whole; use those, or pass --partial-traces (`may_split_traces`)"
    )]
    SplitsTraces,
}

fn check_change(current: &Policy, change: &ChangeSampling) -> Result<(), ChangeConflict> {
    if change.expect.as_ref().is_some_and(|expect| expect != current) {
        Err(ChangeConflict::ConcurrentChange)
    } else if change.policy.tail.is_some()
        && (change.policy.tail != current.tail || change.is_immediate)
        && !change.may_delete
    {
        Err(ChangeConflict::DeletesTraces)
    } else if change.policy.splits_traces() && !current.splits_traces() && !change.may_split_traces {
        Err(ChangeConflict::SplitsTraces)
    } else {
        Ok(())
    }
}

/// Returns the message for the operator.
fn describe(state: &ClusterState, tenant: &str, current: &Policy, new: &Policy) -> String {
    let outcome = if current == new { "unchanged" } else { "updated" };
    let mut message = format!("sampling policy of tenant {tenant} {outcome}");
    if new.head != current.head {
        message +=
            &format!("; it applies to spans that start in {} s or later", CHANGE_DELAY_NANOS / 1_000_000_000);
    }
    let retention_seconds = state.retention_seconds_of(tenant, Signal::Traces);
    if new.tail.as_ref().is_some_and(|tail| (1..=tail.after_seconds).contains(&retention_seconds)) {
        message += ". Warning: traces expire before tail sampling applies; see `otelctl retention list`";
    }
    message
}
