//! Evaluates a group: runs each rule's query, advances its alerts, and writes its series.

use std::collections::{BTreeMap, BTreeSet};

use oteld_query::QueryError;
use oteld_query::promql::{LOOKBACK_MS, Labels, Sample};
use oteld_query::senders::SendersRequest;

use crate::batches::batches;
use crate::erasure::Erasures;
use crate::expand::{Expander, Expansion};
use crate::group::{Group, Language, Rule, RuleKey, RuleKind};
use crate::health::{self, BuiltIn, Check, Finding};
use crate::lost_data::Resolutions;
use crate::results::{self, Product, RuleResult};
use crate::series::{self, Output};
use crate::state::{GroupState, RuleState, is_outage};
use crate::stopped_senders::SenderWatch;

/// The longest downtime of all fronts after which alerts are restored. Same as Prometheus' default.
pub(crate) const OUTAGE_TOLERANCE_MS: i64 = 3_600_000;

/// The annotation with which an alert passes the warning of its query on to its receivers.
const WARNING_ANNOTATION: &str = "oteld_warning";

/// An instant vector. A scalar is one sample without labels.
pub type Vector = Vec<(Labels, Sample)>;

/// The result of a [`Query`].
#[derive(Debug, Default)]
pub struct Answer {
    pub vector: Vector,
    /// The first of the warnings that the values may be wrong.
    pub warning: Option<String>,
}

impl From<Vector> for Answer {
    fn from(vector: Vector) -> Self {
        Answer { vector, warning: None }
    }
}

/// An instant query.
#[derive(Clone, Debug)]
pub struct Query {
    pub language: Language,
    pub text: String,
    /// Unix milliseconds.
    pub time_ms: i64,
    /// For TraceQL, the length of the time range.
    pub lookback_ms: i64,
    /// The tenants to read; empty for the one that owns the group.
    pub source_tenants: Vec<String>,
}

impl Query {
    pub(crate) fn of(rule: &Rule, group: &Group, time_ms: i64) -> Self {
        Query {
            language: rule.language,
            text: rule.expression.clone(),
            time_ms,
            lookback_ms: rule.range_ms.unwrap_or(LOOKBACK_MS),
            source_tenants: group.source_tenants.clone(),
        }
    }

    pub(crate) fn promql(text: String, time_ms: i64) -> Self {
        Query {
            language: Language::PromQl,
            text,
            time_ms,
            lookback_ms: LOOKBACK_MS,
            source_tenants: Vec::new(),
        }
    }
}

/// Access to the data of one tenant.
pub trait Backend: Sync {
    /// Runs a query. It must fail with [`Unavailable`](oteld_query::QueryErrorKind::Unavailable) if the result may be partial.
    fn query(&self, query: Query) -> impl Future<Output = Result<Answer, QueryError>> + Send;

    /// Same as [`Backend::query`] for each of several PromQL queries. Returns `None` if they must run separately, as after
    /// any error.
    fn query_together(&self, queries: Vec<Query>) -> impl Future<Output = Option<Vec<Answer>>> + Send;

    /// Lists the services with rows, and fails like [`Backend::query`]. See [`Query::source_tenants`].
    fn senders(
        &self,
        request: SendersRequest,
        source_tenants: &[String],
    ) -> impl Future<Output = Result<BTreeSet<String>, QueryError>> + Send;

    /// Returns the expressions of the tenant's rules that record `metric`.
    fn expressions_of(&self, metric: &str) -> Vec<String>;

    /// Stores samples with their times in Unix milliseconds. Later queries must see them.
    fn write(
        &self,
        samples: Vec<(Labels, i64, Sample)>,
    ) -> impl Future<Output = Result<(), QueryError>> + Send;

    /// Returns whether any group of the tenant has a rule with the same [`RuleKey::identity`].
    fn has_rule(&self, key: RuleKey) -> bool;

