//! `otelctl logs`: prints any number of log lines, and follows new ones.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use oteld_api::data::{LogRecord, PARTIAL_WARNING_PREFIX};
use oteld_client::tail::{Gap, Tail, TailMessage, TailStart};
use oteld_client::{Client, ClientError, Language, QueryTime};
use oteld_query::Limits;
use oteld_query::logql::Direction;
use oteld_query::promql::quoted;
use oteld_query::search::{self, SearchSignal};
use oteld_types::conventions::display_text;
use serde_json::Value;

use super::query;
use crate::options::{SEARCH_EXTENSIONS, trace_id_argument};
use crate::output::text::escaped;
use crate::output::{Output, completeness, warn};
use crate::retry::with_retries;
use crate::time::{self, now_unix_nano, parse_time};

/// The default of `query.entries_max`. A server with a lower limit gets smaller requests.
const PAGE_LINES_MAX: usize = 5000;
/// How long following outlasts an unavailable cluster.
const OUTAGE_MAX: Duration = Duration::from_secs(600);

#[derive(Args)]
#[command(after_help = "\
Prints the newest matching lines, the oldest of them first. With -o json, each is one JSON object with all its labels.
--follow prints each line that arrives within 2 h of its timestamp, or says how many it skipped. It outlasts an outage.

Examples:
  otelctl logs --service payment --level error -f
  otelctl logs exhausted pool --since 1d --limit 20000
  otelctl logs -- user.id:42 -healthcheck
  otelctl logs --query '{service_name=\"payment\"} | json | status >= 500' --show status")]
pub(crate) struct LogsArguments {
    /// Select the lines that satisfy all these terms: words, "phrases", key:value and comparisons such as 'key>5'. To
    /// negate a term, put NOT before it, or start it with `-`, after `--`.
    terms: Vec<String>,
    /// Select the lines of this service.
    #[arg(long)]
    service: Option<String>,
    /// Select the lines of this level. `error` selects all errors, including fatal and crit.
    #[arg(long)]
    level: Option<String>,
    /// Select the lines of this trace.
    #[arg(long, value_name = "ID", value_parser = trace_id_argument)]
    trace: Option<String>,
    /// Select the lines that pass this LogQL log query.
    #[arg(long)]
    query: Option<String>,
    /// Print this label after each line that has it. Repeatable.
    #[arg(long, value_name = "LABEL")]
    show: Vec<String>,
    /// Keep printing new lines until interrupted.
    #[arg(short, long, conflicts_with = "end")]
    follow: bool,
    /// Start at this time: an age like 15m, a time like 2026-01-31T12:00:00Z, or unix seconds (default: one hour before
    /// the end).
    #[arg(long, visible_alias = "since", value_name = "TIME", value_parser = parse_time)]
    start: Option<u64>,
    /// End at this time, in the same formats as --start (default: now).
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    end: Option<u64>,
    /// Print at most this many stored lines. It may exceed the server's limit.
    #[arg(short = 'n', long, default_value = "100")]
    limit: usize,
}

impl LogsArguments {
    fn to_logql(&self) -> Result<String, ClientError> {
        let options = [("service", &self.service), ("level", &self.level), ("trace", &self.trace)];
        let options =
            options.into_iter().filter_map(|(key, value)| Some(format!("{key}:{}", quoted(value.as_ref()?))));
        let text =
            Vec::from_iter(options.chain(self.terms.iter().map(|argument| as_term(argument)))).join(" ");
        let base = self.query.as_deref().unwrap_or_default();
        let translation =
            search::translate(SearchSignal::Logs, &text, base, SEARCH_EXTENSIONS, &Limits::default());
        translation.map(|translation| translation.query).map_err(|error| ClientError::Invalid(error.message))
    }
}

