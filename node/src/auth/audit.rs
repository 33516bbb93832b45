//! The audit log: administrative changes, downloads of stored data, denied requests, and optionally all reads.
//!
//! Records go to the node's log under the target `audit`, which self-telemetry does not export, and to `audit.file`.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::to_bytes;
use axum::extract::{MatchedPath, Request};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use chrono::{DateTime, SecondsFormat};
use http::StatusCode;
use http::request::Parts;
use oteld_api::admin::access::TOKENS_PATH;
use oteld_api::admin::backup::{RESTORE_PATH, SNAPSHOTS_PATH};
use oteld_api::admin::settings::RESTORE_SETTINGS_PATH;
use oteld_api::notifications::ADMIN_DESTINATIONS_PREFIX;
use oteld_api::rules::CHANGE_RULES_PATH;
use oteld_env::Env;
use oteld_env::disk::DiskFile;
use oteld_types::policy::MASK;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::{info, warn};

use super::Denial;
use crate::config::{Config, ConfigError};
use crate::parameters::{ParameterList, is_form};

/// Further failures with the same reason are only counted, so that a client without credentials cannot fill the disk.
const FAILURES_PER_MINUTE_MAX: u64 = 120;
/// Limit on the records of failures that wait for the disk.
const PENDING_FAILURES_MAX: usize = 256;
/// Same as the limit of the handlers' JSON extractor.
const BODY_BYTES_MAX: usize = 2 << 20;
/// Limit on a text that an unauthenticated client can influence.
const TEXT_CHARS_MAX: usize = 300;
/// Limit on the recorded parameters of a read, and on a recorded load of rule files.
const QUOTED_BYTES_MAX: usize = 64 << 10;
/// The `reason` of a failed handshake.
const HANDSHAKE: &str = "tls";

/// A response extension with a result that the request does not show, such as the id of a new token.
#[derive(Clone)]
pub struct AuditDetail(pub String);

/// One line of the audit log.
#[derive(Clone, Default, Serialize)]
pub(super) struct AuditRecord {
    pub time: String,
    pub node: String,
    /// `attempt`, `admin`, `read`, `retention` or `denied`.
    pub event: &'static str,
    pub client: Option<SocketAddr>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub principal: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    pub request: String,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub body: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// The number of similar failures since the previous record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suppressed: Option<u64>,
}

/// Writes audit records and counts failures. Cheap to clone.
#[derive(Clone)]
pub struct AuditLog(Arc<Inner>);

struct Inner {
    env: Env,
    node: String,
    records_reads: bool,
    /// The lock orders the appends.
    file: Option<tokio::sync::Mutex<PathBuf>>,
    file_error: Mutex<Option<String>>,
    pending_failures: Arc<Semaphore>,
    failures: Mutex<BTreeMap<&'static str, FailureCount>>,
    anonymous_requests: AtomicU64,
}

#[derive(Default)]
struct FailureCount {
    total: u64,
    /// The total at the last record.
    recorded: u64,
    /// The start of the current minute, and the total before it.
    minute: Option<(Instant, u64)>,
}

impl FailureCount {
    /// Counts a failure. If it should be recorded, returns the number of failures since the last record.
    fn add(&mut self, has_capacity: bool) -> Option<u64> {
        self.minute.take_if(|(start, _)| start.elapsed().as_secs() >= 60);
        let (_, before) = *self.minute.get_or_insert((Instant::now(), self.total));
        self.total += 1;
        (has_capacity && self.total - before <= FAILURES_PER_MINUTE_MAX)
            .then(|| self.total - std::mem::replace(&mut self.recorded, self.total) - 1)
    }
}

