//! Compiles a log pipeline, and defines the meaning of each stage by running it on one row.
//!
//! Scans run a [`BatchPlan`] instead, which evaluates the same stages on vectors. The row interpreter builds the
//! entries of a result, and handles the queries that need all labels of a row.

mod contains;
mod filter;
mod elements;
mod ip;
mod json;
pub(super) mod json_scanner;
mod labels;
mod line_filter;
pub(super) mod logfmt;
mod parser;
mod pattern;
mod unwrap;

mod batch_plan;
mod batch_stages;
mod frame;
mod field_search;
mod predicate;
mod projection;
mod stored_fields;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::rc::Rc;

use oteld_columnar::model::LogRow;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::template::Template;

use super::ast::{LabelPick, LabelSource, RangeAggregation, Stage};
use super::matcher::{self, CompiledMatcher};
use super::view::{self, StreamView};
pub(super) use batch_plan::{BatchPlan, Demand};
use contains::CompiledContains;
use filter::CompiledFilter;
pub(super) use filter::compare;
pub(super) use frame::Frame;
pub(super) use labels::{ERROR, ERROR_DETAILS, LabelSink, PARSER_ERROR, RowLabels};
use line_filter::CompiledLine;
use parser::Parser;
use pattern::Pattern;
pub(super) use projection::{add_originals, referenced_labels};
pub(super) use unwrap::CompiledUnwrap;

/// The `__error__` value for a failed template. The line or label is left unchanged.
const TEMPLATE_ERROR: &str = "TemplateFormatErr";

/// The compiled stages of a log query.
pub(super) struct Pipeline {
    stages: Vec<CompiledStage>,
    /// These filters need the whole record, so [`Pipeline::run`] leaves them to the [`BatchPlan`].
    contains: Vec<CompiledContains>,
}

enum CompiledStage {
    Line(CompiledLine),
    Parser(Parser),
    /// Clears the error of the preceding `json` stage in the rows that have all of these labels.
    AcceptPartialJson(BTreeSet<String>),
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

impl Pipeline {
    pub(super) fn new(stages: &[Stage]) -> Result<Self, QueryError> {
        let mut pipeline = Pipeline { stages: Vec::new(), contains: Vec::new() };
        stages.iter().try_for_each(|stage| pipeline.add(stage))?;
        Ok(pipeline)
    }

    /// Compiles the pipeline of a range aggregation. As in Loki, a malformed JSON line is not an error if it has
    /// supplied every label that the aggregation reads: the rest of the line cannot change the result.
    pub(super) fn of_range(range: &RangeAggregation) -> Result<Self, QueryError> {
        let stages = &range.query.stages;
        if let Some(by) = range.grouping.as_ref().filter(|grouping| !grouping.without)
            && let Some(index) = stages.iter().position(|stage| matches!(stage, Stage::Json { .. }))
            && let Some(mut names) = referenced_labels(&stages[index..], range.unwrap.as_ref())
        {
            names.extend(by.labels.iter().cloned());
            if !names.is_empty() && !names.contains(ERROR) && !names.contains(ERROR_DETAILS) {
                let mut pipeline = Pipeline::new(&stages[..=index])?;
                pipeline.stages.push(CompiledStage::AcceptPartialJson(names));
                stages[index + 1..].iter().try_for_each(|stage| pipeline.add(stage))?;
                return Ok(pipeline);
            }
        }
        Pipeline::new(stages)
    }