    /// Charges up to `wanted_bytes` of further alerts to the group, until its state is stored, and returns how many. Their
    /// rule has `held_bytes` already.
    fn reserve_alerts(&self, held_bytes: usize, wanted_bytes: usize) -> usize;

    fn findings(&self, check: Check) -> Vec<Finding>;

    /// Runs CPU-heavy work.
    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send;

    /// Returns the current time in milliseconds, to measure evaluations.
    fn now_ms(&self) -> i64;
}

/// The values of `$externalLabels` and `$externalURL`.
#[derive(Clone, Debug, Default)]
pub struct External {
    pub labels: Labels,
    pub url: String,
}

/// Performs the consecutive evaluations of one group. Create a new one after another front has evaluated the group.
pub struct Evaluator<B> {
    backend: B,
    external: External,
    default_offset_ms: i64,
    /// The series of each rule that may be stored without a stale marker.
    open_series: BTreeMap<RuleKey, BTreeSet<Labels>>,
    senders: SenderWatch,
}

/// A rule whose result is ready to be stored.
struct Evaluated<'a> {
    key: RuleKey,
    rule: &'a Rule,
    state: RuleState,
    lacks_input: bool,
    output: Result<Output, QueryError>,
}

/// The parameters of one evaluation of a group.
#[derive(Clone, Copy)]
pub(crate) struct Tick<'a> {
    pub time_ms: i64,
    /// The timestamp of the queries and of the written samples.
    pub query_ms: i64,
    pub group: &'a Group,
}

impl Tick<'_> {
    pub(crate) fn offset_ms(self) -> i64 {
        self.time_ms - self.query_ms
    }
}

impl<B: Backend> Evaluator<B> {
    /// `default_offset_ms` applies if the group has no `query_offset`.
    pub fn new(backend: B, external: External, default_offset_ms: i64) -> Self {
        Evaluator {
            backend,
            external,
            default_offset_ms,
            open_series: BTreeMap::new(),
            senders: SenderWatch::default(),
        }
    }

    /// Evaluates all rules for `time_ms`, and records their errors in the result. `previous` is the default state if there
    /// is none, and may stem from an earlier version of the group. `incomplete` is the result of [`incomplete_metrics`].
    pub async fn evaluate(
        &mut self,
        group: &Group,
        mut previous: GroupState,
        time_ms: i64,
        incomplete: &BTreeSet<String>,
    ) -> GroupState {
        let offset_ms = group.query_offset_ms.unwrap_or(self.default_offset_ms);
        let tick_at = |time_ms| Tick { time_ms, query_ms: time_ms - offset_ms, group };
        let tick = tick_at(time_ms);
        let mut incomplete = incomplete.clone();

        // Batches run in order, because a rule may read the output of an earlier one.
        let mut rules = BTreeMap::new();
        let mut write_outage = None;
        let batches = batches(&self.backend, group, &previous).await;
        for batch in &batches {
            let started_ms = self.backend.now_ms();
            let mut states = Vec::with_capacity(batch.len());
            for &(key, rule) in batch {
                let state = previous.rules.remove(&key);
                if let Some(state) = &state {
                    self.recover_open_series(key, rule, state, tick_at(previous.time_ms)).await;
                }
                states.push(state.unwrap_or_default());
            }

            let results = self.results(batch, &mut states, tick).await;
            let mut evaluated = Vec::with_capacity(batch.len());
            for ((&(key, rule), mut state), result) in batch.iter().zip(states).zip(results) {
                let lacks_input = reads_any(rule, &incomplete);
                let output = self.apply(rule, result, &mut state, tick, lacks_input).await;
                if rule.for_ms > 0 && state.is_restoring(time_ms) {
                    self.open_series.entry(key).or_default().extend(series::as_pending(&state, time_ms));
                }
                evaluated.push(Evaluated { key, rule, state, lacks_input, output });
            }

            let write_errors = self.store_batch(&evaluated, tick.query_ms, &mut write_outage).await;
            let elapsed_ms = (self.backend.now_ms() - started_ms).max(0) / batch.len() as i64;
            for (evaluated, write_error) in evaluated.into_iter().zip(write_errors) {
                let key = evaluated.key;
                let mut state = evaluated.conclude(write_error, time_ms, &mut incomplete);
                state.elapsed_ms = elapsed_ms;
                rules.insert(key, state);
            }
        }

        // Rules that were removed from the group must not leave their series open.
        self.end_series(|key| !rules.contains_key(key), tick.query_ms).await;
        GroupState { time_ms, rules }
    }