impl AuditLog {
    pub(super) fn open(env: &Env, config: &Config) -> Result<Self, ConfigError> {
        let file = (!config.audit.file.is_empty()).then(|| PathBuf::from(&config.audit.file));
        if let Some(path) = &file {
            let created = directory(path)
                .map_or(Ok(()), |dir| env.disk.create_dir_all(dir))
                .and_then(|()| append(env, path, "")?.sync_data());
            let reason = |error| format!("cannot write {}: {error}", path.display());
            created
                .map_err(|error| ConfigError::Invalid { key: "audit.file".into(), reason: reason(error) })?;
        }
        let reasons = Denial::LABELS.into_iter().chain([HANDSHAKE]);
        Ok(AuditLog(Arc::new(Inner {
            env: env.clone(),
            node: config.node.name.clone(),
            records_reads: config.audit.reads,
            file: file.map(Into::into),
            file_error: Mutex::default(),
            pending_failures: Arc::new(Semaphore::new(PENDING_FAILURES_MAX)),
            failures: Mutex::new(reasons.map(|reason| (reason, FailureCount::default())).collect()),
            anonymous_requests: AtomicU64::new(0),
        })))
    }

    /// Runs a request of the admin API. Unless it only reads status, it is recorded before the response is sent. A change is
    /// also recorded before it runs, so that no crash can hide it.
    pub(super) async fn run_admin_request(
        &self,
        mut record: AuditRecord,
        mut request: Request,
        next: Next,
    ) -> Response {
        let method = request.method();
        let uri = request.uri();
        if method.is_safe() && !uri.path().starts_with(SNAPSHOTS_PATH) {
            return next.run(request).await;
        }
        // An operator may mistake a token for its id.
        let is_hidden = |part: &str| uri.path().starts_with(TOKENS_PATH) && part.len() > 20;
        let path =
            Vec::from_iter(uri.path().split('/').map(|part| if is_hidden(part) { MASK } else { part }));
        (record.event, record.request) = ("admin", format!("{method} {}", path.join("/")));
        if uri.path() == RESTORE_PATH {
            record.detail = uri.query().unwrap_or_default().to_owned();
        } else if uri.path() != RESTORE_SETTINGS_PATH {
            // Restored settings have secrets, so their handler describes them instead.
            let Ok(body) = to_bytes(std::mem::take(request.body_mut()), BODY_BYTES_MAX).await else {
                return (StatusCode::BAD_REQUEST, "the request body is incomplete or too large")
                    .into_response();
            };
            record.body = serde_json::from_slice(&body).unwrap_or_default();
            hide_masks(&mut record.body);
            if request.uri().path().starts_with(ADMIN_DESTINATIONS_PREFIX) {
                // Even a malformed request can have a secret anywhere else.
                record.body = record.body.get("options").cloned().unwrap_or_default();
            } else if request.uri().path() == CHANGE_RULES_PATH && body.len() > QUOTED_BYTES_MAX {
                let files = record.body.get_mut("load").and_then(Value::as_object_mut);
                for text in files.into_iter().flat_map(|files| files.values_mut()) {
                    *text = format!("({} bytes)", text.as_str().map_or(0, str::len)).into();
                }
            }
            *request.body_mut() = body.into();
        }
        // In a task of its own, so that a client cannot avoid the record by disconnecting.
        let log = self.clone();
        let task = self.0.env.tasks.spawn(async move {
            if !request.method().is_safe() {
                log.write(AuditRecord { event: "attempt", ..record.clone() }).await;
            }
            let mut response = next.run(request).await;
            record.status = Some(response.status().as_u16());
            record.detail.extend(response.extensions_mut().remove().map(|AuditDetail(detail)| detail));
            log.write(record).await;
            response
        });
        task.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
    }

