//! Limits the services and span names of the statistics, while their totals stay exact.
//!
//! The limits apply to all minutes of a window together, whichever are computed again. The names of a window are therefore
//! those that it has stored ([`StoredNamesRequest`]), plus new ones
//! until there is no room. If the new ones do not all fit, those that appear first are selected ([`FirstNamesRequest`]),
//! which gives the same result on any front and replica.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use itertools::Itertools;
use oteld_columnar::model::{Metric, Series, Signal, Window};
use oteld_columnar::scan::{MemoryReservation, ScanError, SelectSeries};
use oteld_logql::leaf::scan_lines;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::own_series::OwnSeries;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::{LeafContext, QueryError};
use oteld_traceql::stream_fields;
use serde::{Deserialize, Serialize};

use super::super::admission::{AdmittedNames, OVERFLOW, escape, hashes};
use super::super::errors::error_logs;
use super::super::peers::PEERS;
use super::super::trace::{Operations, TraceSelection, scan_traces};
use super::calls::{VIRTUAL_CLIENT, VIRTUAL_CONNECTION, VIRTUAL_SERVER};
use super::compute::{ComputeRequest, with_parents};
use super::series::{SCOPE, histogram_names};
use super::zeros::{has_events, scan_counters};
use super::{Aggregates, Key, Measure, Minute};

/// A scan drops the candidates that cannot be selected once it has this many more than twice the last remainder.
const PRUNE_CANDIDATES: usize = 4096;
/// Memory per candidate, including the copies for pruning, in bytes.
const CANDIDATE_BYTES: usize = 160;

impl Key {
    /// Yields the services of this key, each with the span name if it has one. A peer is a span name of [`PEERS`].
    fn names(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let label = |index: usize| self.labels.get(index).map_or("", String::as_str);
        let service = |index| Some((label(index), None));
        let peer = |index| Some((PEERS, Some(label(index))));
        let names = match (self.measure, label(2), label(3)) {
            (Measure::Spans | Measure::InternalRoots, ..) => [Some((label(0), Some(label(1)))), None],
            (Measure::ErrorLogs, ..) => [service(0), None],
            (_, VIRTUAL_CONNECTION, VIRTUAL_CLIENT) => [None, service(1)],
            (_, _, VIRTUAL_CLIENT) => [peer(0), service(1)],
            (_, _, VIRTUAL_SERVER) => [service(0), peer(1)],
            _ => [service(0), service(1)],
        };
        names.into_iter().flatten()
    }

    /// Returns whether the key stands for the services or span names beyond the limits.
    pub(super) fn is_overflow(&self) -> bool {
        self.names().any(|(service, name)| service == OVERFLOW || name == Some(OVERFLOW))
    }
}

/// A request for the names that the stored aggregates of a window have.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredNamesRequest {
    pub signal: Signal,
    pub window: Window,
}

/// Collects the names of the series that a scan tests. Selects none, so that the scan retains none.
struct NameCollector<'a> {
    signal: Signal,
    own: OwnSeries<'a>,
    names: AdmittedNames,
}

impl SelectSeries for NameCollector<'_> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.own.matches_metric(metric)
    }

    fn matches(&mut self, series: &Series) -> bool {
        if let Some((measure, _)) =
            Measure::of_metric(self.signal, &series.metric.name).filter(|_| self.own.matches(series))
        {
            let key = measure.key_of(series);
            key.names().for_each(|(service, name)| self.names.insert(service, name));
        }
        false
    }
}

pub fn stored_names(
    context: &LeafContext<'_>,
    &StoredNamesRequest { signal, window }: &StoredNamesRequest,
) -> Result<AdmittedNames, QueryError> {
    // The point of a minute is at its end.
    let scope = context
        .scope(&(window.start_unix_nano().saturating_add(1)..window.end_unix_nano().saturating_add(1)));
    let own = OwnSeries { scope: SCOPE, metrics: &histogram_names(signal) };
    let mut collector = NameCollector { signal, own, names: AdmittedNames::default() };
    context.scan.series(&scope, context.budget, &mut collector)?;
    let mut names = collector.names;

    // A counter may have only zeros. Its names would take the room of new ones, and an overflow would never end.
    let minutes = Minute::of(window.start_unix_nano())..Minute::of(window.end_unix_nano());
    scan_counters(context, signal, minutes, |key, samples| {
        if samples.rows().any(|row| has_events(samples, row)) {
            key.names().for_each(|(service, name)| names.insert(service, name));
        }
        Ok(())
    })?;
    context.budget.reserve(names.memory_bytes())?;
    Ok(names)
}

impl Aggregates {
    /// Returns whether these aggregates, computed with `names`, can be stored: their new names fit, and their overflow has
    /// only names that no scan could admit. Otherwise, some scans may have counted a name that others did not.
    pub fn fit(&self, names: &AdmittedNames) -> bool {
        let mut grown = names.clone();
        self.0.keys().flat_map(Key::names).all(|(service, name)| {
            let (service_hash, name_hash) = hashes(service, name.unwrap_or_default());
            match (service, name) {
                (OVERFLOW, _) => names.has_all_services(),
                (_, Some(OVERFLOW)) => names.has_all_names(service_hash),
                (_, Some(_)) => grown.admit_name((service_hash, name_hash)),
                (_, None) => grown.admit_service(service_hash),
            }
        })
    }

