//! The admin API that loads and deletes rule files.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use oteld_api::admin::ChangeResponse;
use oteld_api::rules::{CHANGE_RULES_PATH, CONSOLE_FILE_PREFIX, ChangeRules};
use oteld_cluster::command::Command;
use oteld_cluster::state::{ClusterState, Feature};
use oteld_query::logql::parse::may_use_any;
use oteld_rules::{Language, Rule};

use crate::admin::access::check_tenant;
use crate::gatherer::{AdminError, CHANGE_BYTES_MAX, Gatherer};
use crate::tenancy::parse_tenants;

pub(crate) fn router(gatherer: Gatherer) -> Router {
    Router::new().route(CHANGE_RULES_PATH, post(change_rules)).with_state(gatherer)
}

async fn change_rules(
    State(gatherer): State<Gatherer>,
    request: Result<Json<ChangeRules>, JsonRejection>,
) -> Result<Json<ChangeResponse>, AdminError> {
    gatherer.change_rules(request?.0).await.map(Json)
}

impl Gatherer {
    /// Applies a change entirely or not at all. The message has one line per file.
    pub async fn change_rules(&self, change: ChangeRules) -> Result<ChangeResponse, AdminError> {
        self.change_rules_if(change, BTreeMap::new()).await
    }

    /// Same as [`Gatherer::change_rules`], but fails unless the files in `expect` still have that content.
    pub(super) async fn change_rules_if(
        &self,
        change: ChangeRules,
        mut expect: BTreeMap<String, Option<Bytes>>,
    ) -> Result<ChangeResponse, AdminError> {
        let ChangeRules { tenant, load, language, delete, prune } = change;
        let tenant = check_tenant(&tenant)?;
        let language = language.map(|name| name.parse::<oteld_rules::Language>()).transpose();
        let language = language.map_err(|error| AdminError::Invalid(error.to_string()))?;
        let state = self.latest_state().await?;
        let previous = |name: &String| state.rule_files.get(&(tenant.clone(), name.clone())).cloned();
        let load = Vec::from_iter(load.into_iter().map(|(name, text)| NewFile {
            previous: previous(&name),
            name,
            text,
        }));
        let now_ms = (self.env.clock.now_unix_nanos() / 1_000_000) as i64;
        let mut files = self.env.tasks.blocking(move || compile(load, language, now_ms)).await?;
        check_features(&files, &state)?;
        let of_tenant = state.rule_files.iter().filter(|((owner, _), _)| *owner == tenant);
        let stored = BTreeMap::from_iter(of_tenant.map(|((_, name), content)| (name, content)));
        if let Some(name) = delete.iter().find(|name| !stored.contains_key(name)) {
            let names = Vec::from_iter(stored.keys());
            return Err(AdminError::NotFound(format!(
                "tenant {tenant} has no rule file {name:?}; it has {names:?}"
            )));
        }
        let is_pruned = |name: &str| prune && !name.starts_with(CONSOLE_FILE_PREFIX);
        for name in stored.keys().filter(|name| is_pruned(name) || delete.contains(name)) {
            files.entry((*name).clone()).or_insert(None);
        }
        for (name, content) in files.iter().filter(|_| !prune) {
            if stored.get(name).zip(content.as_ref()).is_some_and(|(old, new)| are_unrelated(old, new)) {
                return Err(AdminError::Conflict(format!(
                    "cannot replace {name}: the stored file has no group or rule in common with it; rename the new file, \
                     or run `otelctl rules delete {name}` first"
                )));
            }
        }
        let kept = stored
            .iter()
            .filter(|(name, _)| !files.contains_key(**name))
            .map(|(name, content)| (*name, *content));
        check_slo_names(
            kept.chain(files.iter().filter_map(|(name, content)| Some((name, content.as_ref()?)))),
        )?;
        let mut lines = Vec::new();
        files.retain(|name, content| {
            let effect = match (stored.get(name), &*content) {
                (_, None) => "deleted",
                (None, _) => "created",
                (Some(old), Some(new)) if *old == new => "unchanged",
                _ => "updated",
            };
            lines.push(format!("{name}: {effect}"));
            effect != "unchanged"
        });
        if files.values().flatten().map(Bytes::len).sum::<usize>() > CHANGE_BYTES_MAX {
            let kib = CHANGE_BYTES_MAX >> 10;
            return Err(AdminError::Invalid(format!(
                "the compressed rules exceed {kib} KiB; load fewer files at a time"
            )));
        }
        if !state.supports(Feature::RuleFileVersions) {
            expect.clear();
        }
        self.commit_input(Command::SetRuleFiles { tenant, files, expect }).await?;
        Ok(ChangeResponse { message: lines.join("\n") })
    }
}

