//! Tests `otelctl logs`, `otelctl trace`, and searches in other commands.

use serde_json::json;
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::process::{Process, otelctl, until};
use crate::send::now;
use crate::senders::{SECOND, attributes, record, send, span};

const SHOP: &[(&str, &str)] = &[("service.name", "shop")];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_are_paged_beyond_the_limit_and_followed() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("data"), &["query.entries_max=20"]).await;
    let time = now() - 600 * SECOND;
    let line = |number: u64| record(time + number / 3, &format!("Order {number} placed"), &[]);
    send(&front, "logs", SHOP, (0..100).map(line).collect()).await;
    let numbers = |text: &str| {
        Vec::from_iter(
            text.lines()
                .filter_map(|line| line.split_once("shop  Order ")?.1.split(' ').next()?.parse::<u64>().ok()),
        )
    };
    let newest = front.expect_ctl("logs placed order --since 1d -n 70", 0, &["truncated at the limit of 70"]);
    assert_eq!(numbers(&newest), Vec::from_iter(30..100));
    assert_eq!(numbers(&front.expect_ctl("logs -n 3 -- service:shop order -9", 0, &[])), [86, 87, 88]);
    front.expect_ctl("logs --service cart", 0, &["No lines match"]);
    front.expect_ctl("logs 99 -o json", 0, &[r#""service":"shop""#, r#""body":"Order 99 placed""#]);
    front.expect_ctl("logs --query vector(1)", 2, &["needs a log query"]);

    let arguments = ["--endpoint", &front.query, "logs", "-f", "-n", "2"];
    let follower = Process::start_binary(&otelctl(), &arguments, &dir.path().join("follow.log"));
    let mut expected = vec![98, 99];
    for number in [100, 100, 101, 102] {
        until("the lines are printed once", async || {
            let output = follower.output();
            if numbers(&output) == expected { Ok(()) } else { Err(output.into()) }
        })
        .await;
        send(&front, "logs", SHOP, json!([record(now(), &format!("Order {number} placed"), &[])])).await;
        expected.push(number);
    }

    // The server tails at most 20 stored lines, and can tell only those from a late one.
    let arguments = ["--endpoint", &front.query, "logs", "-f", "-n", "50"];
    let follower = Process::start_binary(&otelctl(), &arguments, &dir.path().join("long.log"));
    let expected = Vec::from_iter((54..=100).chain(100..=102));
    until("the stored lines are printed", async || {
        let output = follower.output();
        if numbers(&output) == expected { Ok(()) } else { Err(output.into()) }
    })
    .await;
    send(&front, "logs", SHOP, json!([record(time - SECOND, "late", &[])])).await;
    until("the late line is counted", async || {
        let output = follower.output();
        if output.contains("warning: skipped 1 of the lines") { Ok(()) } else { Err(output.into()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_exports_rows_but_only_its_query_deletes_them() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("data"), &[]).await;
    let time = now() - 600 * SECOND;
    send(&front, "logs", SHOP, json!([record(time, "KeyError: cart", &[]), record(time, "paid", &[])])).await;
    let spans = json!([span((7, 1, 0), "load", time, json!({})), span((7, 2, 1), "reply", time, json!({}))]);
    send(&front, "traces", SHOP, spans).await;

    for [start, end] in [["--start", "--end"], ["--since", "--end"]] {
        for (range, rows) in [(format!("{start} 1h {end} 1m"), 1), (format!("{start} 1m"), 0)] {
            let count = format!("{rows} log records");
            front.expect_ctl(&format!("export logs - keyerror {range}"), 0, &[&count]);
            front.expect_ctl(&format!("delete logs keyerror {range}"), 1, &[&count]);
        }
    }
    front.expect_ctl("export traces - name:load", 0, &["exported 1 spans"]);

    let query = r#"'{service_name=~".+"} | contains("keyerror")'"#;
    front.expect_ctl("delete logs keyerror --yes", 1, &[query, "1 log records", "replace the search"]);
    front.expect_ctl("delete traces name:load --yes --no-preview", 1, &["Nothing was deleted"]);
    front.expect_ctl("retention rule add logs keyerror 2h --yes", 1, &[query, "was not added"]);
    front.expect_ctl("delete logs -- -keyerror", 1, &["selects all logs"]);
    assert_eq!(front.ask("/api/v1/admin/deletions", &[]).await.unwrap(), json!([]));

    // The harness separates arguments by spaces.
    front.expect_ctl(&format!("delete logs {} --yes", query.replace([' ', '\''], "")), 0, &["deletion"]);
    let rest = front.expect_ctl("export logs -", 0, &["exported 1 log records"]);
    assert!(rest.contains("paid"), "{rest}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_is_printed_as_a_tree() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("data"), &[]).await;
    let time = now();
    let failure = json!({ "status": { "code": 2, "message": "locked" }, "attributes": attributes(&[("table", "carts")]) });
    let spans = json!([
        span((7, 1, 0), "POST", time, json!({})),
        span((7, 2, 1), "load", time + 1_000_000, json!({})),
        span((7, 3, 1), "reply", time + 2_000_000, json!({})),
        span((7, 4, 2), "SELECT", time + 3_000_000, failure),
        span((7, 5, 9), "stray", time + 4_000_000, json!({})),
    ]);
    send(&front, "traces", SHOP, spans).await;
    let text = front.expect_ctl("trace 7 --attributes", 0, &["5 spans from", "1 failed"]);
    let tree = Vec::from_iter(text.lines().skip(2).map(|line| line.trim_end()));
    let column = tree[0].find("SPAN").unwrap();
    let expected = [
        "SPAN",
        "shop: POST",
        "  shop: load",
        "    shop: SELECT  FAILED locked",
        "      | table = \"carts\"",
        "  shop: reply",
        "shop: stray (its parent is missing)",
    ];
    assert_eq!(Vec::from_iter(tree.iter().map(|line| &line[column..])), expected);
    front.expect_ctl("trace 8", 1, &["404"]);
    front.expect_ctl("completions bash", 0, &["--follow", "--since"]);
}