    /// Forgets the open series of the rules that have one with erased text, because a stale marker would repeat it.
    /// The next evaluation recovers the other series from its previous state.
    pub fn erase(&mut self, erasures: &Erasures) {
        self.open_series
            .retain(|_, open| open.iter().all(|labels| erasures.of_alert(labels, i64::MIN).is_none()));
    }

    /// Ends all series of a group that was deleted at `time_ms`.
    pub async fn close(mut self, time_ms: i64) {
        self.end_series(|_| true, time_ms).await;
    }

    /// Determines the series that another front wrote in its last evaluation of a rule.
    async fn recover_open_series(&mut self, key: RuleKey, rule: &Rule, state: &RuleState, last: Tick<'_>) {
        if self.open_series.contains_key(&key) {
            return;
        }
        let output = match rule.kind {
            RuleKind::Alerting => series::of_alerts(state),
            RuleKind::Recording => {
                let no_alerts = |_| BTreeSet::new();
                match results::of_batch(&self.backend, &self.external, last, &[rule], no_alerts).await.pop() {
                    Some(Ok(RuleResult { product: Product::Series(output), .. })) => output,
                    // Without a stale marker, a series still ends after the lookback period.
                    _ => Output::new(),
                }
            }
        };
        self.open_series.insert(key, output.into_keys().collect());
    }

    /// Returns the result of each rule of a batch, whose `states` are in the same order.
    async fn results(
        &mut self,
        batch: &[(RuleKey, &Rule)],
        states: &mut [RuleState],
        tick: Tick<'_>,
    ) -> Vec<Result<RuleResult, QueryError>> {
        let (_, rule) = batch[0];
        // A check is no query, so it is alone in its batch.
        let alerts = match BuiltIn::of(rule) {
            Some(BuiltIn::SenderStopped) => {
                self.senders.alerts(&self.backend, rule, &mut states[0], tick.time_ms).await
            }
            Some(BuiltIn::Check(check)) => {
                Ok(health::alerts(rule, self.backend.findings(check), tick.time_ms))
            }
            None => {
                let rules = Vec::from_iter(batch.iter().map(|(_, rule)| *rule));
                let active =
                    |index: usize| states[index].active().map(|(labels, _)| labels.clone()).collect();
                return results::of_batch(&self.backend, &self.external, tick, &rules, active).await;
            }
        };
        let product = alerts.map(|alerts| Product::Alerts(Expansion { alerts, omitted: 0 }));
        vec![product.map(|product| RuleResult { product, warning: None })]
    }

    /// Advances the state of a rule, and returns the samples to store.
    async fn apply(
        &self,
        rule: &Rule,
        mut result: Result<RuleResult, QueryError>,
        state: &mut RuleState,
        tick: Tick<'_>,
        lacks_input: bool,
    ) -> Result<Output, QueryError> {
        state.warning = result.as_mut().ok().and_then(|result| result.warning.take());
        let current = match result.map(|result| result.product) {
            Ok(Product::Series(output)) => return Ok(output),
            Err(error) if rule.kind == RuleKind::Recording => return Err(error),
            // Checks must fire while storage is down, and while the tenant has too many alerts.
            Ok(Product::Alerts(alerts)) if BuiltIn::of(rule).is_some() => Ok(alerts),
            Ok(Product::Alerts(alerts)) => self.admit(rule, alerts, state, tick).await,
            Err(error) => Err(error),
        };
        state.track_outage(lacks_input || current.as_ref().is_err_and(is_outage), tick.time_ms);
        let Expansion { alerts, omitted } = current?;
        state.track_storm(omitted, tick.time_ms);
        state.advance(rule, alerts, tick.time_ms);
        Resolutions(Expander { backend: &self.backend, external: &self.external, rule, tick })
            .review(state)
            .await;
        Ok(series::of_alerts(state))
    }

