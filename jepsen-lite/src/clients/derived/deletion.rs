//! The workload for guarantee P11: after a deletion is acknowledged, no complete response has its rows, and all others remain.

use std::time::Duration;

use oteld_api::admin::deletion::DELETIONS_PATH;
use oteld_types::Window;
use serde_json::{Value, json};

use super::client::{ALL_TIMES, Client, Count, Span, spans_path};
use super::{LivenessFailure, MINUTE, TODAY};

/// The number of spans per round. Every other one has failed, and is deleted.
const ROUND_SPANS: u64 = 8;
/// Erasure may have to wait for a snapshot that an interrupted catch-up has left pinned.
const ERASURE_MAX: Duration = Duration::from_mins(5);

/// Writes spans and deletes half of them, round after round. Earlier rounds are sent again, as by a slow retry.
pub(super) async fn run(client: Client<'_>) -> Result<(), LivenessFailure> {
    let start = |round: u64| TODAY - 6 * Window::NANOS + round * 30 * MINUTE;
    let spans = |round: u64| {
        let ids = round * ROUND_SPANS + 1..=(round + 1) * ROUND_SPANS;
        Vec::from_iter(ids.map(|id| Span { id, start_unix_nano: start(round), has_failed: id % 2 == 0 }))
    };
    let mut rounds = 0;
    while client.pause().await {
        if rounds == 0 || rounds < 20 && client.shared.one_in(12) {
            client.write_spans(&spans(rounds)).await?;
            rounds += 1;
            let request = json!({
                "tenant": client.tenant,
                "signal": "traces",
                "query": "{ status = error }",
                "end_unix_nano": start(rounds),
            });
            client.change(DELETIONS_PATH, request).await?;
        } else if client.shared.one_in(10) {
            let random = &client.shared.env.random;
            let earlier = spans(random.in_range(0..rounds));
            client.write_spans(&earlier[random.in_range(0..ROUND_SPANS) as usize..]).await?;
        }
        check(client, ALL_TIMES, rounds * ROUND_SPANS / 2).await;
    }
    until_erased(client).await?;
    check(client, ALL_TIMES, rounds * ROUND_SPANS / 2).await;
    Ok(())
}

pub(super) async fn until_erased(client: Client<'_>) -> Result<(), LivenessFailure> {
    let pending = |body: &Value| {
        let is_pending =
            |of: &&Value| of["pending_nodes"] != json!([]) || of["unreachable_nodes"] != json!([]);
        Some(body.as_array()?.iter().filter(is_pending).count() as u64)
    };
    let pending =
        Count { what: "deletions that are not erased", path: DELETIONS_PATH.to_owned(), of: pending };
    Client { catch_up_max: client.catch_up_max + ERASURE_MAX, ..client }.until(&pending, 0).await
}

/// Checks that the query parameters `times` select `expected` spans, and no failed one.
pub(super) async fn check(client: Client<'_>, times: &str, expected: u64) {
    let Some(body) = client.read(&spans_path(times)).await else { return };
    let [all, deleted] =
        [Count::of_spans(times), Count::of_failed_spans(times)].map(|count| (count.of)(&body).unwrap_or(0));
    if deleted > 0 {
        client.record_violation("D2", &format!("has {deleted} spans that were deleted"));
    } else if all != expected {
        client.record_violation("P3", &format!("has {all} spans instead of {expected} after deletions"));
    }
}
