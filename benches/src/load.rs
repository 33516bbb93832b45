//! Runs the load: each worker repeatedly patches the next request template, sends it and records the result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::latency::Latency;
use crate::pool::{Template, mix};
use crate::send::{Outcome, Sender, Target};

const DAY_NANOS: u64 = 24 * 3600 * 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    Elapsed(Duration),
    /// Stop after sending this many items, rounded up to whole requests.
    Items(u64),
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub target: Target,
    pub connections: usize,
    /// Number of concurrent requests per connection.
    pub in_flight: usize,
    /// Target rate in items per second across all connections; 0 is unlimited.
    pub rate: u64,
    pub until: Until,
    /// Spreads timestamps over the 24 hours that began this many days ago; `None` uses the send time.
    pub days_ago: Option<u64>,
}

/// Request statistics of one worker, or merged across all workers.
#[derive(Clone, Default)]
pub struct Counts {
    pub requests: u64,
    pub items: u64,
    /// Uncompressed bytes of the acknowledged requests.
    pub bytes: u64,
    pub rejected_items: u64,
    /// Requests that were not acknowledged, by status.
    pub errors: BTreeMap<String, u64>,
    pub latency: Latency,
}

/// Counts so far, for a progress bar.
#[derive(Default)]
pub struct Progress {
    pub items: AtomicU64,
    pub failed_requests: AtomicU64,
}

struct Shared {
    templates: Vec<Template>,
    next: AtomicU64,
    /// Per-run seed that keeps generated ids distinct from other runs.
    run: u64,
    started: Instant,
    started_unix_nano: u64,
    interval: Option<Duration>,
    until: Until,
    days_ago: Option<u64>,
    progress: Arc<Progress>,
}

/// Runs `plan` with `templates` (all of about the same number of items) and returns the counts and the seconds taken.
pub async fn run(plan: &Plan, templates: Vec<Template>, progress: Arc<Progress>) -> Result<(Counts, f64)> {
    assert!(!templates.is_empty(), "there is always a template");
    let started_unix_nano = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_err(|_| anyhow!("the wall clock is before 1970"))?
        .as_nanos() as u64;
    let items_mean = templates.iter().map(Template::items).sum::<u64>() as f64 / templates.len() as f64;
    let interval = (plan.rate > 0).then(|| Duration::from_secs_f64(items_mean / plan.rate as f64));
    let shared = Arc::new(Shared {
        templates,
        next: AtomicU64::new(0),
        run: started_unix_nano,
        started: Instant::now(),
        started_unix_nano,
        interval,
        until: plan.until,
        days_ago: plan.days_ago,
        progress,
    });
    let mut workers = JoinSet::new();
    for _ in 0..plan.connections {
        let sender = Sender::new(&plan.target)?;
        for _ in 0..plan.in_flight {
            workers.spawn(work(Arc::clone(&shared), sender.clone()));
        }
    }
    let mut total = Counts::default();
    while let Some(counts) = workers.join_next().await {
        total.merge(&counts.context("a load worker failed")?);
    }
    Ok((total, shared.started.elapsed().as_secs_f64()))
}

async fn work(shared: Arc<Shared>, mut sender: Sender) -> Counts {
    let mut counts = Counts::default();
    while let Some((number, due)) = shared.take() {
        if let Some(due) = due {
            sleep_until(due).await;
        }
        let templates = shared.templates.len() as u64;
        let template = &shared.templates[(number % templates) as usize];
        let sent = Instant::now();
        let time_unix_nano = shared.event_time(number, sent);
        // Counters grow with each pass over the templates. Mix in the template index to keep ids unique.
        let run = shared.run.wrapping_add(mix(number % templates));
        let request = template.request(run, number / templates, time_unix_nano);
        let outcome = sender.send(request).await;
        // With a target rate, measure from the scheduled send time to avoid coordinated omission.
        let latency = due.unwrap_or(sent).elapsed();
        let failed = matches!(outcome, Outcome::Failed { .. });
        counts.add(template, outcome, latency);
        if failed {
            shared.progress.failed_requests.fetch_add(1, Ordering::Relaxed);
            // Back off, to avoid a busy loop against a server that rejects requests immediately.
            tokio::time::sleep(Duration::from_millis(10)).await;
        } else {
            shared.progress.items.fetch_add(template.items(), Ordering::Relaxed);
        }
    }
    counts
}

impl Shared {
    /// Claims the next request number and its scheduled send time, or returns `None` when the run is over.
    fn take(&self) -> Option<(u64, Option<Instant>)> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let due = self.interval.map(|interval| self.started + interval.mul_f64(number as f64));
        let over = match self.until {
            Until::Elapsed(duration) => due.unwrap_or_else(Instant::now) >= self.started + duration,
            Until::Items(items) => self.items_before(number) >= items,
        };
        (!over).then_some((number, due))
    }

    /// The event time of a request that is sent at `now`.
    fn event_time(&self, number: u64, now: Instant) -> u64 {
        let (Some(days), Until::Items(items)) = (self.days_ago, self.until) else {
            return self.started_unix_nano + (now - self.started).as_nanos() as u64;
        };
        // All series in one pass over the templates share a timestamp, as in a scrape.
        let round = number - number % self.templates.len() as u64;
        let share = self.items_before(round) as f64 / items.max(1) as f64;
        self.started_unix_nano - days * DAY_NANOS + (share * DAY_NANOS as f64) as u64
    }

    fn items_before(&self, number: u64) -> u64 {
        let templates = self.templates.len() as u64;
        let whole: u64 = self.templates.iter().map(Template::items).sum();
        let rest = &self.templates[..(number % templates) as usize];
        number / templates * whole + rest.iter().map(Template::items).sum::<u64>()
    }
}

impl Counts {
    fn add(&mut self, template: &Template, outcome: Outcome, latency: Duration) {
        self.latency.record(latency);
        match outcome {
            Outcome::Accepted { rejected } => {
                self.requests += 1;
                self.items += template.items().saturating_sub(rejected);
                self.bytes += template.len() as u64;
                self.rejected_items += rejected;
            }
            Outcome::Failed { status } => *self.errors.entry(status).or_default() += 1,
        }
    }

    fn merge(&mut self, other: &Counts) {
        self.requests += other.requests;
        self.items += other.items;
        self.bytes += other.bytes;
        self.rejected_items += other.rejected_items;
        for (status, count) in &other.errors {
            *self.errors.entry(status.clone()).or_default() += count;
        }
        self.latency.merge(&other.latency);
    }
}