    /// Returns the pending alerts for which there is memory, with the times at which they became active before a restart.
    async fn admit(
        &self,
        rule: &Rule,
        Expansion { mut alerts, mut omitted }: Expansion,
        state: &mut RuleState,
        tick: Tick<'_>,
    ) -> Result<Expansion, QueryError> {
        if let Some(warning) = &state.warning {
            alerts.values_mut().for_each(|alert| alert.annotations.set(WARNING_ANNOTATION, warning));
        }
        omitted += state.truncate(&mut alerts, |held, wanted| self.backend.reserve_alerts(held, wanted));

        if state.is_restoring(tick.time_ms) && alerts.keys().any(|labels| !state.alerts.contains_key(labels))
        {
            let selector = Query::promql(series::for_state_selector(rule), tick.query_ms);
            match self.backend.query(Query { lookback_ms: OUTAGE_TOLERANCE_MS, ..selector }).await {
                Err(error) if is_outage(&error) => return Err(error),
                // A permanent error must not block the rule.
                stored => {
                    series::restore(&mut alerts, stored.unwrap_or_default().vector, &self.external.labels)
                }
            }
        }
        if state.started_at_ms.is_none() {
            let expander = Expander { backend: &self.backend, external: &self.external, rule, tick };
            match Box::pin(Resolutions(expander).held_before(&alerts)).await {
                Err(error) if is_outage(&error) => return Err(error),
                held => state.adopt(held.unwrap_or_default(), tick.time_ms),
            }
        }
        Ok(Expansion { alerts, omitted })
    }