    /// Runs a request that reads telemetry. If reads are audited, it is recorded first, because its response may never end.
    pub(super) async fn run_read_request(
        &self,
        record: AuditRecord,
        request: Request,
        next: Next,
    ) -> Response {
        if !self.0.records_reads {
            return next.run(request).await;
        }
        let (head, body) = request.into_parts();
        let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
            return (StatusCode::BAD_REQUEST, "the request body is incomplete or too large").into_response();
        };
        let request = format!("{} {}", head.method, head.uri.path());
        let detail = describe_read(&head, &body);
        self.write(AuditRecord { event: "read", request, detail, ..record }).await;
        next.run(Request::from_parts(head, body.into())).await
    }

    /// Records what the cluster does to a tenant's data without a request: as an `attempt` before, and as `retention` after.
    pub async fn size_limit(&self, event: &'static str, action: &str, detail: String) {
        self.write(AuditRecord { event, request: action.to_owned(), detail, ..AuditRecord::default() }).await;
    }

    /// Records a denied request by its route. Its URL could contain a token.
    pub(super) fn denied(&self, record: AuditRecord, request: &Request, denial: &Denial) {
        let route = request.extensions().get().map_or("(unknown path)", MatchedPath::as_str);
        let request = format!("{:.10} {route}", request.method().as_str());
        let status = Some(denial.status().as_u16());
        let detail = denial.to_string();
        self.failure(denial.label(), AuditRecord { request, status, detail, ..record });
    }

    /// Records a connection that was refused during its TLS handshake. A client that disconnects, such as a node
    /// that stops, was not refused.
    pub fn handshake_failed(&self, listener: &str, client: SocketAddr, error: &io::Error) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        if matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe) {
            return;
        }
        let request = format!("TLS handshake for {listener}");
        let detail = error.to_string().chars().take(TEXT_CHARS_MAX).collect();
        self.failure(
            HANDSHAKE,
            AuditRecord { client: Some(client), request, detail, ..AuditRecord::default() },
        );
    }

    fn failure(&self, reason: &'static str, record: AuditRecord) {
        let permit = self.0.pending_failures.clone().try_acquire_owned();
        let Some(suppressed) = self.0.failures.lock().entry(reason).or_default().add(permit.is_ok()) else {
            return;
        };
        let log = self.clone();
        let suppressed = Some(suppressed).filter(|count| *count > 0);
        self.0.env.tasks.spawn(async move {
            log.write(AuditRecord { event: "denied", suppressed, ..record }).await;
            drop(permit);
        });
    }

    async fn write(&self, record: AuditRecord) {
        let Inner { env, node, file, file_error, .. } = &*self.0;
        let time = DateTime::from_timestamp_nanos(env.clock.now_unix_nanos() as i64);
        let record = AuditRecord {
            time: time.to_rfc3339_opts(SecondsFormat::Millis, true),
            node: node.clone(),
            ..record
        };
        let line = serde_json::to_string(&record).expect("a record has only string keys");
        match record.event {
            "denied" => warn!(target: "audit", "{line}"),
            _ => info!(target: "audit", "{line}"),
        }
        if let Some(file) = file {
            let file = file.lock().await;
            let for_work = env.clone();
            let path = file.clone();
            let appended = env.tasks.blocking(move || append(&for_work, &path, &(line + "\n"))).await;
            // Queries must not wait for each other's syncs.
            drop(file);
            let written = env.tasks.blocking(move || appended?.sync_data()).await;
            *file_error.lock() = written.err().map(|error| format!("cannot write `audit.file`: {error}"));
        }
    }

    pub(super) fn count_anonymous(&self) {
        self.0.anonymous_requests.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of requests that `auth.anonymous_scopes` permitted.
    pub fn anonymous_requests(&self) -> u64 {
        self.0.anonymous_requests.load(Ordering::Relaxed)
    }

    /// Returns the number of denied requests and connections, by reason.
    pub fn failures(&self) -> Vec<(&'static str, u64)> {
        self.0.failures.lock().iter().map(|(reason, count)| (*reason, count.total)).collect()
    }

    /// Describes the failure of the latest write to the file, if it failed.
    pub fn problem(&self) -> Option<String> {
        self.0.file_error.lock().clone()
    }
}

