//! Turns the result of an alerting rule into alerts, by expanding the templates of its labels and annotations.

use std::collections::BTreeMap;

use oteld_query::promql::{Labels, Sample};
use oteld_query::template::alert::{AlertTemplate, Context, Histogram, SampleValue};
use oteld_query::{QueryError, QueryErrorKind};

use crate::evaluate::{Vector, float_of};
use crate::group::Rule;
use crate::series::insert_unique;
use crate::state::Alert;

/// Maximum size of the labels and annotations of a rule's active alerts. Every front holds a copy.
const ALERT_BYTES_MAX: usize = 8 << 20;

/// Returns one pending alert per sample. The result is provisional if `context` has missing queries afterwards.
pub(crate) fn expand(
    rule: &Rule,
    result: &Vector,
    context: &Context,
) -> Result<BTreeMap<Labels, Alert>, QueryError> {
    let label_templates = compile(&rule.labels)?;
    let annotation_templates = compile(&rule.annotations)?;
    let mut alerts = BTreeMap::new();
    let mut bytes = 0;
    for (series, sample) in result {
        let value = template_value(sample);
        let apply = |templates: &[(&str, AlertTemplate)], mut target: Labels| {
            for (name, template) in templates {
                // As in Prometheus, a broken template must not suppress its alert.
                let text = template.render(context, series, &value);
                target
                    .set(name, &text.unwrap_or_else(|error| format!("<error expanding template: {error}>")));
            }
            target
        };
        let mut labels = apply(&label_templates, series.without_name());
        labels.set("alertname", &rule.name);
        let annotations = apply(&annotation_templates, Labels::default());
        bytes += labels
            .iter()
            .chain(annotations.iter())
            .map(|(name, value)| name.len() + value.len())
            .sum::<usize>();
        if bytes > ALERT_BYTES_MAX {
            let count = result.len();
            let mib = ALERT_BYTES_MAX >> 20;
            let message = format!(
                "the labels and annotations of {count} alerts exceed {mib} MiB; aggregate the expression"
            );
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        }
        let inserted = insert_unique(
            &mut alerts,
            labels,
            Alert::pending(annotations, float_of(sample), context.time_ms),
        );
        if context.missing_queries.borrow().is_empty() {
            inserted?;
        }
    }
    Ok(alerts)
}

/// Converts a sample to the form in which templates see it.
pub(crate) fn template_value(sample: &Sample) -> SampleValue {
    match sample {
        Sample::Float(value) => SampleValue::Float(*value),
        Sample::Histogram(histogram) => SampleValue::Histogram(Box::new(Histogram {
            schema: histogram.schema,
            zero_threshold: histogram.zero_threshold,
            zero_count: histogram.zero_count,
            count: histogram.count,
            sum: histogram.sum,
            custom_bounds: histogram.custom_bounds.clone(),
            text: histogram.to_string(),
        })),
    }
}

fn compile(sources: &BTreeMap<String, String>) -> Result<Vec<(&str, AlertTemplate)>, QueryError> {
    sources.iter().map(|(name, text)| Ok((name.as_str(), AlertTemplate::parse(text)?))).collect()
}
