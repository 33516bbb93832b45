//! Tests that shorter periods and new retention rules delete only after their notice.

use tempfile::TempDir;

use crate::ctl::single_node;
use crate::process::until;
use crate::send::{Front, Way, logs, now};

const DAY_NANOS: u64 = 86_400_000_000_000;
const LINES: &str = r#"sum(count_over_time({service_name="shop"}[20d]))"#;
const OLD_LINES: &str = r#"retention rule add logs {service_name="shop"}"#;

async fn store_lines(front: &Front) {
    let lines = [1, 4, 7, 10].map(|days| (now() - days * DAY_NANOS, format!("{days} days old")));
    front.store(&logs("shop", lines), Way::Grpc).await;
}

async fn until_lines_remain(front: &Front, expected: f64) {
    until("the older lines expire", async || {
        let count = front.log_count(LINES).await?;
        if count == expected { Ok(()) } else { Err(count.to_string().into()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistakes_that_are_undone_within_the_notice_lose_nothing() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("data"), &[]).await;
    store_lines(&front).await;
    front.expect_ctl("retention set logs 30d --yes --now", 0, &[]);
    let rule = format!("{OLD_LINES} 3d --yes");
    let mistakes = [
        ("retention set logs 3d --yes", "retention set logs 30d"),
        (
            "--tenant default retention set logs 3d --yes",
            "--tenant default retention set logs everyone --yes",
        ),
        (rule.as_str(), "retention rule remove 1"),
    ];
    for (mistake, undo) in mistakes {
        front.expect_ctl(mistake, 0, &["o keep "]);
        front.expect_ctl("cluster status", 0, &["will delete the"]);
        assert_eq!(front.log_count(LINES).await, Ok(4.0), "{mistake}");
        front.expect_ctl(undo, 0, &[]);
        assert!(!front.expect_ctl("cluster status", 0, &[]).contains("will delete"), "{undo}");
    }

    // A period that is longer than the announced one is still a shortening.
    front.expect_ctl("retention set logs 2d --yes", 0, &[]);
    front.expect_ctl("retention set logs 9d", 0, &["will delete the logs"]);
    front.expect_ctl("retention list", 0, &["9d from "]);
    assert_eq!(front.log_count(LINES).await, Ok(4.0));
    front.expect_ctl("retention set logs 9d --yes --now", 0, &[]);
    until_lines_remain(&front, 3.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn periods_and_rules_apply_when_their_notice_ends() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("data"), &["storage.size_limit_notice=1s"]).await;
    store_lines(&front).await;
    front.expect_ctl("retention set logs 9d --yes", 0, &[]);
    until_lines_remain(&front, 3.0).await;
    front.expect_ctl(&format!("{OLD_LINES} 3d --yes"), 0, &["2 log records"]);
    until_lines_remain(&front, 1.0).await;
}