    /// Same as [`Self::run`], for a whole record that no [`BatchPlan`] has filtered.
    pub(super) fn run_unfiltered<'a>(
        &self,
        row: &'a LogRow,
        stream: &StreamView,
    ) -> Option<PipelineOutput<'a>> {
        if self.contains.iter().all(|filter| filter.matches(row)) {
            self.run(row, stream, None)
        } else {
            None
        }
    }

    /// Runs the pipeline on a row. Returns `None` if the row is filtered out. If `projection` is set, other
    /// labels may be omitted; it must include every label that the stages read.
    pub(super) fn run<'a>(
        &self,
        row: &'a LogRow,
        stream: &StreamView,
        projection: Option<&Rc<BTreeSet<String>>>,
    ) -> Option<PipelineOutput<'a>> {
        let mut line = view::line(&row.record.body);
        let mut labels =
            RowLabels::new(stream.labels().clone(), stream.metadata(row, &line, projection.map(Rc::as_ref)));
        labels.projection = projection.cloned();
        let passes = self.stages.iter().all(|stage| stage.run(&mut line, row, &mut labels));
        passes.then_some(PipelineOutput { line, labels })
    }

    fn add(&mut self, stage: &Stage) -> Result<(), QueryError> {
        let compiled = match stage {
            Stage::Contains { text, negative } => {
                self.contains.push(CompiledContains::new(text, *negative)?);
                return Ok(());
            }
            Stage::Line(filter) => CompiledStage::Line(CompiledLine::new(filter)?),
            Stage::Json { fields } => {
                let paths = fields.iter().map(|(label, path)| Ok((label.clone(), json::path(path)?)));
                let fields = paths.collect::<Result<_, QueryError>>()?;
                CompiledStage::Parser(Parser::Json { fields, arrays: BTreeSet::new() })
            }
            Stage::Logfmt { strict, keep_empty, fields } => CompiledStage::Parser(Parser::Logfmt {
                strict: *strict,
                keep_empty: *keep_empty,
                fields: fields.clone(),
            }),
            Stage::Unpack => CompiledStage::Parser(Parser::Unpack),
            // Colours, cursor movements and erasures: ECMA-48, section 5.4, "Control sequences".
            Stage::Decolorize => {
                CompiledStage::Parser(Parser::Decolorize(matcher::regex(r"\x1b\[[0-?]*[ -/]*[@-~]")?))
            }
            Stage::Pattern(text) => CompiledStage::Parser(Parser::Pattern(Pattern::new(text)?)),
            Stage::Regexp(text) => {
                let regex = matcher::regex(text)?;
                if regex.names().next().is_none() {
                    return Err(QueryError::bad("at least one named capture must be supplied to regexp"));
                }
                CompiledStage::Parser(Parser::Regexp(regex))
            }
            Stage::Filter(filter) => {
                let mut filter = CompiledFilter::new(filter)?;
                self.extract_arrays_for(&mut filter);
                CompiledStage::Filter(filter)
            }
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
        };
        self.stages.push(compiled);
        Ok(())
    }

    /// Makes the `json` stages so far supply their arrays to each `any()` in `filter`.
    fn extract_arrays_for(&mut self, filter: &mut CompiledFilter) {
        match filter {
            CompiledFilter::Element(filter) => {
                for stage in &mut self.stages {
                    if let CompiledStage::Parser(Parser::Json { arrays, .. }) = stage {
                        arrays.insert(filter.name.clone());
                        filter.follows_json = true;
                    }
                }
            }
            CompiledFilter::And(parts) | CompiledFilter::Or(parts) => {
                for part in parts {
                    self.extract_arrays_for(part);
                }
            }
            _ => {}
        }
    }
}

impl CompiledStage {
    /// Runs the stage and returns whether the row passes.
    fn run(&self, line: &mut Cow<'_, str>, row: &LogRow, labels: &mut RowLabels) -> bool {
        cancellation_point();
        let time_unix_nano = row.record.effective_time_unix_nano();
        match self {
            CompiledStage::Line(filter) => return filter.matches(line),
            CompiledStage::Filter(filter) => return filter.matches(labels, row),
            CompiledStage::Parser(parser) => {
                if let Some(text) = parser.run(line, labels) {
                    *line = Cow::Owned(text);
                }
            }
            CompiledStage::AcceptPartialJson(names) => {
                if labels.get(ERROR) == Some(json::JSON_ERROR)
                    && names.iter().all(|name| labels.get(name).is_some())
                {
                    labels.remove(ERROR);
                    labels.remove(ERROR_DETAILS);
                }
            }
            CompiledStage::LineFormat(template) => match template.render(line, time_unix_nano, labels) {
                Ok(text) => *line = Cow::Owned(text),
                Err(error) => labels.fail(TEMPLATE_ERROR, || error.to_string()),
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
                Err(error) => {
                    labels.fail(TEMPLATE_ERROR, || error.to_string());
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
        cancellation_point();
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
