//! Attributes refusals to a metric, service or tenant, and remembers the recent ones for the status and for alerts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::{Signal, Tenant};
use tokio::time::Instant;

use super::active::{Level, Refusal, Room};
use super::labels::{LabelSketch, Member, reported_name};
use super::pools::Kind;
use crate::peers::own_status::Explosion;
use crate::quota::{Discard, DiscardReason};

/// An explosion is reported for this time after its last refusal.
const REPORT_DURATION: Duration = Duration::from_mins(15);
const EXPLOSIONS_MAX: usize = 64;

/// Limit on the culprits that one response names. Further refusals are attributed to the tenant.
const CULPRITS_MAX: usize = 4;
/// Limit on the refused members of a request in which the label of a culprit is sought.
const EXAMPLES_MAX: usize = 128;
/// A label with fewer values among the refused members is not named.
const NAMED_VALUES_MIN: u64 = 8;

/// The account that may not grow.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Culprit<'a> {
    kind: Kind,
    service: Option<&'a str>,
    metric: Option<&'a str>,
}

/// The refused items of a request that have one culprit.
pub(super) struct Cause<'a> {
    culprit: Culprit<'a>,
    label: Option<Arc<str>>,
    /// Never empty.
    examples: Vec<Member<'a>>,
    items: u64,
}

/// The refused rows of one request.
#[derive(Default)]
pub(super) struct Refusals<'a> {
    pub causes: Vec<Cause<'a>>,
    /// The indices of the rows.
    pub rows: Vec<usize>,
}

impl<'a> Refusals<'a> {
    /// Returns the index of the cause for which `member` is refused.
    pub(super) fn cause_of(&mut self, kind: Kind, member: Member<'a>, refusal: Refusal) -> usize {
        let Refusal { level, mut label } = refusal;
        let mut culprit = Culprit {
            kind,
            service: (level != Level::Tenant).then(|| member.service()),
            metric: member.metric().filter(|_| level == Level::Metric),
        };
        let position = |culprit: Culprit<'_>| self.causes.iter().position(|cause| cause.culprit == culprit);
        if self.causes.len() >= CULPRITS_MAX && position(culprit).is_none() {
            culprit = Culprit { kind, service: None, metric: None };
            label = None;
        }
        let index = position(culprit).unwrap_or(self.causes.len());
        if index == self.causes.len() {
            self.causes.push(Cause { culprit, label, examples: Vec::new(), items: 0 });
        }
        let examples = &mut self.causes[index].examples;
        if examples.len() < EXAMPLES_MAX {
            examples.push(member);
        }
        index
    }

    pub(super) fn refuse(&mut self, row: usize, cause: usize) {
        self.rows.push(row);
        self.causes[cause].items += 1;
    }
}

struct Record {
    /// Has no label.
    culprit: Explosion,
    label: Option<String>,
    /// The labels of refused members. Ids that arrive one per request show only across requests.
    labels: LabelSketch,
    refused_at: Instant,
}

impl Record {
    fn explosion(&self) -> Explosion {
        Explosion { label: self.label.clone(), ..self.culprit.clone() }
    }
}

/// The explosions of all tenants on one front, in the order of their latest refusals.
#[derive(Default)]
pub(super) struct ExplosionTable(VecDeque<Record>);

impl ExplosionTable {
    /// Records refused items, and returns their description for the client. `rooms` has the tenant's limits.
    pub(super) fn record(
        &mut self,
        tenant: &Tenant,
        signal: Signal,
        cause: &Cause<'_>,
        rooms: &[Option<Room>; 2],
    ) -> Discard {
        let Culprit { kind, service, metric } = cause.culprit;
        let culprit = Explosion {
            tenant: tenant.0.to_string(),
            signal: signal.name().to_owned(),
            kind: kind.name().to_owned(),
            service: service.filter(|name| !name.is_empty()).map(reported_name),
            metric: metric.map(reported_name),
            label: None,
        };
        self.expire();
        let refused_at = Instant::now();
        let known = self.0.iter().position(|record| record.culprit == culprit);
        let mut record = match known.and_then(|index| self.0.remove(index)) {
            Some(record) => Record { refused_at, ..record },
            None => Record { culprit, label: None, labels: LabelSketch::default(), refused_at },
        };
        if let Some(label) = cause.label.clone().or_else(|| find_label(&mut record.labels, &cause.examples)) {
            record.label = Some(label.to_string());
        }
        let room = rooms[kind as usize].expect("only a limit refuses members");
        let discard = Discard {
            reason: if kind == Kind::Series {
                DiscardReason::SeriesLimit
            } else {
                DiscardReason::ResourceLimit
            },
            items: cause.items,
            service: cause.examples[0].service().to_owned(),
            message: message(cause.items, &record.explosion(), &room),
        };
        if self.0.len() == EXPLOSIONS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(record);
        discard
    }

    pub(super) fn recent(&mut self) -> Vec<Explosion> {
        self.expire();
        self.0.iter().map(Record::explosion).collect()
    }

    fn expire(&mut self) {
        self.0.retain(|record| record.refused_at.elapsed() < REPORT_DURATION);
    }
}

/// Adds `examples` to `sketch`, and returns their label with the most values, if that has many.
fn find_label(sketch: &mut LabelSketch, examples: &[Member<'_>]) -> Option<Arc<str>> {
    let labels = examples.iter().map(|member| {
        let label = sketch.add(*member);
        (label.values, label.name.clone())
    });
    labels.max().filter(|(values, _)| *values >= NAMED_VALUES_MIN).map(|(_, name)| name)
}

fn message(items: u64, explosion: &Explosion, room: &Room) -> String {
    let kind = &explosion.kind;
    let owner = if room.is_shared { "the default" } else { "the tenant's" };
    let limit = room.members_max();
    let remedy = if explosion.label.is_some() { "remove that label" } else { "see `otelctl cardinality`" };
    let cause = explosion.cause();
    format!(
        "{items} rejected: new {kind} beyond {owner} limit of {limit} active {kind}: {cause}; {remedy}, or raise the limit \
         with `otelctl tenant set --active-series`"
    )
}
