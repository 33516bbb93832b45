//! Turns the result of an alerting rule into alerts, by expanding the templates of its labels and annotations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_query::QueryError;
use oteld_query::promql::{Labels, Sample};
use oteld_query::template::alert::{AlertTemplate, Context, Histogram, SampleValue};

use crate::erasure::QueriedAnnotations;
use crate::evaluate::{Answer, Backend, External, Query, Tick, Vector, float_of};
use crate::group::Rule;
use crate::series::insert_unique;
use crate::state::{Alert, is_outage};

/// Maximum size of a rule's active alerts. Every front holds a copy.
const ALERT_BYTES_MAX: usize = 8 << 20;

/// Limits on the `query` calls in the templates of one rule evaluation: in total, and in sequence within a template.
const TEMPLATE_QUERIES_MAX: usize = 1000;
const TEMPLATE_ROUNDS_MAX: usize = 32;
/// Maximum number of samples that those queries return in total.
const TEMPLATE_SAMPLES_MAX: usize = 100_000;

/// The pending alerts of a result.
#[derive(Default)]
pub(crate) struct Expansion {
    pub alerts: BTreeMap<Labels, Alert>,
    /// The number of samples that exceed the limits of the rule.
    pub omitted: usize,
}

/// Expands the templates of one rule at one time.
pub(crate) struct Expander<'a, B> {
    pub backend: &'a B,
    pub external: &'a External,
    pub rule: &'a Rule,
    pub tick: Tick<'a>,
}

impl<B: Backend> Expander<'_, B> {
    /// Returns the labels of the alert of each sample.
    pub(crate) async fn labels(&self, result: Vector) -> Result<Vec<Labels>, QueryError> {
        let rule = self.rule.clone();
        self.with_queries(move |context| labels(&rule, &result, context)).await?
    }

    /// Returns the [`alerts`] of a result, none of which is active.
    pub(crate) async fn alerts(&self, result: Vector) -> Result<Expansion, QueryError> {
        if result.is_empty() {
            return Ok(Expansion::default());
        }
        let rule = self.rule.clone();
        let limit = self.tick.group.limit;
        self.with_queries(move |context| alerts(&rule, &result, &BTreeSet::new(), limit, context)).await?
    }

    /// Repeats `expand` until its context has the results of all queries that it asks for.
    pub(crate) async fn with_queries<T: Send + 'static>(
        &self,
        expand: impl Fn(&Context) -> T + Send + Sync + 'static,
    ) -> Result<T, QueryError> {
        let Expander { backend, rule, tick, .. } = self;
        let External { labels: external_labels, url: external_url } = self.external.clone();
        let mut context =
            Context { time_ms: tick.time_ms, external_labels, external_url, ..Context::default() };
        let expand = Arc::new(expand);
        let mut rounds = 0;
        let mut samples = 0;
        loop {
            let expand = expand.clone();
            let known = context.queries.len();
            let expanded;
            (expanded, context) = backend.compute(move || (expand(&context), context)).await;
            rounds += 1;
            for text in context.missing_queries.take().into_iter().take(TEMPLATE_QUERIES_MAX - known) {
                if rounds > TEMPLATE_ROUNDS_MAX || samples > TEMPLATE_SAMPLES_MAX {
                    break;
                }
                let source_tenants = tick.group.source_tenants.clone();
                let query = Query { source_tenants, ..Query::promql(text.clone(), tick.query_ms) };
                let result = match backend.query(query).await {
                    // An error message in a label would replace the alert with another one.
                    Err(error)
                        if is_outage(&error) && rule.labels.values().any(|label| label.contains("query")) =>
                    {
                        return Err(error);
                    }
                    Err(error) => Err(error),
                    Ok(Answer { vector, .. }) => Ok(Vec::from_iter(
                        vector.into_iter().map(|(labels, sample)| (labels, template_value(&sample))),
                    )),
                };
                samples += result.as_ref().map_or(0, Vec::len);
                context.queries.insert(text, result);
            }
            if context.queries.len() == known {
                return Ok(expanded);
            }
        }
    }
}

fn labels(rule: &Rule, result: &Vector, context: &Context) -> Result<Vec<Labels>, QueryError> {
    let templates = compile(&rule.labels)?;
    let of_sample = |sample: &(Labels, Sample)| {
        let mut labels = render(&templates, sample, context, sample.0.without_name());
        labels.set("alertname", &rule.name);
        labels
    };
    Ok(result.iter().map(of_sample).collect())
}

/// Returns as many alerts as their memory and the `limit` of their group allow. Those that are `active` always remain, so that
/// a storm resolves none.
pub(crate) fn alerts(
    rule: &Rule,
    result: &Vector,
    active: &BTreeSet<Labels>,
    limit: usize,
    context: &Context,
) -> Result<Expansion, QueryError> {
    let count_max = if limit == 0 { usize::MAX } else { limit };
    let templates = compile(&rule.annotations)?;
    let queried = QueriedAnnotations::of(rule, context.time_ms);
    let mut samples = Vec::from_iter(labels(rule, result, context)?.into_iter().zip(result));
    samples.sort_by_cached_key(|(labels, _)| !active.contains(labels));

    let mut expansion = Expansion::default();
    let mut bytes = 0;
    for (labels, sample) in samples {
        let has_room = bytes < ALERT_BYTES_MAX;
        if !(has_room && expansion.alerts.len() < count_max || active.contains(&labels)) {
            expansion.omitted += 1;
            continue;
        }
        let templates = if has_room { &templates[..] } else { &[] };
        let annotations = render(templates, sample, context, Labels::default());
        let mut alert = Alert::pending(annotations, float_of(&sample.1), context.time_ms);
        alert.queried.clone_from(&queried);
        bytes += alert.bytes(&labels);
        let inserted = insert_unique(&mut expansion.alerts, labels, alert);
        // Labels that wait for the result of a query can still become distinct.
        if context.missing_queries.borrow().is_empty() {
            inserted?;
        }
    }
    Ok(expansion)
}

/// Sets the expanded `templates` in `target`.
fn render(
    templates: &[(&str, AlertTemplate)],
    (series, sample): &(Labels, Sample),
    context: &Context,
    mut target: Labels,
) -> Labels {
    let value = template_value(sample);
    for (name, template) in templates {
        // As in Prometheus, a broken template must not suppress its alert.
        let text = template.render(context, series, &value);
        target.set(name, &text.unwrap_or_else(|error| format!("<error expanding template: {error}>")));
    }
    target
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