    /// Returns whether any service or span name is counted as overflow.
    pub fn has_overflow(&self) -> bool {
        self.0.keys().any(Key::is_overflow)
    }

    /// Moves the span names beyond the limits to the overflow of their service. The most frequent names remain.
    pub fn fold_rare_names(&mut self) {
        let mut admitted = AdmittedNames::default();
        let mut counts = BTreeMap::<(u64, u64), u64>::new();
        let has_span_name = |key: &Key| matches!(key.measure, Measure::Spans | Measure::InternalRoots);
        let operation = |key: &Key| match key.names().next() {
            Some((service, Some(name))) if has_span_name(key) && name != OVERFLOW => {
                Some(hashes(service, name))
            }
            _ => None,
        };
        for (key, minutes) in &self.0 {
            // Internal roots are among the spans, and must not rank their names higher.
            if let Some(operation) = operation(key).filter(|_| key.measure == Measure::Spans) {
                admitted.insert(&key.labels[0], None);
                let count = counts.entry(operation).or_default();
                *count = minutes.values().fold(*count, |sum, of| sum.saturating_add(of.count));
            }
        }
        for (operation, _) in counts.into_iter().sorted_by_key(|(_, count)| Reverse(*count)) {
            admitted.admit_name(operation);
        }
        let is_rare =
            |key: &Key, _: &mut _| operation(key).is_some_and(|operation| !admitted.admit_name(operation));
        for (mut key, minutes) in Vec::from_iter(self.0.extract_if(.., is_rare)) {
            OVERFLOW.clone_into(&mut key.labels[1]);
            self.merge(Aggregates([(key, minutes)].into()));
        }
    }
}

/// A request for the names that appear first in the minutes of a computation, as far as its `names` have room.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FirstNamesRequest(pub ComputeRequest);

/// The earliest event time of each candidate, in Unix nanoseconds. A candidate is the hash of a service, and of a span name
/// if it has one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FirstNames(BTreeMap<(u64, Option<u64>), u64>);

impl FirstNames {
    fn add(&mut self, candidate: (u64, Option<u64>), time_unix_nano: u64) {
        let first = self.0.entry(candidate).or_insert(time_unix_nano);
        *first = time_unix_nano.min(*first);
    }

    /// Adds the candidates to `names` in the order of their appearance, and drops those for which there is no room.
    pub fn admit(&mut self, names: &mut AdmittedNames) {
        let mut sorted = Vec::from_iter(std::mem::take(&mut self.0));
        sorted.sort_by_key(|(_, time)| *time);
        sorted.retain(|&((service, name), _)| match name {
            Some(name) => names.admit_name((service, name)),
            None => names.admit_service(service),
        });
        self.0 = sorted.into_iter().collect();
    }
}

impl Merge for FirstNames {
    fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(candidate, time)| self.add(candidate, time));
    }
}

/// Holds the candidates of a scan in bounded memory.
struct Candidates<'a> {
    names: &'a AdmittedNames,
    first: FirstNames,
    len_max: usize,
    memory: MemoryReservation<'a>,
}

impl Candidates<'_> {
    fn add(&mut self, candidate: (u64, Option<u64>), time_unix_nano: u64) -> Result<(), ScanError> {
        self.first.add(candidate, time_unix_nano);
        if self.first.0.len() > self.len_max { self.prune() } else { Ok(()) }
    }

    /// A candidate without room now has none once more are known, unless it turns out to appear earlier.
    fn prune(&mut self) -> Result<(), ScanError> {
        self.first.admit(&mut self.names.clone());
        self.len_max = 2 * self.first.0.len() + PRUNE_CANDIDATES;
        self.memory.resize(self.len_max * CANDIDATE_BYTES + self.names.memory_bytes())
    }
}

pub fn first_names(
    context: &LeafContext<'_>,
    FirstNamesRequest(request): &FirstNamesRequest,
) -> Result<FirstNames, QueryError> {
    let memory = context.budget.reservation();
    let mut candidates =
        Candidates { names: &request.names, first: FirstNames::default(), len_max: 0, memory };
    for time in request.ranges() {
        if request.signal == Signal::Traces {
            let operations = &mut Operations::anonymous(context.budget).with_peers();
            scan_traces(context, with_parents(&time), TraceSelection::All, operations, &mut |trace| {
                for (index, span) in trace.spans.iter().enumerate() {
                    // A span of another minute can only be the client of a call.
                    let name = request.minute_of(&time, span.start).map(|_| span.operation.hash);
                    candidates.add((span.operation.service_hash, name), span.start)?;
                    if let Some(peer) = trace.peer(index).filter(|_| name.is_some()) {
                        candidates.add((peer.id.service_hash, Some(peer.id.hash)), span.start)?;
                    }
                }
                Ok(())
            })?;
        } else {
            scan_lines(
                context,
                &error_logs(None),
                time,
                "find the first error of each service",
                &mut |batch, _| {
                    let services = batch.stream_field(stream_fields::SERVICE)?;
                    for (row, event_time) in batch.times()?.iter().enumerate() {
                        let (service, _) = hashes(escape(&scalar_text(services.get(row))), "");
                        candidates.add((service, None), *event_time)?;
                    }
                    Ok(())
                },
            )?;
        }
    }
    candidates.prune()?;
    candidates.memory.keep();
    Ok(candidates.first)
}
