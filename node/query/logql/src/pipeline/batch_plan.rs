//! Plans the vectorized execution of a pipeline. A backward liveness analysis finds the labels that each stage
//! must produce, and removes the stages that cannot affect the result.

use std::collections::BTreeSet;
use std::fmt;

use oteld_query_foundation::template::Template;

use super::super::view::EXTRACTED;
use super::contains::CompiledContains;
use super::parser::Parser;
use super::{CompiledSource, CompiledStage, ERROR, ERROR_DETAILS, Pipeline};

/// The parts of a row that later stages or the result depend on.
#[derive(Clone, Default)]
pub(in super::super) struct Demand<'a> {
    pub(in super::super) labels: BTreeSet<&'a str>,
    pub(in super::super) line: bool,
}

/// A stage, with the outputs that are in use.
pub(super) struct Step<'a> {
    pub(super) stage: &'a CompiledStage,
    pub(super) outputs: Demand<'a>,
}

/// The stages to run on each batch.
pub(in super::super) struct BatchPlan<'a> {
    pub(super) steps: Vec<Step<'a>>,
    /// These run after the leading label filters, which are cheaper.
    pub(super) contains: &'a [CompiledContains],
    /// If false, the steps only narrow the batch, and the remaining rows must go through [`Pipeline::run`].
    pub(in super::super) is_complete: bool,
}

impl<'a> BatchPlan<'a> {
    /// Plans a pipeline whose consumer reads `demand`, or all labels if it is `None`.
    pub(in super::super) fn new(pipeline: &'a Pipeline, demand: Option<Demand<'a>>) -> Self {
        let mut stages: Vec<&CompiledStage> = pipeline.stages.iter().collect();
        // Filters on stored labels are the cheapest, and line filters save parsing.
        let stored_line = stages.iter().take_while(|stage| !stage.writes_line()).count();
        let leading = stages
            .iter()
            .take_while(|stage| matches!(stage, CompiledStage::Line(_) | CompiledStage::Filter(_)))
            .count();
        stages[..leading].sort_by_key(|stage| matches!(stage, CompiledStage::Line(_)));
        stages[leading..stored_line].sort_by_key(|stage| !matches!(stage, CompiledStage::Line(_)));

        if let Some(steps) = demand.and_then(|demand| live_steps(&stages, demand)) {
            return BatchPlan { steps, contains: &pipeline.contains, is_complete: true };
        }
        let prefix = (0..=stages.len()).rev().find_map(|len| live_steps(&stages[..len], Demand::default()));
        BatchPlan { steps: prefix.unwrap_or_default(), contains: &pipeline.contains, is_complete: false }
    }

    pub(super) fn leading_label_filters(&self) -> usize {
        self.steps.iter().take_while(|step| matches!(step.stage, CompiledStage::Filter(_))).count()
    }
}

/// Returns `None` if a stage cannot be vectorized: it reads error details or arbitrary labels, or its output
/// depends on a name collision.
fn live_steps<'a>(stages: &[&'a CompiledStage], mut live: Demand<'a>) -> Option<Vec<Step<'a>>> {
    // Backward liveness analysis: `live` holds the labels and the line that later stages or the result read.
    let mut steps = Vec::new();
    for stage in stages.iter().copied().rev() {
        let labels =
            live.labels.iter().copied().filter(|label| stage.may_write(label) || stage.may_remove(label));
        let outputs = Demand { labels: labels.collect(), line: live.line && stage.writes_line() };
        match stage {
            _ if live.labels.contains(ERROR_DETAILS) => return None,
            CompiledStage::Line(_) => live.line = true,
            CompiledStage::Filter(filter) => live.labels.extend(filter.labels()),
            // Filters always run, because they drop rows. Any other stage is dead without a live output.
            _ if outputs.labels.is_empty() && !outputs.line => continue,
            CompiledStage::Parser(_) if outputs.labels.iter().any(|label| label.ends_with(EXTRACTED)) => {
                return None;
            }
            CompiledStage::Parser(_) => live.line = true,
            CompiledStage::AcceptPartialJson(names) => live.labels.extend(names.iter().map(String::as_str)),
            CompiledStage::LineFormat(template) => live.add_inputs(template)?,
            CompiledStage::LabelFormat(assignments) => {
                for (_, source) in assignments {
                    match source {
                        CompiledSource::Rename(from) => live.labels.extend([from.as_str()]),
                        CompiledSource::Template(template) => live.add_inputs(template)?,
                    }
                }
            }
            CompiledStage::Drop(_) | CompiledStage::Keep(_) => {
                live.labels.retain(|label| !stage.always_removes(label))
            }
        }
        steps.push(Step { stage, outputs });
    }

    steps.reverse();
    (!live.labels.contains(ERROR_DETAILS)).then_some(steps)
}

