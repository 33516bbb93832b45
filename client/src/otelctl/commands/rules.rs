//! `otelctl rules`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::anyhow;
use clap::{Args, Subcommand};
use oteld_api::notifications::{AlertEpisode, HistoryParameters};
use oteld_api::rules::{AlertStatus, ChangeRules, GroupStatus};
use oteld_client::{Client, ClientError};
use oteld_rules::{Language, RuleKind};

use crate::connection::read;
use crate::options::{GlobalOptions, RangeArguments};
use crate::output::completeness::truncated;
use crate::output::exit::EXIT_REFUSED;
use crate::output::print;
use crate::output::table::{cell, table};
use crate::output::text::whole_seconds;

/// Ends cycles of symbolic links.
const DEPTH_MAX: usize = 16;
/// The extensions of the rule files in a directory.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "rules"];

#[derive(Subcommand)]
pub(crate) enum RulesCommand {
    /// Validate rule files in Prometheus' format. Does not contact the cluster.
    #[command(after_help = "Exit status: 0 all files are valid; 1 a file is invalid or unreadable.")]
    Check(Sources),
    /// Store rule files in the cluster, replacing those with the same names. Changes nothing if any file is invalid.
    #[command(
        after_help = "Examples:\n  otelctl rules load alerts.yaml\n  otelctl rules load --tenant shop --prune rules/"
    )]
    Load {
        #[command(flatten)]
        sources: Sources,
        /// Delete all other rule files of the tenant.
        #[arg(long)]
        prune: bool,
    },
    /// List the rules with their state, their errors and the front that evaluates them.
    List,
    /// List the pending and firing alerts.
    Alerts,
    /// List the periods in which alerts fired, by default during the last day.
    History {
        /// Label matchers, such as 'service_name="shop"'.
        selector: Option<String>,
        #[command(flatten)]
        range: RangeArguments,
        /// Show at most this many periods.
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// Delete rule files from the cluster. Their alerts expire; recorded series remain.
    Delete {
        /// File names as shown by `otelctl rules list`.
        #[arg(required = true)]
        names: Vec<String>,
    },
}

#[derive(Args)]
pub(crate) struct Sources {
    /// YAML files or directories. The cluster identifies a file by its base name, or by its path within the directory.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Parse all expressions as `promql`, `logql` or `traceql` (default: detect the language of each).
    #[arg(long)]
    language: Option<Language>,
}

