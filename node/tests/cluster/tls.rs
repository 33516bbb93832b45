//! Tests mutual TLS, the reloading of certificates, and enabling TLS on a running cluster.

use oteld_api::admin::Verdict;
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::{Cluster, client};
use crate::load::Load;
use crate::secure::{Secrets, responds};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restarts_enable_mutual_tls_under_load() {
    let secrets = Secrets::new();
    let mut cluster = Cluster::start().await;
    let load = Load::start(&[cluster.front(1), cluster.front(2)]);
    cluster
        .nodes_mut()
        .for_each(|node| node.configure(&secrets.tls_section("client_mode: allow, node_mode: allow")));
    for next in
        [("node_mode: allow", "node_mode: prefer"), ("node_mode: prefer", "node_mode: require"), ("", "")]
    {
        for index in 0..cluster.nodes_mut().count() {
            let node = cluster.nodes_mut().nth(index).unwrap();
            node.stop().await;
            node.start();
            node.ready(&client()).await;
            node.reconfigure(next.0, next.1);
            cluster.verdict(Verdict::Healthy).await;
            load.acknowledges(10, "after a restart").await;
        }
    }
    load.finish(cluster.front(1)).await;

    let address = cluster.verdict(Verdict::Healthy).await.nodes[0].address.clone();
    assert!(secrets.cert("client sender"));
    for (identity, is_node) in [
        (Some(secrets.identity("localhost")), true),
        (Some(secrets.identity("sender")), false),
        (Some(Secrets::new().identity("localhost")), false),
        (None, false),
    ] {
        let http =
            identity.into_iter().fold(secrets.client(), reqwest::ClientBuilder::identity).build().unwrap();
        assert_eq!(http.get(format!("https://{address}")).send().await.is_ok(), is_node);
    }
    responds(client().post(format!("http://{address}")), "requires TLS").await;
}

#[tokio::test]
async fn certificates_are_reloaded_unless_they_are_unusable() {
    let dir = TempDir::new().unwrap();
    let old = Secrets::new();
    let new = Secrets::new();
    assert!(!old.cert("init") && old.cert("client sender") && new.cert("node --expires 1d"));
    let files = [
        ("cert", "localhost/tls.crt"),
        ("key", "localhost/tls.key"),
        ("ca", "localhost/ca.crt"),
        ("client_ca", "ca.crt"),
    ];
    let settings = files.map(|(key, file)| format!("tls.{key}_file={}", old.path(file)));
    let (_process, front) =
        single_node(&dir.path().join("node"), &settings.each_ref().map(String::as_str)).await;
    let url = front.query.replace("http:", "https:") + "/api/v1/admin/cluster/status";
    let status =
        |trusted: &Secrets| trusted.client().identity(old.identity("sender")).build().unwrap().get(&url);
    responds(status(&old), "200 OK").await;
    old.client().build().unwrap().get(&url).send().await.expect_err("the client has no certificate");

    let replace = |file: &str| std::fs::copy(new.path(file), old.path(file)).unwrap();
    replace("localhost/tls.key");
    responds(status(&old), "cannot reload `tls.key_file`").await;
    replace("localhost/tls.crt");
    responds(status(&old), "cannot reload `tls.cert_file`").await;
    replace("localhost/ca.crt");
    responds(status(&new), "expires within 1d").await;
    responds(status(&old), "UnknownIssuer").await;
}