    /// Stores the outputs of a batch, and returns the error of each. After an `outage`, each further write would delay the
    /// alerts by its timeout.
    async fn store_batch(
        &mut self,
        batch: &[Evaluated<'_>],
        time_ms: i64,
        outage: &mut Option<QueryError>,
    ) -> Vec<Option<QueryError>> {
        let outputs = Vec::from_iter(batch.iter().filter_map(|of| Some((of.key, of.output.as_ref().ok()?))));
        let joint_error = match outage {
            Some(outage) => Some(outage.clone()),
            None => self.store(&outputs, time_ms).await.err(),
        };
        let mut errors = Vec::with_capacity(batch.len());
        for Evaluated { key, output, .. } in batch {
            let error = match (output, &joint_error) {
                (Err(_), _) | (_, None) => None,
                (Ok(_), Some(_)) if outage.is_some() => outage.clone(),
                (Ok(_), Some(error)) if is_outage(error) || outputs.len() == 1 => Some(error.clone()),
                // A rejected sample must fail only its own rule.
                (Ok(output), Some(_)) => self.store(&[(*key, output)], time_ms).await.err(),
            };
            *outage = outage.take().or(error.clone().filter(is_outage));
            errors.push(error);
        }
        errors
    }

    /// Writes the outputs of rules, and stale markers for their series that have disappeared.
    async fn store(&mut self, outputs: &[(RuleKey, &Output)], time_ms: i64) -> Result<(), QueryError> {
        let mut samples = Vec::new();
        let mut changed = Vec::new();
        for (key, output) in outputs {
            let open = self.open_series.entry(*key).or_default();
            // A millisecond earlier, so that a marker never hides the sample of another rule that continues the series.
            let marker = |labels: &Labels| (labels.clone(), time_ms - 1, series::stale_marker());
            if !open.iter().eq(output.keys()) {
                samples.extend(open.iter().filter(|labels| !output.contains_key(labels)).map(marker));
                changed.push((*key, *output));
            }
            samples.extend(output.iter().map(|(labels, sample)| (labels.clone(), time_ms, sample.clone())));
        }
        if !samples.is_empty() {
            self.backend.write(samples).await?;
        }
        for (key, output) in changed {
            self.open_series.insert(key, output.keys().cloned().collect());
        }
        Ok(())
    }

    /// Ends the series of deleted rules, unless they moved to another group. After a failure, the next evaluation
    /// tries again.
    async fn end_series(&mut self, is_deleted: impl Fn(&RuleKey) -> bool, time_ms: i64) {
        for key in Vec::from_iter(self.open_series.keys().copied().filter(is_deleted)) {
            if !self.backend.has_rule(key) && self.store(&[(key, &Output::new())], time_ms).await.is_err() {
                return;
            }
            self.open_series.remove(&key);
        }
    }
}

impl Evaluated<'_> {
    /// Returns the next state of the rule. Adds its metric to `incomplete` after an outage, so that dependent alerts do not
    /// mistake missing input for a resolved condition.
    fn conclude(
        self,
        write_error: Option<QueryError>,
        time_ms: i64,
        incomplete: &mut BTreeSet<String>,
    ) -> RuleState {
        let Evaluated { rule, mut state, lacks_input, output, .. } = self;
        let error = output.err();
        let is_recording = rule.kind == RuleKind::Recording;
        if is_recording {
            state.started_at_ms = state.started_at_ms.or(error.is_none().then_some(time_ms));
            state.track_outage(error.iter().chain(&write_error).any(is_outage), time_ms);
            incomplete.extend((lacks_input || state.outage_ms.is_some()).then(|| rule.name.clone()));
        }
        if error.is_some() || is_recording && write_error.is_some() {
            let was_failing = state.error.is_some() || is_recording && state.write_error.is_some();
            let earlier_ms = state.failed_ms.take().filter(|_| was_failing);
            state.failed_ms = Some(earlier_ms.map_or(time_ms, |earlier_ms| earlier_ms.start)..time_ms);
        }
        [state.error, state.write_error] = [error, write_error].map(|error| error.map(|error| error.message));
        state
    }
}

/// Returns the recorded metrics that lack current samples because of an outage, and the metrics recorded from them.
/// Alerts that read these metrics must not resolve. `groups` are the evaluated groups of one tenant.
pub fn incomplete_metrics(groups: &[(&Group, &GroupState)]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (group, state) in groups.iter().filter(|(_, state)| state.has_outage()) {
        for (key, rule) in group.keyed_rules().filter(|(_, rule)| rule.kind == RuleKind::Recording) {
            names.extend(
                state.rules.get(&key).filter(|state| state.outage_ms.is_some()).map(|_| rule.name.clone()),
            );
        }
    }
    let mut known = 0;
    while names.len() > known {
        known = names.len();
        for rule in groups.iter().flat_map(|(group, _)| &group.rules) {
            if rule.kind == RuleKind::Recording && reads_any(rule, &names) {
                names.insert(rule.name.clone());
            }
        }
    }
    names
}

/// Returns whether an expression contains one of `metrics` as a word. A false positive only delays a resolution.
pub(crate) fn reads_any(rule: &Rule, metrics: &BTreeSet<String>) -> bool {
    let mut words = rule.expression.split(|c: char| !c.is_alphanumeric() && !"_:.".contains(c));
    !metrics.is_empty() && rule.language == Language::PromQl && words.any(|word| metrics.contains(word))
}

/// Returns the value of a sample; 0 for a native histogram, as in the alerts of Prometheus.
pub(crate) fn float_of(sample: &Sample) -> f64 {
    match sample {
        Sample::Float(value) => *value,
        Sample::Histogram(_) => 0.0,
    }
}
