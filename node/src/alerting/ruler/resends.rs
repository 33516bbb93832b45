//! Decides when an alert goes to Alertmanager: after each change of its state, and then once per resend interval. See
//! "Sending Alerts to Alertmanager" in Prometheus' Alert Generator Compliance Specification.

use std::collections::BTreeMap;
use std::time::Duration;

use oteld_query::promql::Labels;
use tokio::time::Instant;

/// The properties of an alert that Alertmanager must get at once. Annotations wait for the next resend, because they can
/// change in every evaluation.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Version {
    pub fired_at_ms: Option<i64>,
    pub resolved_at_ms: Option<i64>,
    pub clues_revision: u32,
}

/// The alerts of one group that one Alertmanager has accepted, and when.
#[derive(Default)]
pub(super) struct Resends(BTreeMap<Labels, (Version, Instant)>);

impl Resends {
    pub(super) fn is_due(&self, labels: &Labels, version: Version, interval: Duration) -> bool {
        // Evaluations vary in length. Without a margin, a fast one would postpone the resend to the next.
        let interval = interval - interval / 20;
        self.0.get(labels).is_none_or(|(known, time)| *known != version || time.elapsed() >= interval)
    }

    /// Records a request. After a failure, it is unknown which version Alertmanager has.
    pub(super) fn record(&mut self, labels: &Labels, version: Version, is_accepted: bool) {
        if is_accepted {
            self.0.insert(labels.clone(), (version, Instant::now()));
        } else {
            self.0.remove(labels);
        }
    }

    pub(super) fn retain(&mut self, exists: impl Fn(&Labels) -> bool) {
        self.0.retain(|labels, _| exists(labels));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const INTERVAL: Duration = Duration::from_mins(1);
    const FIRING: Version = Version { fired_at_ms: Some(1), resolved_at_ms: None, clues_revision: 0 };

    #[tokio::test(start_paused = true)]
    async fn an_unchanged_alert_is_resent_once_per_interval() {
        let labels = Labels::default();
        let mut resends = Resends::default();
        let mut sent = Vec::new();
        for (evaluation, pause) in [30, 29, 31, 30, 30, 30].into_iter().enumerate() {
            if resends.is_due(&labels, FIRING, INTERVAL) {
                resends.record(&labels, FIRING, true);
                sent.push(evaluation);
            }
            advance(Duration::from_secs(pause)).await;
        }
        assert_eq!(sent, [0, 2, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn changed_and_unconfirmed_alerts_are_due_at_once() {
        let labels = Labels::default();
        let resolved = Version { resolved_at_ms: Some(2), ..FIRING };
        let mut resends = Resends::default();
        resends.record(&labels, FIRING, true);
        for version in
            [resolved, Version { fired_at_ms: Some(3), ..FIRING }, Version { clues_revision: 1, ..FIRING }]
        {
            assert!(resends.is_due(&labels, version, INTERVAL));
        }
        assert!(resends.is_due(&Labels::from_iter([("other", "alert")]), FIRING, INTERVAL));
        resends.record(&labels, resolved, false);
        assert!(resends.is_due(&labels, FIRING, INTERVAL));
    }
}
