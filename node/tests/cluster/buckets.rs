//! Tests nodes and backups against an S3 server that ignores deletions or archives objects.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use tempfile::TempDir;

use crate::ctl::{segment_files, single_node, single_node_by};
use crate::process::{Process, otelctl, until};
use crate::send::{Front, Way, logs, now};

const DAY_NANOS: u64 = 86_400_000_000_000;

/// The bucket `b`. It has no call that deletes several objects.
#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Bytes>,
    archived: BTreeSet<String>,
    ignores_deletions: bool,
    ignored_deletions: usize,
}

impl Bucket {
    fn list(&self, prefix: &str) -> Response {
        let mut xml = String::new();
        for (key, bytes) in self.objects.iter().filter(|(key, _)| key.starts_with(prefix)) {
            let size = bytes.len();
            xml += &format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            );
        }
        format!("<ListBucketResult>{xml}</ListBucketResult>").into_response()
    }

    fn read(&self, key: &str, headers: &HeaderMap) -> Response {
        let Some(bytes) = self.objects.get(key) else { return StatusCode::NOT_FOUND.into_response() };
        let version = [("etag", "1"), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
        let Some(range) = headers.get("range") else { return (version, bytes.clone()).into_response() };
        let (first, last) = range.to_str().unwrap().trim_start_matches("bytes=").split_once('-').unwrap();
        let [first, last] = [first, last].map(|offset| offset.parse::<usize>().unwrap().min(bytes.len() - 1));
        let range = [("content-range", format!("bytes {first}-{last}/{}", bytes.len()))];
        (StatusCode::PARTIAL_CONTENT, version, range, bytes.slice(first..=last)).into_response()
    }
}

async fn serve(
    State(bucket): State<Arc<Mutex<Bucket>>>,
    method: Method,
    uri: Uri,
    Query(query): Query<BTreeMap<String, String>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let mut bucket = bucket.lock().unwrap();
    let key = uri.path().trim_start_matches("/b/");
    match method {
        Method::GET if query.contains_key("list-type") => bucket.list(&query["prefix"]),
        // Azure's refusal, whose status does not show that it concerns only this object.
        Method::GET if bucket.archived.contains(key) => {
            (StatusCode::CONFLICT, "<Error><Code>BlobArchived</Code></Error>").into_response()
        }
        Method::GET | Method::HEAD => bucket.read(key, &headers),
        Method::PUT => {
            bucket.archived.remove(key);
            bucket.objects.insert(key.to_owned(), body);
            [("etag", "1")].into_response()
        }
        Method::DELETE if !bucket.ignores_deletions => {
            bucket.objects.remove(key);
            StatusCode::NO_CONTENT.into_response()
        }
        _ => {
            bucket.ignored_deletions += 1;
            StatusCode::NOT_FOUND.into_response()
        }
    }
}

struct Server {
    bucket: Arc<Mutex<Bucket>>,
    endpoint_variable: String,
}

impl Server {
    async fn start() -> Server {
        let bucket = Arc::<Mutex<Bucket>>::default();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint_variable = format!("AWS_ENDPOINT_URL=http://{}", listener.local_addr().unwrap());
        tokio::spawn(
            axum::serve(listener, Router::new().fallback(serve).with_state(bucket.clone())).into_future(),
        );
        Server { bucket, endpoint_variable }
    }

    /// Returns the arguments with which `env` lets a program reach this server, and no other.
    fn env(&self) -> [&str; 4] {
        ["-i", &self.endpoint_variable, "AWS_ACCESS_KEY_ID=id", "AWS_SECRET_ACCESS_KEY=key"]
    }

    fn keys(&self, part: &str) -> BTreeSet<String> {
        self.bucket.lock().unwrap().objects.keys().filter(|key| key.contains(part)).cloned().collect()
    }

