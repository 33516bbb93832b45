//! Rules that drop or hash attributes and mask text, and their compiled form.

use std::collections::BTreeSet;
use std::fmt;

use itertools::Itertools;
use regex::bytes::{Regex, RegexBuilder};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The replacement of masked text. It is short, so that masking cannot inflate a request much.
pub const MASK: &str = "***";

/// Joins the keys of nested entries to a path. Rules treat it as punctuation, and can start to match after it.
pub const PATH_SEPARATOR: char = '\0';

const RULES_MAX: usize = 100;
const PATTERN_BYTES_MAX: usize = 1024;

/// What to remove from telemetry before it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RedactionRules {
    /// Keys of the attributes to remove. Case is ignored, all punctuation is equivalent, and `*` matches any text.
    pub drop: BTreeSet<String>,
    /// Keys of the attributes whose values are replaced by a keyed hash, in the same syntax.
    pub hash: BTreeSet<String>,
    /// Regular expressions whose matches are replaced by `***`.
    pub mask: BTreeSet<String>,
}

/// An invalid field of [`RedactionRules`]. It does not quote a pattern, which may contain a secret.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum RedactionError {
    #[error("`{field}` may have up to {RULES_MAX} patterns of 1 to {PATTERN_BYTES_MAX} bytes")]
    OutOfBounds { field: &'static str },
    #[error("the patterns of `drop` or `hash` are too large")]
    KeysTooLarge,
    #[error("invalid regular expression in `mask`: {reason}")]
    InvalidMask { reason: String },
}

impl RedactionRules {
    pub fn is_empty(&self) -> bool {
        self.drop.is_empty() && self.hash.is_empty() && self.mask.is_empty()
    }

    /// Returns the rules of both sets.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        RedactionRules {
            drop: &self.drop | &other.drop,
            hash: &self.hash | &other.hash,
            mask: &self.mask | &other.mask,
        }
    }

    /// Fails if there are too many patterns, or if one is invalid.
    pub fn validate(&self) -> Result<(), RedactionError> {
        for (field, patterns) in [("drop", &self.drop), ("hash", &self.hash), ("mask", &self.mask)] {
            if patterns.len() > RULES_MAX
                || patterns.iter().any(|text| !(1..=PATTERN_BYTES_MAX).contains(&text.len()))
            {
                return Err(RedactionError::OutOfBounds { field });
            }
        }
        Redactor::new(self, HashKey::default(), "").map(drop)
    }
}

/// The cluster's secret for hashing attributes. Without one, a reader could find an email address by trying candidates.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HashKey(pub [u8; 16]);

impl fmt::Debug for HashKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HashKey(..)")
    }
}

/// What a rule does with an attribute, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyAction {
    Drop,
    Hash,
}

/// The compiled rules of one tenant.
pub struct Redactor {
    keys: Vec<(KeyAction, Regex)>,
    masks: Vec<Regex>,
    tenant_key: [u8; 32],
    fingerprint: u64,
}

impl fmt::Debug for Redactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redactor").finish_non_exhaustive()
    }
}

impl Redactor {
    /// Compiles `rules`. Fails like [`RedactionRules::validate`].
    pub fn new(rules: &RedactionRules, HashKey(key): HashKey, tenant: &str) -> Result<Self, RedactionError> {
        let tenant_key = blake3::derive_key("oteld attribute redaction", &[&key, tenant.as_bytes()].concat());
        let mut hasher = blake3::Hasher::new_keyed(&tenant_key);
        for (kind, patterns) in (0..).zip([&rules.drop, &rules.hash, &rules.mask]) {
            for pattern in patterns {
                // UTF-8 never contains 255.
                hasher.update(&[255, kind]).update(pattern.as_bytes());
            }
        }
        let mut fingerprint = [0; 8];
        hasher.finalize_xof().fill(&mut fingerprint);
        let keys = [(KeyAction::Drop, &rules.drop), (KeyAction::Hash, &rules.hash)];
        let keys = keys.into_iter().filter(|(_, globs)| !globs.is_empty());
        Ok(Redactor {
            keys: keys.map(|(action, globs)| compile_keys(globs).map(|keys| (action, keys))).try_collect()?,
            masks: rules.mask.iter().map(|pattern| compile_mask(pattern)).try_collect()?,
            tenant_key,
            fingerprint: u64::from_le_bytes(fingerprint),
        })
    }

    /// Returns a hash of the rules and the key. Equal fingerprints imply equal output.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns the action for an attribute key, or for the last keys of a [path](PATH_SEPARATOR). Dropping takes precedence.
    pub fn action(&self, key: &str) -> Option<KeyAction> {
        self.keys.iter().find(|(_, keys)| keys.is_match(key.as_bytes())).map(|(action, _)| *action)
    }

    /// Returns 32 hexadecimal digits that stand for `value`. They differ between tenants.
    pub fn hash(&self, value: &[u8]) -> String {
        blake3::keyed_hash(&self.tenant_key, value).to_hex()[..32].to_owned()
    }

