//! Finds the companions of a deletion (`docs/design/derived-data.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_cluster::state::ClusterState;
use oteld_query::analysis::statistics::Minute;
use oteld_query::analysis::statistics::zeros::IDLE_NANOS;
use oteld_query::copy_search::{
    Among, Copies, CopiesRequest, DeletedRows, DeletedRowsRequest, SightingsRequest, surrounding_days,
};
use oteld_query::promql::copies::{CopySelection, Holder, hash_text};
use oteld_query::promql::{LOOKBACK_MS, MatchOp, Matcher, Plan};
use oteld_query::{Limits, QueryError, QueryErrorKind};
use oteld_rules::{ANOMALY_METRIC, Group, Language, Rule};
use oteld_types::tombstone::{Deletion, intersection};
use oteld_types::{Signal, Window};
use serde::{Deserialize, Serialize};

use super::scan;
use crate::read::leaf_client::ReadState;

/// A point of the statistics is at most this long after its rows, if it is the last zero of an idle counter.
const STATISTICS_DELAY_NANOS: u64 = IDLE_NANOS + 2 * Minute::NANOS;
/// A row up to this long before a copy can be its source.
const SOURCE_AGE_NANOS_MAX: u64 = Window::NANOS;
/// The search after the commit reads the copies up to this long before the deletion. Older ones that are new stem from imports.
const LATE_COPY_AGE_NANOS_MAX: u64 = Window::NANOS;
/// Fronts copy no deleted text this long after the deletion, so a repeated search leaves the texts that appear later.
const LATE_COPY_DELAY_NANOS_MAX: u64 = 10 * Minute::NANOS;
/// The total length of the texts in one search, in bytes.
const SEARCH_BYTES: usize = 128 << 10;
/// The most texts of one companion. Their hashes take a fifth of the room for the queries of all tombstones.
const ERASED_TEXTS_MAX: usize = 50_000;

/// The series of one holder in one tenant.
struct Place<'a> {
    holder: Holder,
    tenant: &'a str,
    /// The tenants whose rows they can repeat, including their own.
    sources: BTreeSet<&'a str>,
}

/// The rule groups of each tenant.
struct Rules<'a>(BTreeMap<&'a str, Vec<Group>>);

impl<'a> Rules<'a> {
    fn decode(state: &'a ClusterState) -> Self {
        let mut groups = BTreeMap::<&str, Vec<Group>>::new();
        for ((tenant, _), content) in &state.rule_files {
            groups.entry(tenant).or_default().extend(oteld_rules::decode(content).unwrap_or_default());
        }
        Rules(groups)
    }

    fn groups(&self, tenant: &str) -> &[Group] {
        self.0.get(tenant).map_or(&[], Vec::as_slice)
    }

    /// Returns a tenant and those that its rules read, directly or through the results of other rules.
    fn sources<'b>(&'b self, tenant: &'b str) -> BTreeSet<&'b str> {
        let mut sources = BTreeSet::new();
        let mut pending = vec![tenant];
        while let Some(tenant) = pending.pop() {
            if sources.insert(tenant) {
                pending
                    .extend(self.groups(tenant).iter().flat_map(|of| &of.source_tenants).map(String::as_str));
            }
        }
        sources
    }

    /// Returns the rules of the tenants whose rows a place can repeat.
    fn of_sources(&self, place: &Place<'_>) -> Vec<&Rule> {
        place.sources.iter().flat_map(|tenant| self.groups(tenant)).flat_map(|group| &group.rules).collect()
    }

    /// Returns the names of the rules whose labels cannot come from a signal, not even through the results of other rules.
    fn independent_of(&self, signal: Signal, place: &Place<'_>, limits: &Limits) -> BTreeSet<String> {
        let mut independent = self.of_sources(place);
        let mut dependent = BTreeSet::from(["ALERTS", "ALERTS_FOR_STATE", ANOMALY_METRIC]);
        loop {
            let found = Vec::from_iter(
                independent.extract_if(.., |rule| may_repeat(rule, signal, &dependent, limits)),
            );
            if found.is_empty() {
                return independent.into_iter().map(|rule| rule.name.clone()).collect();
            }
            dependent.extend(found.into_iter().map(|rule| rule.name.as_str()));
        }
    }