/// A file that passed validation.
struct ValidFile {
    path: PathBuf,
    /// The name in the cluster.
    name: String,
    text: String,
    alerting_rules: usize,
    recording_rules: usize,
}

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    command: &RulesCommand,
) -> Result<ExitCode, ClientError> {
    let tenant = global.tenant_or_default().to_owned();
    let output = global.output;
    match command {
        RulesCommand::Check(sources) => {
            let (valid, is_valid) = validate(sources);
            for ValidFile { path, alerting_rules, recording_rules, .. } in &valid {
                println!(
                    "{}: {alerting_rules} alerting and {recording_rules} recording rules",
                    path.display()
                );
            }
            if !is_valid {
                return Ok(ExitCode::from(EXIT_REFUSED));
            }
        }
        RulesCommand::Load { sources, prune } => {
            let (valid, is_valid) = validate(sources);
            if !is_valid {
                eprintln!("otelctl: nothing was loaded");
                return Ok(ExitCode::from(EXIT_REFUSED));
            }
            let language = sources.language.map(|language| language.name().to_owned());
            let change =
                ChangeRules { tenant, load: by_name(&valid)?, language, delete: Vec::new(), prune: *prune };
            let response = client.change_rules(&change).await?;
            print(output, &response, || response.message.clone());
            // A node without the front role cannot tell.
            if valid.iter().any(|file| file.alerting_rules > 0)
                && matches!(client.has_alertmanager().await, Ok(false))
                && matches!(client.has_destination().await, Ok(false))
            {
                eprintln!(
                    "warning: alerts reach nobody; run `otelctl destinations set`, or set `rules.alertmanagers`"
                );
            }
        }
        RulesCommand::List => {
            let groups = client.rule_groups().await?;
            print(output, &groups, || render_groups(&groups));
        }
        RulesCommand::Alerts => {
            let rules = Vec::from_iter(client.rule_groups().await?.into_iter().flat_map(|group| group.rules));
            let failing = rules.iter().filter(|rule| rule.last_error.is_some()).count();
            let waiting =
                rules.iter().filter(|rule| rule.alerting.is_some() && rule.health == "unknown").count();
            let alerts = Vec::from_iter(
                rules.into_iter().filter_map(|rule| rule.alerting).flat_map(|rule| rule.alerts),
            );
            print(output, &alerts, || render_alerts(&alerts));
            if waiting > 0 {
                eprintln!(
                    "warning: rules that await their first evaluation: {waiting}; their alerts are not listed yet"
                );
            }
            if failing > 0 {
                eprintln!(
                    "warning: failing rules: {failing}; alerts may be outdated, see `otelctl rules list`"
                );
            }
        }
        RulesCommand::History { selector, range: RangeArguments { start, end }, limit } => {
            let parameters = HistoryParameters {
                selector: selector.clone(),
                start: start.clone(),
                end: end.clone(),
                limit: Some(*limit),
            };
            let history = client.alert_history(&parameters).await?;
            print(output, &history, || render_history(&history.episodes));
            if history.total > history.episodes.len() {
                eprintln!("warning: {}", truncated(*limit, "periods"));
            }
        }
        RulesCommand::Delete { names } => {
            let response = client
                .change_rules(&ChangeRules { tenant, delete: names.clone(), ..Default::default() })
                .await?;
            print(output, &response, || response.message.clone());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the errors and warnings of all files. Returns the valid files, and whether all are valid.
fn validate(sources: &Sources) -> (Vec<ValidFile>, bool) {
    let mut results = Vec::new();
    for argument in &sources.files {
        match find_files(argument, 0) {
            Ok(paths) if paths.is_empty() => {
                results.push(Err(anyhow!("{} has no YAML files", argument.display())))
            }
            Ok(paths) => {
                results.extend(paths.into_iter().map(|path| validate_file(argument, path, sources.language)))
            }
            Err(error) => results.push(Err(anyhow!("cannot list {}: {error}", argument.display()))),
        }
    }
    let is_valid = results.iter().all(Result::is_ok);
    (
        results
            .into_iter()
            .filter_map(|result| result.inspect_err(|error| eprintln!("{error:#}")).ok())
            .collect(),
        is_valid,
    )
}

/// Returns `path` itself, or the YAML files below it. Skips hidden entries, such as the copies in a mounted ConfigMap.
fn find_files(path: &Path, depth: usize) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        if depth == 0
            || path.extension().is_some_and(|actual| EXTENSIONS.iter().any(|known| actual == *known))
        {
            return Ok(vec![path.to_owned()]);
        }
        eprintln!(
            "warning: skipping {}: its extension is not one of {}",
            path.display(),
            EXTENSIONS.join(", ")
        );
        return Ok(Vec::new());
    }
    if depth == DEPTH_MAX {
        return Err(io::Error::other(format!("more than {DEPTH_MAX} levels of directories")));
    }
    let mut files = Vec::new();
    for entry in path.read_dir()? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with('.') {
            files.extend(find_files(&entry.path(), depth + 1)?);
        }
    }
    files.sort();
    Ok(files)
}

