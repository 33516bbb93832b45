//! Reconstructs the past episodes of alerts from the series `ALERTS` and `ALERTS_FOR_STATE`.

use std::collections::BTreeMap;

use oteld_query::promql::{Labels, Matcher, MatrixSeries};

use crate::notification::AlertSelector;
use crate::series::{ALERTS, FOR_STATE};

/// A run of evaluations at which an alert fired. All times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct PastEpisode {
    pub labels: Labels,
    /// Truncated to seconds.
    pub active_at_ms: i64,
    pub first_ms: i64,
    pub last_ms: i64,
}

/// Returns the selectors of the two arguments of [`past_episodes`].
pub fn history_selectors(selector: &AlertSelector) -> [Vec<Matcher>; 2] {
    [ALERTS, FOR_STATE].map(|metric| selector.of_metric(metric))
}

/// Returns the episodes, the latest start first. The series must have no stale markers.
pub fn past_episodes(alerts: &[MatrixSeries], for_states: &[MatrixSeries]) -> Vec<PastEpisode> {
    let for_states = BTreeMap::from_iter(for_states.iter().map(|of| (of.labels.without_name(), &of.samples)));
    let mut episodes = Vec::new();
    for series in alerts.iter().filter(|series| series.labels.get("alertstate") == "firing") {
        let labels = series.labels.without(&["__name__", "alertstate"]);
        let activations = for_states.get(&labels).map_or(&[][..], |samples| &samples[..]);
        // Each episode has its own time of activation. An evaluation writes both samples with the same timestamp.
        let active_at_ms = |time_ms: i64| {
            let count = activations.partition_point(|(sample_ms, _)| *sample_ms <= time_ms);
            activations[..count].last().map(|(_, seconds)| (seconds * 1e3) as i64)
        };
        for run in series.samples.chunk_by(|(a_ms, _), (b_ms, _)| active_at_ms(*a_ms) == active_at_ms(*b_ms))
        {
            let first_ms = run[0].0;
            episodes.push(PastEpisode {
                labels: labels.clone(),
                active_at_ms: active_at_ms(first_ms).unwrap_or(first_ms),
                first_ms,
                last_ms: run[run.len() - 1].0,
            });
        }
    }
    episodes.sort_by_key(|episode| std::cmp::Reverse(episode.first_ms));
    episodes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_activation_starts_an_episode_and_a_gap_does_not() {
        let series = |name, state, samples: &[(i64, f64)]| {
            let mut labels = Labels::from_iter([("__name__", name), ("alertname", "Down")]);
            labels.set("alertstate", state);
            MatrixSeries { labels, samples: samples.to_vec(), histograms: Vec::new() }
        };
        let alerts = [
            series("ALERTS", "firing", &[(2000, 1.0), (6000, 1.0), (9000, 1.0)]),
            series("ALERTS", "pending", &[(1000, 1.0), (8000, 1.0), (11_000, 1.0)]),
        ];
        let activations = [(1000, 1.0), (2000, 1.0), (6000, 1.0), (8000, 8.0), (9000, 8.0), (11_000, 11.0)];
        let episodes = past_episodes(&alerts, &[series(FOR_STATE, "", &activations)]);
        let times = Vec::from_iter(episodes.iter().map(|of| [of.active_at_ms, of.first_ms, of.last_ms]));
        assert_eq!(times, [[8000, 9000, 9000], [1000, 2000, 6000]]);
    }
}