/// Restores the quotes that the shell has removed from a phrase or a value. If every word has a key, the user has quoted a
/// whole search instead.
fn as_term(argument: &str) -> String {
    let has_key = |word: &str| word.split_once(':').is_some_and(|(_, value)| !value.is_empty());
    if argument.contains('"') || !argument.contains(' ') || argument.split(' ').all(has_key) {
        return argument.to_owned();
    }
    let is_key = |(key, value): &(&str, &str)| !key.contains(' ') && !value.starts_with(' ');
    match (argument.split_once(':').filter(is_key), argument.strip_prefix('-')) {
        (Some((key, value)), _) => format!("{key}:{}", quoted(value)),
        (None, Some(phrase)) => format!("-{}", quoted(phrase)),
        (None, None) => quoted(argument),
    }
}

#[derive(Clone, Debug, PartialEq)]
struct Line {
    time_unix_nano: u64,
    labels: BTreeMap<String, String>,
    text: String,
}

/// The newest lines of a time range, the oldest first.
#[derive(Default)]
struct Lines {
    lines: Vec<Line>,
    has_older: bool,
    warnings: Vec<String>,
}

/// Sends one request.
async fn read_page(
    client: &Client,
    query: &str,
    time: Range<u64>,
    limit: usize,
) -> Result<Lines, ClientError> {
    let when = QueryTime::Range { start: time.start, end: time.end, step: None };
    let answer = client.query(Language::LogQl, query, when, Some(limit)).await?;
    let (Some("streams"), Value::Array(streams)) =
        (answer["data"]["resultType"].as_str(), &answer["data"]["result"])
    else {
        return Err(ClientError::Invalid("the server's response has no log streams".to_owned()));
    };
    let lines = lines_of(streams, Direction::Backward);
    Ok(Lines { has_older: lines.len() >= limit, lines, warnings: query::table::warnings(&answer) })
}

/// Returns the lines of Loki's streams, which list them in `direction`, with the oldest first.
fn lines_of(streams: &[Value], direction: Direction) -> Vec<Line> {
    let mut lines = Vec::new();
    for stream in streams {
        let labels: BTreeMap<_, _> = serde_json::from_value(stream["stream"].clone()).unwrap_or_default();
        let first = lines.len();
        for entry in stream["values"].as_array().into_iter().flatten() {
            let [time, text] = [0, 1].map(|index| entry[index].as_str().unwrap_or_default());
            let time_unix_nano = time.parse().unwrap_or_default();
            lines.push(Line { time_unix_nano, labels: labels.clone(), text: text.to_owned() });
        }
        // Lines with equal times keep their order.
        if direction == Direction::Backward {
            lines[first..].reverse();
        }
    }
    lines.sort_by_key(|line| line.time_unix_nano);
    lines
}

/// Reads the newest `limit` lines of `time`, in as many pages as it takes.
async fn read_newest(
    read_page: impl AsyncFn(Range<u64>, usize) -> Result<Lines, ClientError>,
    mut time: Range<u64>,
    limit: usize,
) -> Result<Lines, ClientError> {
    let mut page_lines = PAGE_LINES_MAX.min(limit.saturating_add(1));
    let mut newest_first = Vec::new();
    let mut warnings = Vec::new();
    while newest_first.len() <= limit && !time.is_empty() {
        let mut page = match read_page(time.clone(), page_lines).await {
            Err(error) if page_lines > 1 && completeness::exceeds_entries_max(&error) => {
                page_lines /= 2;
                continue;
            }
            page => page?,
        };
        warnings.append(&mut page.warnings);
        let oldest = page.lines.first().map_or(0, |line| line.time_unix_nano);
        let of_oldest = page.lines.partition_point(|line| line.time_unix_nano == oldest);
        if !page.has_older || newest_first.len() + page.lines.len() > limit {
            time.end = time.start;
        } else if of_oldest < page.lines.len() {
            // The page can end among the lines of one time, so the next page reads all of them.
            page.lines.drain(..of_oldest);
            time.end = oldest + 1;
        } else {
            warnings.push(format!(
                "{PARTIAL_WARNING_PREFIX}only {of_oldest} of the lines at {} fit in one request; narrow the query",
                time::format(oldest)
            ));
            time.end = oldest;
        }
        newest_first.extend(page.lines.into_iter().rev());
    }
    warnings.dedup();
    let has_older = newest_first.len() > limit;
    Ok(Lines { lines: newest_first.into_iter().take(limit).rev().collect(), has_older, warnings })
}