    /// Removes the label values that results can have without any row: those that a rule spells out, and the names of the
    /// tenants that it reads.
    fn remove_own_text(&self, place: &Place<'_>, copies: &mut Copies) {
        for group in place.sources.iter().flat_map(|tenant| self.groups(tenant)) {
            for rule in &group.rules {
                let strings = rule.expression.split(['"', '\'', '`']).skip(1).step_by(2);
                for text in
                    strings.chain(rule.labels.values().chain(&group.source_tenants).map(String::as_str))
                {
                    copies.0.remove(text);
                }
            }
        }
    }
}

/// Returns whether the labels of a rule can come from a signal, or from the metrics and rules that are `dependent` on it.
fn may_repeat(rule: &Rule, signal: Signal, dependent: &BTreeSet<&str>, limits: &Limits) -> bool {
    if dependent.contains(rule.name.as_str())
        || rule.labels.values().any(|template| template.contains("query"))
    {
        return true;
    }
    if rule.language != Language::PromQl {
        return signal != Signal::Metrics;
    }
    let is_of_client = |Matcher { name, op, value }: &Matcher| {
        name == "__name__"
            && *op == MatchOp::Equal
            && !dependent.contains(value.as_str())
            && !value.starts_with("traces_")
            && !value.starts_with("logs_")
    };
    let reads_only_clients =
        |plan: Plan| plan.selectors().iter().all(|selector| selector.iter().any(is_of_client));
    signal == Signal::Metrics
        || !Plan::instant(&rule.expression, 0, LOOKBACK_MS, limits).is_ok_and(reads_only_clients)
}

/// Returns whether a rule can produce label values that are in none of its rows.
fn rewrites_labels(rule: &Rule) -> bool {
    let functions = ["label_replace", "label_join", "label_format", "line_format", "count_values"];
    functions.iter().any(|name| rule.expression.contains(name))
        || rule.labels.values().any(|template| template.contains("{{"))
}

/// What a search has read before the commit.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Searched(BTreeMap<(Holder, String), SearchedPlace>);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct SearchedPlace {
    time_unix_nano: Range<u64>,
    /// The hashes of the texts that the deletion leaves.
    spared: BTreeSet<u64>,
}

impl Searched {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(test)]
    pub(super) fn example() -> Self {
        let place = SearchedPlace { time_unix_nano: 5..u64::MAX, spared: [hash_text("ada")].into() };
        Searched([((Holder::Rules, "default".to_owned()), place)].into())
    }
}

/// The search for the copies of one deletion.
pub(super) struct CopySearch<'a> {
    pub read: &'a ReadState,
    pub state: &'a ClusterState,
    pub deletion: &'a Deletion,
}

