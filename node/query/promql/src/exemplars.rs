//! Exemplar queries. As in Prometheus, an exemplar belongs to the series of its sum or gauge, or to the
//! histogram bucket series that contains its value. Remote-written exemplars are in auxiliary series.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use oteld_columnar::model::{Exemplar, PointValue};
use oteld_columnar::scan::{PointProjection, SelectSeries, SeriesSamples, ValueRef};
use oteld_query_foundation::text::value_text;
use oteld_query_foundation::{LeafContext, Limits, QueryError};
use serde::{Deserialize, Serialize};

use super::index_selector::{ExemplarSelector, IndexSelector, auxiliary_labels, matches_as_written};
use super::labels::{Labels, Matchers};
use super::leaf::{check_limit, scope};
use super::model::MARGIN_MS;
use super::model::instants::millis;
use super::promotion::Promotion;
use super::samples::{Names, Part};
use super::{ExemplarsRequest, describe};

/// OpenMetrics limit on the total characters in an exemplar's labels. The exemplar's OTLP
/// `filtered_attributes` are omitted if they would exceed it.
const EXEMPLAR_CHARACTERS_MAX: usize = 128;

/// The exemplars of one series, sorted by time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExemplarSeries {
    pub labels: Labels,
    pub exemplars: Vec<PromExemplar>,
}

/// An exemplar in Prometheus form. Its labels are `trace_id` and `span_id` in hex, plus the filtered
/// attributes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PromExemplar {
    pub labels: Labels,
    pub value: f64,
    /// Milliseconds since the Unix epoch.
    pub time_ms: i64,
}

impl ExemplarSeries {
    /// Estimates the memory size.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.labels.bytes()
            + self.exemplars.iter().map(PromExemplar::bytes).sum::<usize>()
    }
}

impl PromExemplar {
    /// Estimates the memory size, including spare capacity in the series' vector.
    fn bytes(&self) -> usize {
        2 * size_of::<Self>() + self.labels.bytes()
    }
}

