//! Access tokens: their text, their stored hashes, and their verification.
//!
//! A token reads `oteld_CLUSTER_ID_SECRET`. Ids are consecutive, so a node can tell a token that is newer than its copy of
//! the metadata from a revoked one. The secret has 256 random bits, so a fast hash without a salt protects it.
//!
//! A token that is restored from another cluster's backup keeps its text, and is mapped to an id of this cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::de::{IntoDeserializer, value};
use serde::{Deserialize, Serialize};
use thiserror::Error;

const PREFIX: &str = "oteld_";
const NAME_BYTES_MAX: usize = 200;
const SELECTOR_BYTES_MAX: usize = 2 << 10;

/// A class of requests that credentials can permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Send a tenant's telemetry. Includes `sampling`.
    Write,
    /// Query a tenant's telemetry.
    Read,
    /// Change a tenant's saved views, boards and alerts in the console. Includes `read`.
    Edit,
    /// Fetch a tenant's remote sampling probabilities.
    Sampling,
    /// Read `/metrics` and the cluster status.
    Monitor,
    /// Everything, for every tenant.
    Admin,
}

impl Scope {
    pub const ALL: [Scope; 6] =
        [Scope::Write, Scope::Read, Scope::Edit, Scope::Sampling, Scope::Monitor, Scope::Admin];

    /// Returns whether this scope permits the requests of `other`.
    pub fn includes(self, other: Scope) -> bool {
        self == other
            || self == Scope::Admin
            || matches!((self, other), (Scope::Write, Scope::Sampling) | (Scope::Edit, Scope::Read))
    }

    /// Returns whether each request of this scope concerns a single tenant.
    pub fn is_per_tenant(self) -> bool {
        matches!(self, Scope::Write | Scope::Read | Scope::Edit | Scope::Sampling)
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for Scope {
    type Err = value::Error;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Scope::deserialize(name.into_deserializer())
    }
}

/// The text of a token or JWT. Its `Debug` output omits the text. Cheap to clone.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct Secret(Arc<str>);

impl Secret {
    /// Returns the tokens in the text of a file: one per line, apart from empty lines and `#` comments.
    pub fn in_file(text: &str) -> impl Iterator<Item = Secret> {
        text.lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(Secret::from)
    }

    pub fn expose(&self) -> &str {
        &self.0
    }

    pub fn hash(&self) -> TokenHash {
        TokenHash(blake3::hash(self.0.as_bytes()).into())
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Secret(text.trim().into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The BLAKE3 hash of a [`Secret`]. Comparisons take constant time.
#[derive(Clone, Copy, Debug, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenHash([u8; 32]);

impl PartialEq for TokenHash {
    fn eq(&self, other: &Self) -> bool {
        blake3::Hash::from(self.0) == other.0
    }
}

/// The number of a token, from 1. It is not secret.
pub type TokenId = u64;

/// The part of a token's text that identifies it in any cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenOrigin {
    /// The low 32 bits of the id of the cluster that created the token.
    pub issuer: u32,
    /// The token's id in that cluster.
    pub id: TokenId,
}

/// Separates the names in a list of tenants, as in Mimir, Loki and Tempo. No name contains it.
pub const TENANT_SEPARATOR: &str = "|";

/// What a token permits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    /// A description for listings and the audit log.
    pub name: String,
    /// One tenant, or several as in `shop|bank`. If absent, the token is valid for every tenant.
    pub tenant: Option<String>,
    pub scopes: BTreeSet<Scope>,
    /// If there are any, the token reads only the rows that one of them selects, such as `{k8s_namespace_name="shop"}`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selectors: Vec<String>,
    pub created_unix_seconds: u64,
    /// If absent, the token does not expire.
    pub expires_unix_seconds: Option<u64>,
}

/// An invalid field of a [`Grant`].
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum GrantError {
    #[error("`name` must be one line of at most {NAME_BYTES_MAX} bytes")]
    InvalidName,
    #[error("`scopes` must not be empty")]
    NoScopes,
    #[error("the {0} scope covers the whole cluster, so the token cannot have a `tenant`")]
    ClusterScope(Scope),
    #[error("selectors restrict only queries, so the token can have only the read scope")]
    RestrictedScope,
    #[error("`selectors` must have at most {SELECTOR_BYTES_MAX} bytes together")]
    LongSelectors,
}

impl Grant {
    /// Yields the tenants of the token; `None` if it is valid for every tenant.
    pub fn tenants(&self) -> Option<impl Iterator<Item = &str>> {
        Some(self.tenant.as_ref()?.split(TENANT_SEPARATOR))
    }