impl CopySearch<'_> {
    pub(super) async fn deleted_rows(&self) -> Result<DeletedRows, QueryError> {
        scan(self.read, &self.deletion.tenant, DeletedRowsRequest(self.deletion.clone())).await
    }

    /// Returns the companions of a deletion that is not committed. Their time ranges can end in the future.
    pub(super) async fn companions(
        &self,
        rows: &DeletedRows,
    ) -> Result<(Vec<Deletion>, Searched), QueryError> {
        let rules = Rules::decode(self.state);
        let mut companions = Vec::new();
        let mut searched = Searched::default();
        for place in self.places(&rules) {
            let holder = place.holder;
            let Some(bounds) = self.times_of_copies(holder, rows) else { continue };
            let mut copies = self.list(&place, &bounds, None).await?;
            let mut spared = BTreeSet::from_iter(copies.0.keys().map(|text| hash_text(text)));
            match holder {
                Holder::SpanStatistics => {
                    for (name, time) in rows.names.0.iter().filter(|(_, time)| time.end > bounds.start) {
                        copies.add(name, time.start..time.end.saturating_add(STATISTICS_DELAY_NANOS));
                    }
                }
                Holder::Rules => {
                    rules.remove_own_text(&place, &mut copies);
                    // A text that such a rule has produced has another origin, like one that remaining rows have.
                    let independent = rules.independent_of(self.deletion.signal, &place, &self.read.limits);
                    let others = self.list(&place, &bounds, Some(independent)).await?;
                    copies.0.retain(|text, _| !others.0.contains_key(text));
                }
                Holder::LogStatistics | Holder::Metadata => {}
            }
            let mut erased =
                self.take_seen(&self.deletion.tenant, holder, &mut copies, Among::Deleted).await?;
            self.remove_remaining(&place, &mut erased, SOURCE_AGE_NANOS_MAX).await?;
            erased.0.keys().for_each(|text| _ = spared.remove(&hash_text(text)));
            companions.extend(companion(&place, &erased, &bounds)?);
            // Metadata comes from its sender, and is not computed from rows.
            if holder != Holder::Metadata {
                let found = SearchedPlace { time_unix_nano: bounds, spared };
                searched.0.insert((holder, place.tenant.to_owned()), found);
            }
        }
        Ok((companions, searched))
    }

    /// Returns the companions for the texts that were first copied between a search and the commit. The deleted rows can no
    /// longer be read, so these are the new texts that stem from some row, and that no remaining row has.
    pub(super) async fn late_companions(
        &self,
        searched: &Searched,
        created_unix_nano: u64,
    ) -> Result<Vec<Deletion>, QueryError> {
        let rules = Rules::decode(self.state);
        let start = created_unix_nano.saturating_sub(LATE_COPY_AGE_NANOS_MAX).max(self.comparable_from());
        let recent = start..u64::MAX;
        let latest_unix_nano = created_unix_nano.saturating_add(LATE_COPY_DELAY_NANOS_MAX);
        let mut companions = Vec::new();
        for place in self.places(&rules) {
            let Some(earlier) = searched.0.get(&(place.holder, place.tenant.to_owned())) else { continue };
            let bounds = intersection(&earlier.time_unix_nano, &recent);
            if bounds.is_empty() {
                continue;
            }
            let mut copies = if place.holder == Holder::Rules {
                self.list_verbatim_results(&place, &rules, &bounds).await?
            } else {
                self.list(&place, &bounds, None).await?
            };
            copies.0.retain(|text, time| {
                time.start < latest_unix_nano && !earlier.spared.contains(&hash_text(text))
            });
            self.remove_remaining(&place, &mut copies, SOURCE_AGE_NANOS_MAX).await?;
            // A rule can read rows of any age, and nothing else shows that a deleted row had these texts.
            if place.holder == Holder::Rules {
                self.remove_remaining(&place, &mut copies, u64::MAX).await?;
            }
            companions.extend(companion(&place, &copies, &bounds)?);
        }
        Ok(companions)
    }

    /// Returns the places that can have copies of the deleted rows.
    fn places<'a>(&'a self, rules: &'a Rules<'_>) -> Vec<Place<'a>> {
        let owner = self.deletion.tenant.as_str();
        let holders = Holder::of_source(self.deletion.signal).filter(|holder| *holder != Holder::Rules);
        let own = holders.map(|holder| Place { holder, tenant: owner, sources: [owner].into() });
        // The owner's results outlive its rules.
        let tenants = BTreeSet::from_iter(rules.0.keys().copied().chain([owner]));
        let results = tenants.into_iter().map(|tenant| Place {
            holder: Holder::Rules,
            tenant,
            sources: rules.sources(tenant),
        });
        own.chain(results.filter(|place| place.sources.contains(owner))).collect()
    }

    /// Lists the texts of a place, or only those in the results of some `rules`.
    async fn list(
        &self,
        place: &Place<'_>,
        bounds: &Range<u64>,
        rules: Option<BTreeSet<String>>,
    ) -> Result<Copies, QueryError> {
        let request = CopiesRequest { holder: place.holder, time_unix_nano: bounds.clone(), rules };
        scan(self.read, place.tenant, request).await
    }

    /// Lists the texts that only those rules have produced which can read the deleted signal, and do not rewrite labels.
    async fn list_verbatim_results(
        &self,
        place: &Place<'_>,
        rules: &Rules<'_>,
        bounds: &Range<u64>,
    ) -> Result<Copies, QueryError> {
        let mut others = rules.independent_of(self.deletion.signal, place, &self.read.limits);
        let mut verbatim = BTreeSet::new();
        for rule in rules.of_sources(place) {
            let names = if rewrites_labels(rule) { &mut others } else { &mut verbatim };
            names.insert(rule.name.clone());
        }
        let mut copies = self.list(place, bounds, Some(verbatim)).await?;
        rules.remove_own_text(place, &mut copies);
        let others = self.list(place, bounds, Some(others)).await?;
        copies.0.retain(|text, _| !others.0.contains_key(text));
        Ok(copies)
    }

    /// Removes the texts that a remaining row has, from `age_nanos_max` before the copies on.
    async fn remove_remaining(
        &self,
        place: &Place<'_>,
        copies: &mut Copies,
        age_nanos_max: u64,
    ) -> Result<(), QueryError> {
        for &signal in place.holder.sources() {
            let Some(time) = copies.time_unix_nano() else { break };
            // The time of metadata is that of its arrival.
            let time_unix_nano = if place.holder == Holder::Metadata {
                0..u64::MAX
            } else {
                time.start.saturating_sub(age_nanos_max)..time.end.saturating_add(Minute::NANOS)
            };
            for tenant in &place.sources {
                let among = Among::Remaining { signal, time_unix_nano: time_unix_nano.clone() };
                self.take_seen(tenant, place.holder, copies, among).await?;
            }
        }
        Ok(())
    }

    /// Returns the times at which a holder can have copies of the deleted rows; `None` if there are none.
    fn times_of_copies(&self, holder: Holder, rows: &DeletedRows) -> Option<Range<u64>> {
        let Range { start, end } = rows.time_unix_nano.clone()?;
        let times = match holder {
            Holder::SpanStatistics | Holder::LogStatistics => {
                start..end.saturating_add(STATISTICS_DELAY_NANOS)
            }
            Holder::Rules => start..u64::MAX,
            Holder::Metadata => return Some(0..u64::MAX),
        };
        let times = intersection(&surrounding_days(times), &(self.comparable_from()..u64::MAX));
        Some(times).filter(|times| !times.is_empty())
    }

    /// Returns the earliest time of a copy to erase. Before the floor, nothing shows whether other rows had the same text.
    fn comparable_from(&self) -> u64 {
        let floor = self.state.storage_floor(&self.deletion.tenant, self.deletion.signal);
        if floor == 0 || self.deletion.signal == Signal::Metrics { floor } else { floor + 1 }
    }

    /// Removes and returns the texts of `copies` that some rows of a tenant have.
    async fn take_seen(
        &self,
        tenant: &str,
        holder: Holder,
        copies: &mut Copies,
        among: Among,
    ) -> Result<Copies, QueryError> {
        let mut batches = BTreeMap::<usize, Vec<String>>::new();
        let mut bytes = 0;
        for text in copies.0.keys() {
            bytes += text.len();
            batches.entry(bytes / SEARCH_BYTES).or_default().push(text.clone());
        }
        let mut seen = Copies::default();
        for texts in batches.into_values() {
            let deletion = self.deletion.clone();
            let request = SightingsRequest { deletion, holder, texts: texts.clone(), among: among.clone() };
            for text in
                scan(self.read, tenant, request).await?.0.into_iter().filter_map(|index| texts.get(index))
            {
                seen.0.extend(copies.0.remove_entry(text));
            }
        }
        Ok(seen)
    }
}

/// Returns the deletion of the `erased` texts from a place, within `bounds`; `None` if there is no text.
fn companion(
    place: &Place<'_>,
    erased: &Copies,
    bounds: &Range<u64>,
) -> Result<Option<Deletion>, QueryError> {
    let Some(time) = erased.time_unix_nano() else { return Ok(None) };
    if erased.0.len() > ERASED_TEXTS_MAX {
        let message = format!("the rows have over {ERASED_TEXTS_MAX} names that statistics or rules repeat");
        return Err(QueryError::new(QueryErrorKind::Limit, message));
    }
    let hashes = erased.0.keys().map(|text| hash_text(text)).collect();
    // Further points may follow the last one.
    let time = time.start..time.end.saturating_add(STATISTICS_DELAY_NANOS);
    Ok(Some(Deletion {
        tenant: place.tenant.to_owned(),
        signal: Signal::Metrics,
        query: CopySelection { holder: place.holder, hashes }.to_query(),
        time_unix_nano: intersection(&surrounding_days(time), bounds),
        ..Deletion::default()
    }))
}
