//! Compiles a log pipeline and runs its stages on each line and its labels.

mod predicate;
mod filter;
mod ip;
mod json;
mod labels;
pub(super) mod logfmt;
mod pattern;
mod projection;
mod unwrap;

use std::borrow::Cow;
use std::collections::BTreeSet;

use memchr::memmem::Finder;
use oteld_store::model::LogRow;
use oteld_store::scan::{Predicate, TextFilter};
use regex::Regex;

pub(super) use filter::compare;
pub(super) use labels::{ERROR, ERROR_DETAILS, PARSER_ERROR, RowLabels};
pub(super) use projection::{add_originals, referenced_labels};
pub(super) use unwrap::CompiledUnwrap;

use super::ast::{LabelPick, LabelSource, LineFilter, LineOp, Stage};
use super::matcher::{self, CompiledMatcher};
use super::template::Template;
use super::view::{self, Labels, StreamView};
use crate::QueryError;
use filter::CompiledFilter;
use ip::IpRange;
use pattern::{LinePattern, Pattern};

/// The `__error__` value for a failed template. The line or label is left unchanged.
const TEMPLATE_ERROR: &str = "TemplateFormatErr";

/// The compiled stages of a log query.
pub(super) struct Pipeline {
    /// The leading line filters. They run on the stored line, before any labels are built.
    lines: Vec<CompiledLine>,
    rest: Vec<CompiledStage>,
}

enum CompiledStage {
    Line(CompiledLine),
    Json(Vec<(String, Vec<json::Step>)>),
    Logfmt {
        strict: bool,
        keep_empty: bool,
        fields: Vec<(String, String)>,
    },
    Unpack,
    /// Strips the ANSI colour codes that the regular expression matches.
    Decolorize(Regex),
    Pattern(Pattern),
    Regexp(Regex),
    Filter(CompiledFilter),
    LineFormat(Template),
    LabelFormat(Vec<(String, CompiledSource)>),
    Drop(Vec<CompiledPick>),
    Keep(Vec<CompiledPick>),
}

/// The source of a value that `label_format` sets.
enum CompiledSource {
    Rename(String),
    Template(Template),
}

/// The line and labels of a row that passed all pipeline stages.
pub(super) struct PipelineOutput<'a> {
    pub(super) line: Cow<'a, str>,
    pub(super) labels: RowLabels,
}

impl PipelineOutput<'_> {
    /// Returns the size in bytes of the line, structured metadata and parsed labels.
    pub(super) fn bytes(&self) -> usize {
        let labels = self.labels.metadata.iter().chain(&self.labels.parsed);
        self.line.len() + labels.map(|(name, value)| name.len() + value.len()).sum::<usize>()
    }
}

impl Pipeline {
    pub(super) fn new(stages: &[Stage]) -> Result<Self, QueryError> {
        let leading = stages.iter().take_while(|stage| matches!(stage, Stage::Line(_))).count();
        let mut lines = Vec::new();
        for stage in &stages[..leading] {
            if let Stage::Line(filter) = stage {
                lines.push(CompiledLine::new(filter)?);
            }
        }
        let rest = stages[leading..].iter().map(compile).collect::<Result<_, _>>()?;
        Ok(Pipeline { lines, rest })
    }

