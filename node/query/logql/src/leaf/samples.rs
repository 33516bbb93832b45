//! Computes partial aggregates of a range aggregation on a storage node, so the front node only has to merge
//! them.

use std::collections::BTreeSet;
use std::rc::Rc;

use oteld_columnar::model::Signal;
use oteld_columnar::scan::{Flow, Phase, ScanRequest};
use oteld_env::cancellation_point;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::vectorized::{self, BatchError, Distinct, GroupKey, Groups, Ids};
use oteld_query_foundation::{LeafContext, QueryError};

use super::super::ast::{Grouping, RangeAggregation, RangeOp, Stage};
use super::super::pipeline::{
    BatchPlan, CompiledUnwrap, Demand, ERROR, Frame, PARSER_ERROR, Pipeline, RowLabels, referenced_labels,
};
use super::super::request::SamplesRequest;
use super::super::selector::StreamSelector;
use super::super::view::Labels;
use super::windows::{RangePartials, Windows};
use super::{row_projection, too_many_series};

pub(super) fn samples(
    context: &LeafContext<'_>,
    range: &RangeAggregation,
    request: &SamplesRequest,
) -> Result<RangePartials, QueryError> {
    let budget = context.budget;
    let profile = context.budget.profile();
    let selector = StreamSelector::new(&range.query.selector, budget)?;
    let pipeline = Pipeline::of_range(range)?;
    let unwrap = CompiledUnwrap::of_range(range)?;
    let sampler = Sampler::new(range, &pipeline, unwrap.as_ref());
    let mut groups = Groups::new(budget);
    let mut windows = Windows::new(context, range, request);
    let scope = context.scope(&request.steps.covered(range.range_nanos, range.offset_nanos));
    let predicate = pipeline.predicate(&selector, unwrap.as_ref());
    let scan = ScanRequest::new(Signal::Logs, &scope, &predicate);
    let by = sampler.by.map_or_else(|| "all labels".to_owned(), |labels| labels.join(", "));
    profile.describe(|| format!("{} | aggregate {:?} by ({by})", sampler.plan, range.op));
    vectorized::scan(context, &scan, &mut |mut batch| {
        let timer = profile.time(Phase::Filter);
        windows.exclude_gaps(&mut batch)?;
        let mut frame = Frame::new(batch, &selector, budget)?;
        frame.run(&sampler.plan)?;
        drop(timer);
        if frame.len() > 0 {
            let _timer = profile.time(Phase::Aggregate);
            let ids = if sampler.plan.is_complete {
                sampler.group_vectors(&mut frame, &mut groups)?
            } else {
                sampler.group_rows(&mut frame, &mut groups)?
            };
            if groups.len() > context.limits.series_max && !request.is_intermediate {
                return Err(too_many_series(context.limits).into());
            }
            windows.add(&frame.batch, ids, frame.samples.as_deref())?;
        }
        Ok(Flow::Continue)
    })?;
    let _timer = profile.time(Phase::Aggregate);
    windows.finish(&groups)
}

/// Computes the output series and the sample of each row.
struct Sampler<'a> {
    range: &'a RangeAggregation,
    pipeline: &'a Pipeline,
    unwrap: Option<&'a CompiledUnwrap>,
    /// The labels of the output series; `None` if they are not known in advance.
    by: Option<&'a [String]>,
    counts_bytes: bool,
    fatal_errors: FatalErrors,
    plan: BatchPlan<'a>,
    projection: Option<Rc<BTreeSet<String>>>,
}

impl<'a> Sampler<'a> {
    fn new(range: &'a RangeAggregation, pipeline: &'a Pipeline, unwrap: Option<&'a CompiledUnwrap>) -> Self {
        let by =
            range.grouping.as_ref().filter(|grouping| !grouping.without).map(|grouping| &grouping.labels[..]);
        let counts_bytes = matches!(range.op, RangeOp::Bytes | RangeOp::BytesRate);
        let fatal_errors = FatalErrors::of(range);
        let demand = by.map(|by| {
            let labels =
                by.iter().map(String::as_str).chain(unwrap.into_iter().flat_map(CompiledUnwrap::labels));
            let error = (fatal_errors != FatalErrors::None).then_some(ERROR);
            Demand { labels: labels.chain(error).collect(), line: counts_bytes }
        });
        let projection =
            demand.as_ref().and_then(|demand| row_projection(&range.query.stages, demand.labels.clone()));
        let plan = BatchPlan::new(pipeline, demand);
        Sampler { range, pipeline, unwrap, by, counts_bytes, fatal_errors, plan, projection }
    }

