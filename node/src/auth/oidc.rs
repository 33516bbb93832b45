//! Verifies the JWTs of an OpenID Connect provider (RFC 7519), and keeps its signing keys current (RFC 7517).

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Validation};
use oteld_env::Env;
use oteld_types::policy::{Scope, Secret};
use parking_lot::RwLock;
use reqwest::{Client, Response};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{Denial, PENDING_TIMEOUT, Principal};
use crate::config::{ConfigError, OidcConfig, is_secure_url};
use crate::tenancy::parse_tenant;
use crate::tls::{error_chain, http_client};

/// Distinguishes oteld's scopes from a provider's generic roles, such as `admin`.
const SCOPE_PREFIX: &str = "oteld:";
/// The selector that restricts nothing.
const ALL_ROWS: &str = "{}";

/// A withdrawn key is accepted for up to this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Any client can trigger a refresh, by naming an unknown key.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(2);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

const WRONG_SIGNATURE: &str = "its signature does not match the issuer's key";

type FetchError = Box<dyn Error + Send + Sync>;

/// The trusted provider.
pub struct Oidc {
    pub(super) config: OidcConfig,
    pub(super) http: Client,
    pub(super) client_secret: RwLock<Option<Secret>>,
    /// The last discovery document that was fetched.
    discovery: RwLock<Option<Arc<Value>>>,
    keys: watch::Sender<KeySet>,
    refresh_requested: Notify,
    fetches_started: AtomicU64,
}

#[derive(Default)]
struct KeySet {
    /// The keys of the last successful fetch, with their ids.
    keys: Vec<(Option<String>, DecodingKey)>,
    fetches_completed: u64,
    /// The failure of the last fetch.
    error: Option<String>,
}

impl Oidc {
    pub(super) fn new(env: &Env, config: &OidcConfig) -> Result<Self, ConfigError> {
        let http = http_client(env, "oidc.ca_file", &config.ca_file, FETCH_TIMEOUT)?;
        let (client_secret, discovery, keys, refresh_requested, fetches_started) = Default::default();
        Ok(Oidc {
            config: config.clone(),
            http,
            client_secret,
            discovery,
            keys,
            refresh_requested,
            fetches_started,
        })
    }

    /// Fetches the keys periodically and on request, until it is cancelled. While the provider is down, the last keys apply.
    pub async fn run(&self) {
        loop {
            self.fetches_started.fetch_add(1, Ordering::SeqCst);
            let fetched = self.fetch_keys().await;
            self.keys.send_modify(|set| {
                set.fetches_completed += 1;
                set.error = fetched.map(|keys| set.keys = keys).err().map(|error| error_chain(&*error));
            });
            sleep(REFRESH_INTERVAL_MIN).await;
            _ = timeout(REFRESH_INTERVAL, self.refresh_requested.notified()).await;
        }
    }

    /// Waits for a fetch that starts after this call. Returns whether it succeeded.
    pub(super) async fn refresh(&self) -> bool {
        let earlier = self.fetches_started.load(Ordering::SeqCst);
        self.refresh_requested.notify_one();
        self.keys
            .subscribe()
            .wait_for(|set| set.fetches_completed > earlier)
            .await
            .is_ok_and(|set| set.error.is_none())
    }

    /// Describes the failure of the latest fetch, if it failed.
    pub fn problem(&self) -> Option<String> {
        self.keys
            .borrow()
            .error
            .as_ref()
            .map(|error| format!("cannot fetch the signing keys of `oidc.issuer`: {error}"))
    }

    /// Returns the provider's discovery document; `None` if the provider has never been reached.
    pub(super) async fn discovery(&self) -> Option<Arc<Value>> {
        if self.discovery.read().is_none() {
            _ = timeout(PENDING_TIMEOUT, self.refresh()).await;
        }
        self.discovery.read().clone()
    }

    async fn discover(&self) -> Result<Arc<Value>, FetchError> {
        let issuer = &self.config.issuer;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let document = Arc::new(self.get(&url).await?);
        if document["issuer"] != **issuer {
            return Err(format!("the provider's issuer is {}", document["issuer"]).into());
        }
        *self.discovery.write() = Some(document.clone());
        Ok(document)
    }

    async fn fetch_keys(&self) -> Result<Vec<(Option<String>, DecodingKey)>, FetchError> {
        let jwks_url = &self.config.jwks_url;
        let set = if jwks_url.is_empty() {
            let provider = self.discover().await?;
            let url = provider["jwks_uri"].as_str().filter(|url| is_secure_url(url));
            self.get(url.ok_or("the provider's `jwks_uri` is not an https:// URL")?).await?
        } else {
            // Only the sign-in needs the document, so its failure must not keep the keys from being refreshed.
            if self.config.needs_discovery()
                && let Err(error) = self.discover().await
            {
                warn!("cannot fetch the discovery document of `oidc.issuer`: {}", error_chain(&*error));
            }
            self.get(jwks_url).await?
        };
        // Providers also publish encryption keys, and types that the library lacks. A published HMAC key is not secret.
        let signing_key = |key: &Value| {
            let key = Jwk::deserialize(key)
                .ok()
                .filter(|key| matches!(key.common.public_key_use, None | Some(PublicKeyUse::Signature)))?;
            let decoding =
                DecodingKey::from_jwk(&key).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
            Some((key.common.key_id, decoding))
        };
        Ok(set["keys"]
            .as_array()
            .ok_or("the response is not a JSON Web Key Set")?
            .iter()
            .filter_map(signing_key)
            .collect())
    }

