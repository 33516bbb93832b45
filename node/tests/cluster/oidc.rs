//! Tests JWT authentication against a provider that serves discovery and keys over HTTP.

use axum::routing::get;
use axum::{Json, Router};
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
    let settings = [&format!("oidc.issuer={issuer}"), "oidc.audience=oteld", "oidc.tenant_claim=org.id"];
    let (_process, front) = single_node(&dir.path().join("node"), &settings).await;
    let seconds = now() / 1_000_000_000;
    let valid = json!({ "iss": issuer, "aud": ["oteld"], "exp": seconds + 3600, "scope": "openid oteld:read", "org": { "id": "shop" } });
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
        ("aud", json!("other"), "`aud` does not"),
        ("scope", json!(["admin", "oteld:write"]), "needs the read scope"),
        ("org", json!({ "id": "" }), "no valid tenant"),
        ("org", json!({ "id": ["shop", "bank"] }), "several tenants"),
    ] {
        let mut claims = valid.clone();
        claims[claim] = value;
        responds(query(&first, &claims), expected).await;
    }

    publish.send_replace(second.key_set());
    responds(query(&second, &valid), "200 OK").await;
    responds(query(&first, &valid), "does not publish").await;
    publish.send_replace(Value::Null);
    responds(query(&first, &valid), "503 Service").await;
    responds(query(&second, &valid), "200 OK").await;
}