    /// Returns the predicate to push down to the scan. It rejects only rows that the leading label filters
    /// would drop.
    pub(super) fn predicate(&self) -> Predicate<'_> {
        predicate::of_stages(&self.rest)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.rest.is_empty()
    }

    /// Returns the leading line filters in a form that can be pushed down to the scan. `matches` must call
    /// [`Pipeline::matches_line`].
    pub(super) fn lines<'a>(&'a self, matches: &'a dyn Fn(&str) -> bool) -> Option<TextFilter<'a>> {
        let needles = self.lines.iter().filter_map(CompiledLine::needle);
        // The longest substring is usually the most selective.
        let needle = needles.max_by_key(|needle| needle.needle().len());
        let needle_decides = self.lines.len() == 1;
        (!self.lines.is_empty()).then_some(TextFilter { needle, needle_decides, matches })
    }

    /// Returns whether the line passes the leading line filters.
    pub(super) fn matches_line(&self, line: &str) -> bool {
        self.lines.iter().all(|filter| filter.matches(line))
    }

    /// Returns whether the pipeline consists only of line filters.
    pub(super) fn has_only_lines(&self) -> bool {
        self.rest.is_empty()
    }

    /// Builds a row's initial labels, before any stage runs.
    pub(super) fn labels(
        row: &LogRow,
        stream: &StreamView,
        line: &str,
        wanted: Option<&BTreeSet<String>>,
    ) -> RowLabels {
        let metadata = match wanted {
            Some(wanted) if view::are_stream_labels(wanted) => Labels::new(),
            _ => stream.metadata(row, line, wanted),
        };
        RowLabels::new(stream.labels.clone(), metadata)
    }

    /// Runs the pipeline on a row. Returns `None` if the row is filtered out. `wanted`, if set, limits which
    /// structured metadata labels are built; it must include every label that the stages read.
    pub(super) fn run<'a>(
        &self,
        row: &'a LogRow,
        stream: &StreamView,
        wanted: Option<&BTreeSet<String>>,
    ) -> Option<PipelineOutput<'a>> {
        let mut line = view::line(&row.record.body);
        if !self.matches_line(&line) {
            return None;
        }
        let mut labels = Pipeline::labels(row, stream, &line, wanted);
        let time = row.record.effective_time_unix_nano();
        for stage in &self.rest {
            if !stage.run(&mut line, time, &mut labels) {
                return None;
            }
        }
        Some(PipelineOutput { line, labels })
    }
}

fn compile(stage: &Stage) -> Result<CompiledStage, QueryError> {
    Ok(match stage {
        Stage::Line(filter) => CompiledStage::Line(CompiledLine::new(filter)?),
        Stage::Json { fields } => {
            let paths = fields.iter().map(|(label, path)| Ok((label.clone(), json::path(path)?)));
            CompiledStage::Json(paths.collect::<Result<_, QueryError>>()?)
        }
        Stage::Logfmt { strict, keep_empty, fields } => {
            CompiledStage::Logfmt { strict: *strict, keep_empty: *keep_empty, fields: fields.clone() }
        }
        Stage::Unpack => CompiledStage::Unpack,
        // ANSI colours: ECMA-48, "Select Graphic Rendition".
        Stage::Decolorize => CompiledStage::Decolorize(matcher::regex("\\x1b\\[[0-9;]*m")?),
        Stage::Pattern(text) => CompiledStage::Pattern(Pattern::new(text)?),
        Stage::Regexp(text) => {
            let regex = matcher::regex(text)?;
            if regex.capture_names().flatten().next().is_none() {
                return Err(QueryError::bad("at least one named capture must be supplied to regexp"));
            }
            CompiledStage::Regexp(regex)
        }
        Stage::Filter(filter) => CompiledStage::Filter(CompiledFilter::new(filter)?),
        Stage::LineFormat(template) => CompiledStage::LineFormat(Template::new(template)?),
        Stage::LabelFormat(assignments) => {
            let compiled = assignments.iter().map(|(label, source)| {
                let source = match source {
                    LabelSource::Rename(from) => CompiledSource::Rename(from.clone()),
                    LabelSource::Template(template) => CompiledSource::Template(Template::new(template)?),
                };
                Ok((label.clone(), source))
            });
            CompiledStage::LabelFormat(compiled.collect::<Result<_, QueryError>>()?)
        }
        Stage::Drop(picks) => CompiledStage::Drop(compile_picks(picks)?),
        Stage::Keep(picks) => CompiledStage::Keep(compile_picks(picks)?),
    })
}

