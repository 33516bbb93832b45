//! Tests recovery from lost and corrupt objects, importing a bucket, and the removal of expired tenants.

use std::path::{Path, PathBuf};

use oteld_api::admin::Verdict;
use tempfile::TempDir;

use crate::ctl::{flip_bit, segment_files, single_node};
use crate::harness::Cluster;
use crate::process::until;
use crate::send::{logs, now};

const WINDOW_NANOS: u64 = 7200 * 1_000_000_000;
const COUNT: &str = r#"sum(count_over_time({service_name="shop"} |= "record" [20d]))"#;

/// Starts a cluster that tiers to `bucket` at once, and waits until it has tiered three windows that have 100 log
/// records each of the tenants `default` and `short-lived`.
async fn tiered_cluster(bucket: &Path) -> Cluster {
    let mut cluster = Cluster::prepare();
    for node in &cluster.storage {
        let url = format!("file://{}", bucket.display());
        // Without a block cache, reads see changes to the bucket at once.
        node.configure(&format!(
            "object_store: {{ url: {url:?}, upload_takeover_after: 6s, cache_bytes_max: 0, cache_memory_bytes_max: 0 }}\n\
             storage: {{ full_compaction_after: 1s, wal_retention_bytes: 1 }}"
        ));
    }
    cluster.nodes_mut().for_each(|node| node.start());
    cluster.all_ready().await;
    let start = (now() / WINDOW_NANOS - 120) * WINDOW_NANOS;
    for (window, tenant) in
        (0..3).flat_map(|window| ["default", "short-lived"].map(|tenant| (window, tenant)))
    {
        let records = (0..100).map(|n| (start + window * WINDOW_NANOS + n, format!("record {n}")));
        cluster.front(1).store_logs_of(tenant, &logs("shop", records)).await;
    }
    // A replica that received a request late would flush it into a segment of its own.
    cluster.front(1).log_count(COUNT).await.unwrap();
    assert_eq!(cluster.front(1).digest().await.0, 600);
    until("all replicas have tiered all windows", async || {
        let inventory = cluster.front(1).ask("/api/v1/admin/storage/objects", &[]).await?;
        let references = inventory["objects"]
            .as_array()
            .unwrap()
            .iter()
            .map(|object| object["nodes"].as_object().unwrap().len());
        if references.sum::<usize>() == 9 { Ok(()) } else { Err(inventory.to_string().into()) }
    })
    .await;
    cluster
}

/// Returns the objects of the window with the given index: one, unless replicas uploaded concurrently.
fn objects_of(bucket: &Path, window: usize) -> Vec<PathBuf> {
    segment_files(bucket).chunk_by(|a, b| a.parent() == b.parent()).nth(window).unwrap().to_vec()
}

fn file_name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn faulty_object_is_reported_repaired_restored_and_forgotten() {
    let dir = TempDir::new().unwrap();
    let bucket = dir.path().join("bucket");
    let target = dir.path().join("backups").display().to_string();
    let cluster = tiered_cluster(&bucket).await;
    let front = cluster.front(1);
    let objects = objects_of(&bucket, 0);
    let held = front.digest().await;
    let name = file_name(&objects[0]);
    front.expect_ctl(&format!("backup {target}"), 0, &[]);

    objects.iter().for_each(|object| flip_bit(object));
    front.expect_ctl("storage verify", 1, &["corrupt", name]);
    front.expect_ctl("cluster status", 1, &[&format!("{name} is corrupt")]);
    assert!(cluster.complaints().iter().any(|line| line.contains(name)));
    objects.iter().for_each(|object| flip_bit(object));
    front.expect_ctl("storage verify --quick", 0, &[]);
    cluster.verdict(Verdict::Healthy).await;
    front.expect_ctl("storage forget --yes", 0, &["No object"]);

    objects.iter().for_each(|object| std::fs::remove_file(object).unwrap());
    let warning = front.log_count(COUNT).await.unwrap_err().to_string();
    assert!(warning.contains("partial") && warning.contains("/shared/logs-"), "{warning}");
    front.expect_ctl("cluster status", 1, &[".seg is missing"]);
    front.expect_ctl(&format!("backup {target}"), 0, &[" 0 B of them new"]);
    front.expect_ctl(
        &format!("backup {target}-new"),
        1,
        &["INCOMPLETE", "cannot read 200 rows in object", " 2 files"],
    );

    front.expect_ctl("storage forget", 1, &[name, "--yes"]);
    for _ in 0..2 {
        front.expect_ctl("storage forget --yes", 0, &[]);
    }
    cluster.verdict(Verdict::Healthy).await;
    assert_eq!(front.log_count(COUNT).await, Ok(200.0));
    front.expect_ctl(&format!("restore {target}"), 0, &["restored 600 rows"]);
    assert_eq!(front.digest().await, held);
    front.expect_ctl(&format!("backup {target}-new"), 0, &[]);
}

