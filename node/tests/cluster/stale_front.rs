//! Tests that a change of access holds on a front that is cut off, from the moment that its command succeeds.

use std::collections::BTreeMap;

use oteld::config::{Config, Role};
use oteld::server::Node;
use oteld_api::admin::CLUSTER_STATUS_PATH;
use oteld_api::admin::access::{TENANTS_PATH, TOKENS_PATH};
use oteld_env::net::Redirects;
use oteld_env::{Env, Net};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::access::ADMIN_TOKEN;
use crate::harness::client;
use crate::ports::free_ports;
use crate::secure::{create_token, responds};
use crate::selectors::answer;
use crate::send::now;
use crate::senders::SECOND;

const LOGS: &str = "/api/v1/logs";

/// Relays the front's connections to one node, while it is up.
struct Link {
    address: String,
    is_up: watch::Sender<bool>,
}

impl Link {
    async fn to(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (is_up, state) = watch::channel(true);
        tokio::spawn(async move {
            while let Ok((inbound, _)) = listener.accept().await {
                tokio::spawn(relay(inbound, target.clone(), state.clone()));
            }
        });
        Link { address, is_up }
    }

    fn set_up(&self, is_up: bool) {
        self.is_up.send_replace(is_up);
    }
}

async fn relay(mut inbound: TcpStream, target: String, mut state: watch::Receiver<bool>) {
    let Ok(mut outbound) = TcpStream::connect(target).await else { return };
    tokio::select! {
        biased;
        _ = state.wait_for(|is_up| !is_up) => {}
        _ = copy_bidirectional(&mut inbound, &mut outbound) => {}
    }
}

/// A meta member that takes the commands, a storage node, and a front whose links to them can be cut.
struct Cluster {
    meta: Node,
    store: Node,
    front: Node,
    front_env: Env,
    front_config: Config,
    meta_link: Link,
    store_link: Link,
    _dir: TempDir,
}

impl Cluster {
    async fn start() -> Self {
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join("token"), ADMIN_TOKEN).unwrap();
        let [meta_address, store_address, front_address] =
            free_ports().map(|port| format!("127.0.0.1:{port}"));
        let meta_link = Link::to(meta_address.clone()).await;
        let store_link = Link::to(store_address.clone()).await;
        let redirects = BTreeMap::from([
            (meta_address.clone(), meta_link.address.clone()),
            (store_address.clone(), store_link.address.clone()),
        ]);
        let front_env = Env { net: Net::Redirected(Redirects::leak(redirects)), ..Env::real() };

        let mut base = Config::default();
        base.auth.admin_token_file = dir.path().join("token").display().to_string();
        base.meta.members = vec![format!("meta={meta_address}")];
        base.meta.replication_factor = 1;
        base.meta.shards = 1;
        base.node.data_dir = dir.path().to_owned();
        let front_config = node_config(&base, "front", &[Role::Front], front_address);
        let meta_config = node_config(&base, "meta", &[Role::Meta, Role::Front], meta_address);
        let store_config = node_config(&base, "store", &[Role::Storage], store_address);
        let meta = Node::start(Env::real(), meta_config).await.unwrap();
        let store = Node::start(Env::real(), store_config).await.unwrap();
        let front = Node::start(front_env.clone(), front_config.clone()).await.unwrap();
        tokio::join!(meta.ready(), store.ready(), front.ready());
        Cluster { meta, store, front, front_env, front_config, meta_link, store_link, _dir: dir }
    }

    /// Creates a read token, and waits until the front accepts it.
    async fn create_token(&self) -> String {
        let body = json!({ "tenant": "default", "scopes": ["read"] });
        let token = create_token(post(&self.meta, TOKENS_PATH, &body)).await;
        responds(get(&self.front, LOGS, &token), "200 OK").await;
        token
    }

    async fn revoke(&self, token: &str) {
        let id = token.split('_').nth(2).unwrap();
        responds(post(&self.meta, &format!("{TOKENS_PATH}/{id}/revoke"), &json!({})), "is revoked").await;
    }

    async fn drop_passwords(&self) {
        let body = json!({ "all_tenants": true, "policy": { "redaction": { "drop": ["password"] } } });
        responds(post(&self.meta, TENANTS_PATH, &body), "200 OK").await;
    }

    /// Sends a line with a password to the front.
    fn push(&self, app: &str, time_unix_nano: u64) -> RequestBuilder {
        let entry = json!([time_unix_nano.to_string(), "signed in", { "password": "secret-word" }]);
        let body = json!({ "streams": [{ "stream": { "app": app }, "values": [entry] }] });
        post(&self.front, "/loki/api/v1/push", &body)
    }

    async fn assert_stored_without_password(&self) {
        let stored = answer(get(&self.meta, LOGS, ADMIN_TOKEN)).await;
        assert!(stored.contains("signed in") && !stored.contains("secret-word"), "{stored}");
    }

    async fn stop(self) {
        self.meta_link.set_up(true);
        self.front.stop().await;
        tokio::join!(self.store.stop(), self.meta.stop());
    }
}

fn node_config(base: &Config, name: &str, roles: &[Role], address: String) -> Config {
    let mut config = base.clone();
    config.node.name = name.to_owned();
    config.node.roles = roles.to_vec();
    config.node.data_dir.push(name);
    config.listen.node = address;
    config.listen.query = "127.0.0.1:0".to_owned();
    config.listen.otlp_grpc.clear();
    config.listen.otlp_http.clear();
    config
}

fn get(node: &Node, path: &str, token: &str) -> RequestBuilder {
    request(node, Method::GET, path, token)
}

fn post(node: &Node, path: &str, body: &Value) -> RequestBuilder {
    request(node, Method::POST, path, ADMIN_TOKEN).json(body)
}