impl CompiledStage {
    /// Runs the stage and returns whether the row passes.
    fn run(&self, line: &mut Cow<'_, str>, time_unix_nano: u64, labels: &mut RowLabels) -> bool {
        match self {
            CompiledStage::Line(filter) => return filter.matches(line),
            CompiledStage::Filter(filter) => return filter.matches(labels),
            CompiledStage::Json(fields) => json::extract(line, fields, labels),
            CompiledStage::Logfmt { strict, keep_empty, fields } => {
                logfmt::extract(line, *strict, *keep_empty, fields, labels);
            }
            CompiledStage::Unpack => {
                if let Some(entry) = json::unpack(line, labels) {
                    *line = Cow::Owned(entry);
                }
            }
            CompiledStage::Decolorize(regex) => {
                let text = match regex.replace_all(line, "") {
                    Cow::Owned(text) => text,
                    Cow::Borrowed(_) => return true,
                };
                *line = Cow::Owned(text);
            }
            CompiledStage::Pattern(pattern) => pattern.extract(line, labels),
            CompiledStage::Regexp(regex) => {
                if let Some(captures) = regex.captures(line) {
                    let names = regex.capture_names().flatten();
                    for (name, found) in names.filter_map(|name| Some((name, captures.name(name)?))) {
                        labels.extract(name, found.as_str());
                    }
                }
            }
            CompiledStage::LineFormat(template) => match template.render(line, time_unix_nano, labels) {
                Ok(text) => *line = Cow::Owned(text),
                Err(reason) => labels.fail(TEMPLATE_ERROR, || reason),
            },
            CompiledStage::LabelFormat(assignments) => {
                label_format(assignments, line, time_unix_nano, labels)
            }
            CompiledStage::Drop(picks) => {
                labels.retain(|name, value| !picks.iter().any(|pick| pick.matches(name, value)));
            }
            CompiledStage::Keep(picks) => {
                let is_error = |name: &str| name == ERROR || name == ERROR_DETAILS;
                labels.retain(|name, value| {
                    is_error(name) || picks.iter().any(|pick| pick.matches(name, value))
                });
            }
        }
        true
    }
}

/// Applies `label_format` assignments from left to right. Each one sees the results of earlier assignments.
fn label_format(
    assignments: &[(String, CompiledSource)],
    line: &str,
    time_unix_nano: u64,
    labels: &mut RowLabels,
) {
    for (label, source) in assignments {
        let value = match source {
            CompiledSource::Rename(from) => {
                let Some(value) = labels.get(from).map(str::to_owned) else { continue };
                labels.remove(from);
                value
            }
            CompiledSource::Template(template) => match template.render(line, time_unix_nano, labels) {
                Ok(text) => text,
                Err(reason) => {
                    labels.fail(TEMPLATE_ERROR, || reason);
                    continue;
                }
            },
        };
        labels.set(label, value);
    }
}

struct CompiledPick {
    name: String,
    matcher: Option<CompiledMatcher>,
}

impl CompiledPick {
    fn matches(&self, name: &str, value: &str) -> bool {
        self.name == name && self.matcher.as_ref().is_none_or(|matcher| matcher.matches(value))
    }
}

fn compile_picks(picks: &[LabelPick]) -> Result<Vec<CompiledPick>, QueryError> {
    let compile = |pick: &LabelPick| {
        let matcher = pick.matcher.as_ref().map(CompiledMatcher::new).transpose()?;
        Ok(CompiledPick { name: pick.name.clone(), matcher })
    };
    picks.iter().map(compile).collect()
}

/// A line filter with its expressions compiled.
struct CompiledLine {
    negative: bool,
    values: Vec<LineValue>,
}

enum LineValue {
    Text(Box<Finder<'static>>),
    Regex(Regex),
    Pattern(LinePattern),
    Ip(IpRange),
}

impl CompiledLine {
    fn new(filter: &LineFilter) -> Result<Self, QueryError> {
        use LineOp::{NotContains, NotIp, NotMatch, NotPattern};
        let negative = matches!(filter.op, NotContains | NotMatch | NotPattern | NotIp);
        let values = filter.values.iter().map(|value| match filter.op {
            LineOp::Contains | LineOp::NotContains => {
                Ok(LineValue::Text(Box::new(Finder::new(value).into_owned())))
            }
            LineOp::Match | LineOp::NotMatch => Ok(LineValue::Regex(matcher::regex(value)?)),
            LineOp::Pattern | LineOp::NotPattern => Ok(LineValue::Pattern(LinePattern::new(value)?)),
            LineOp::Ip | LineOp::NotIp => Ok(LineValue::Ip(IpRange::new(value)?)),
        });
        Ok(CompiledLine { negative, values: values.collect::<Result<_, QueryError>>()? })
    }

    /// Returns a substring that every matching line must contain, if the filter has one.
    fn needle(&self) -> Option<&Finder<'static>> {
        match &self.values[..] {
            [LineValue::Text(text)] if !self.negative => Some(text),
            _ => None,
        }
    }

    fn matches(&self, line: &str) -> bool {
        let found = self.values.iter().any(|value| match value {
            LineValue::Text(text) => text.find(line.as_bytes()).is_some(),
            LineValue::Regex(regex) => regex.is_match(line),
            LineValue::Pattern(pattern) => pattern.matches(line),
            LineValue::Ip(range) => range.is_in(line),
        });
        found != self.negative
    }
}
