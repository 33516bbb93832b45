//! Tests that a backup brings back the settings of a cluster, and that a restore reports whatever it drops.

use std::path::Path;

use reqwest::header::AUTHORIZATION;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::{Process, until};
use crate::send::{Front, logs, now};

const ADMIN_TOKEN: &str = "the-admin-token-of-this-test-cluster";
const RULES: &str = "groups: [{ name: shop, rules: [{ alert: ShopIsDown, expr: vector(1) }] }]";
const DAY_NANOS: u64 = 86_400_000_000_000;

/// Writes a file in `dir` and returns its path.
fn file(dir: &TempDir, name: &str, text: &str) -> String {
    std::fs::write(dir.path().join(name), text).unwrap();
    dir.path().join(name).display().to_string()
}

/// Starts a node that checks tokens. Its HTTP client sends the admin token by default.
async fn node_with_tokens(dir: &TempDir, name: &str) -> (Process, Front) {
    let token_file = format!("auth.admin_token_file={}", file(dir, "admin-token", ADMIN_TOKEN));
    let (process, front) = single_node(&dir.path().join(name), &[&token_file]).await;
    let headers = [(AUTHORIZATION, format!("Bearer {ADMIN_TOKEN}").parse().unwrap())].into_iter().collect();
    let http = reqwest::Client::builder().no_proxy().default_headers(headers).build().unwrap();
    (process, Front { http, ..front })
}

/// Same as [`Front::expect_ctl`], with the admin token.
#[track_caller]
fn admin(front: &Front, line: &str, status: i32, expected: &[&str]) -> String {
    front.expect_ctl(&format!("--token {ADMIN_TOKEN} {line}"), status, expected)
}

fn create_token(front: &Front) -> String {
    let output = admin(front, "token create --tenant shop --scope write", 0, &[]);
    output.split_whitespace().find(|word| word.starts_with("oteld_")).unwrap().to_owned()
}

/// Sends a record with an email address and a leaked password, and returns the status.
async fn send(front: &Front, token: &str) -> u16 {
    let attribute = |key, value| json!({ "key": key, "value": { "stringValue": value } });
    let record = json!({
        "timeUnixNano": now().to_string(),
        "body": { "stringValue": "it is hunter2" },
        "attributes": [attribute("email", "ann@example.com"), attribute("password", "swordfish")],
    });
    let resource = json!({ "attributes": [attribute("service.name", "shop")] });
    let body =
        json!({ "resourceLogs": [{ "resource": resource, "scopeLogs": [{ "logRecords": [record] }] }] });
    let request = front.http.post(format!("{}/v1/logs", front.otlp_http)).bearer_auth(token);
    request.json(&body).send().await.unwrap().status().as_u16()
}

/// Returns the settings as the admin API lists them.
async fn settings(front: &Front) -> Value {
    let list = async |name: &str| front.ask(&format!("/api/v1/admin/{name}"), &[]).await.unwrap();
    let tenants = list("tenants").await;
    let retention = list("retention").await;
    let periods =
        retention.as_array().unwrap().iter().map(|of| json!([of["signal"], of["tenant"], of["seconds"]]));
    json!({
        "tokens": list("tokens").await,
        "defaults": tenants["defaults"],
        "shop": tenants["tenants"]["shop"]["policy"],
        "sampling": list("sampling").await[0]["policy"],
        "retention": Vec::from_iter(periods),
    })
}

