//! The warnings and infos of a query result, in Prometheus' wording (`util/annotations`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::super::ast::{Aggregation, Operator};
use super::super::native::{Layouts, NativeHistogram};
use super::super::syntax::Position;
use super::{Data, QueryOutput};

/// Maximum number of warnings, and of infos, that one evaluation produces. Each step or series can cause one.
const ANNOTATIONS_MAX: usize = 100;

/// Maximum length of an annotation, which can quote label values.
const ANNOTATION_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy)]
enum Level {
    Warning,
    Info,
}

/// The annotations collected during evaluation. The outcome does not depend on the order in which they are added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Annotations {
    pub(crate) warnings: BTreeSet<String>,
    infos: BTreeSet<String>,
    /// The first position in the query that caused each annotation.
    positions: BTreeMap<String, Position>,
    /// See [`QueryOutput::is_range_dependent`].
    pub(crate) is_range_dependent: bool,
}

impl Annotations {
    pub(super) fn warn(&mut self, warning: &str, at: Position) {
        self.insert(Level::Warning, &format!("PromQL warning: {warning}"), Some(at));
    }

    /// Adds a finding about the metric `name`, which is empty if the expression has dropped it.
    pub(super) fn add(&mut self, finding: Finding, name: &str, at: Position) {
        match finding.describe(name) {
            (Level::Warning, text) => self.warn(&text, at),
            (Level::Info, text) => self.insert(Level::Info, &format!("PromQL info: {text}"), Some(at)),
        }
    }

    #[inline]
    pub(super) fn add_all(&mut self, findings: &Findings, name: &str, at: Position) {
        findings.0.iter().for_each(|finding| self.add(*finding, name, at));
    }

    pub(crate) fn extend(&mut self, more: Annotations) {
        self.is_range_dependent |= more.is_range_dependent;
        for (level, texts) in [(Level::Warning, &more.warnings), (Level::Info, &more.infos)] {
            texts.iter().for_each(|text| self.insert(level, text, more.positions.get(text).copied()));
        }
    }

    fn insert(&mut self, level: Level, text: &str, at: Option<Position>) {
        let text = &text[..text.floor_char_boundary(ANNOTATION_BYTES_MAX)];
        if let Some(at) = at {
            self.positions.entry(text.to_owned()).and_modify(|first| *first = at.min(*first)).or_insert(at);
        }
        let all = match level {
            Level::Warning => &mut self.warnings,
            Level::Info => &mut self.infos,
        };
        all.insert(text.to_owned());
        if all.len() > ANNOTATIONS_MAX
            && let Some(last) = all.pop_last()
        {
            self.positions.remove(&last);
        }
    }

    pub(super) fn into_output(self, data: Data) -> QueryOutput {
        let Annotations { warnings, infos, positions, is_range_dependent } = self;
        let locate = |text: String| match positions.get(&text) {
            Some(at) => format!("{text} ({at})"),
            None => text,
        };
        let [warnings, infos] = [warnings, infos].map(|texts| texts.into_iter().map(locate).collect());
        QueryOutput { data, warnings, infos, is_range_dependent, samples_read: 0 }
    }
}