/// Opens the file for each record, so that it can be rotated by renaming. The caller must sync it.
fn append(env: &Env, path: &Path, text: &str) -> io::Result<Box<dyn DiskFile>> {
    let file = env.disk.open(path, true)?;
    let end = file.len()?;
    file.write_all_at(end, text.as_bytes())?;
    if end == 0 {
        env.disk.sync_dir(directory(path).unwrap_or(Path::new(".")))?;
    }
    Ok(file)
}

fn directory(path: &Path) -> Option<&Path> {
    path.parent().filter(|dir| !dir.as_os_str().is_empty())
}

/// Returns the decoded parameters of a read, or else its body if that is text, such as the call of an MCP tool.
fn describe_read(head: &Parts, body: &[u8]) -> String {
    let mut parameters = ParameterList::of_url(&head.uri);
    let mut other_body = None;
    if is_form(&head.headers) {
        parameters.append_form(body);
    } else {
        other_body = str::from_utf8(body).ok().filter(|text| !text.is_empty()).map(str::to_owned);
    }
    let parts = parameters.pairs().map(|(name, value)| format!("{name}={value}")).chain(other_body);
    let mut text = Vec::from_iter(parts).join(" ");
    if text.len() > QUOTED_BYTES_MAX {
        let marker = format!("... ({} bytes)", text.len());
        text.replace_range(text.floor_char_boundary(QUOTED_BYTES_MAX).., &marker);
    }
    text
}

/// Hides the patterns of redaction masks, because operators mask leaked secrets literally.
fn hide_masks(body: &mut Value) {
    for (key, value) in body.as_object_mut().into_iter().flatten() {
        match value {
            Value::Array(patterns) if key == "mask" => patterns.fill(MASK.into()),
            // The query of a deletion may quote a secret too.
            value if key == "mask" || key == "query" => *value = MASK.into(),
            value => hide_masks(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::Body;
    use axum::middleware::from_fn;
    use axum::routing::post;
    use serde_json::json;
    use tower::ServiceExt;

    use super::*;

    #[tokio::test]
    async fn a_disconnect_is_not_a_failed_handshake() {
        let log = AuditLog::open(&Env::real(), &Config::default()).unwrap();
        for kind in [io::ErrorKind::UnexpectedEof, io::ErrorKind::InvalidData] {
            log.handshake_failed("queries", ([127, 0, 0, 1], 1).into(), &kind.into());
        }
        assert!(log.failures().contains(&(HANDSHAKE, 1)));
    }

    #[tokio::test]
    async fn a_change_is_in_the_file_before_it_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut config = Config::default();
        config.audit.file = path.display().to_string();
        let log = AuditLog::open(&Env::real(), &config).unwrap();
        let audit = move |request: Request, next: Next| {
            let log = log.clone();
            async move { log.run_admin_request(AuditRecord::default(), request, next).await }
        };
        let for_handler = path.clone();
        let change = move || std::future::ready(std::fs::read_to_string(&for_handler).unwrap());
        let router = Router::new().route("/change", post(change)).layer(from_fn(audit));

        let response =
            router.oneshot(Request::post("/change").body(Body::from("[7]")).unwrap()).await.unwrap();
        let during: Value =
            serde_json::from_slice(&to_bytes(response.into_body(), 4096).await.unwrap()).unwrap();
        let summary =
            |record: &Value| json!([record["event"], record["request"], record["body"], record["status"]]);
        assert_eq!(summary(&during), json!(["attempt", "POST /change", [7], null]));
        let records = std::fs::read_to_string(path).unwrap();
        let after: Value = serde_json::from_str(records.lines().last().unwrap()).unwrap();
        assert_eq!(summary(&after), json!(["admin", "POST /change", [7], 200]));
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_record_reports_the_suppressed_failures() {
        let mut count = FailureCount::default();
        assert_eq!(Vec::from_iter((0..200).filter_map(|_| count.add(true))), [0; 120]);
        tokio::time::advance(std::time::Duration::from_secs(60)).await;
        assert_eq!(
            [false, true, true].map(|has_capacity| count.add(has_capacity)),
            [None, Some(81), Some(0)]
        );
    }
}