fn manifests(target: &Path) -> String {
    let paths = target.join("backups").read_dir().unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| std::fs::read_to_string(path).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cluster_has_the_settings_and_secrets_of_its_source() {
    let dir = TempDir::new().unwrap();
    let target = dir.path().join("backups");
    let [key, wrong_key] =
        ["0", "1"].map(|digit| format!("--backup-key-file {}", file(&dir, digit, &digit.repeat(64))));
    let [backup, restore] = ["backup", "restore"].map(|command| format!("{command} {}", target.display()));
    let (_old, old) = node_with_tokens(&dir, "old").await;
    let [revoked_later, token] = [(); 2].map(|()| create_token(&old));
    for line in [
        "tenant set --all-tenants --concurrent-queries 8",
        "tenant set shop --active-series 5000 --partial-response allow",
        "redact drop --all-tenants password",
        "redact hash --tenant shop email",
        "redact mask --tenant shop hunter2",
        "--tenant shop sampling head 0.25",
        "--tenant shop sampling tail 0.5 --after 1d --yes",
        "--tenant shop retention set logs 1y --yes",
        "retention set logs 30d --yes",
        "retention set rollups-1h 1y",
        &format!("--tenant shop rules load {}", file(&dir, "shop.yaml", RULES)),
    ] {
        admin(&old, line, 0, &[]);
    }
    assert_eq!(send(&old, &token).await, 200);
    let first = admin(&old, &format!("{backup} {key}"), 0, &[]);
    let first = first.split([' ', ':']).nth(1).unwrap();
    admin(&old, "token revoke 1", 0, &[]);
    admin(
        &old,
        &backup,
        1,
        &["INCOMPLETE", "lacks the redaction masks of tenant shop", "lacks the hash key"],
    );
    assert!(!manifests(&target).contains("hunter2") && !manifests(&target).contains("hash_key"));
    admin(&old, &format!("{backup} --verify {wrong_key}"), 1, &["the key is wrong"]);

    let (process, new) = node_with_tokens(&dir, "new").await;
    let empty = settings(&new).await;
    admin(&new, &restore, 2, &["nothing was restored", "it was taken without --backup-key-file"]);
    let restore = format!("{restore} --backup {first}");
    admin(&new, &restore, 2, &["nothing was restored", "masks of tenant shop: this secret is encrypted"]);
    admin(&new, &format!("{restore} {wrong_key}"), 2, &["the key is wrong"]);
    assert_eq!((settings(&new).await, new.digest().await.0), (empty, 0));
    admin(&new, &format!("{restore} --partial"), 1, &["not restoring the hash key", " 1 log records"]);
    // The front now hashes with a key of its own, which it must give up.
    assert_eq!(send(&new, &token).await, 200);
    admin(&new, &format!("{restore} {key}"), 2, &["the hash key: this cluster hashes with another key"]);
    admin(
        &new,
        &format!("{restore} {key} --yes"),
        0,
        &["restored the hash key", "token 1 \"\" stays revoked"],
    );

    assert_eq!(settings(&new).await, settings(&old).await);
    assert_eq!([send(&new, &token).await, send(&new, &revoked_later).await], [200, 401]);
    let query = r#"sum by (email, password) (count_over_time({service_name="shop"} |= "it is ***" [1h]))"#;
    let request = new.http.get(format!("{}/loki/api/v1/query", new.query)).header("x-scope-orgid", "shop");
    let found: Value = request.query(&[("query", query)]).send().await.unwrap().json().await.unwrap();
    let series = found["data"]["result"].as_array().unwrap();
    assert!(series.len() == 1 && series[0]["value"][1] == "2", "equal values have equal hashes: {found}");
    assert!(!found.to_string().contains("ann@") && !found.to_string().contains("swordfish"), "{found}");
    until("the rules are loaded", async || {
        let (_, rules) = new.ctl(&format!("--token {ADMIN_TOKEN} --tenant shop rules list"));
        if rules.contains("ShopIsDown") { Ok(()) } else { Err(rules.into()) }
    })
    .await;
    assert!(
        process.output().contains("restored the redaction masks") && !process.output().contains("hunter2")
    );

    admin(&new, "token revoke 2", 0, &[]);
    admin(&new, &format!("{restore} {key}"), 0, &["changed 0 settings", "token 2 \"\" stays revoked"]);
    assert_eq!(send(&new, &token).await, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_refuses_to_drop_rows_below_a_configured_floor() {
    let dir = TempDir::new().unwrap();
    let target = dir.path().join("backups").display().to_string();
    let restore = format!("restore {target}");
    let (_old, old) = single_node(&dir.path().join("old"), &["statistics.interval=0s"]).await;
    for days in [1, 2, 8, 9] {
        old.store_logs_of("bank", &logs("audit", [(now() - days * DAY_NANOS, format!("{days} days old"))]))
            .await;
    }
    old.expect_ctl("--tenant bank retention set logs 1y --yes", 0, &[]);
    old.expect_ctl("retention set logs 3d --yes --now", 0, &[]);
    old.expect_ctl(&format!("backup {target}"), 0, &[]);

    let (_configured, configured) =
        single_node(&dir.path().join("configured"), &["retention.logs=3d", "statistics.interval=0s"]).await;
    let before = settings(&configured).await;
    let dropped = "the logs of tenant bank from ";
    for flag in ["--yes", "--no-settings"] {
        let refusal = ["nothing was restored", dropped, "create the cluster without `retention.*`"];
        configured.expect_ctl(&format!("{restore} {flag}"), 2, &refusal);
    }
    assert_eq!((settings(&configured).await, configured.digest().await.0), (before, 0));
    configured.expect_ctl(
        &format!("{restore} --partial"),
        1,
        &[dropped, "restored 2 rows", "skipped 2 rows of logs"],
    );

    // Without retention in its configuration, a cluster of several nodes gets the periods and every row.
    let cluster = Cluster::start().await;
    cluster.front(1).expect_ctl(&restore, 0, &["changed 2 settings", "restored 4 rows"]);
    assert_eq!(cluster.front(2).digest().await, old.digest().await);
    assert_eq!(settings(cluster.front(1)).await, settings(&old).await);
}
