//! Parses and validates [rule files](https://prometheus.io/docs/prometheus/latest/configuration/recording_rules/).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use oteld_api::slos::{Slo, SloQueries, WINDOW_VARIABLE};
use oteld_query::duration::prometheus_duration_ms;
use oteld_query::logql::{self, Direction, QueryParameters, QueryTime};
use oteld_query::string_literal::string_literal;
use oteld_query::template::alert::AlertTemplate;
use oteld_query::traceql::ast::MetricsQuery;
use oteld_query::traceql::metrics::{Intervals, MetricsRequest};
use oteld_query::{LeafRequest, Limits, QueryError, promql, traceql};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_saphyr::{Options, Spanned, UserMessageFormatter};

use crate::group::{Group, Language, Rule, RuleKind};
use crate::slo::Objective;

const INTERVAL_MS_MIN: i64 = 1000;
const TRACEQL_RANGE_MS: i64 = 300_000;

/// An error in a file.
#[derive(Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// Counted from 1.
    pub line: u64,
    pub message: String,
}

impl Diagnostic {
    /// Returns `file:line: message`.
    pub fn in_file(&self, file: &str) -> String {
        format!("{file}:{}: {}", self.line, self.message)
    }
}

/// Parses a rule file. `language` applies to the rules that state none; without it, that of each expression is detected.
///
/// # Errors
/// The first error in the YAML syntax or structure, or else all invalid values, sorted by line.
pub fn parse(text: &str, language: Option<Language>) -> Result<Vec<Group>, Vec<Diagnostic>> {
    let mut options = Options::default();
    // One anchor with common labels may serve hundreds of rules. The other limits on aliases remain.
    options.budget.iter_mut().for_each(|budget| budget.enforce_alias_anchor_ratio = false);
    let documents: Vec<Option<FileNode>> = serde_saphyr::from_str_multiple_with_options(text, options)
        .map_err(|error| {
            let line = error.location().map_or(1, |location| location.line());
            vec![Diagnostic {
                line,
                message: error.without_snippet().render_with_formatter(&UserMessageFormatter),
            }]
        })?;
    let mut documents = VecDeque::from_iter(documents.into_iter().flatten());
    let slos = Vec::from_iter(documents.iter_mut().flat_map(|document| document.slos.take()).flatten());
    let nodes = groups_of(documents);
    let mut validator = Validator { language, ..Validator::default() };
    let mut groups = Vec::from_iter(nodes.iter().map(|node| validator.group(node)));
    groups.extend(slos.iter().filter_map(|node| validator.slo(node)));
    let mut errors = validator.errors;
    errors.sort_by_key(|error| error.line);
    if errors.is_empty() { Ok(groups) } else { Err(errors) }
}

