//! The endpoint for the state of a tenant's rollups.

use oteld_api::data::NoParameters;
use oteld_api::rollups::{RollupStatus, Rollups};
use oteld_columnar::model::Resolution;
use oteld_query::promql::rollup::{Coverage, CoverageRequest, Day, DayState, RollupPolicy, RollupTier};

use super::render::respond;
use super::request::{ApiRequest, ApiResult};
use crate::read::execute::run_merged;

pub(super) async fn status(ApiRequest(context, NoParameters {}): ApiRequest<NoParameters>) -> ApiResult {
    let state = &context.state;
    let tenant = &context.tenant;
    let policy = state.leaf_client.rollup_policy(tenant.unrestricted()?);
    let end = Day::first_unfinished(context.now_unix_nano);
    let mut body = Rollups { resolutions: Vec::new(), warnings: Vec::new() };
    if !policy.tiers.is_empty() {
        let request = CoverageRequest { days: Day(0)..end, resolutions: policy.resolutions().collect() };
        let found = run_merged(state, tenant, request).await?;
        let of_tier =
            |(resolution, tier): (&Resolution, &_)| describe(*resolution, tier, &policy, &found.value, end);
        let losses =
            policy.resolutions().filter_map(|of| found.value.loss_warning(of, policy.floor_unix_nano));
        let mut warnings = Vec::from_iter(found.incomplete.iter().cloned().chain(losses));
        warnings.dedup();
        body = Rollups { resolutions: policy.tiers.iter().map(of_tier).collect(), warnings };
    }
    Ok(respond(&body, &body.warnings, state.leaf_client.budget(tenant))?)
}

fn describe(
    resolution: Resolution,
    tier: &RollupTier,
    policy: &RollupPolicy,
    coverage: &Coverage,
    end: Day,
) -> RollupStatus {
    let days = coverage.days();
    let built = Vec::from_iter(days.iter().filter(|day| coverage.has_checkpoint(resolution, **day)));
    let is_pending = |day: &&Day| {
        policy
            .buildable_states(coverage, **day)
            .iter()
            .any(|(of, state)| *of == resolution && *state != DayState::Current)
    };
    RollupStatus {
        resolution: resolution.duration().to_owned(),
        retention_seconds: tier.retention_seconds,
        days: built.len(),
        first_day: built.first().map(ToString::to_string),
        last_day: built.last().map(ToString::to_string),
        skipped_days: days.iter().filter(|day| day.time_unix_nano().end <= tier.floor_unix_nano).count(),
        pending_days: days.range(..end).filter(is_pending).map(Day::to_string).collect(),
    }
}