/// Returns the number of segment files below `dir` that name the short-lived tenant.
fn files_of_tenant(dir: &Path) -> usize {
    let files = segment_files(dir).into_iter().filter_map(|file| std::fs::read(file).ok());
    files.filter(|bytes| bytes.windows(11).any(|name| name == b"short-lived")).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purged_bucket_and_backups_keep_only_live_tenants() {
    let dir = TempDir::new().unwrap();
    let bucket = dir.path().join("bucket");
    let target = dir.path().join("backups");
    let cluster = tiered_cluster(&bucket).await;
    let front = cluster.front(1);
    let backup = format!("backup {} --keep 1", target.display());
    front.expect_ctl(&backup, 0, &[]);
    assert!(files_of_tenant(&bucket) >= 3 && files_of_tenant(&target) == 3);

    front.expect_ctl("--tenant short-lived retention set logs 1d --yes --now", 0, &[]);
    until("the tenant's rows have expired", async || {
        Some(front.digest().await).filter(|held| held.0 == 300).ok_or("".into())
    })
    .await;
    front.expect_ctl(&backup, 0, &[" 3 files"]);
    assert_eq!(files_of_tenant(&target), 0);
    until("the objects are purged", async || match files_of_tenant(&bucket) {
        0 => Ok(()),
        objects => Err(format!("{objects} objects").into()),
    })
    .await;
    let held = front.digest().await;
    drop(cluster);

    let (_node, front) = single_node(&dir.path().join("new"), &[]).await;
    for _ in 0..2 {
        front.expect_ctl(&format!("storage import file://{}", bucket.display()), 0, &["imported"]);
        assert_eq!(front.digest().await, held);
    }
    front.expect_ctl(&format!("restore {}", target.display()), 0, &["restored 300 rows"]);
    assert_eq!(front.digest().await, held, "rows from the bucket and from the backup count once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_restore_replaces_rows_of_corrupt_object() {
    let dir = TempDir::new().unwrap();
    let bucket = dir.path().join("bucket");
    let target = dir.path().join("backups").display().to_string();
    let (old, front) = single_node(&dir.path().join("old"), &[]).await;
    front
        .store_logs_of(
            "default",
            &logs("shop", (0..100).map(|n| (now() - 120 * WINDOW_NANOS, format!("record {n}")))),
        )
        .await;
    front.expect_ctl(&format!("backup {target}"), 0, &[]);
    old.kill();

    let url = format!("object_store.url=file://{}", bucket.display());
    let settings = [
        &url,
        "storage.full_compaction_after=1s",
        "object_store.cache_bytes_max=0",
        "object_store.scrub_interval=1s",
    ];
    let (_node, front) = single_node(&dir.path().join("new"), &settings).await;
    front.expect_ctl(&format!("restore {target}"), 0, &["restored 100 rows"]);
    let held = front.digest().await;
    let has_metric = async |line: &str| {
        let metrics = front.metrics().await;
        if metrics.contains(line) { Ok(()) } else { Err(metrics.into()) }
    };
    until("the window is tiered", async || has_metric("oteld_store_segments_tiered_total 1").await).await;
    let object = segment_files(&bucket).remove(0);
    flip_bit(&object);
    let series = format!("{}\",fault=\"corrupt\"}} 1", file_name(&object));
    until("the scrubber reports the object", async || has_metric(&series).await).await;

    front.expect_ctl(&format!("restore {target}"), 0, &["restored 100 rows"]);
    front.expect_ctl("storage forget --yes", 0, &["forgot 1 objects"]);
    assert_eq!(front.digest().await, held);
}