/// The cause of an annotation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Finding {
    MixedTypes,
    MixedTypesInAggregation,
    MixedLayouts,
    MixedLayoutsInAggregation,
    MixedLayoutsInOperator(Operator),
    MixedClassicAndNative,
    NotCounter,
    NotGauge,
    NotCounterName,
    /// An operator is undefined for the named types of its operands.
    UndefinedOperator(&'static str, Operator, &'static str),
    IgnoredInAggregation(Aggregation),
    IgnoredInRange,
    /// The named operation merged custom buckets with different bounds.
    ReconciledBounds(&'static str),
    NotMonotonic,
    /// NaN observations had the named effect on a quantile.
    NanInQuantile(&'static str),
    NanInFraction,
}

impl Finding {
    fn describe(self, name: &str) -> (Level, String) {
        use Level::{Info, Warning};
        const TYPES: &str = "encountered a mix of histograms and floats for";
        const LAYOUTS: &str =
            "vector contains a mix of histograms with exponential and custom buckets schemas for";
        let metric = for_metric(name);
        match self {
            Self::MixedTypes => (Warning, format!("{TYPES} metric name {name:?}")),
            Self::MixedTypesInAggregation => (Warning, format!("{TYPES} aggregation")),
            Self::MixedLayouts => (Warning, format!("{LAYOUTS} metric name {name:?}")),
            Self::MixedLayoutsInAggregation => (Warning, format!("{LAYOUTS} aggregation")),
            Self::MixedLayoutsInOperator(op) => (
                Warning,
                format!("incompatible bucket layout encountered for binary operator {}", op.symbol()),
            ),
            Self::MixedClassicAndNative => {
                (Warning, format!("vector contains a mix of classic and native histograms{metric}"))
            }
            Self::NotCounter => (Warning, format!("this native histogram metric is not a counter: {name:?}")),
            Self::NotGauge => (Warning, format!("this native histogram metric is not a gauge: {name:?}")),
            Self::NotCounterName => {
                let text = "metric might not be a counter, name does not end in _total/_sum/_count/_bucket";
                (Info, format!("{text}: {name:?}"))
            }
            Self::UndefinedOperator(left, op, right) => {
                let text = "incompatible sample types encountered for binary operator";
                let op = op.symbol();
                (Info, format!("{text} {op:?}: {left} {op} {right}"))
            }
            Self::IgnoredInAggregation(op) => {
                (Info, format!("ignored histogram in {} aggregation", op.name()))
            }
            Self::IgnoredInRange => {
                (Info, format!("ignored histograms in a range containing both floats and histograms{metric}"))
            }
            Self::ReconciledBounds(operation) => {
                (Info, format!("mismatched custom buckets were reconciled during {operation}"))
            }
            Self::NotMonotonic => {
                let text = "input to histogram_quantile needed to be fixed for monotonicity (see \
                    https://prometheus.io/docs/prometheus/latest/querying/functions/#histogram_quantile)";
                (Info, format!("{text}{metric}"))
            }
            Self::NanInQuantile(effect) => (
                Info,
                format!("input to histogram_quantile has NaN observations, result is {effect}{metric}"),
            ),
            Self::NanInFraction => {
                let text = "input to histogram_fraction has NaN observations";
                (Info, format!("{text}, which are excluded from all fractions{metric}"))
            }
        }
    }
}

/// Returns the end of an annotation that names a metric; nothing if `name` is empty.
pub(super) fn for_metric(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!(" for metric name {name:?}") }
}

/// The distinct findings of a loop over steps. They are formatted once, after the loop.
#[derive(Default)]
pub(super) struct Findings(Vec<Finding>);

impl Findings {
    pub(super) fn insert(&mut self, finding: Finding) {
        if !self.0.contains(&finding) {
            self.0.push(finding);
        }
    }

    /// Records why a step has no result, and returns `None`.
    pub(super) fn reject<T>(&mut self, finding: Finding) -> Option<T> {
        self.insert(finding);
        None
    }

    /// Same as [`NativeHistogram::add`], but reports different layouts. Returns `None` if they are incompatible.
    pub(super) fn add_to(
        &mut self,
        sum: &mut NativeHistogram,
        other: &NativeHistogram,
        factor: f64,
    ) -> Option<()> {
        match sum.compare_layout(other) {
            Layouts::Incompatible => return self.reject(Finding::MixedLayouts),
            Layouts::DifferentBounds => {
                self.insert(Finding::ReconciledBounds(if factor < 0.0 { "subtraction" } else { "addition" }));
            }
            Layouts::Compatible => {}
        }
        sum.add(other, factor);
        Some(())
    }
}
