//! Tests JWT authentication against a provider that serves discovery and keys over HTTP.

use std::collections::BTreeMap;

use axum::http::HeaderMap;
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::ctl::single_node;
use crate::secure::responds;
use crate::send::now;

struct Key(&'static str, EncodingKey);

impl Key {
    fn new(id: &'static str) -> Self {
        Key(
            id,
            EncodingKey::from_ec_der(
                &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der(),
            ),
        )
    }

    fn key_set(&self) -> Value {
        let mut key = Jwk::from_encoding_key(&self.1, Algorithm::ES256).unwrap();
        key.common.key_id = Some(self.0.to_owned());
        json!({ "keys": [{ "kty": "future" }, key] })
    }

    fn sign(&self, claims: &Value) -> String {
        let header = Header { kid: Some(self.0.to_owned()), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, claims, &self.1).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_are_checked_and_keys_follow_the_provider() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let (publish, published) = watch::channel(Value::Null);
    let discovery = Json(json!({ "issuer": issuer, "jwks_uri": format!("{issuer}/keys") }));
    let routes = Router::new()
        .route("/.well-known/openid-configuration", get(discovery))
        .route("/keys", get(move || std::future::ready(Json(published.borrow().clone()))));
    tokio::spawn(axum::serve(listener, routes).into_future());

    let dir = TempDir::new().unwrap();
    let [first, second] = ["first", "second"].map(Key::new);
    let settings = [
        &format!("oidc.issuer={issuer}"),
        "oidc.audience=oteld",
        "oidc.tenant_claim=org.id",
        "oidc.selector_claim=rows",
    ];
    let (_process, front) = single_node(&dir.path().join("node"), &settings).await;
    let seconds = now() / 1_000_000_000;
    let valid = json!({ "iss": issuer, "aud": ["oteld"], "exp": seconds + 3600, "scope": "openid oteld:read", "org": { "id": "shop" }, "rows": "{}" });
    let query = |key: &Key, claims: &Value| {
        front.http.get(format!("{}/api/v1/labels", front.query)).bearer_auth(key.sign(claims))
    };

    responds(query(&first, &valid), "503 Service").await;
    publish.send_replace(first.key_set());
    responds(query(&first, &valid), "200 OK").await;
    responds(query(&first, &valid).header("x-scope-orgid", "bank"), "403").await;
    responds(query(&Key::new("first"), &valid), "signature does not match").await;
    for (claim, value, expected) in [
        ("exp", json!(seconds - 600), "expired"),
        ("exp", Value::Null, "needs the claims"),
        ("nbf", json!(seconds + 3000), "not valid yet"),
        ("iss", json!("https://other.example"), "`iss` is not"),
        ("iss", json!([issuer]), "`iss` is not a string"),
        ("aud", json!("other"), "`aud` does not"),
        ("azp", json!("collector"), "200 OK"),
        ("events", json!({}), "not a credential"),
        ("scope", json!(["admin", "oteld:write"]), "needs the read scope"),
        ("rows", Value::Null, "has no selector"),
        ("rows", json!([7]), "has no selector"),
        ("rows", json!(["{}", "team"]), "invalid access selector"),
        ("rows", json!(["{a='b'}", "{c='d'}"]), "200 OK"),
        ("org", json!({ "id": "" }), "no valid tenant"),
        ("org", json!({ "id": ["shop", "bank"] }), "200 OK"),
    ] {
        let mut claims = valid.clone();
        claims[claim] = value;
        responds(query(&first, &claims), expected).await;
    }

    let mut restricted = valid.clone();
    restricted["scope"] = "oteld:admin".into();
    restricted["rows"] = "{a='b'}".into();
    let tokens = front.http.get(format!("{}/api/v1/admin/tokens", front.query));
    responds(tokens.bearer_auth(first.sign(&restricted)), "can only query").await;

    publish.send_replace(second.key_set());
    responds(query(&second, &valid), "200 OK").await;
    responds(query(&first, &valid), "does not publish").await;
    publish.send_replace(Value::Null);
    responds(query(&first, &valid), "503 Service").await;
    responds(query(&second, &valid), "200 OK").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sign_in_returns_only_an_id_token_that_grants_access() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let key = Key::new("key");
    let id_token = |audience: &str, party: &str, scope: &str| {
        let expiry = now() / 1_000_000_000 + 3600;
        key.sign(&json!({ "iss": issuer, "aud": audience, "azp": party, "exp": expiry, "scope": scope, "tenant": "shop" }))
    };
    let tokens = BTreeMap::from([
        ("valid", id_token("console", "console", "oteld:edit")),
        ("of-other-party", id_token("console", "other", "oteld:edit")),
        ("foreign", id_token("other", "other", "oteld:edit")),
        ("without-role", id_token("console", "console", "")),
    ]);
    let exchange = async move |headers: HeaderMap, Form(form): Form<BTreeMap<String, String>>| {
        // `console:a%2Bb`
        let is_client = headers["authorization"] == "Basic Y29uc29sZTphJTJCYg==";
        let token = tokens.get(&*form["code"]).filter(|_| is_client && form["code_verifier"] == "verifier");
        Json(token.map_or_else(|| json!({ "error": "invalid_grant" }), |token| json!({ "id_token": token })))
    };
    let discovery = json!({
        "issuer": issuer, "jwks_uri": format!("{issuer}/keys"),
        "authorization_endpoint": format!("{issuer}/login"), "token_endpoint": format!("{issuer}/token"),
    });
    let routes = Router::new()
        .route("/.well-known/openid-configuration", get(Json(discovery)))
        .route("/keys", get(Json(key.key_set())))
        .route("/token", post(exchange));
    tokio::spawn(axum::serve(listener, routes).into_future());

    let dir = TempDir::new().unwrap();
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a+b\n").unwrap();
    let secret = format!("oidc.client_secret_file={}", secret.display());
    let settings = [&format!("oidc.issuer={issuer}"), "oidc.client_id=console", &secret];
    let (_process, front) = single_node(&dir.path().join("node"), &settings).await;
    let url = format!("{}/api/v1/sign-in", front.query);
    responds(front.http.get(&url), &format!("{issuer}/login")).await;
    let sign_in = |code: &str| {
        front
            .http
            .post(&url)
            .json(&json!({ "code": code, "code_verifier": "verifier", "redirect_uri": "any" }))
    };
    responds(sign_in("wrong"), "the provider rejected the sign-in: invalid_grant").await;
    responds(sign_in("foreign"), "`aud`").await;
    responds(sign_in("of-other-party"), "`azp`").await;
    responds(sign_in("without-role"), "has no role").await;
    let session: Value = sign_in("valid").send().await.unwrap().json().await.unwrap();
    let save = front
        .http
        .put(format!("{}/api/v1/saved/Logs", front.query))
        .bearer_auth(session["id_token"].as_str().unwrap());
    responds(save.json(&json!({ "document": { "kind": "view", "link": "logs" } })), "200 OK").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_key_set_is_used_although_discovery_fails() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let key = Key::new("key");
    tokio::spawn(axum::serve(listener, Router::new().route("/keys", get(Json(key.key_set())))).into_future());

    let dir = TempDir::new().unwrap();
    let settings =
        [&format!("oidc.issuer={issuer}"), &format!("oidc.jwks_url={issuer}/keys"), "oidc.client_id=console"];
    let (_process, front) = single_node(&dir.path().join("node"), &settings).await;
    let expiry = now() / 1_000_000_000 + 3600;
    let claims =
        json!({ "iss": issuer, "aud": "console", "exp": expiry, "scope": "oteld:read", "tenant": "shop" });
    responds(
        front.http.get(format!("{}/api/v1/labels", front.query)).bearer_auth(key.sign(&claims)),
        "200 OK",
    )
    .await;
    responds(front.http.get(format!("{}/api/v1/sign-in", front.query)), "cannot reach the sign-in provider")
        .await;
}