    /// Fails with the first invalid field.
    pub fn validate(&self) -> Result<(), GrantError> {
        if self.name.len() > NAME_BYTES_MAX || self.name.contains(char::is_control) {
            return Err(GrantError::InvalidName);
        }
        if self.scopes.is_empty() {
            return Err(GrantError::NoScopes);
        }
        if !self.selectors.is_empty() && self.scopes != [Scope::Read].into() {
            return Err(GrantError::RestrictedScope);
        }
        if self.selectors.iter().map(String::len).sum::<usize>() > SELECTOR_BYTES_MAX {
            return Err(GrantError::LongSelectors);
        }
        match self.scopes.iter().find(|scope| self.tenant.is_some() && !scope.is_per_tenant()) {
            Some(scope) => Err(GrantError::ClusterScope(*scope)),
            None => Ok(()),
        }
    }

    pub fn is_expired(&self, now_unix_seconds: u64) -> bool {
        self.expires_unix_seconds.is_some_and(|expiry| expiry <= now_unix_seconds)
    }
}

/// The stored form of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Token {
    pub hash: TokenHash,
    pub grant: Grant,
}

impl Token {
    /// The hash covers the selectors. If version 0.1.0 copies the token, as in a backup, it drops them, which must make the
    /// token invalid and not unrestricted.
    pub fn new(secret: &Secret, grant: Grant) -> Self {
        Token { hash: hash_with_selectors(secret, &grant.selectors), grant }
    }
}

fn hash_with_selectors(secret: &Secret, selectors: &[String]) -> TokenHash {
    let chain =
        |TokenHash(key), selector: &String| TokenHash(blake3::keyed_hash(&key, selector.as_bytes()).into());
    selectors.iter().fold(secret.hash(), chain)
}

/// The reason why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenError {
    Unknown,
    OtherCluster,
    Revoked(TokenId),
    Expired(TokenId),
    /// The token may have been created after this copy of the metadata.
    TooNew,
}

/// The tokens of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tokens {
    pub by_id: BTreeMap<TokenId, Token>,
    /// The highest id so far, including revoked tokens.
    pub last_id: TokenId,
    /// The id of each restored token, by the issuer and id of its [`TokenOrigin`]. An entry outlives the revocation of
    /// its token, so that another restore cannot bring it back.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restored: BTreeMap<u32, BTreeMap<TokenId, TokenId>>,
}

impl Tokens {
    /// Returns the id and the text of the next token. `random` must come from a cryptographic generator.
    pub fn next(&self, cluster: u128, [high, low]: [u128; 2]) -> (TokenId, Secret) {
        let id = self.last_id + 1;
        (id, Secret(format!("{PREFIX}{:08x}_{id}_{high:032x}{low:032x}", cluster as u32).into()))
    }

    /// Returns the id that a token has or had in `cluster`, the owner of these tokens; `None` if it never had the token.
    pub fn id_of(&self, cluster: u128, origin: TokenOrigin) -> Option<TokenId> {
        let is_own = origin.issuer == cluster as u32 && origin.id <= self.last_id;
        self.restored_id(origin).or(is_own.then_some(origin.id))
    }

    /// Returns the id that a restore gave to a token, even if it was revoked since.
    pub fn restored_id(&self, origin: TokenOrigin) -> Option<TokenId> {
        self.restored.get(&origin.issuer)?.get(&origin.id).copied()
    }

    /// Yields the unrevoked tokens of `cluster`, the owner of these tokens, in the order of their ids.
    pub fn with_origins(&self, cluster: u128) -> impl Iterator<Item = (TokenId, TokenOrigin, &Token)> {
        let mut origins = BTreeMap::new();
        for (&issuer, ids) in &self.restored {
            origins.extend(ids.iter().map(|(&id, &restored)| (restored, TokenOrigin { issuer, id })));
        }
        self.by_id.iter().map(move |(&id, token)| {
            (id, origins.get(&id).copied().unwrap_or(TokenOrigin { issuer: cluster as u32, id }), token)
        })
    }