fn request(node: &Node, method: Method, path: &str, token: &str) -> RequestBuilder {
    client().request(method, format!("http://{}{path}", node.addresses().query.unwrap())).bearer_auth(token)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_without_the_meta_group_obeys_each_change_and_keeps_serving() {
    let cluster = Cluster::start().await;
    let kept = cluster.create_token().await;
    let revoked = cluster.create_token().await;
    cluster.meta_link.set_up(false);

    cluster.revoke(&revoked).await;
    // The front answers the second without a storage node.
    for path in [LOGS, "/api/v1/rules"] {
        let refusal = answer(get(&cluster.front, path, &revoked)).await;
        assert!(refusal.starts_with("401"), "{path}: {refusal}");
    }

    cluster.drop_passwords().await;
    responds(cluster.push("shop", now() - 60 * SECOND), "204").await;
    cluster.assert_stored_without_password().await;

    responds(
        post(&cluster.meta, "/loki/api/v1/delete?query={app=\"shop\"}&start=0", &Value::Null).body(""),
        "204",
    )
    .await;
    let refusal = answer(cluster.push("shop", now() - 120 * SECOND)).await;
    assert!(refusal.contains("covers them"), "{refusal}");

    responds(get(&cluster.front, LOGS, &kept), "200 OK").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_front_serves_no_token_until_it_has_the_changes() {
    let cluster = Cluster::start().await;
    let revoked = cluster.create_token().await;
    cluster.meta_link.set_up(false);
    cluster.store_link.set_up(false);
    cluster.revoke(&revoked).await;
    let refusal = answer(get(&cluster.front, "/api/v1/rules", &revoked)).await;
    assert!(refusal.starts_with("503") && refusal.contains("no majority"), "{refusal}");

    cluster.drop_passwords().await;
    let refusal = answer(cluster.push("shop", now() - SECOND)).await;
    assert!(refusal.starts_with("503") && refusal.contains("redaction rules"), "{refusal}");

    cluster.store_link.set_up(true);
    responds(cluster.push("shop", now() - SECOND), "204").await;
    cluster.assert_stored_without_password().await;
    assert!(answer(get(&cluster.front, LOGS, &revoked)).await.starts_with("401"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_that_starts_from_an_old_copy_obeys_later_changes() {
    let mut cluster = Cluster::start().await;
    let before_start = cluster.create_token().await;
    let after_start = cluster.create_token().await;
    // A front deregisters when it stops, and cannot register again without the meta group.
    cluster.front.stop().await;
    cluster.meta_link.set_up(false);
    let revoke = post(&cluster.meta, &format!("{TOKENS_PATH}/1/revoke"), &json!({}));
    responds(revoke, "is revoked").await;

    cluster.front = Node::start(cluster.front_env.clone(), cluster.front_config.clone()).await.unwrap();
    assert!(!answer(get(&cluster.front, LOGS, &before_start)).await.starts_with("200"));
    responds(get(&cluster.front, LOGS, &after_start), "200 OK").await;
    cluster.revoke(&after_start).await;
    assert!(!answer(get(&cluster.front, LOGS, &after_start)).await.starts_with("200"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_front_shows_a_revoked_token_nothing_about_tenants() {
    let cluster = Cluster::start().await;
    let token = create_token(post(&cluster.meta, TOKENS_PATH, &json!({ "scopes": ["monitor"] }))).await;
    responds(cluster.push("shop", now() - SECOND).header("x-scope-orgid", "bank"), "204").await;
    responds(get(&cluster.front, "/metrics", &token), "bank").await;
    cluster.meta_link.set_up(false);
    cluster.store_link.set_up(false);
    cluster.revoke(&token).await;

    let metrics = answer(get(&cluster.front, "/metrics", &token)).await;
    assert!(
        metrics.contains("oteld_receive_") && !metrics.contains("tenant=") && !metrics.contains("bank"),
        "{metrics}"
    );
    let refusal = answer(get(&cluster.front, CLUSTER_STATUS_PATH, &token)).await;
    assert!(refusal.starts_with("503") && refusal.contains("admin token file"), "{refusal}");
    responds(get(&cluster.front, "/metrics", ADMIN_TOKEN), "bank").await;
    cluster.store_link.set_up(true);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_without_the_meta_group_knows_each_change_of_destinations_and_silences() {
    const DESTINATION: &str = "/api/v1/admin/destinations/default/team";
    let cluster = Cluster::start().await;
    cluster.meta_link.set_up(false);
    let listed = async |path| answer(get(&cluster.front, path, ADMIN_TOKEN)).await;

    let webhook =
        json!({ "channel": { "type": "webhook", "url": format!("http://{}", cluster.meta_link.address) } });
    responds(request(&cluster.meta, Method::PUT, DESTINATION, ADMIN_TOKEN).json(&webhook), "204").await;
    assert!(listed("/api/v1/destinations").await.contains("team"));
    responds(request(&cluster.meta, Method::DELETE, DESTINATION, ADMIN_TOKEN), "204").await;
    assert!(!listed("/api/v1/destinations").await.contains("team"));

    let silence = json!({ "selector": "{alertname=\"Down\"}", "duration": "1h" });
    let created: Value =
        post(&cluster.meta, "/api/v1/silences", &silence).send().await.unwrap().json().await.unwrap();
    assert!(listed("/api/v1/silences").await.contains("active"));
    let path = format!("/api/v1/silences/{}", created["id"].as_str().unwrap());
    responds(request(&cluster.meta, Method::DELETE, &path, ADMIN_TOKEN), "204").await;
    assert!(listed("/api/v1/silences").await.contains("expired"));
    cluster.stop().await;
}