/// Refuses the rules that the nodes of the previous release could not evaluate.
fn check_features(files: &BTreeMap<String, Option<Bytes>>, state: &ClusterState) -> Result<(), AdminError> {
    if state.supports(Feature::LogArrayElements) {
        return Ok(());
    }
    let groups =
        files.values().flatten().flat_map(|content| oteld_rules::decode(content).unwrap_or_default());
    match groups.flat_map(|group| group.rules).find(may_test_log_arrays) {
        Some(Rule { name, .. }) => Err(AdminError::Invalid(format!(
            "rule {name:?}: version 0.2.0 lacks LogQL's `any()`; upgrade all nodes first"
        ))),
        None => Ok(()),
    }
}

fn may_test_log_arrays(Rule { language, expression, .. }: &Rule) -> bool {
    let logql = match language {
        Language::PromQl => None,
        Language::LogQl => Some(0),
        Language::TraceQl => {
            ["logs(", "exceptions("].into_iter().filter_map(|join| expression.find(join)).min()
        }
    };
    logql.is_some_and(|start| may_use_any(&expression[start..]))
}

/// Two SLOs of the same name would record the same series.
fn check_slo_names<'a>(files: impl Iterator<Item = (&'a String, &'a Bytes)>) -> Result<(), AdminError> {
    let mut names = BTreeMap::new();
    for (file, content) in files {
        for slo in oteld_rules::decode(content).into_iter().flatten().filter_map(|group| group.slo) {
            if let Some(other) = names.insert(slo.name.clone(), file) {
                let name = slo.name;
                return Err(AdminError::Conflict(format!(
                    "the SLO {name:?} is in both {other} and {file}; rename one"
                )));
            }
        }
    }
    Ok(())
}

/// Detects two files that only happen to have the same name, such as the `alerts.yaml` of two mixins.
fn are_unrelated(old: &[u8], new: &[u8]) -> bool {
    let [old, new] = [old, new].map(|content| {
        let groups = oteld_rules::decode(content).unwrap_or_default().into_iter();
        BTreeSet::from_iter(
            groups.flat_map(|group| group.rules.into_iter().map(|rule| rule.name).chain([group.name])),
        )
    });
    !old.is_empty() && !new.is_empty() && old.is_disjoint(&new)
}

struct NewFile {
    name: String,
    text: String,
    /// The stored form of the file that it replaces.
    previous: Option<Bytes>,
}

/// Validates and encodes files. The error has one line per problem.
fn compile(
    files: Vec<NewFile>,
    language: Option<Language>,
    now_ms: i64,
) -> Result<BTreeMap<String, Option<Bytes>>, AdminError> {
    let mut compiled = BTreeMap::new();
    let mut errors = Vec::new();
    for NewFile { name, text, previous } in files {
        match oteld_rules::parse(&text, language) {
            Ok(mut groups) => {
                let previous = previous.and_then(|content| oteld_rules::decode(&content).ok());
                oteld_rules::set_load_times(&mut groups, &previous.unwrap_or_default(), now_ms);
                for group in groups.iter().filter(|group| !group.source_tenants.is_empty()) {
                    let Err(problem) = parse_tenants(group.source_tenants.iter().map(String::as_str)) else {
                        continue;
                    };
                    errors
                        .push(format!("{name}: group {:?}: invalid `source_tenants`: {problem}", group.name));
                }
                compiled.insert(name, Some(oteld_rules::encode(&groups).into()));
            }
            Err(diagnostics) => errors.extend(diagnostics.iter().map(|diagnostic| diagnostic.in_file(&name))),
        }
    }
    if errors.is_empty() { Ok(compiled) } else { Err(AdminError::Invalid(errors.join("\n"))) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rule_with_any_of_logql_waits_for_the_upgrade() {
        for (language, expr, is_new) in [
            (Language::LogQl, r#"count_over_time({a="b"} | !any (tag="x") [5m])"#, true),
            (Language::LogQl, r#"count_over_time({a="b"} |= "company(" | any="x" [5m])"#, false),
            (Language::TraceQl, r#"{ trace:id in logs(`{a="b"} | any(tag="x")`) } | rate()"#, true),
            (Language::TraceQl, r#"{ any(event:name = "retry") } | rate()"#, false),
        ] {
            let text = json!({ "groups": [{ "name": "g", "rules": [{ "alert": "A", "expr": expr }] }] });
            let groups = oteld_rules::parse(&text.to_string(), Some(language)).unwrap();
            let files = [("a.yaml".to_owned(), Some(oteld_rules::encode(&groups).into()))].into();
            let check = |feature_level| {
                check_features(&files, &ClusterState { feature_level, ..ClusterState::default() })
            };
            assert_eq!(check(2).is_err(), is_new, "{expr}");
            assert!(check(3).is_ok());
        }
    }
}
