//! Examples of the requests of sampling, deletion, export, storage usage and store metadata.

use oteld_columnar::scan::Watermark;
use oteld_query::changes::ChangesRequest;
use oteld_query::copy_search::{Among, CopiesRequest, DeletedRowsRequest, SightingsRequest};
use oteld_query::deletion::{NewestTimesRequest, PreviewRequest, RollupDaysRequest, UnmatchedNamesRequest};
use oteld_query::export::ExportRequest;
use oteld_query::promql::copies::Holder;
use oteld_query::sampling::{CountRequest, SelectRequest};
use oteld_query::senders::SendersRequest;
use oteld_query::usage::{BreakdownRequest, TenantSizesRequest, WindowSizesRequest};
use oteld_query::versions::{TenantsRequest, VersionsRequest};
use oteld_types::sampling::{AdaptiveStage, Rates, Rule, TailPolicy};
use oteld_types::tombstone::Deletion;
use oteld_types::{LogPrefix, ReplicaId, Signal};

use super::Example;
use crate::fixture::{SHARD, day, window};
use crate::rows::{MINUTE, TIME};

pub(super) fn sampling() -> Vec<Example> {
    let count = CountRequest { time_unix_nano: TIME, by_service: Some(AdaptiveStage::Head) };
    let rule = Rule { service: "frontend".into(), operation: Some("GET /".into()), probability: 0.25 };
    let others = Rates { probability: 0.01, rules: vec![rule] };
    let policy = TailPolicy { after_seconds: 3600, slower_than_ms: Some(500), others };
    let select = SelectRequest { window: window(), shard: SHARD, policy, follows_sampled: true };
    vec![("sampling-count", count.into()), ("sampling-select", select.into())]
}

pub(super) fn deletion_and_export() -> Vec<Example> {
    let deletion = Deletion {
        tenant: "default".into(),
        signal: Signal::Metrics,
        query: r#"duration_seconds_count{job="cart"}"#.into(),
        promoted_attributes: vec!["service.name".into()],
        time_unix_nano: day().time_unix_nano(),
        keep_seconds: None,
        future_unix_nano: vec![day().time_unix_nano().end + MINUTE],
        ..Deletion::default()
    };
    let export = ExportRequest {
        signal: Signal::Logs,
        query: r#"{service_name="cart"}"#.into(),
        time_unix_nano: TIME,
        cursor: format!("0-{:x}-0-0", window().0).parse().unwrap(),
        // Less than the rows need, so that the reply has a cursor.
        bytes_max: 100,
    };
    vec![
        ("deletion-preview", PreviewRequest(deletion.clone()).into()),
        ("deletion-newest-times", NewestTimesRequest(deletion.clone()).into()),
        ("deletion-unmatched-names", UnmatchedNamesRequest(deletion.clone()).into()),
        ("deletion-rollup-days", RollupDaysRequest(deletion).into()),
        ("export", export.into()),
    ]
}

pub(super) fn copy_search() -> Vec<Example> {
    let signal = Signal::Traces;
    let holder = Holder::SpanStatistics;
    let query = "{ status = error }".to_owned();
    let deletion =
        Deletion { tenant: "default".into(), signal, query, time_unix_nano: TIME, ..Deletion::default() };
    let among = Among::Remaining { signal, time_unix_nano: TIME };
    let sightings =
        SightingsRequest { deletion: deletion.clone(), holder, texts: vec!["cart".into()], among };
    vec![
        ("copies-deleted-rows", DeletedRowsRequest(deletion).into()),
        ("copies", CopiesRequest { holder, time_unix_nano: TIME, rules: None }.into()),
        ("copies-sightings", sightings.into()),
    ]
}

pub(super) fn usage_and_metadata() -> Vec<Example> {
    let replicas = 3;
    let now_unix_nano = TIME.end;
    let window_sizes = WindowSizesRequest {
        tenants: ["default".into()].into(),
        replicas,
        now_unix_nano,
        is_upper_bound: false,
    };
    let signal = Signal::Logs;
    let prefix = LogPrefix { boot: 2, nonce: 9, sequence: 40 };
    let since = vec![Watermark { replica: ReplicaId(7), prefix, shards: [SHARD].into() }];
    vec![
        ("usage-breakdown", BreakdownRequest { replicas, now_unix_nano }.into()),
        ("usage-tenant-sizes", TenantSizesRequest { replicas, now_unix_nano }.into()),
        ("usage-window-sizes", window_sizes.into()),
        ("senders", SendersRequest { signal, time_unix_nano: TIME, by_instance: false }.into()),
        ("versions", VersionsRequest { signal, time_unix_nano: TIME }.into()),
        ("changes", ChangesRequest { signal, time_unix_nano: TIME, since }.into()),
        ("tenants", TenantsRequest { signal }.into()),
    ]
}
