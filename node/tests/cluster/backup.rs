//! Tests `otelctl backup` and `otelctl restore`.

use tempfile::TempDir;

use crate::ctl::{flip_bit, segment_files, single_node};
use crate::harness::Cluster;
use crate::process::until;
use crate::send::{Front, WAYS, Way, logs, metrics, now, spans};

/// The number of rows that [`store`] writes.
const ROWS: u64 = 3 * (50 + 20 + 8);

/// Writes logs, metrics and spans over every transport, with timestamps just after `time` (Unix nanoseconds).
async fn store(front: &Front, time: u64) {
    for (number, way) in (1..).zip(WAYS) {
        let at = |n: u64| time + number * 1000 + n;
        front.store(&logs("shop", (0..50).map(|n| (at(n), format!("{n} of {number}")))), way).await;
        front.store(&metrics("shop", "load", false, (0..20).map(|n| (at(n), n as f64))), way).await;
        front.store(&spans("shop", u128::from(at(0)), (1..9).map(|n| (n, at(n)))), way).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_stay_incremental_across_moves_and_report_gaps() {
    let dir = TempDir::new().unwrap();
    let mut cluster = Cluster::start().await;
    let target = dir.path().join("backups").display().to_string();
    let front = cluster.front(1).clone();
    let backup = format!("backup {target}");
    store(&front, now()).await;
    // Only the source of this backup flushes, so the segments of the replicas differ from now on.
    front.expect_ctl(&backup, 0, &[]);
    store(&front, now()).await;
    front.expect_ctl(&format!("{backup} --keep 1"), 0, &["deleted 1 older backups"]);
    for node in 0..3 {
        cluster.storage[node].kill();
        front.expect_ctl(&backup, 0, &[" 0 B of them new"]);
        cluster.storage[node].start();
        cluster.storage_ready(node).await;
    }
    let held = front.digest().await;
    assert_eq!(held.0, 2 * ROWS);

    cluster.join("a");
    until("the node has joined", async || {
        Some(front.ctl("node drain storage-1 --no-wait")).filter(|(status, _)| *status == 0).ok_or("".into())
    })
    .await;
    for number in 0..4 {
        front.expect_ctl(&format!("{backup}-{number}"), 0, &[]);
    }
    front.expect_ctl("node drain storage-1", 0, &[]);
    front.expect_ctl(&format!("restore {target}"), 0, &[&format!("restored {} rows", held.0)]);
    assert_eq!(front.digest().await, held, "restoring into the source cluster adds no rows");
    // Each row is now in two segments, and still counts once.
    front.expect_ctl(&format!("{backup}-twice"), 0, &[]);

    cluster.storage[1].kill();
    cluster.storage[2].kill();
    let incomplete = ["INCOMPLETE", "without a read quorum", "no older backup was deleted"];
    front.expect_ctl(&format!("{backup} --keep 1 --retry-timeout 1"), 1, &incomplete);
    drop(cluster);

    let (_node, front) = single_node(&dir.path().join("second"), &["meta.shards=4"]).await;
    for source in ["-0", "-3", "-twice"] {
        front.expect_ctl(&format!("restore {target}{source}"), 0, &[&format!("restored {} rows", held.0)]);
        assert_eq!(front.digest().await, held);
    }
    front.expect_ctl(&format!("restore {target}"), 1, &["the backup is incomplete"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_missed_a_restore_copies_it_from_its_peers() {
    let dir = TempDir::new().unwrap();
    let target = dir.path().join("backups").display().to_string();
    let source = Cluster::start().await;
    store(source.front(1), now()).await;
    let held = source.front(1).digest().await;
    source.front(1).expect_ctl(&format!("backup {target}"), 0, &[]);
    drop(source);

    let mut cluster = Cluster::start().await;
    let front = cluster.front(1).clone();
    cluster.storage[2].kill();
    front.expect_ctl(&format!("restore {target}"), 0, &[&format!("restored {ROWS} rows")]);
    // The acknowledged segments must survive a crash of the majority that has them.
    cluster.storage[..2].iter_mut().for_each(|node| node.kill());
    cluster.storage.iter_mut().for_each(|node| node.start());
    cluster.all_ready().await;
    cluster.equal_replicas().await;
    assert_eq!(front.digest().await, held);
    // Rows that had gone through the write path would be pulled from a WAL.
    assert!(cluster.storage[2].output().contains("installed segments from the peer"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_backup_before_total_loss_is_kept() {
    let dir = TempDir::new().unwrap();
    let mut cluster = Cluster::start().await;
    let target = dir.path().join("backups").display().to_string();
    let front = cluster.front(1).clone();
    let backup = format!("backup {target} --keep 1");
    let name_in = |output: String| output.split([' ', ':']).nth(1).unwrap().to_owned();
    store(&front, now()).await;
    let before = name_in(front.expect_ctl(&backup, 0, &[]));
    cluster.storage.iter_mut().for_each(|node| node.kill());
    for node in &mut cluster.storage {
        node.wipe_store();
        node.start();
    }
    until("the loss is accepted", async || {
        match (front.ctl("shards accept-loss --yes"), front.ctl("cluster status")) {
            (_, (0, _)) => Ok(()),
            ((_, accepted), (_, status)) => Err((accepted + &status).into()),
        }
    })
    .await;
    let after = name_in(front.expect_ctl(&backup, 0, &[&format!("keeping backup {before}")]));
    front.expect_ctl(&format!("restore {target}"), 2, &[&before, &after]);
    front.expect_ctl(&format!("restore {target} --backup {after}"), 1, &["no rows match"]);
    front.expect_ctl(&format!("restore {target} --backup {before}"), 0, &[]);
    assert_eq!(front.digest().await.0, ROWS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_deduplicates_across_shard_counts() {
    let dir = TempDir::new().unwrap();
    let (_old, old) = single_node(&dir.path().join("old"), &["meta.shards=8"]).await;
    let (_new, new) = single_node(&dir.path().join("new"), &["meta.shards=16"]).await;
    let target = dir.path().join("backups").display().to_string();
    let time = now();
    for request in 0..20 {
        let records = logs(
            &format!("service-{}", request / 2),
            (0..10).map(|n| (time + n, format!("{n} of {request}"))),
        );
        for front in [&old, &new] {
            match request % 2 {
                0 => front.store(&records, Way::HttpProtobuf).await,
                _ => until("the records are stored", async || front.send_named(&records).await).await,
            }
        }
    }
    old.expect_ctl(&format!("backup {target}"), 0, &[]);
    new.expect_ctl(&format!("restore {target}"), 0, &["restored 200 rows"]);
    assert_eq!(new.digest().await, old.digest().await);

    // A scheduled backup of the new cluster must not become the default of the next restore.
    new.expect_ctl(&format!("backup {target}"), 0, &[]);
    let refusal = new.expect_ctl(&format!("restore {target}"), 2, &["has backups of 2 clusters"]);
    let id = refusal.trim_end().rsplit(' ').next().unwrap();
    old.expect_ctl(&format!("restore {target} --cluster {id}"), 0, &["restored 200 rows"]);
    assert_eq!(old.digest().await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_selects_rows_and_continues_past_corrupt_files() {
    const DAY: u64 = 86_400;
    let dir = TempDir::new().unwrap();
    let (_old, old) = single_node(&dir.path().join("old"), &["meta.shards=1"]).await;
    let target = dir.path().join("backups");
    let today = now() / 1_000_000_000 / DAY * DAY;
    let backup = format!("backup {}", target.display());
    let restore = format!("restore {}", target.display());
    store(&old, (today - 2 * DAY) * 1_000_000_000).await;
    store(&old, (today - DAY) * 1_000_000_000).await;
    let seconds = (0..10).map(|n| ((today - DAY + n) * 1_000_000_000, n.to_string()));
    old.store_logs_of("shop", &logs("shop", seconds)).await;
    old.expect_ctl("--tenant shop retention set logs 30d --yes", 0, &[]);
    old.expect_ctl(&backup, 0, &[]);
    until("the backup's time is exported", async || {
        let metrics = old.metrics().await;
        let time = metrics
            .lines()
            .find_map(|line| line.strip_prefix("oteld_backup_last_success_timestamp_seconds "));
        if time.unwrap().parse::<u64>().unwrap() >= today { Ok(()) } else { Err(metrics.into()) }
    })
    .await;

    let (_new, new) = single_node(&dir.path().join("new"), &[]).await;
    let range = format!("--start {} --end {}", today - DAY + 2, today - DAY + 5);
    new.expect_ctl(
        &format!("{restore} --no-settings --tenant shop {range}"),
        0,
        &["changed 0 settings", "restored 3 rows"],
    );
    new.expect_ctl(
        &format!("{restore} --no-settings --signal traces"),
        0,
        &["restored 48 rows (0 points, 0 log records, 48 spans)"],
    );
    new.expect_ctl(&format!("{restore} --tenant absent"), 1, &["no rows match"]);
    assert_eq!(new.digest().await.0, 51);
    new.expect_ctl("--tenant shop retention set logs 90d --yes", 0, &[]);
    new.expect_ctl(&restore, 2, &["it is 30d in the backup and 90d here; --yes restores it"]);

    // In order: the logs, metrics and spans of each day.
    let files = segment_files(&target);
    flip_bit(&files[1]);
    std::fs::remove_file(&files[2]).unwrap();
    std::fs::write(&files[3], "not a segment").unwrap();
    new.expect_ctl(&format!("{backup} --verify"), 1, &["3 of them corrupt or missing"]);
    let restored = format!("restored {} rows", 2 * ROWS + 10 - 150 - 2 * 60);
    let reports =
        [&restored, "150 rows are lost in corrupt pages", "the file is missing", "the file is corrupt"];
    new.expect_ctl(&format!("{restore} --yes"), 1, &reports);
    new.expect_ctl("--tenant shop retention list", 0, &["30d"]);

    // A corrupt manifest neither blocks the next backup nor lets a restore fall back silently.
    flip_bit(&target.join("backups").read_dir().unwrap().next().unwrap().unwrap().path());
    new.expect_ctl(&restore, 2, &["is corrupt"]);
    std::fs::remove_file(&files[1]).unwrap();
    old.expect_ctl(&format!("{backup} --keep 1"), 1, &["an unreadable manifest may need them"]);
    new.expect_ctl(&restore, 0, &[]);
    assert_eq!(new.digest().await, old.digest().await);
}
