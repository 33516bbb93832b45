//! Head sampling: drops spans between decoding and routing (`docs/design/retention.md`).

use std::collections::BTreeMap;

use oteld_columnar::model::{RequestId, Signal, Tenant, service_name};
use oteld_columnar::page::Records;
use oteld_types::sampling::{HeadSchedule, Threshold};
use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3Default;

use super::WriteRequest;
use crate::cluster_view::ClusterView;

/// Applies each tenant's head sampling schedule, and counts the dropped spans.
pub struct HeadSampler {
    view: ClusterView,
    /// Has at most the tenants that an operator gave a policy.
    dropped: Mutex<BTreeMap<String, u64>>,
}

impl HeadSampler {
    pub fn new(view: ClusterView) -> Self {
        HeadSampler { view, dropped: Mutex::default() }
    }

    /// Removes the unsampled spans from a request, and returns their number.
    pub(super) fn apply(&self, request: &mut WriteRequest) -> u64 {
        let Some(rows) = request.rows.records_mut(Signal::Traces) else { return 0 };
        let state = self.view.state();
        let before = rows.len();
        if let Some(sampling) = state.sampling.get(&*request.tenant.0).filter(|of| !of.head.is_empty()) {
            request.id = sample(&sampling.head, request.id, rows);
        }
        (before - rows.len()) as u64
    }

    /// Counts the spans that were dropped from an acknowledged request.
    pub(super) fn count(&self, tenant: &Tenant, spans: u64) {
        if spans > 0 {
            *self.dropped.lock().entry(tenant.0.to_string()).or_default() += spans;
        }
    }

    /// Returns the number of dropped spans since the front started, by tenant.
    pub fn dropped_spans(&self) -> BTreeMap<String, u64> {
        self.dropped.lock().clone()
    }
}

/// Keeps the sampled spans, and records their thresholds in their `tracestate`. Returns the id of the remaining request.
///
/// A front with outdated metadata produces other rows. The id covers the thresholds, so that replicas never take
/// different rows for duplicates (PROTOCOL, failure 8).
fn sample(schedule: &HeadSchedule, id: RequestId, spans: &mut Records) -> RequestId {
    let mut decisions = Xxh3Default::new();
    let mut is_changed = false;
    let mut is_kept = Vec::with_capacity(spans.len());
    // The kept spans that need a new `tracestate`. Most of them share one.
    let mut sampled: BTreeMap<(Threshold, &str), Vec<usize>> = BTreeMap::new();
    for (index, (key, start)) in spans.span_keys().zip(spans.event_times_unix_nano()).enumerate() {
        let service = service_name(&spans.stream(index).resource);
        let threshold = schedule.threshold(start, service, spans.span_name(index));
        decisions.update(&threshold.to_le_bytes());
        let is_sampled = threshold != Threshold::default();
        is_changed |= is_sampled;
        is_kept.push(!is_sampled || threshold.keeps_at_head(&key.trace_id));
        if is_sampled && is_kept[index] {
            sampled.entry((threshold, spans.trace_state(index))).or_default().push(index);
        }
    }

    let changes =
        sampled.into_iter().map(|((threshold, state), indices)| (threshold.record_in(state), indices));
    for (trace_state, indices) in Vec::from_iter(changes) {
        spans.set_trace_state(&indices, &trace_state);
    }
    spans.retain(&is_kept);
    if is_changed { RequestId(id.0 ^ decisions.digest128()) } else { id }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oteld_columnar::model::{Span, SpanRow, Stream, StreamId};
    use oteld_types::sampling::Rates;

    use super::*;

    #[test]
    fn attempts_share_an_id_only_with_identical_rows() {
        let stream = Arc::new(Stream { id: StreamId(1), resource: Arc::default(), scope: Arc::default() });
        let row = |time: u8| {
            let span = Span { trace_id: [time; 16], start_time_unix_nano: time.into(), ..Span::default() };
            SpanRow { stream: stream.clone(), span }
        };
        let all = Records::of_spans(&Vec::from_iter((0..100).map(row)));
        let attempt = |changes: &[(u64, f64)]| {
            let mut schedule = HeadSchedule::default();
            let mut rows = all.clone();
            changes.iter().for_each(|(from, probability)| {
                schedule.set_rates(*from, Some(Rates::uniform(*probability)))
            });
            (sample(&schedule, RequestId(7), &mut rows), rows)
        };
        assert_eq!(attempt(&[(100, 0.5)]), (RequestId(7), all.clone()));
        let (id, rows) = attempt(&[(0, 0.5)]);
        assert!(rows.len() < 70 && (0..rows.len()).all(|index| rows.trace_state(index) == "oteld=th:8"));
        assert_eq!(attempt(&[(0, 0.5), (100, 0.1)]), (id, rows), "a later policy does not affect a retry");
        assert!(![RequestId(7), attempt(&[(0, 0.500_001)]).0, attempt(&[(1, 0.5)]).0].contains(&id));
    }
}