pub(crate) async fn run(
    client: &Client,
    arguments: &LogsArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let query = arguments.to_logql()?;
    let read = async |time, limit| read_page(client, &query, time, limit).await;
    let end = arguments.end.unwrap_or_else(now_unix_nano);
    let start = arguments.start.unwrap_or(end.saturating_sub(query::LINES_RANGE_NANOS));
    if start >= end {
        return Err(ClientError::Invalid("--start must be before the end".to_owned()));
    }
    if arguments.follow {
        return follow(client, &query, start, arguments, output).await;
    }
    let Lines { lines, has_older, mut warnings } = read_newest(read, start..end, arguments.limit).await?;
    _ = print(&lines, arguments, output);
    warnings.extend(has_older.then(|| completeness::truncated(arguments.limit, "log lines")));
    if lines.is_empty() && !has_older {
        eprintln!(
            "No lines match from {}. Widen the range with --since, or check the query: {query}",
            time::format_range(start, end)
        );
    }
    Ok(completeness::report(&warnings))
}

/// Prints the messages of the server's live tail until the reader of the output exits.
async fn follow(
    client: &Client,
    query: &str,
    start_unix_nano: u64,
    arguments: &LogsArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let mut limit = arguments.limit.clamp(1, PAGE_LINES_MAX);
    let (mut tail, mut message) = loop {
        match open_tail(client, query, TailStart::Newest { limit, start_unix_nano }).await {
            Err(error) if limit > 1 && completeness::exceeds_entries_max(&error) => limit /= 2,
            opened => break opened?,
        }
    };
    let mut lines = lines_of(&message.streams, Direction::Forward);
    if lines.len() == limit && limit < arguments.limit {
        // The message can end among the lines of one time, so the query reads all of them.
        let end = lines[0].time_unix_nano + 1;
        lines.retain(|line| line.time_unix_nano >= end);
        let read = async |time, limit| read_page(client, query, time, limit).await;
        let older = read_newest(read, start_unix_nano..end, arguments.limit - lines.len()).await?;
        warn(&older.warnings);
        lines = [older.lines, lines].concat();
    }
    lines.truncate(arguments.limit);

    while print(&lines, arguments, output).is_ok() {
        warn(&Vec::from_iter(message.dropped_entries.iter().flat_map(describe_gap)));
        message = if let Ok(next) = tail.next_message().await {
            next
        } else {
            let reopen = async || open_tail(client, query, TailStart::After(&message.position)).await;
            let first;
            (tail, first) = with_retries(OUTAGE_MAX, &ProgressBar::hidden(), reopen).await?;
            first
        };
        lines = lines_of(&message.streams, Direction::Forward);
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a tail and its first message.
async fn open_tail(
    client: &Client,
    query: &str,
    start: TailStart<'_>,
) -> Result<(Tail, TailMessage), ClientError> {
    let mut tail = client.tail(query, start).await?;
    let message = tail.next_message().await?;
    Ok((tail, message))
}

fn describe_gap(Gap { labels }: &Gap) -> Vec<String> {
    let skipped = labels.get("skipped").map(|count| {
        format!("skipped {count} of the lines, which came too fast or out of order; a query without --follow has them")
    });
    skipped.into_iter().chain(labels.get("incomplete").cloned()).collect()
}

/// Fails if the reader of the output has exited.
fn print(lines: &[Line], arguments: &LogsArguments, output: Output) -> io::Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    for line in lines {
        match output {
            Output::Table => writeln!(out, "{}", line.compact(&arguments.show))?,
            Output::Json => writeln!(out, "{}", serde_json::to_string(&line.to_record())?)?,
        }
    }
    out.flush()
}

impl Line {
    fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(String::as_str)
    }

    /// Returns the text, or the exception or event name of a blank line.
    fn body(&self) -> Cow<'_, str> {
        display_text(&self.text, |name| self.label(name))
    }

    /// Formats the time, level, service and text. Further lines of the text are indented, and control characters escaped.
    fn compact(&self, shown: &[String]) -> String {
        let level = self.label("detected_level").filter(|level| *level != "unknown").unwrap_or("-");
        let service = self.label("service_name").unwrap_or("-");
        let mut text =
            format!("{} {level:5} {service}  {}", time::format(self.time_unix_nano), self.body().trim_end());
        text.extend(
            shown
                .iter()
                .filter_map(|name| Some(format!("  {name}={}", self.label(&name.replace('.', "_"))?))),
        );
        Vec::from_iter(text.lines().map(escaped)).join("\n    ")
    }

    fn to_record(&self) -> LogRecord {
        let mut labels = self.labels.clone();
        LogRecord {
            time: time::format_exactly(self.time_unix_nano),
            service: labels.remove("service_name").unwrap_or_default(),
            level: labels.remove("detected_level").unwrap_or_default(),
            body: if self.text.is_empty() { self.body().into_owned() } else { self.text.clone() },
            trace_id: labels.remove("trace_id"),
            labels,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    fn line(time_unix_nano: u64, text: &str) -> Line {
        Line { time_unix_nano, labels: BTreeMap::new(), text: text.to_owned() }
    }

    proptest! {
        #[test]
        fn pages_have_the_newest_lines_or_a_warning(
            mut times in prop::collection::vec(1..30_u64, 0..80),
            limit in 0..90_usize,
            entries_max in 1..30_usize,
        ) {
            times.sort();
            let stored = Vec::from_iter(times.iter().zip(0..).map(|(time, id)| line(*time, &id.to_string())));
            let server = async |time: Range<u64>, limit| {
                if limit > entries_max {
                    return Err(ClientError::Refused { url: String::new(), status: 400, message: "entries_max".into() });
                }
                let mut lines = Vec::from_iter(stored.iter().filter(|line| time.contains(&line.time_unix_nano)).cloned());
                lines.drain(..lines.len().saturating_sub(limit));
                Ok(Lines { has_older: lines.len() >= limit, lines, warnings: Vec::new() })
            };
            let found = read_newest(server, 0..30, limit).now_or_never().unwrap().unwrap();
            let equal_times_max = times.chunk_by(|a, b| a == b).map(<[u64]>::len).max().unwrap_or_default();
            if found.warnings.is_empty() {
                prop_assert_eq!(&found.lines, &stored[stored.len().saturating_sub(limit)..]);
                prop_assert_eq!(found.has_older, stored.len() > limit);
            } else {
                prop_assert!(2 * equal_times_max >= entries_max);
            }
        }
    }

    #[test]
    fn compact_line_cannot_pose_as_another_or_control_the_terminal() {
        let mut line = line(0, "failed\r\n\tat \u{1b}[2J\n");
        line.labels = [("service_name", "cart"), ("user_id", "7")]
            .map(|(name, value)| (name.into(), value.into()))
            .into();
        let expected = "1970-01-01T00:00:00.000Z -     cart  failed\n    \tat \\u{1b}[2J  user.id=7";
        assert_eq!(line.compact(&["user.id".to_owned(), "absent".to_owned()]), expected);
    }

    #[test]
    fn an_argument_with_a_space_stays_one_term() {
        let arguments = ["a b", "-a b", "-key:a b", "Error: a", "a \"b c\"", "key:*"];
        let expected = ["\"a b\"", "-\"a b\"", "-key:\"a b\"", "\"Error: a\"", "a \"b c\"", "key:*"];
        assert_eq!(arguments.map(as_term), expected);
    }

    #[test]
    fn an_argument_of_several_fields_is_a_search() {
        assert_eq!(as_term("service:cart -level:info"), "service:cart -level:info");
        assert_eq!(as_term("reason:no route to db:5432"), "reason:\"no route to db:5432\"");
    }
}