/// Concatenates the groups of all documents. If several Kubernetes manifests have a group of the same name, each gets the
/// name of its manifest as a prefix.
fn groups_of(mut documents: VecDeque<FileNode>) -> Vec<GroupNode> {
    let mut groups = Vec::new();
    while let Some(FileNode { groups: plain, spec, metadata, items, .. }) = documents.pop_front() {
        documents.extend(items.into_iter().flatten());
        let MetadataNode { namespace, name } = metadata.unwrap_or_default();
        let prefix = String::from_iter([namespace, name].into_iter().flatten().map(|part| part + "/"));
        let lists = [plain, spec.and_then(|spec| spec.groups)];
        groups.extend(lists.into_iter().flatten().flatten().map(|group| (prefix.clone(), group)));
    }
    let mut counts = BTreeMap::new();
    for (_, group) in &groups {
        *counts.entry(group.name.value.clone()).or_insert(0) += 1;
    }
    for (prefix, group) in groups.iter_mut().filter(|(_, group)| counts[&group.name.value] > 1) {
        group.name.value.insert_str(0, prefix);
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

type Text = Spanned<String>;
type Pairs = Option<BTreeMap<String, Spanned<Option<String>>>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileNode {
    groups: Option<Vec<GroupNode>>,
    /// Not part of Prometheus' format.
    slos: Option<Vec<Spanned<Slo>>>,
    /// Files for Mimir's and Loki's tools have this key.
    #[serde(rename = "namespace")]
    _namespace: Option<IgnoredAny>,
    // The keys of the Prometheus Operator's `PrometheusRule`.
    spec: Option<SpecNode>,
    #[serde(rename = "apiVersion")]
    _api_version: Option<IgnoredAny>,
    #[serde(rename = "kind")]
    _kind: Option<IgnoredAny>,
    metadata: Option<MetadataNode>,
    #[serde(rename = "status")]
    _status: Option<IgnoredAny>,
    /// The manifests in the output of `kubectl get -o yaml`.
    items: Option<Vec<FileNode>>,
}

#[derive(Default, Deserialize)]
struct MetadataNode {
    namespace: Option<String>,
    name: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SpecNode {
    groups: Option<Vec<GroupNode>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupNode {
    name: Text,
    interval: Option<Text>,
    #[serde(alias = "evaluation_delay")]
    query_offset: Option<Text>,
    limit: Option<usize>,
    /// Thanos' key. oteld always behaves as with `abort`.
    #[serde(rename = "partial_response_strategy")]
    _partial_response_strategy: Option<IgnoredAny>,
    /// Mimir's key.
    source_tenants: Option<Vec<String>>,
    /// Not part of Prometheus' format.
    language: Option<Language>,
    labels: Pairs,
    rules: Option<Vec<Spanned<RuleNode>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleNode {
    record: Option<String>,
    alert: Option<String>,
    expr: Option<Text>,
    /// Not part of Prometheus' format.
    language: Option<Language>,
    /// Not part of Prometheus' format.
    range: Option<Text>,
    r#for: Option<Text>,
    keep_firing_for: Option<Text>,
    labels: Pairs,
    annotations: Pairs,
}

/// Converts nodes to groups. It continues after an error, to report all of them.
#[derive(Default)]
struct Validator {
    language: Option<Language>,
    group_names: BTreeSet<String>,
    /// The current group or rule, as the prefix of messages.
    subject: String,
    errors: Vec<Diagnostic>,
}

impl Validator {
    fn reject<T>(&mut self, node: &Spanned<T>, message: &str) {
        let message = format!("{}: {message}", self.subject);
        self.errors.push(Diagnostic { line: node.referenced.line(), message });
    }

    fn group(&mut self, node: &GroupNode) -> Group {
        let name = node.name.value.clone();
        self.subject = format!("group {name:?}");
        if name.is_empty() || !self.group_names.insert(name.clone()) {
            self.reject(&node.name, "a group needs a name that is unique in its file");
        }
        let interval_ms = self.duration(&node.interval).filter(|ms| *ms != 0);
        if let (Some(interval), Some(..INTERVAL_MS_MIN)) = (&node.interval, interval_ms) {
            self.reject(interval, "the interval must be at least 1s");
        }
        let query_offset_ms = self.duration(&node.query_offset);
        let rules = node.rules.iter().flatten().filter_map(|rule| self.rule(rule, node)).collect();
        let source_tenants = node.source_tenants.clone().unwrap_or_default();
        let limit = node.limit.unwrap_or(0);
        Group { interval_ms, query_offset_ms, limit, source_tenants, ..Group::new(name, rules) }
    }

    fn slo(&mut self, node: &Spanned<Slo>) -> Option<Group> {
        self.subject = format!("SLO {:?}", node.value.name);
        let group = slo_group(&node.value).inspect_err(|error| self.reject(node, &error.message)).ok()?;
        if !self.group_names.insert(group.name.clone()) {
            self.reject(node, "an SLO needs a unique name");
        }
        Some(group)
    }

    fn rule(&mut self, node: &Spanned<RuleNode>, group: &GroupNode) -> Option<Rule> {
        let RuleNode { record, alert, expr, language, range, r#for, keep_firing_for, labels, annotations } =
            &node.value;
        self.subject = format!("group {:?}", group.name.value);
        let (kind, name) = match [record, alert].map(|name| name.clone().filter(|name| !name.is_empty())) {
            [Some(name), None] => (RuleKind::Recording, name),
            [None, Some(name)] => (RuleKind::Alerting, name),
            _ => {
                self.reject(node, "a rule needs exactly one of `record` and `alert`");
                return None;
            }
        };
        self.subject = format!("rule {name:?}");
        let Some(expr) = expr else {
            self.reject(node, "`expr` is missing");
            return None;
        };
        let language = self.expression(expr, language.or(group.language).or(self.language));
        let rule = Rule {
            kind,
            name,
            language,
            range_ms: self.range(range, language),
            expression: expr.value.trim().to_owned(),
            for_ms: self.duration(r#for).unwrap_or(0),
            keep_firing_for_ms: self.duration(keep_firing_for).unwrap_or(0),
            labels: [&group.labels, labels]
                .into_iter()
                .flat_map(|labels| self.pairs("label", labels, kind))
                .collect(),
            annotations: self.pairs("annotation", annotations, kind),
            loaded_at_ms: 0,
        };
        if kind == RuleKind::Recording {
            if rule.for_ms != 0 || rule.keep_firing_for_ms != 0 || !rule.annotations.is_empty() {
                self.reject(node, "only an alerting rule can have `for`, `keep_firing_for` or `annotations`");
            }
            if rule.name.contains(['{', '}']) {
                self.reject(node, "`record` must be a metric name; move its labels to `labels`");
            }
        }
        Some(rule)
    }

    fn duration(&mut self, node: &Option<Text>) -> Option<i64> {
        let node = node.as_ref()?;
        let parsed = prometheus_duration_ms(&node.value).filter(|ms| *ms >= 0);
        if parsed.is_none() {
            self.reject(
                node,
                &format!("invalid duration {:?}: expected a value such as 30s or 1h30m", node.value),
            );
        }
        parsed
    }

    fn range(&mut self, node: &Option<Text>, language: Language) -> Option<i64> {
        let range_ms = self.duration(node);
        if let Some(node) = node.as_ref().filter(|_| language != Language::TraceQl || range_ms == Some(0)) {
            self.reject(node, "only a TraceQL rule can have a `range`, and it must be positive");
        }
        (language == Language::TraceQl).then(|| range_ms.unwrap_or(TRACEQL_RANGE_MS))
    }

    fn pairs(&mut self, what: &str, nodes: &Pairs, kind: RuleKind) -> BTreeMap<String, String> {
        let mut pairs = BTreeMap::new();
        for (name, node) in nodes.iter().flatten() {
            let text = node.value.clone().unwrap_or_default();
            if name.is_empty() || name == "__name__" {
                self.reject(node, &format!("invalid {what} name {name:?}"));
            }
            if kind == RuleKind::Alerting
                && let Err(error) = AlertTemplate::parse(&text)
            {
                self.reject(node, &format!("{what} {name:?}: {error}"));
            }
            pairs.insert(name.clone(), text);
        }
        pairs
    }

    /// Validates an expression and returns its language.
    fn expression(&mut self, node: &Text, stated: Option<Language>) -> Language {
        let text = node.value.trim();
        let promql = plan_promql(text);
        let logql = plan_logql(text);
        let language = stated.unwrap_or_else(|| match (&promql, &logql) {
            // Such as `rate({app="a"}[5m])`.
            (Ok(_), Ok(plan)) if plan.request().is_some() && !text.contains("__name__") => {
                self.reject(
                    node,
                    "the expression is valid in both PromQL and LogQL; add `language: logql` or `language: promql` to the \
                     rule or its group, or pass --language",
                );
                Language::LogQl
            }
            (Err(_), Ok(_)) => Language::LogQl,
            (Err(_), Err(_)) if resembles_traceql(text) => Language::TraceQl,
            (Err(_), Err(_)) if has_pipeline(text) => Language::LogQl,
            _ => Language::PromQl,
        });
        match (language, promql, logql) {
            (Language::PromQl, Err(error), _) => self.reject(node, &format!("invalid PromQL: {error}")),
            (Language::LogQl, _, Err(error)) => self.reject(node, &format!("invalid LogQL: {error}")),
            (Language::TraceQl, ..) => {
                if let Err(error) = check_traceql(text) {
                    self.reject(node, &format!("invalid TraceQL: {error}"));
                }
            }
            _ => {}
        }
        language
    }
}

/// Validates an SLO, and returns its rules.
fn slo_group(slo: &Slo) -> Result<Group, QueryError> {
    let objective = Objective::new(slo)?;
    let SloQueries { errors, total, error_ratio, .. } = &objective.queries;
    for (subject, query) in
        [("`errors`", errors), ("`total`", total), ("the ratio of `errors` and `total`", error_ratio)]
    {
        plan_promql(&query.replace(WINDOW_VARIABLE, "5m"))
            .map_err(|error| QueryError::bad(format!("invalid PromQL in {subject}: {error}")))?;
    }
    for (name, text) in &slo.labels {
        if name.is_empty() || name == "__name__" {
            return Err(QueryError::bad(format!("invalid label name {name:?}")));
        }
        AlertTemplate::parse(text).map_err(|error| QueryError::bad(format!("label {name:?}: {error}")))?;
    }
    Ok(objective.group())
}

fn plan_promql(text: &str) -> Result<promql::Plan, QueryError> {
    promql::Plan::instant(text, 0, promql::LOOKBACK_MS, &Limits::default())
}

fn plan_logql(text: &str) -> Result<logql::MetricPlan, QueryError> {
    let kind = QueryTime::Range { start_unix_nano: 0, end_unix_nano: 0, step_nanos: 1_000_000_000 };
    match logql::plan(
        text,
        QueryParameters { kind, limit: 1, direction: Direction::Backward },
        &Limits::default(),
    )? {
        logql::Plan::Entries(_) => {
            Err(QueryError::bad("a rule needs a metric query, such as count_over_time(... [5m])"))
        }
        logql::Plan::Metric(plan) => {
            if let Some(request) = plan.request() {
                LeafRequest::from(request).check_subqueries(&Limits::default())?;
            }
            Ok(plan)
        }
    }
}

fn check_traceql(text: &str) -> Result<(), QueryError> {
    let check = |request| LeafRequest::from(request).check_subqueries(&Limits::default());
    traceql_requests(text)?.into_iter().try_for_each(check)
}

/// Returns the request of each aggregation in the TraceQL expression of a rule, for an arbitrary time.
pub(crate) fn traceql_requests(text: &str) -> Result<Vec<MetricsRequest>, QueryError> {
    match traceql::parse_metrics(text, Limits::default().query_length_max)? {
        MetricsQuery::Series { aggregations, .. } => {
            Ok(aggregations.into_iter().map(|of| MetricsRequest::new(of, Intervals::one(0..1))).collect())
        }
        MetricsQuery::Compare(..) => Err(QueryError::bad("a rule cannot use compare()")),
    }
}

/// Returns whether an expression is TraceQL, or has a metrics function as a pipeline stage, which only TraceQL allows.
fn resembles_traceql(text: &str) -> bool {
    let code = without_string_literals(text);
    let mut stages = code.split('|').skip(1).filter_map(|stage| Some(stage.split_once('(')?.0.trim()));
    check_traceql(text).is_ok()
        || stages.any(|name| ["rate", "compare"].contains(&name) || name.ends_with("_over_time"))
}

/// Removes the string literals of a query, up to the first invalid one. They can hold a query in another language.
fn without_string_literals(mut text: &str) -> String {
    let mut code = String::new();
    while let Some(quote) = text.find(['"', '`']) {
        let mut rest = &text[quote..];
        if string_literal(&mut rest).is_err() {
            break;
        }
        code += &text[..quote];
        text = rest;
    }
    code + text
}

/// Returns whether a `|` follows a selector. Only decides which parser's error is shown.
fn has_pipeline(text: &str) -> bool {
    text.split('}').skip(1).any(|rest| rest.trim_start().starts_with('|'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "groups:\n- name: g\n  rules:\n";

    #[test]
    fn each_error_has_its_line() {
        for (body, line, message) in [
            ("  - alert: A\n    expr: sum(\n", 5, "invalid PromQL"),
            ("  - alert: A\n    expr: 'rate({a=\"b\"} | nope [1m])'\n", 5, "invalid LogQL"),
            ("  - alert: A\n    expr: '{a=\"b\"} |= \"x\"'\n", 5, "needs a metric query"),
            ("  - alert: A\n    expr: '{ nope } | rate() > 1'\n", 5, "invalid TraceQL"),
            ("  - alert: A\n    expr: '{} | compare({})'\n", 5, "cannot use compare()"),
            ("  - alert: A\n    expr: '{ trace:id in logs(`{`) } | rate()'\n", 5, "in logs(): "),
            (
                "  - alert: A\n    expr: 'rate({a=\"b\"} | c in traces(`{} | rate()`) [1m])'\n",
                5,
                "in traces(): ",
            ),
            ("  - alert: A\n    expr: 'rate({a=\"b\"} |= \"| rate(\" | nope [1m])'\n", 5, "invalid LogQL"),
            ("  - alert: A\n    expr: up\n    range: 5m\n", 6, "only a TraceQL rule"),
            ("  - alert: A\n    expr: up\n    for: 5 minutes\n", 6, "invalid duration"),
            ("  - alert: A\n    expr: up\n    four: 5m\n", 6, "four"),
            ("  - alert: A\n    expr: up\n    expr: up\n", 6, "duplicate"),
            ("  - alert: A\n    expr: up\n    labels:\n      a: '{{ $lables }}'\n", 7, "undefined variable"),
            ("  - alert: A\n    expr: up\n    labels:\n      __name__: b\n", 7, "invalid label name"),
            (
                "  - alert: A\n    expr: rate({app=`a`}[1m])\n  - {alert: B, expr: up}\n",
                5,
                "`language: logql`",
            ),
            ("  - alert: A\n", 4, "`expr` is missing"),
            ("  - alert: A\n    record: b\n    expr: up\n", 4, "exactly one"),
            ("  - record: a\n    expr: up\n    for: 1m\n", 4, "only an alerting rule"),
            ("  - record: a{b=\"c\"}\n    expr: up\n", 4, "metric name"),
            ("- name: g\n", 4, "unique"),
            ("  interval: 10ms\n", 4, "at least 1s"),
        ] {
            let errors = parse(&[HEAD, body].concat(), None).unwrap_err();
            assert!(
                matches!(&errors[..], [e] if e.line == line && e.message.contains(message)),
                "{body}{errors:?}"
            );
        }
        let two = [HEAD, "  - {alert: A, expr: (}\n  - {alert: B, expr: up}\n  - {alert: C}\n"].concat();
        assert!(parse(&two, None).unwrap_err().iter().map(|error| error.line).eq([4, 6]));
    }

    #[test]
    fn scalars_stay_verbatim_and_anchors_are_merged() {
        let first =
            "  - &base {alert: A, expr: 1, for: 0, labels: {slo: 99.90, page: yes, team: , tier: 010}}\n";
        let text =
            [HEAD, first, &"  - {<<: *base, alert: B}\n".repeat(500), "  labels: {tier: x, zone: a}\n"]
                .concat();
        let rule = parse(&text, None).unwrap()[0].rules[500].clone();
        assert_eq!((&*rule.name, &*rule.expression), ("B", "1"));
        assert_eq!(Vec::from_iter(rule.labels.values()), ["yes", "99.90", "", "010", "a"]);
        assert!(parse("# no rules yet\n", None).unwrap().is_empty());
    }

    #[test]
    fn all_documents_of_a_kubernetes_manifest_are_read() {
        let document = |name| {
            format!(
                "---\napiVersion: v\nkind: PrometheusRule\nmetadata: {{}}\nspec:\n  groups: [{{name: {name}}}]\n"
            )
        };
        assert_eq!(parse(&["a", "b"].map(document).concat(), None).unwrap().len(), 2);
    }

    #[test]
    fn manifests_in_a_list_may_repeat_group_names() {
        let text = "kind: List\nitems:
- {metadata: {name: a, namespace: shop, uid: x}, spec: {groups: [{name: g}, {name: h}]}}
- {metadata: {name: b}, spec: {groups: [{name: g}]}, status: {}}";
        let groups = parse(text, None).unwrap();
        assert_eq!(Vec::from_iter(groups.iter().map(|group| &group.name)), ["shop/a/g", "h", "b/g"]);
        assert!(parse(&text.replace("name: h", "name: g"), None).unwrap_err()[0].message.contains("unique"));
    }

    #[test]
    fn the_language_is_detected_unless_it_is_given() {
        use Language::{LogQl, PromQl, TraceQl};
        for (expression, given, expected) in [
            ("rate(requests[1m])", None, PromQl),
            ("vector(1)", None, PromQl),
            ("({ status = error } | rate()) / ({} | rate()) > 0.1", None, TraceQl),
            (r#"rate({__name__="requests"}[1m])"#, None, PromQl),
            (r#"rate({app="a"} != "x" [1m])"#, None, LogQl),
            (r#"rate({app="a"}[1m])"#, Some(PromQl), PromQl),
            ("rate({app=`a`}[1m])\n    language: logql\n  language: promql", None, LogQl),
            ("rate({app=`a`}[1m])\n  language: logql", Some(PromQl), LogQl),
        ] {
            let groups = parse(&format!("{HEAD}  - alert: A\n    expr: {expression}\n"), given).unwrap();
            assert_eq!(groups[0].rules[0].language, expected, "{expression}");
        }
    }
}