    /// Looks up a token. `cluster` is `None` while the node has no metadata.
    pub fn verify(
        &self,
        cluster: Option<u128>,
        secret: &Secret,
        now_unix_seconds: u64,
    ) -> Result<(TokenId, &Grant), TokenError> {
        let origin = parse(secret.expose()).ok_or(TokenError::Unknown)?;
        let is_own = cluster.is_none_or(|cluster| cluster as u32 == origin.issuer);
        let id = self.restored_id(origin).or(is_own.then_some(origin.id)).ok_or(TokenError::OtherCluster)?;
        match self.by_id.get(&id) {
            None if id > self.last_id => Err(TokenError::TooNew),
            None => Err(TokenError::Revoked(id)),
            Some(token) if token.hash != hash_with_selectors(secret, &token.grant.selectors) => {
                Err(TokenError::Unknown)
            }
            Some(token) if token.grant.is_expired(now_unix_seconds) => Err(TokenError::Expired(id)),
            Some(token) => Ok((id, &token.grant)),
        }
    }
}

fn parse(text: &str) -> Option<TokenOrigin> {
    let (cluster, rest) = text.strip_prefix(PREFIX)?.split_once('_')?;
    let issuer = u32::from_str_radix(cluster, 16).ok()?;
    Some(TokenOrigin { issuer, id: rest.split_once('_')?.0.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn token_is_invalid_without_its_selectors() {
        let mut tokens = Tokens::default();
        let (id, secret) = tokens.next(7, [1, 2]);
        let (name, tenant, created_unix_seconds, expires_unix_seconds) = Default::default();
        let selectors = vec![r#"{team="shop"}"#.to_owned()];
        let scopes = [Scope::Read].into();
        let grant = Grant { name, tenant, scopes, selectors, created_unix_seconds, expires_unix_seconds };
        let editor = Grant { scopes: [Scope::Read, Scope::Edit].into(), ..grant.clone() };
        assert_eq!([&grant, &editor].map(Grant::validate), [Ok(()), Err(GrantError::RestrictedScope)]);
        tokens.last_id = id;
        tokens.by_id.insert(id, Token::new(&secret, grant));
        tokens.verify(Some(7), &secret, 0).unwrap();
        tokens.by_id.get_mut(&id).unwrap().grant.selectors.clear();
        assert_eq!(tokens.verify(Some(7), &secret, 0), Err(TokenError::Unknown));
    }

    fn issued() -> (Tokens, Secret) {
        let (id, secret) = Tokens::default().next(7, [11, 13]);
        let grant = Grant {
            selectors: Vec::new(),
            name: String::new(),
            tenant: None,
            scopes: [Scope::Read].into(),
            created_unix_seconds: 0,
            expires_unix_seconds: Some(100),
        };
        let by_id = [(id, Token { hash: secret.hash(), grant })].into();
        (Tokens { by_id, last_id: id, ..Tokens::default() }, secret)
    }

    #[test]
    fn token_is_valid_until_expiry_or_revocation() {
        let (mut tokens, secret) = issued();
        assert_eq!(Tokens::default().verify(None, &secret, 0), Err(TokenError::TooNew));
        assert_eq!(Tokens::default().verify(Some(7), &secret, 0), Err(TokenError::TooNew));
        assert_eq!(Tokens::default().verify(Some(8), &secret, 0), Err(TokenError::OtherCluster));
        assert!(tokens.verify(Some(7), &secret, 99).is_ok());
        assert_eq!(tokens.verify(Some(7), &secret, 100), Err(TokenError::Expired(1)));
        tokens.by_id.clear();
        assert_eq!(tokens.verify(Some(7), &secret, 0), Err(TokenError::Revoked(1)));
    }

    proptest! {
        #[test]
        fn any_edit_invalidates_a_token(at in 0..81_usize, removed in 0..2_usize, inserted in "[0-9a-fA-F_+]?") {
            let (tokens, secret) = issued();
            let mut text = secret.expose().to_owned();
            text.replace_range(at..at + removed, &inserted);
            prop_assert_eq!(tokens.verify(Some(7), &text.as_str().into(), 0).is_ok(), text == secret.expose());
        }
    }

    #[test]
    fn the_hash_of_a_secret_is_pinned() {
        let TokenHash(hash) = Secret::from("secret").hash();
        let expected = "5fbf08af2b116ab8f7f3c14b8ec01a46ce23d290e2ebc7a752d0982d54c054f2";
        assert_eq!(blake3::Hash::from(hash).to_hex().as_str(), expected);
    }
}
