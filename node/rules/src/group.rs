//! Validated rule groups. The cluster metadata stores them, so their serialized names are a persistent format.

use std::collections::BTreeMap;
use std::io;
use std::sync::OnceLock;

pub use oteld_api::rules::QueryLanguage as Language;
use oteld_api::slos::Slo;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Rules that are evaluated in order, for the same timestamp.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Group {
    pub name: String,
    /// `None` selects the configured default.
    pub interval_ms: Option<i64>,
    /// How far the query time lags behind the evaluation time. `None` selects the configured default.
    pub query_offset_ms: Option<i64>,
    /// Maximum number of series or alerts of each rule; 0 means unlimited.
    pub limit: usize,
    /// The tenants that the expressions read, instead of the one that owns the group and receives its output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub source_tenants: Vec<String>,
    pub rules: Vec<Rule>,
    /// The SLO from which the rules were generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slo: Option<Slo>,
    #[serde(skip)]
    pub(crate) cache: GroupCache,
}

/// What follows from the rules of a group, computed at its first use. The rules must keep their meaning afterwards.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupCache {
    keys: OnceLock<Vec<RuleKey>>,
    /// For each rule, the index of the first one with which it may be in a batch; `None` if it must run alone.
    pub earliest_companions: OnceLock<Vec<Option<usize>>>,
}

/// The cache does not distinguish groups.
impl PartialEq for GroupCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    pub kind: RuleKind,
    /// The name of the alert or of the recorded metric.
    pub name: String,
    pub language: Language,
    pub expression: String,
    /// The time range of a TraceQL expression; `None` for the other languages, whose expressions state it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range_ms: Option<i64>,
    pub for_ms: i64,
    pub keep_firing_for_ms: i64,
    /// Includes the labels of the group. In an alerting rule, the values are templates.
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    /// Since this time in Unix milliseconds, the rule has had this meaning. Earlier steps are never evaluated.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub loaded_at_ms: i64,
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RuleKind {
    Alerting,
    Recording,
}

/// Identifies a rule within its group across reloads: by kind, name and labels, and its ordinal if those repeat. A rule
/// therefore keeps its alerts when its expression, durations or annotations are edited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RuleKey(u64, u32);

impl RuleKey {
    /// Returns the hash of the kind, name and labels, which stays the same if the rule moves to another group.
    pub fn identity(self) -> u64 {
        self.0
    }
}

impl Rule {
    /// Returns a rule without durations, labels and annotations.
    pub(crate) fn promql(kind: RuleKind, name: String, expression: String) -> Self {
        Rule {
            kind,
            name,
            language: Language::PromQl,
            expression,
            range_ms: None,
            for_ms: 0,
            keep_firing_for_ms: 0,
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            loaded_at_ms: 0,
        }
    }

    /// Yields the labels that have no template.
    pub(crate) fn fixed_labels(&self) -> impl Iterator<Item = (&str, &str)> {
        let labels = self.labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        labels.filter(|(_, value)| !value.contains("{{"))
    }
}

impl Group {
    /// Returns a group with the default settings.
    pub(crate) fn new(name: String, rules: Vec<Rule>) -> Self {
        Group {
            name,
            interval_ms: None,
            query_offset_ms: None,
            limit: 0,
            source_tenants: Vec::new(),
            rules,
            slo: None,
            cache: GroupCache::default(),
        }
    }

    /// Yields the rules in order of evaluation.
    pub fn keyed_rules(&self) -> impl Iterator<Item = (RuleKey, &Rule)> {
        let keys = self.cache.keys.get_or_init(|| keys_of(&self.rules));
        assert_eq!(keys.len(), self.rules.len(), "the rules of a group changed after their first use");
        keys.iter().copied().zip(&self.rules)
    }
}

fn keys_of(rules: &[Rule]) -> Vec<RuleKey> {
    let mut counts = BTreeMap::new();
    let key = |rule: &Rule| {
        let hash = xxh3_64(&to_json(&(rule.kind, &rule.name, &rule.labels)));
        RuleKey(hash, *counts.entry(hash).and_modify(|count| *count += 1).or_insert(0))
    };
    rules.iter().map(key).collect()
}

/// Sets [`Rule::loaded_at_ms`] in the groups of a file that replaces `previous` at `now_ms`.
pub fn set_load_times(groups: &mut [Group], previous: &[Group], now_ms: i64) {
    let timing =
        |of: &Group| (of.name.clone(), of.interval_ms, of.query_offset_ms, of.source_tenants.clone());
    let meaning = |of: &Rule| (of.language, of.expression.clone(), of.range_ms, of.for_ms);
    for group in groups {
        let same_group = previous.iter().find(|other| timing(other) == timing(group));
        let old = BTreeMap::from_iter(same_group.into_iter().flat_map(Group::keyed_rules));
        let keys = Vec::from_iter(group.keyed_rules().map(|(key, _)| key));
        for (key, rule) in keys.iter().zip(&mut group.rules) {
            let same_rule = old.get(key).filter(|other| meaning(other) == meaning(rule));
            rule.loaded_at_ms = same_rule.map_or(now_ms, |other| other.loaded_at_ms);
        }
    }
}

/// Serializes the groups of a file as zstd-compressed JSON.
pub fn encode(groups: &[Group]) -> Vec<u8> {
    zstd::bulk::compress(&to_json(&groups), 9).expect("compressing in memory cannot fail")
}

/// Inverse of [`encode`]. Fails if `bytes` is malformed.
pub fn decode(bytes: &[u8]) -> io::Result<Vec<Group>> {
    Ok(serde_json::from_slice(&zstd::decode_all(bytes)?)?)
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all maps have string keys")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_stored_format_stays_readable() {
        let stored = r#"[{"name":"g","interval_ms":5000,"query_offset_ms":null,"limit":0,"rules":[{"kind":"alerting",
            "name":"A","language":"promql","expression":"up","for_ms":60000,"keep_firing_for_ms":0,"labels":{"a":"b"},
            "annotations":{}}]}]"#;
        let source =
            "groups: [{name: g, interval: 5s, rules: [{alert: A, expr: up, for: 1m, labels: {a: b}}]}]";
        let groups = crate::parse(source, None).unwrap();
        assert_eq!(decode(&zstd::bulk::compress(stored.as_bytes(), 1).unwrap()).unwrap(), groups);
        assert_eq!(decode(&encode(&groups)).unwrap(), groups);
    }
}
