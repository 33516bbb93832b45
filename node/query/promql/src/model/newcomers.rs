//! Finds out when a counter began whose start time is long before its first point.
//!
//! Many SDKs give every series the start time of its instrument or process, and export it only after its first event. The
//! points of such a *newcomer* look like those of an old counter after an outage. The other series of its writer tell them
//! apart: a series that the previous export lacked began after that export.
//!
//! These series are in other shards, so the front runs a [`BirthSearch`], whose rounds the storage nodes answer with
//! [`Evidence`](super::evidence).

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::{Resource, Scope, Series, Tenant};
use oteld_query_foundation::leaf::Merge;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::MARGIN_MS;
use super::evidence::{Evidence, Inquiry, Question};
use super::instants::millis;
use crate::translate::{has_own_instance, instance, job};
use crate::{SamplesReply, SamplesRequest, Selector};

/// The first point that a writer sent of a stored series. The hashes are equal on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Newcomer {
    /// The [`process_hash`].
    pub(super) process: u64,
    /// The [`resource_hash`].
    pub(super) resource: u64,
    pub(super) time_unix_nano: u64,
    pub(super) start_unix_nano: u64,
    /// The [`metric_hash`].
    pub(super) metric: u64,
    /// The [`stream_hash`].
    pub(super) stream: u64,
}

impl Newcomer {
    /// The memory of a newcomer and of what is known about it, in sparsely filled B-trees.
    pub(crate) const BYTES: usize = 8 * size_of::<Self>();

    pub(super) fn new(series: &Series, time_unix_nano: u64, start_unix_nano: u64) -> Self {
        Newcomer {
            process: process_hash(&series.resource),
            resource: resource_hash(&series.resource),
            time_unix_nano,
            start_unix_nano,
            metric: metric_hash(series),
            stream: stream_hash(series),
        }
    }
}

pub(super) fn resource_hash(resource: &Resource) -> u64 {
    stream_id(&Tenant::default(), resource, &Scope::default()).0 as u64
}

/// Identifies a sender without the attributes that gateways can change, if it has an instance id.
pub(super) fn process_hash(resource: &Resource) -> u64 {
    match instance(resource).filter(|_| has_own_instance(resource)) {
        Some(id) => xxh3_64_with_seed(id.as_bytes(), xxh3_64(job(resource).unwrap_or_default().as_bytes())),
        None => resource_hash(resource),
    }
}

pub(super) fn metric_hash(series: &Series) -> u64 {
    xxh3_64(series.metric.name.as_bytes())
}

/// Identifies a series without the details of its resource and scope, which gateways can change.
pub(super) fn stream_hash(series: &Series) -> u64 {
    let scope = Scope { name: series.scope.name.clone(), ..Scope::default() };
    let id = series_id(&Tenant::default(), &Resource::default(), &scope, &series.metric, &series.attributes);
    id.0 as u64 ^ process_hash(&series.resource)
}

/// What the other points of its writer show about a newcomer.
pub(super) enum Birth {
    /// The export at this time, in Unix milliseconds, lacked it.
    After(i64),
    /// The writer may have had no events before, and an SDK sends no empty exports.
    Unseen,
    /// The same, but another counter of its first export may be an old total.
    Doubted,
    /// It started within the margin, but its first points may be in another stream or shard.
    Elsewhere,
}

/// The time of the last export that lacked each newcomer, in Unix milliseconds. Its own time stands for `Birth::Unseen`,
/// the millisecond after it for `Birth::Doubted`, and its start time for `Birth::Elsewhere`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Births(BTreeMap<Newcomer, i64>);

impl Births {
    pub(crate) fn none() -> &'static Self {
        static NONE: Births = Births(BTreeMap::new());
        &NONE
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn of(&self, newcomer: &Newcomer) -> Option<Birth> {
        let export_ms = *self.0.get(newcomer)?;
        Some(if export_ms == millis(newcomer.start_unix_nano) {
            Birth::Elsewhere
        } else if export_ms < millis(newcomer.time_unix_nano) {
            Birth::After(export_ms)
        } else if export_ms == millis(newcomer.time_unix_nano) {
            Birth::Unseen
        } else {
            Birth::Doubted
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len() * Newcomer::BYTES
    }
}

/// A search for the [`Births`] of some newcomers. Send [`BirthSearch::request`] to all storage nodes and pass their replies to
/// [`BirthSearch::advance`], until there is no request.
pub struct BirthSearch {
    /// The inquiry of the next round; `None` if the search is complete.
    inquiry: Option<Inquiry>,
    horizon_ms: Option<i64>,
    births: Births,
}

impl BirthSearch {
    /// Creates a search that reads no points after `horizon_ms` ([`crate::Plan::horizon_ms`]).
    pub fn new(newcomers: BTreeSet<Newcomer>, horizon_ms: Option<i64>) -> Self {
        let inquiry = Inquiry::new(Question::PreviousExport, newcomers);
        BirthSearch { inquiry, horizon_ms, births: Births::default() }
    }

    pub fn request(&self) -> Option<SamplesRequest> {
        let selector = Selector::of_inquiry(self.inquiry.clone()?);
        Some(SamplesRequest(vec![Selector { horizon_ms: self.horizon_ms, ..selector }]))
    }

    pub fn advance(&mut self, replies: Vec<SamplesReply>) {
        let Evidence { intervals_ms, old, own_starts, accompanied, doubted } =
            Evidence::merge_all(replies.into_iter().map(|reply| reply.evidence).collect());
        let first = self.inquiry.take().filter(|asked| asked.question == Question::PreviousExport);
        for newcomer in first.iter().flat_map(|asked| asked.newcomers.difference(&accompanied)) {
            if !intervals_ms.contains_key(newcomer) {
                let time_ms = millis(newcomer.time_unix_nano);
                self.births.0.insert(*newcomer, time_ms + i64::from(doubted.contains(newcomer)));
            }
        }
        for (newcomer, interval_ms) in intervals_ms {
            let export_ms = millis(newcomer.time_unix_nano) - interval_ms;
            if export_ms > millis(newcomer.start_unix_nano) {
                self.births.0.insert(newcomer, export_ms);
            }
        }
        self.births.0.retain(|newcomer, _| !old.contains(newcomer) && !own_starts.contains(newcomer));

        // After an outage, every series is a newcomer. Only the few that remain are worth a look far back.
        if first.is_some() {
            self.inquiry = Inquiry::new(Question::EarlierPoints, self.births.0.keys().copied().collect());
        }
        for newcomer in old {
            let start_ms = millis(newcomer.start_unix_nano);
            if millis(newcomer.time_unix_nano) - start_ms < MARGIN_MS {
                self.births.0.insert(newcomer, start_ms);
            }
        }
    }

    pub fn finish(self) -> Births {
        self.births
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.inquiry.is_none()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.inquiry.as_ref().map_or(0, |inquiry| inquiry.newcomers.len() * Newcomer::BYTES)
    }
}