    /// Runs an `otelctl` command that must succeed, and returns its standard error.
    fn ctl(&self, front: &Front, line: &str) -> String {
        let mut command = Command::new("env");
        command.args(self.env()).arg(otelctl()).args(["--endpoint", &front.query]).args(line.split(' '));
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Starts a node, and waits until it has tiered two lines that are 20 days old and one that is 5 days old.
    async fn tiering_node(&self, dir: &Path) -> (Process, Front) {
        let settings = [
            "object_store.url=s3://b/tier",
            "object_store.cache_bytes_max=0",
            "object_store.cache_memory_bytes_max=0",
            "object_store.upload_takeover_after=2s",
            "object_store.scrub_interval=1s",
            "storage.full_compaction_after=1s",
            "statistics.interval=0s",
            "meta.shards=1",
        ];
        let (node, front) = single_node_by(&self.env(), dir, &settings).await;
        let start = now();
        let lines = [(20, "secret"), (20, "order"), (5, "order")];
        front
            .store(
                &logs("shop", lines.map(|(days, line)| (start - days * DAY_NANOS, line.to_owned()))),
                Way::Grpc,
            )
            .await;
        front.digest().await;
        until("both windows are tiered", async || {
            let keys = self.keys("/logs-");
            if keys.len() == 2 && segment_files(dir).is_empty() {
                Ok(())
            } else {
                Err(format!("{keys:?}").into())
            }
        })
        .await;
        (node, front)
    }
}

async fn until_ctl_exits(front: &Front, line: &str, status: i32, expected: &str) {
    until(expected, async || {
        let (found, text) = front.ctl(line);
        if found == status && text.contains(expected) { Ok(()) } else { Err(text.into()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_is_not_erased_while_the_bucket_keeps_its_object() {
    let dir = TempDir::new().unwrap();
    let server = Server::start().await;
    let (_node, front) = server.tiering_node(&dir.path().join("data")).await;
    let original = server.keys("/logs-").pop_first().unwrap();
    server.bucket.lock().unwrap().ignores_deletions = true;
    front.expect_ctl(r#"delete logs {service_name="shop"}|="secret" --yes"#, 0, &[]);
    until("the node tries again to delete the object", async || {
        let attempts = server.bucket.lock().unwrap().ignored_deletions;
        if attempts > 1 { Ok(()) } else { Err(attempts.to_string().into()) }
    })
    .await;
    assert!(!front.expect_ctl("delete status", 0, &[]).contains("erased"));

    server.bucket.lock().unwrap().ignores_deletions = false;
    until_ctl_exits(&front, "delete status", 0, "erased").await;
    assert!(server.keys(&original).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archived_object_is_reported_and_fails_no_other_read() {
    let dir = TempDir::new().unwrap();
    let server = Server::start().await;
    let (_node, front) = server.tiering_node(&dir.path().join("data")).await;
    let oldest = server.keys("/logs-").pop_first().unwrap();
    server.bucket.lock().unwrap().archived.insert(oldest);
    until_ctl_exits(&front, "cluster status", 1, "is archived").await;
    front.expect_ctl("storage verify --quick", 1, &["archived"]);
    let count = async |days| {
        front.log_count(&format!(r#"sum(count_over_time({{service_name="shop"}} |= "r" [{days}d]))"#)).await
    };
    assert!(count(21).await.is_err());
    assert_eq!(count(6).await, Ok(1.0));
    front.expect_ctl("storage forget --yes --force", 0, &["No object"]);

    server.bucket.lock().unwrap().archived.clear();
    front.expect_ctl("storage verify --quick", 0, &[]);
    assert_eq!(count(21).await, Ok(3.0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_replaces_the_archived_files_that_it_would_reuse() {
    let dir = TempDir::new().unwrap();
    let server = Server::start().await;
    let (_old, old) = server.tiering_node(&dir.path().join("old")).await;
    server.ctl(&old, "backup s3://b/backup");
    let files = server.keys("backup/segments/");
    server.bucket.lock().unwrap().archived = files;
    assert!(server.ctl(&old, "backup s3://b/backup").contains("2 files are archived"));

    let (_new, new) = single_node(&dir.path().join("new"), &["statistics.interval=0s"]).await;
    server.ctl(&new, "restore s3://b/backup");
    assert_eq!(new.digest().await, old.digest().await);
}
