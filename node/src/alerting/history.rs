//! Lists the episodes of alerts in a time range, from the series that their rules have written.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use axum::response::IntoResponse;
use axum::{Extension, Json};
use oteld_api::notifications::{AlertEpisode, AlertHistory, HistoryParameters};
use oteld_query::QueryError;
use oteld_query::promql::{Matcher, MatrixSeries};
use oteld_rules::notification::AlertSelector;
use oteld_rules::{AlertState, PastEpisode, history_selectors, past_episodes};

use super::ruler::{Ruler, timestamp};
use crate::read::api::{ApiRequest, ApiResult, Context, HOUR_NANOS};
use crate::read::execute;

pub(super) async fn list(
    Extension(ruler): Extension<Arc<Ruler>>,
    ApiRequest(context, parameters): ApiRequest<HistoryParameters>,
) -> ApiResult {
    let HistoryParameters { selector, start, end, limit } = &parameters;
    let tenant = context.tenant.unrestricted()?;
    let limit = context.limit(*limit, 100)?;
    let selector = AlertSelector::parse(selector.as_deref().unwrap_or(""))?;
    let range = context.named_range(["start", "end"], [start, end], 24 * HOUR_NANOS, None)?;
    let [start_ms, end_ms] = [range.start, range.end].map(|nanos| (nanos / 1_000_000) as i64);
    let [alerts, for_states] = history_selectors(&selector);
    // In this order, each sample of an alert has its time of activation.
    let alerts = samples(&context, alerts, start_ms..=end_ms).await?;
    let for_states = samples(&context, for_states, start_ms..=end_ms).await?;
    let episodes = context.state.env.tasks.blocking(move || past_episodes(&alerts, &for_states)).await;

    let active = ruler.active_alerts(&tenant.0).into_iter();
    let firing = active.filter(|(_, alert)| alert.state() == AlertState::Firing);
    let firing = BTreeSet::from_iter(firing.map(|(labels, alert)| (labels, alert.active_at_ms / 1000)));
    let waiting = ruler.waiting_alerts(&tenant.0);
    let policy = ruler.catalog_at(0).await.policy(&tenant.0);
    let mut seen = BTreeSet::new();
    let episode = |of: &PastEpisode| {
        let is_latest = seen.insert(of.labels.clone());
        let is_firing = firing.contains(&(of.labels.clone(), of.active_at_ms / 1000));
        AlertEpisode {
            labels: of.labels.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            active_at: timestamp(of.active_at_ms),
            first_firing_at: timestamp(of.first_ms),
            last_firing_at: timestamp(of.last_ms),
            is_firing,
            is_waiting: is_latest
                && !is_firing
                && waiting.iter().any(|name| name == of.labels.get("alertname")),
            is_silenced: policy.is_silenced(&of.labels, if is_firing { ruler.now_ms() } else { of.last_ms }),
        }
    };
    let history =
        AlertHistory { total: episodes.len(), episodes: episodes.iter().take(limit).map(episode).collect() };
    Ok(Json(history).into_response())
}

/// Reads series without their stale markers. A partial result is an error, because it would hide or split episodes.
async fn samples(
    context: &Context,
    matchers: Vec<Matcher>,
    time_ms: RangeInclusive<i64>,
) -> Result<Vec<MatrixSeries>, QueryError> {
    let without_markers = |mut all: Vec<MatrixSeries>| {
        all.iter_mut().for_each(|series| series.samples.retain(|(_, value)| !value.is_nan()));
        Ok(all)
    };
    execute::promql::read_samples(&context.state, &context.tenant, matchers, time_ms, without_markers).await
}