    async fn get(&self, url: &str) -> Result<Value, FetchError> {
        let response = self.http.get(url).send().await?;
        if !response.status().is_success() {
            return Err(format!("{url} returned {}", response.status()).into());
        }
        read_json(response).await
    }

    pub(super) fn verify(&self, token: &Secret) -> Result<Principal, Denial> {
        let header = jsonwebtoken::decode_header(token.expose()).map_err(to_denial)?;
        let audiences = [&self.config.audience, &self.config.client_id];
        let audiences = Vec::from_iter(audiences.into_iter().filter(|audience| !audience.is_empty()));
        let mut verdict = Err(Denial::UnknownKey);
        for (_, key) in
            self.keys.borrow().keys.iter().filter(|(id, _)| header.kid.is_none() || *id == header.kid)
        {
            // The key determines the algorithms, not the token.
            let mut validation = Validation::new_for_family(key.family());
            validation.set_required_spec_claims(&["exp", "iss", "aud"]);
            validation.set_issuer(&[&self.config.issuer]);
            validation.set_audience(&audiences);
            validation.validate_nbf = true;
            verdict = verdict.or_else(|_| {
                jsonwebtoken::decode::<Value>(token.expose(), key, &validation).map_err(to_denial)
            });
        }
        match verdict {
            // Without a key id, only the signature reveals that the provider has a new key.
            Err(Denial::Jwt(WRONG_SIGNATURE)) if header.kid.is_none() => Err(Denial::UnknownKey),
            Err(denial) => Err(denial),
            Ok(token) => {
                check_purpose(&self.config, &token.claims).map(|()| principal(&self.config, &token.claims))
            }
        }
    }
}

/// Rejects the JWTs that the provider has signed for another purpose than access to oteld (RFC 8725, section 3.12).
fn check_purpose(config: &OidcConfig, claims: &Value) -> Result<(), Denial> {
    if !claims["iss"].is_string() {
        return Err(Denial::Jwt("its `iss` is not a string"));
    }
    // Logout tokens and other security events have this claim (RFC 8417).
    if claims.get("events").is_some() {
        return Err(Denial::Jwt("it reports an event, and is not a credential"));
    }
    // Any client may hold an access token, but an ID token belongs to one (OpenID Connect Core 1.0, section 3.1.3.7).
    let is_access_token =
        !config.audience.is_empty() && strings(claims, "aud").any(|name| name == config.audience);
    if !is_access_token && claims.get("azp").is_some_and(|party| *party != *config.client_id) {
        return Err(Denial::Jwt("its `azp` is not `oidc.client_id`"));
    }
    Ok(())
}

pub(super) async fn read_json(mut response: Response) -> Result<Value, FetchError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > DOCUMENT_BYTES_MAX {
            return Err(format!("{} returned more than {DOCUMENT_BYTES_MAX} bytes", response.url()).into());
        }
    }
    Ok(serde_json::from_slice(&body)?)
}

fn principal(config: &OidcConfig, claims: &Value) -> Principal {
    let words = strings(claims, &config.scope_claim).flat_map(str::split_whitespace);
    let named: Vec<&str> = words.filter_map(|word| word.strip_prefix(SCOPE_PREFIX)).collect();
    let scopes: BTreeSet<Scope> = if named.is_empty() {
        config.default_scopes.iter().copied().collect()
    } else {
        named.iter().filter_map(|name| name.parse().ok()).collect()
    };
    let names = strings(claims, &config.tenant_claim).filter(|name| !name.is_empty());
    let tenants: BTreeSet<_> = names.filter_map(|name| parse_tenant(name).ok()).collect();
    let tenants = (!scopes.contains(&Scope::Admin)).then_some(tenants);
    let selectors = Vec::from_iter(strings(claims, &config.selector_claim).map(str::to_owned));
    let is_unrestricted = config.selector_claim.is_empty()
        || selectors == [ALL_ROWS]
        || (selectors.is_empty() && scopes.contains(&Scope::Admin));
    Principal {
        name: format!("jwt {}", claims["sub"].as_str().unwrap_or("without a subject")),
        scopes,
        tenants,
        selectors: (!is_unrestricted).then_some(selectors),
        is_revocable: false,
    }
}

/// Returns the string or strings of a claim. `name` is the claim's name, or else a dotted path such as `realm_access.roles`.
fn strings<'a>(claims: &'a Value, name: &str) -> impl Iterator<Item = &'a str> {
    let claim = claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |value, key| &value[key]));
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice).iter().filter_map(Value::as_str)
}

/// The library's own messages can quote the token.
fn to_denial(error: jsonwebtoken::errors::Error) -> Denial {
    Denial::Jwt(match error.kind() {
        ErrorKind::ExpiredSignature => "it has expired",
        ErrorKind::ImmatureSignature => "it is not valid yet",
        ErrorKind::InvalidIssuer => "its `iss` is not `oidc.issuer`",
        ErrorKind::InvalidAudience => "its `aud` does not include `oidc.audience` or `oidc.client_id`",
        ErrorKind::MissingRequiredClaim(_) => "it needs the claims `exp`, `iss` and `aud`",
        ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm => WRONG_SIGNATURE,
        _ => "it is malformed, or its algorithm is not supported",
    })
}