    /// Sets the samples of `frame` and returns the group of each remaining row.
    fn group_vectors(&self, frame: &mut Frame<'a, '_>, groups: &mut Groups<'_>) -> Result<Ids, BatchError> {
        if let Some(unwrap) = self.unwrap {
            frame.unwrap(unwrap)?;
        } else if self.counts_bytes {
            frame.samples = Some(frame.line_lengths()?);
        }
        if self.fatal_errors != FatalErrors::None {
            let errors = frame.take_label(ERROR)?;
            for row in Distinct::new(frame.len(), [&errors])
                .rows
                .into_iter()
                .filter(|row| errors.get(*row).is_some())
            {
                let view = frame.view(frame.batch.streams()?.indices[row])?;
                self.fatal_errors.check(&scalar_text(errors.get(row)), view.labels())?;
            }
        }
        let by = self.by.unwrap_or_default();
        let labels = by.iter().map(|name| frame.label(name).cloned()).collect::<Result<Vec<_>, _>>()?;
        Ok(groups.assign(Distinct::new(frame.len(), &labels), |row, key| {
            for (name, label) in by.iter().zip(&labels) {
                push_label(key, name, &scalar_text(label.get(row)));
            }
        })?)
    }

    /// Same as [`Sampler::group_vectors`], with the row interpreter.
    fn group_rows(&self, frame: &mut Frame<'a, '_>, groups: &mut Groups<'_>) -> Result<Ids, BatchError> {
        let mut mask = vec![false; frame.len()];
        let mut ids = Vec::new();
        let mut samples = Vec::new();
        for ((row, view), passes) in frame.rows(self.projection.as_deref(), true)?.zip(&mut mask) {
            cancellation_point();
            let Some(mut output) = self.pipeline.run(&row, &view, self.projection.as_ref()) else { continue };
            let sample = self
                .unwrap
                .map_or(Some(output.line.len() as f64), |unwrap| unwrap.sample(&mut output.labels, &row));
            let Some(sample) = sample else { continue };
            if let Some(error) = output.labels.get(ERROR) {
                self.fatal_errors.check(error, view.labels())?;
            }
            let labels = reduced(&output.labels, self.range.grouping.as_ref());
            ids.push(groups.id(|key| labels.iter().for_each(|(name, value)| push_label(key, name, value)))?);
            samples.push(sample);
            *passes = true;
        }
        frame.retain(&mask);
        frame.samples = (self.unwrap.is_some() || self.counts_bytes).then_some(samples);
        Ok(Ids::PerRow(ids))
    }
}

/// Adds a label to a key, which then has the form of [`SeriesLabels`](super::super::SeriesLabels).
#[inline]
fn push_label(key: &mut GroupKey, name: &str, value: &str) {
    if !value.is_empty() {
        key.push(name);
        key.push(value);
    }
}

/// The labels of the series that a row belongs to.
fn reduced(labels: &RowLabels, grouping: Option<&Grouping>) -> Labels {
    match grouping {
        None => labels.all(),
        Some(Grouping { without: true, labels: names }) => {
            let mut all = labels.all();
            all.retain(|name, _| names.binary_search(name).is_err());
            all
        }
        Some(Grouping { without: false, labels: names }) => {
            let found = names.iter().filter_map(|name| Some((name.clone(), labels.get(name)?.to_owned())));
            found.filter(|(_, value)| !value.is_empty()).collect()
        }
    }
}

/// Specifies which pipeline errors (`__error__` labels) fail a metric query. As in Loki, an error is fatal if
/// it could make the result wrong.
#[derive(Clone, Copy, PartialEq)]
enum FatalErrors {
    /// No error is fatal: the query groups by `__error__`, so errors appear in the result, or only
    /// parsers whose output is unused can fail.
    None,
    /// Parser errors are ignored because the query uses no parsed labels, or selects the errors to accept.
    /// Other errors are fatal.
    AllExceptParsers,
    All,
}

impl FatalErrors {
    fn of(range: &RangeAggregation) -> Self {
        let Some(Grouping { without: false, labels }) = &range.grouping else { return FatalErrors::All };
        if labels.iter().any(|label| label == ERROR) {
            return FatalErrors::None;
        }
        let stages = &range.query.stages;
        if referenced_labels(stages, range.unwrap.as_ref()).is_some_and(|names| names.contains(ERROR)) {
            return FatalErrors::AllExceptParsers;
        }
        let parser = stages.iter().position(Stage::is_parser).unwrap_or(stages.len());
        let is_read =
            referenced_labels(&stages[parser..], range.unwrap.as_ref()).is_none_or(|names| !names.is_empty());
        let can_fail =
            |stage: &Stage| matches!(stage, Stage::Filter(_) | Stage::LineFormat(_) | Stage::LabelFormat(_));
        if is_read || !labels.is_empty() {
            FatalErrors::All
        } else if stages.iter().any(can_fail) {
            FatalErrors::AllExceptParsers
        } else {
            FatalErrors::None
        }
    }

    /// Fails if `error`, the error label of a row in `stream`, is fatal.
    fn check(self, error: &str, stream: &Labels) -> Result<(), QueryError> {
        if self == FatalErrors::None || self == FatalErrors::AllExceptParsers && error.ends_with(PARSER_ERROR)
        {
            return Ok(());
        }
        Err(QueryError::bad(format!(
            "pipeline error: '{error}' for series: '{:?}'. Use a label filter to intentionally skip this error. (e.g | \
             __error__!=\"{error}\"). To skip all potential errors you can match empty errors. (e.g __error__=\"\")",
            stream
        )))
    }
}
