//! The report's event table: faults and their evidence, crashes, shard map and leader changes, store
//! activity, and violations.

use std::collections::BTreeMap;

use super::markup::text;
use crate::checker::words::seconds;
use crate::checker::{ItemRef, Violation};
use crate::history::event::{Event, FaultEnded, Sample, ShardSample};

/// Maximum number of report table rows stored per event kind. Later events are dropped.
const KEPT_MAX: usize = 50_000;
/// Maximum rows per kind in the run's event table, to keep the report small enough to share.
const LISTED_MAX: usize = 2_000;

/// Name substrings that select the node counters shown in the report. These help explain data loss; other
/// counters change constantly and would flood the report.
const COUNTERS: [&str; 10] =
    ["flush", "compact", "merge", "install", "replay", "read_back", "move", "left", "repair", "seal"];

/// One row of the event table.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) from_us: u64,
    /// End time, or `u64::MAX` if the event never ended.
    pub(super) to_us: u64,
    pub(super) kind: &'static str,
    /// Description of the event, as HTML.
    pub(super) what: String,
    /// The item the event concerns, if it is specific to one.
    pub(super) item: Option<ItemRef>,
}

/// The newest term of the metadata Raft group, and whether its leader is known.
#[derive(Default, PartialEq, PartialOrd)]
struct LeaderTerm {
    term: u64,
    has_leader: bool,
}

#[derive(Default)]
pub(super) struct Timetable {
    rows: BTreeMap<&'static str, Vec<Row>>,
    /// Row index of each active fault, by fault id.
    faults: BTreeMap<u32, usize>,
    /// Highest epoch reported for each shard. Used to ignore stale samples from lagging or partitioned nodes.
    epochs: BTreeMap<u32, u64>,
    leader: LeaderTerm,
    /// The process start count and counter values from each node's latest sample, by node name.
    counters: BTreeMap<String, (u32, BTreeMap<String, u64>)>,
}

impl Timetable {
    pub(super) fn event(&mut self, event: &Event) {
        match event {
            Event::FaultBegan(began) => {
                let place = self.add(began.at_us, "fault", format!("#{} {}", began.id, text(&began.what)));
                self.faults.insert(began.id, place);
            }
            Event::FaultEnded(ended) => self.fault_ended(ended),
            Event::Died(died) => {
                let what = format!("{} exited unexpectedly: {}", text(&died.node), text(&died.how));
                self.add(died.at_us, "death", what);
            }
            Event::Healing(moment) => {
                self.add(moment.at_us, "run", "all faults ended; recovery begins".to_owned());
            }
            Event::Sample(sample) => {
                self.shards(sample);
                self.leader(sample);
                self.node(sample);
            }
            _ => {}
        }
    }

    /// Adds a row and returns its index among rows of its kind, or `KEPT_MAX` if it was dropped.
    fn add(&mut self, at_us: u64, kind: &'static str, what: String) -> usize {
        let rows = self.rows.entry(kind).or_default();
        if rows.len() < KEPT_MAX {
            let to_us = if kind == "fault" { u64::MAX } else { at_us };
            rows.push(Row { from_us: at_us, to_us, kind, what, item: None });
            return rows.len() - 1;
        }
        KEPT_MAX
    }

    fn fault_ended(&mut self, ended: &FaultEnded) {
        let place = self.faults.remove(&ended.id);
        let faults = self.rows.get_mut("fault");
        let Some(row) = place.and_then(|place| faults?.get_mut(place)) else { return };
        let evidence: Vec<String> =
            ended.evidence.iter().map(|(name, count)| format!("{} {count}", text(name))).collect();
        let evidence =
            if evidence.is_empty() { "no evidence of any effect".to_owned() } else { evidence.join(", ") };
        row.to_us = ended.at_us;
        row.what.push_str(&format!("; until {}: {evidence}", seconds(ended.at_us)));
    }

    /// Adds one row per group of shards with the same new epoch and replica set.
    fn shards(&mut self, sample: &Sample) {
        let mut changed: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (shard, is) in &sample.shards {
            if self.epochs.get(shard).is_none_or(|epoch| *epoch < is.epoch) {
                self.epochs.insert(*shard, is.epoch);
                changed.entry(replicas(is)).or_default().push(shard.to_string());
            }
        }
        for (replicas, shards) in changed {
            self.add(sample.at_us, "shards", format!("{}: {replicas}", text(&shards.join(" "))));
        }
    }

    /// Adds a row when a new Raft term starts or its leader becomes known.
    fn leader(&mut self, sample: &Sample) {
        let is = LeaderTerm { term: sample.term, has_leader: sample.leader.is_some() };
        if is > self.leader {
            let who = sample.leader.as_deref().map_or("no node".to_owned(), text);
            self.add(sample.at_us, "leader", format!("{who} leads the meta group in term {}", is.term));
            self.leader = is;
        }
    }

    /// Adds a row for the counters that increased since the node's previous sample of the same process.
    fn node(&mut self, sample: &Sample) {
        let before = self.counters.insert(sample.node.clone(), (sample.boot, sample.counters.clone()));
        let Some((_, before)) = before.filter(|(boot, _)| *boot == sample.boot) else { return };
        let mut grown = Vec::new();
        for (counter, now) in &sample.counters {
            let by = now.saturating_sub(before.get(counter).copied().unwrap_or(*now));
            if by > 0 && COUNTERS.iter().any(|part| counter.contains(part)) {
                grown.push(format!("{} + {by}", text(counter)));
            }
        }
        if !grown.is_empty() {
            self.add(sample.at_us, "store", format!("{}: {}", text(&sample.node), grown.join(", ")));
        }
    }