pub fn leaf(
    context: &LeafContext<'_>,
    request: &ExemplarsRequest,
) -> Result<Vec<ExemplarSeries>, QueryError> {
    let ExemplarsRequest { ref selectors, start_ms, end_ms } = *request;
    describe::listing(context.budget.profile(), "exemplars", selectors, start_ms, end_ms);
    let selectors: Vec<Matchers> = selectors.iter().map(|m| Matchers::new(m)).collect::<Result<_, _>>()?;
    let mut all: BTreeMap<Labels, Vec<PromExemplar>> = BTreeMap::new();
    let promotion = Promotion::new(&context.limits.promoted_attributes);
    // An exemplar arrives with the next point of its series.
    let scope = scope(context, start_ms, end_ms.saturating_add(MARGIN_MS));
    let mut count = 0;
    let mut add = |found: SeriesSamples<'_>, selector: usize, is_auxiliary: bool| {
        let names = Names::of(&found.series.metric);
        if names.is_none() != is_auxiliary {
            return Ok(());
        }
        let base = LazyCell::new(|| {
            if is_auxiliary {
                auxiliary_labels(found.series, &promotion)
            } else {
                promotion.series_labels(found.series)
            }
        });
        for (row, exemplar) in found.exemplars() {
            let time_ms = millis(exemplar.time_unix_nano);
            let Some(value) = number(&exemplar.value).filter(|_| start_ms < time_ms && time_ms <= end_ms)
            else {
                continue;
            };
            let labels = match &names {
                Some(names) => names.labels(&base, part_of(found.value(row), value)),
                None => Labels::clone(&base),
            };
            // An exemplar belongs to the first selector that matches it, so that it is added once.
            let is_match = |matchers: &Matchers| {
                if is_auxiliary {
                    matches_as_written(matchers, &labels)
                } else {
                    matchers.for_metric(&found.series.metric).matches(&labels)
                }
            };
            if selectors.iter().position(is_match) != Some(selector) {
                continue;
            }
            let exemplar = PromExemplar { labels: exemplar_labels(exemplar, is_auxiliary), value, time_ms };
            let mut bytes = exemplar.bytes();
            let exemplars = all.entry(labels).or_insert_with_key(|labels| {
                bytes += 2 * size_of::<ExemplarSeries>() + labels.bytes();
                Vec::new()
            });
            context.budget.reserve(bytes)?;
            exemplars.push(exemplar);
            count += 1;
        }
        check_limit("exemplars", count, context.limits.samples_max)
    };
    for (index, matchers) in selectors.iter().enumerate() {
        let mut scan = |select: &mut dyn SelectSeries, is_auxiliary| {
            let mut result = Ok(());
            context.scan.samples(&scope, context.budget, PointProjection::All, select, &mut |found| {
                result = add(found, index, is_auxiliary);
                if result.is_err() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            result
        };
        scan(&mut IndexSelector::new(matchers, &promotion), false)?;
        scan(&mut ExemplarSelector { matchers, promotion: &promotion }, true)?;
    }
    Ok(in_order(all))
}

fn number(value: &PointValue) -> Option<f64> {
    match value {
        PointValue::Int(value) => Some(*value as f64),
        PointValue::Double(value) => Some(*value),
        _ => None,
    }
}

fn part_of(point: ValueRef<'_>, value: f64) -> Part {
    match point {
        ValueRef::Histogram(histogram) => {
            let bound = histogram.explicit_bounds.iter().copied().find(|bound| value <= *bound);
            Part::Bucket { upper_bound: bound.unwrap_or(f64::INFINITY).to_bits() }
        }
        ValueRef::ExponentialHistogram(_) => Part::Native,
        ValueRef::Summary(_) => Part::Count,
        ValueRef::None | ValueRef::Int(_) | ValueRef::Double(_) | ValueRef::NativeHistogram(_) => Part::Value,
    }
}

fn exemplar_labels(exemplar: &Exemplar, is_remote_written: bool) -> Labels {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let mut labels = Vec::new();
    if exemplar.trace_id != [0; 16] {
        labels.push(("trace_id".to_owned(), hex(&exemplar.trace_id)));
    }
    if exemplar.span_id != [0; 8] {
        labels.push(("span_id".to_owned(), hex(&exemplar.span_id)));
    }
    let filtered: Vec<(String, String)> = exemplar
        .filtered_attributes
        .iter()
        .map(|(key, value)| (key.to_owned(), value_text(value).into_owned()))
        .collect();
    let characters = |labels: &[(String, String)]| {
        labels.iter().map(|(name, value)| name.chars().count() + value.chars().count()).sum::<usize>()
    };
    if is_remote_written || characters(&labels) + characters(&filtered) <= EXEMPLAR_CHARACTERS_MAX {
        labels.extend(filtered);
    }
    labels.into_iter().collect()
}

fn in_order(all: BTreeMap<Labels, Vec<PromExemplar>>) -> Vec<ExemplarSeries> {
    let sorted = all.into_iter().map(|(labels, mut exemplars)| {
        exemplars.sort_by(|a, b| {
            a.time_ms
                .cmp(&b.time_ms)
                .then_with(|| a.labels.cmp(&b.labels))
                .then_with(|| a.value.total_cmp(&b.value))
        });
        // Cumulative points repeat an exemplar until there is a newer one.
        exemplars.dedup();
        ExemplarSeries { labels, exemplars }
    });
    sorted.collect()
}

/// Merges the exemplars from all storage nodes. Fails if the sample limit is exceeded.
pub fn merge_exemplars(
    replies: Vec<Vec<ExemplarSeries>>,
    limits: &Limits,
) -> Result<Vec<ExemplarSeries>, QueryError> {
    let mut all: BTreeMap<Labels, Vec<PromExemplar>> = BTreeMap::new();
    let mut count = 0;
    for series in replies.into_iter().flatten() {
        count += series.exemplars.len();
        all.entry(series.labels).or_default().extend(series.exemplars);
    }
    check_limit("exemplars", count, limits.samples_max)?;
    Ok(in_order(all))
}