impl<'a> Demand<'a> {
    fn add_inputs(&mut self, template: &'a Template) -> Option<()> {
        self.labels.extend(template.labels.as_ref()?.iter().map(String::as_str));
        self.line |= template.may_read_line;
        Some(())
    }
}

impl CompiledStage {
    pub(super) fn writes_line(&self) -> bool {
        match self {
            CompiledStage::Parser(parser) => parser.writes_line(),
            stage => matches!(stage, CompiledStage::LineFormat(_)),
        }
    }

    /// Returns false if the stage never gives `label` a new value.
    pub(super) fn may_write(&self, label: &str) -> bool {
        match self {
            CompiledStage::Parser(parser) => parser.may_write(label),
            CompiledStage::Filter(_) | CompiledStage::LineFormat(_) => label == ERROR,
            CompiledStage::LabelFormat(assignments) => {
                label == ERROR || assignments.iter().any(|(name, _)| name == label)
            }
            CompiledStage::Line(_)
            | CompiledStage::AcceptPartialJson(_)
            | CompiledStage::Drop(_)
            | CompiledStage::Keep(_) => false,
        }
    }

    fn may_remove(&self, label: &str) -> bool {
        match self {
            CompiledStage::LabelFormat(assignments) => assignments
                .iter()
                .any(|(_, source)| matches!(source, CompiledSource::Rename(from) if from == label)),
            CompiledStage::AcceptPartialJson(_) => label == ERROR,
            CompiledStage::Drop(picks) => picks.iter().any(|pick| pick.name == label),
            CompiledStage::Keep(picks) => {
                label != ERROR && !picks.iter().any(|pick| pick.name == label && pick.matcher.is_none())
            }
            _ => false,
        }
    }

    pub(super) fn always_removes(&self, label: &str) -> bool {
        match self {
            CompiledStage::Drop(picks) => {
                picks.iter().any(|pick| pick.name == label && pick.matcher.is_none())
            }
            CompiledStage::Keep(picks) => label != ERROR && picks.iter().all(|pick| pick.name != label),
            _ => false,
        }
    }
}

impl fmt::Display for BatchPlan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("select streams")?;
        f.write_str(if self.contains.is_empty() { "" } else { " | filter(all fields)" })?;
        for Step { stage, outputs } in &self.steps {
            let mut columns: Vec<&str> =
                outputs.labels.iter().copied().chain(outputs.line.then_some("line")).collect();
            let name = match stage {
                CompiledStage::Line(_) => {
                    columns = vec!["line"];
                    "filter"
                }
                CompiledStage::Filter(filter) => {
                    columns = filter.labels();
                    "filter"
                }
                CompiledStage::Parser(Parser::Json { .. }) => "json",
                CompiledStage::Parser(Parser::Logfmt { .. }) => "logfmt",
                CompiledStage::Parser(Parser::Unpack) => "unpack",
                CompiledStage::Parser(Parser::Decolorize(_)) => "decolorize",
                CompiledStage::Parser(Parser::Pattern(_)) => "pattern",
                CompiledStage::Parser(Parser::Regexp(_)) => "regexp",
                CompiledStage::AcceptPartialJson(_) => continue,
                CompiledStage::LineFormat(_) => "line_format",
                CompiledStage::LabelFormat(_) => "label_format",
                CompiledStage::Drop(_) | CompiledStage::Keep(_) => "drop",
            };
            write!(f, " | {name}({})", columns.join(", "))?;
        }
        f.write_str(if self.is_complete { "" } else { " | run the pipeline row by row" })
    }
}