    /// Adds violations, with links to the timelines of `items`.
    pub(super) fn violations<'a>(
        &mut self,
        violations: &[Violation],
        items: impl Iterator<Item = &'a ItemRef> + Clone,
    ) {
        let rows = self.rows.entry("violation").or_default();
        for violation in violations {
            let story = items.clone().position(|item| Some(*item) == violation.item);
            let link = story.map(|story| format!(" <a href=\"#story-{story}\">item timeline</a>"));
            let what = text(&violation.what);
            rows.push(Row {
                from_us: violation.at_us,
                to_us: violation.at_us,
                kind: "violation",
                what: format!("<b>{}</b>: {what}{}", violation.promise, link.unwrap_or_default()),
                item: violation.item,
            });
        }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.values().flatten()
    }

    /// Renders all events except store activity as an HTML table.
    pub(super) fn render(&self) -> String {
        table(self.rows().filter(|row| row.kind != "store").collect(), LISTED_MAX)
    }
}

/// Formats a replica set as `epoch 4 on storage-1 storage-2`, followed by `→ storage-1 storage-3` during a
/// move.
fn replicas(is: &ShardSample) -> String {
    let names = |names: &Vec<String>| {
        let mut names = names.clone();
        names.sort();
        text(&names.join(" "))
    };
    let new = is.new.as_ref().map(|new| format!(" → {}", names(new)));
    format!("epoch {} on {}{}", is.epoch, names(&is.set), new.unwrap_or_default())
}

/// Renders rows as an HTML table in time order, limited to the first `most` of each kind.
pub(super) fn table(mut rows: Vec<&Row>, most: usize) -> String {
    rows.sort_by_key(|row| row.from_us);
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut out = String::from("<table><tr><th>time</th><th>kind</th><th>event</th></tr>\n");
    for Row { from_us, to_us, kind, what, .. } in rows {
        let count = counts.entry(kind).or_default();
        *count += 1;
        if *count <= most {
            // Violations that are only counted have no time.
            let at = if *from_us == u64::MAX { "end".to_owned() } else { seconds(*from_us) };
            let end = if *to_us == u64::MAX && *kind == "fault" { "; it never ended" } else { "" };
            out.push_str(&format!(
                "<tr class=\"{kind}\"><td>{at}</td><td>{kind}</td><td>{what}{end}</td></tr>\n"
            ));
        }
    }
    out.push_str("</table>");
    for (kind, count) in counts.into_iter().filter(|(_, count)| *count > most) {
        out.push_str(&format!("<p>Not listed: {} more rows of {kind}.</p>", count - most));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(samples: impl IntoIterator<Item = Sample>, kind: &str) -> Vec<(u64, String)> {
        let mut timetable = Timetable::default();
        samples.into_iter().for_each(|sample| timetable.event(&Event::Sample(sample)));
        let rows = timetable.rows().filter(|row| row.kind == kind);
        rows.map(|row| (row.from_us, row.what.clone())).collect()
    }

    #[test]
    fn stale_epoch_reports_are_ignored() {
        let names = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let answers =
            [(1, 1, "b a", None), (2, 2, "a b", Some("a c")), (3, 1, "b a", None), (4, 3, "a c", None)];
        let samples = answers.map(|(at_us, epoch, set, new)| {
            let shard = ShardSample { epoch, set: names(set), new: new.map(names) };
            Sample { at_us, shards: [(0, shard.clone()), (7, shard)].into(), ..Sample::default() }
        });
        let expected =
            [(1, "0 7: epoch 1 on a b"), (2, "0 7: epoch 2 on a b → a c"), (4, "0 7: epoch 3 on a c")];
        assert_eq!(told(samples, "shards"), expected.map(|(at_us, what)| (at_us, what.to_owned())));
    }

    #[test]
    fn a_new_term_begins_without_a_leader() {
        let answers = [(1, Some("a"), 1), (2, None, 2), (3, Some("a"), 1), (4, Some("b"), 2), (5, None, 2)];
        let samples = answers.map(|(at_us, leader, term)| Sample {
            at_us,
            leader: leader.map(str::to_owned),
            term,
            ..Sample::default()
        });
        let leaders: Vec<u64> = told(samples, "leader").into_iter().map(|(at_us, _)| at_us).collect();
        assert_eq!(leaders, [1, 2, 4]);
    }

    #[test]
    fn counter_reset_is_not_an_increase() {
        let samples = [(1, 1, 5), (2, 1, 7), (3, 2, 0), (4, 2, 1)].map(|(at_us, boot, flushes)| {
            let node = "s1".to_owned();
            let counters = [("flushes".to_owned(), flushes)].into();
            Sample { at_us, node, boot, counters, ..Sample::default() }
        });
        let expected = [(2, "s1: flushes + 2"), (4, "s1: flushes + 1")];
        assert_eq!(told(samples, "store"), expected.map(|(at_us, what)| (at_us, what.to_owned())));
    }
}