    /// Replaces each run of matched bytes by [`MASK`]; `None` if nothing matches. Every pattern sees the original text, so
    /// one cannot break up the match of another. Valid UTF-8 stays valid.
    pub fn mask(&self, text: &[u8]) -> Option<Vec<u8>> {
        let first = self.masks.iter().position(|mask| mask.is_match(text))?;
        let matches = self.masks[first..].iter().map(|mask| mask.find_iter(text));
        let mut masked = Vec::with_capacity(text.len());
        let mut end = 0;
        for found in matches.kmerge_by(|a, b| a.start() < b.start()) {
            if found.start() > end || masked.is_empty() {
                masked.extend_from_slice(&text[end..found.start()]);
                masked.extend_from_slice(MASK.as_bytes());
            }
            end = end.max(found.end());
        }
        masked.extend_from_slice(&text[end..]);
        Some(masked)
    }
}

fn compile_keys(globs: &BTreeSet<String>) -> Result<Regex, RedactionError> {
    // Users copy keys from PromQL and LogQL, which show `user.email` as `user_email`.
    let literal = |text: &str| {
        text.split(|c: char| c.is_ascii() && !c.is_alphanumeric())
            .map(regex::escape)
            .join("[[:ascii:]&&[:^alnum:]]")
    };
    let alternatives = globs.iter().map(|glob| glob.split('*').map(literal).join(".*")).join("|");
    let compiled = RegexBuilder::new(&format!("(?is)(?:^|{PATH_SEPARATOR})(?:{alternatives})$")).build();
    compiled.map_err(|_| RedactionError::KeysTooLarge)
}

fn compile_mask(pattern: &str) -> Result<Regex, RedactionError> {
    let invalid = |reason: &dyn fmt::Display| RedactionError::InvalidMask { reason: reason.to_string() };
    // Unlike `bytes::Regex`, this parser rejects patterns that can match part of a character.
    let syntax = regex_syntax::parse(pattern).map_err(|error| match error {
        regex_syntax::Error::Parse(error) => invalid(error.kind()),
        regex_syntax::Error::Translate(error) => invalid(error.kind()),
        _ => invalid(&"syntax error"),
    })?;
    if syntax.properties().minimum_len() == Some(0) {
        return Err(invalid(&"it matches empty text"));
    }
    Regex::new(pattern).map_err(|_| invalid(&"it is too large"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn keys_match_whole_in_any_spelling() {
        let drop = ["*.password".to_owned()].into();
        let hash = ["user_*".to_owned()].into();
        let redactor =
            Redactor::new(&RedactionRules { drop, hash, mask: [].into() }, HashKey::default(), "a").unwrap();
        for (key, action) in [
            ("DB_Password", Some(KeyAction::Drop)),
            ("user.password", Some(KeyAction::Drop)),
            ("User Email", Some(KeyAction::Hash)),
            ("user.email", Some(KeyAction::Hash)),
            ("db.password.length", None),
            ("users", None),
            ("request\0user\0email", Some(KeyAction::Hash)),
            ("request\0superuser\0email", None),
            ("request.user.email", None),
        ] {
            assert_eq!(redactor.action(key), action, "{key}");
        }
    }

    #[test]
    fn a_hash_depends_on_the_cluster_and_the_tenant() {
        let hash = |(key, tenant)| {
            Redactor::new(&Default::default(), HashKey([key; 16]), tenant).unwrap().hash(b"x")
        };
        assert_eq!(BTreeSet::from([(1, "a"), (1, "a"), (1, "b"), (2, "a")].map(hash)).len(), 3);
    }

    #[test]
    fn errors_do_not_quote_the_pattern() {
        for pattern in ["(sesame", "(sesame)?", "sesame(?-u:.)"] {
            let error = RedactionRules { mask: [pattern.to_owned()].into(), ..Default::default() }
                .validate()
                .unwrap_err()
                .to_string();
            assert!(error.contains("`mask`") && !error.contains("sesame"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn exactly_the_matched_characters_are_masked(
            mask in prop::collection::btree_set("[abé]{1,3}", 0..4),
            text in "[abcé]{0,20}",
        ) {
            let is_matched = |at: usize| {
                mask.iter().flat_map(|word| text.match_indices(word)).any(|(from, word)| (from..from + word.len()).contains(&at))
            };
            let marked = text.char_indices().map(|(at, letter)| if is_matched(at) { '#' } else { letter });
            let expected = String::from_iter(marked.dedup_by(|a, b| (*a, *b) == ('#', '#'))).replace('#', MASK);
            let redactor = Redactor::new(&RedactionRules { mask, ..Default::default() }, HashKey::default(), "").unwrap();
            prop_assert_eq!(redactor.mask(text.as_bytes()).unwrap_or(text.into()), expected.into_bytes());
        }
    }

    #[test]
    fn hashed_values_are_pinned() {
        let redactor = Redactor::new(&RedactionRules::default(), HashKey([1; 16]), "shop").unwrap();
        assert_eq!(redactor.hash(b"value"), "b11905be9f5f981dce50fb99dda33ba1");
    }
}
