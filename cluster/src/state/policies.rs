//! Token hashes, tenant limits and redaction rules. Every node enforces them from its own copy of the metadata.

use std::collections::BTreeMap;

use oteld_types::policy::{
    HashKey, Quota, RedactionRules, TenantPolicy, Token, TokenId, TokenOrigin, Tokens,
};
use serde::{Deserialize, Serialize};

use super::tenants::check_text;
use crate::command::{Applied, Rejected};

/// Every node saves all tokens with each change of the metadata.
const TOKENS_MAX: usize = 10_000;

/// How long an expired token is listed, and its holder learns that it has expired.
const EXPIRED_TOKEN_SECONDS: u64 = 30 * 86_400;

/// Maximum number of tokens that a cluster ever restores. It remembers them after their revocation.
const RESTORED_TOKENS_MAX: usize = 10 * TOKENS_MAX;

/// Maximum id of a restored token. New tokens need the ids above it.
const RESTORED_ID_MAX: TokenId = TokenId::MAX / 2;

/// The access policies of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policies {
    pub tokens: Tokens,
    pub defaults: TenantPolicy,
    /// The tenants whose own policy is not empty.
    pub by_tenant: BTreeMap<String, TenantPolicy>,
    /// Once it is set, only a restore changes it, so that the hash of a value stays the same.
    pub hash_key: Option<HashKey>,
}

impl Policies {
    pub(super) fn is_empty(&self) -> bool {
        *self == Policies::default()
    }

    /// Returns a tenant's own policy, or the defaults if `tenant` is `None`.
    pub fn get(&self, tenant: Option<&str>) -> TenantPolicy {
        tenant.map_or(Some(&self.defaults), |tenant| self.by_tenant.get(tenant)).cloned().unwrap_or_default()
    }

    /// Returns the limits in effect for a tenant. An absent limit means unlimited.
    pub fn quota(&self, tenant: &str) -> Quota {
        self.by_tenant.get(tenant).map(|own| own.limits).unwrap_or_default().or(self.defaults.limits)
    }

    /// Returns whether a tenant's queries get partial results without asking for them.
    pub fn allows_partial_response(&self, tenant: &str) -> bool {
        let own = self.by_tenant.get(tenant).and_then(|own| own.partial_response);
        own.or(self.defaults.partial_response).unwrap_or(false)
    }

    /// Returns a tenant's own redaction rules together with the default rules.
    pub fn redaction(&self, tenant: &str) -> RedactionRules {
        self.get(Some(tenant)).redaction.union(&self.defaults.redaction)
    }

    pub(super) fn add_token(&mut self, id: TokenId, token: Token) -> Result<Applied, Rejected> {
        if self.tokens.by_id.get(&id) == Some(&token) {
            return Ok(Applied::Unchanged);
        }
        self.insert_token(id, token, id.checked_sub(1) == Some(self.tokens.last_id))
    }

    pub(super) fn restore_token(
        &mut self,
        origin: TokenOrigin,
        id: TokenId,
        token: Token,
    ) -> Result<Applied, Rejected> {
        if self.tokens.restored_id(origin).is_some() {
            return Ok(Applied::Unchanged);
        }
        let invalid = |reason| Err(Rejected::Invalid("the token".to_owned(), reason));
        if id > RESTORED_ID_MAX {
            return invalid(format!("its id exceeds {RESTORED_ID_MAX}"));
        }
        if self.tokens.restored.values().map(BTreeMap::len).sum::<usize>() >= RESTORED_TOKENS_MAX {
            return invalid(format!("the cluster has already restored {RESTORED_TOKENS_MAX} tokens"));
        }
        self.insert_token(id, token, id > self.tokens.last_id)?;
        self.tokens.restored.entry(origin.issuer).or_default().insert(origin.id, id);
        Ok(Applied::Done)
    }

    fn insert_token(
        &mut self,
        id: TokenId,
        token: Token,
        is_id_available: bool,
    ) -> Result<Applied, Rejected> {
        let Tokens { by_id, last_id, .. } = &mut self.tokens;
        if !is_id_available {
            return Err(Rejected::Differs {
                what: "the last token id".to_owned(),
                actual: Some(last_id.to_string()),
            });
        }
        if by_id.len() >= TOKENS_MAX {
            let reason =
                format!("the cluster already has {TOKENS_MAX} tokens; revoke expired and unused ones");
            return Err(Rejected::Invalid("the token".to_owned(), reason));
        }
        by_id.insert(id, token);
        *last_id = id;
        Ok(Applied::Done)
    }

    pub(super) fn remove_token(&mut self, id: TokenId) -> Applied {
        self.tokens.by_id.remove(&id).map_or(Applied::Unchanged, |_| Applied::Done)
    }

    pub(super) fn forget_expired_tokens(&mut self, now_unix_seconds: u64) {
        let cutoff = now_unix_seconds.saturating_sub(EXPIRED_TOKEN_SECONDS);
        self.tokens.by_id.retain(|_, token| !token.grant.is_expired(cutoff));
    }

    pub(super) fn restore_hash_key(
        &mut self,
        expect: Option<HashKey>,
        key: HashKey,
    ) -> Result<Applied, Rejected> {
        if self.hash_key == Some(key) {
            return Ok(Applied::Unchanged);
        }
        if self.hash_key != expect {
            return Err(Rejected::Differs { what: "the hash key".to_owned(), actual: None });
        }
        self.hash_key = Some(key);
        Ok(Applied::Done)
    }

    /// The proposer validates the patterns. Members with different versions of the regex library could disagree.
    pub(super) fn set(
        &mut self,
        tenant: Option<String>,
        expect: &TenantPolicy,
        policy: TenantPolicy,
        hash_key: HashKey,
    ) -> Result<Applied, Rejected> {
        tenant.iter().try_for_each(|tenant| check_text("tenant", tenant))?;
        let current = self.get(tenant.as_deref());
        if current == policy {
            return Ok(Applied::Unchanged);
        }
        if current != *expect {
            return Err(Rejected::Differs { what: "the tenant policy".to_owned(), actual: None });
        }
        self.hash_key.get_or_insert(hash_key);
        match tenant {
            None => self.defaults = policy,
            Some(tenant) if policy == TenantPolicy::default() => drop(self.by_tenant.remove(&tenant)),
            Some(tenant) => drop(self.by_tenant.insert(tenant, policy)),
        }
        Ok(Applied::Done)
    }
}