fn validate_file(argument: &Path, path: PathBuf, language: Option<Language>) -> anyhow::Result<ValidFile> {
    let text = read(&path)?;
    let shown = path.display().to_string();
    let groups = oteld_rules::parse(&text, language).map_err(|errors| {
        anyhow!(Vec::from_iter(errors.iter().map(|error| error.in_file(&shown))).join("\n"))
    })?;
    let base = argument.parent().filter(|_| argument == path).unwrap_or(argument);
    let name = path.strip_prefix(base).unwrap_or(&path).display().to_string();
    let count = |kind| groups.iter().flat_map(|group| &group.rules).filter(|rule| rule.kind == kind).count();
    Ok(ValidFile {
        path,
        name,
        text,
        alerting_rules: count(RuleKind::Alerting),
        recording_rules: count(RuleKind::Recording),
    })
}

fn by_name(files: &[ValidFile]) -> Result<BTreeMap<String, String>, ClientError> {
    let mut texts = BTreeMap::new();
    for ValidFile { name, text, .. } in files {
        if texts.insert(name.clone(), text.clone()).is_some() {
            return Err(ClientError::Invalid(format!(
                "two files are named {name}; pass a directory that contains both"
            )));
        }
    }
    Ok(texts)
}

fn render_groups(groups: &[GroupStatus]) -> String {
    if groups.is_empty() {
        return "The tenant has no rules. Add some with `otelctl rules load FILE`.".to_owned();
    }
    let mut table =
        table(&["FILE", "GROUP", "RULE", "LANGUAGE", "STATE", "ALERTS", "HEALTH", "TIME", "FRONT"], &[5, 7]);
    let mut errors = String::new();
    for GroupStatus { file, name, rules, evaluator, .. } in groups {
        for rule in rules {
            let (state, alerts) = rule
                .alerting
                .as_ref()
                .map_or((&rule.kind, "-".to_owned()), |of| (&of.state, of.alerts.len().to_string()));
            let time = format!("{:.0} ms", rule.evaluation_time * 1e3);
            table.add_row([
                file,
                name,
                &rule.name,
                &rule.language,
                state,
                &alerts,
                &rule.health,
                &time,
                evaluator,
            ]);
            errors.extend(rule.last_error.iter().map(|error| format!("\n{file}: {}: {error}", rule.name)));
            errors.extend(
                rule.last_warning.iter().map(|text| format!("\n{file}: {}: warning: {text}", rule.name)),
            );
        }
    }
    format!("{}\n{errors}", table.trim_fmt())
}

fn render_alerts(alerts: &[AlertStatus]) -> String {
    if alerts.is_empty() {
        return "No alert is pending or firing.".to_owned();
    }
    let mut table = table(&["ALERT", "STATE", "ACTIVE SINCE", "VALUE", "LABELS"], &[3]);
    for AlertStatus { labels, state, active_at, value, silenced_by, .. } in alerts {
        let [name, labels] = name_and_labels(labels);
        let state = if silenced_by.is_empty() { state.clone() } else { format!("{state}, silenced") };
        table.add_row([&name, &state, active_at, value, &labels]);
    }
    table.trim_fmt()
}

fn render_history(episodes: &[AlertEpisode]) -> String {
    if episodes.is_empty() {
        return "No alert fired in the time range.".to_owned();
    }
    let mut table = table(&["ALERT", "FIRST FIRING", "LAST FIRING", "LABELS"], &[]);
    for AlertEpisode { labels, first_firing_at, last_firing_at, is_firing, .. } in episodes {
        let [name, labels] = name_and_labels(labels);
        let last = if *is_firing { "still firing".to_owned() } else { whole_seconds(last_firing_at) };
        table.add_row([cell(&name), whole_seconds(first_firing_at), last, labels]);
    }
    table.trim_fmt()
}

/// Returns the name of an alert, and the text of its other labels.
fn name_and_labels(labels: &BTreeMap<String, String>) -> [String; 2] {
    let mut labels = labels.clone();
    let name = labels.remove("alertname").unwrap_or_default();
    [name, Vec::from_iter(labels.iter().map(|(name, value)| format!("{name}={value:?}"))).join(" ")]
}
