//! Tests that the HTML report is complete, escapes all text from the history, and stays small.
#![allow(clippy::disallowed_methods, reason = "looks at what was written")]

use jepsen_lite::checker::{Guarantee, ItemRef, Violation};
use jepsen_lite::history::event::{
    Died, End, Event, FaultBegan, FaultEnded, Moment, Read, Sample, Scope, ShardSample, Start, Write,
};
use jepsen_lite::history::file::HistoryWriter;
use jepsen_lite::nemesis::fault::FaultKind;
use jepsen_lite::report::{render, write};
use jepsen_lite::verdict::{Judge, Verdict};
use jepsen_lite::workload::item::Signal;

const SECOND: u64 = 1_000_000;
/// Number of items per write.
const ITEMS: u64 = 40;
/// Sequence number of an item that is acknowledged at second 100 and lost at second 150.
const LOST: u64 = 4_013;

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

fn read(second: u64, last: bool) -> Event {
    // The final read follows the last write.
    let to = (second + u64::from(!last)) * ITEMS;
    let seen = if second < 150 { vec![(0, to)] } else { vec![(0, LOST), (LOST + 1, to)] };
    let invoked_us = second * SECOND + 300_000;
    let completed_us = second * SECOND + 400_000;
    // Reads also cover items that have not been written yet.
    let scope = Scope { writers: 0..1, from: 0, to: to + 200 * ITEMS };
    let seen = [(0, seen)].into();
    Event::Read(Read { signal: Signal::Logs, scope, invoked_us, completed_us, seen, last, ..Read::default() })
}

/// Builds a history with a write and a full read every second, and a kill and a shard move every ten seconds.
fn history(seconds: u64) -> Vec<Event> {
    let nodes = [("front".to_owned(), names(&["front-1"]))].into();
    let mut events =
        vec![Event::Start(Start { format: 1, nodes, replication_factor: 1, ..Start::default() })];
    for second in 0..seconds {
        let at_us = second * SECOND;
        let id = (second / 10) as u32;
        let strikes = second % 10 == 5;
        if strikes {
            let kind = FaultKind::Kill;
            let what = "kill storage-1".to_owned();
            let nodes = names(&["storage-1"]);
            events.push(Event::FaultBegan(FaultBegan { id, kind, what, nodes, at_us }));
        }
        let from = second * ITEMS;
        let to = (second + 1) * ITEMS;
        let invoked_us = at_us + 100_000;
        let completed_us = at_us + 200_000;
        let write = Write { signal: Signal::Logs, from, to, invoked_us, completed_us, ..Write::default() };
        events.push(Event::Write(Write { attempts: 3, ambiguous: 1, ..write }));
        events.push(read(second, false));
        if strikes {
            let at_us = at_us + 500_000;
            let evidence = [("killed".to_owned(), 1)].into();
            events.push(Event::FaultEnded(FaultEnded { id, at_us, evidence }));
            let new = Some(names(&["storage-2"]));
            let shard = ShardSample { epoch: (second / 10) + 1, set: names(&["storage-1"]), new };
            let node = "storage-1".to_owned();
            let counters = [("flushes".to_owned(), second)].into();
            let sample = Sample { at_us, node, shards: [(3, shard)].into(), counters, ..Sample::default() };
            events.push(Event::Sample(Sample { leader: Some("meta-1".into()), term: 1, ..sample }));
        }
    }
    let at_us = seconds * SECOND;
    events.push(Event::Died(Died { at_us, node: "storage-2".into(), how: "SIGSEGV".into() }));
    events.push(Event::Healing(Moment { at_us }));
    events.push(read(seconds, true));
    events.push(Event::End(End { at_us: at_us + SECOND, ..End::default() }));
    events
}

fn judge(events: &[Event]) -> Verdict {
    let Event::Start(start) = &events[0] else { panic!("a history begins with its start") };
    let mut judge = Judge::new(start);
    events.iter().for_each(|event| judge.event(event));
    judge.finish()
}

#[test]
fn timetable_includes_every_event() {
    let events = history(200);
    let page = render(&events, &judge(&events));
    let table = &page[page.find("Event timeline").unwrap()..];
    for row in [
        "<td>5.000 s</td><td>fault</td><td>#0 kill storage-1; until 5.500 s: killed 1</td>",
        "<td>195.000 s</td><td>fault</td><td>#19 kill storage-1; until 195.500 s: killed 1</td>",
        "<td>15.500 s</td><td>shards</td><td>3: epoch 2 on storage-1 → storage-2</td>",
        "<td>5.500 s</td><td>leader</td><td>meta-1 leads the meta group in term 1</td>",
        "<td>200.000 s</td><td>death</td><td>storage-2 exited unexpectedly: SIGSEGV</td>",
        "<td>violation</td><td><b>P1 durability</b>",
        "<a href=\"#story-0\">",
    ] {
        assert!(table.contains(row), "`{row}` is missing from {table}");
    }
}

#[test]
fn lost_item_report_shows_write_reads_and_context() {
    let events = history(200);
    let page = render(&events, &judge(&events));
    let from = page.find("<h2 id=\"story-0\">Timeline of logs item 4013 of writer 0</h2>").unwrap();
    let story = &page[from..page.find("Event timeline").unwrap()];
    for part in [
        "sent with sequences 4000..4040; acknowledged by front-1 at 100.200 s after 3 attempts, 1 of them",
        "<td>100.300 s</td><td>read</td><td>shown by 50 complete reads",
        "<td>150.300 s</td><td>read</td><td><b>not shown</b> by 51 complete reads",
        "#14 kill storage-1",
        "3: epoch 15 on storage-1",
        "storage-1: flushes + 10",
        "P1 durability",
    ] {
        assert!(story.contains(part), "`{part}` is missing from {story}");
    }
    assert!(!story.contains("#5 kill"), "that was long before");
    assert_eq!(story.matches("<td>read</td>").count(), 2, "reads before the write say nothing");
}

#[test]
fn the_report_escapes_text_and_loads_no_external_resources() {
    const EVIL: &str = "\"><script>alert('x')</script><img src=//x onerror=alert(1)>&\u{0}";
    let mut events = history(200);
    for event in &mut events {
        match event {
            Event::Start(start) => {
                start.nodes = [("front".to_owned(), names(&[EVIL]))].into();
                (start.command, start.tested, start.driver) = (EVIL.into(), EVIL.into(), EVIL.into());
                start.mutant = Some(EVIL.into());
            }
            Event::Sample(sample) => {
                sample.shards.values_mut().for_each(|shard| shard.set = names(&[EVIL]));
                (sample.node, sample.leader) = (EVIL.into(), Some(EVIL.into()));
                sample.counters = [(format!("flushes{EVIL}"), sample.at_us)].into();
            }
            Event::Write(write) => write.why = Some(EVIL.into()),
            Event::FaultBegan(began) => began.what = EVIL.into(),
            Event::FaultEnded(ended) => ended.evidence = [(EVIL.to_owned(), 1)].into(),
            Event::Died(died) => (died.node, died.how) = (EVIL.into(), EVIL.into()),
            Event::End(end) => end.failures = names(&[EVIL]),
            _ => {}
        }
    }
    let page = render(&events, &judge(&events));
    for reach in ["<script", "<img", "http:", "https:", "@import", "<link", "<base", "<iframe", "url("] {
        assert!(!page.contains(reach), "`{reach}`");
    }
    assert!(page.matches("&lt;script&gt;").count() > 50, "the hostile name is hardly shown");
    assert!(page.contains("default-src 'none'"));
}

#[test]
fn day_long_report_stays_under_two_megabytes() {
    let mut verdict = judge(&history(200));
    let violation = |n: u64| Violation {
        promise: Guarantee::P4,
        at_us: n * 17 * SECOND,
        what: format!("item {n} is missing from a read that had to show it"),
        item: Some(ItemRef { signal: Signal::Logs, writer: 0, sequence: n * 20 }),
    };
    verdict.violations = (0..5_000).map(violation).collect();
    let page = render(history(86_400), &verdict);
    assert!(page.len() < 2_000_000, "{} bytes", page.len());
    assert!(page.contains("Not listed: 6640 more rows of fault."));
}

#[test]
fn truncated_history_file_still_yields_a_report() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("report.html");
    let error = write(dir.path(), &out).unwrap_err().to_string();
    assert!(error.contains("cannot read the history"), "{error}");
    let events = history(60);
    for (name, events, whole) in [
        ("whole", &events[..], true),
        ("cut", &events[..events.len() - 1], false),
        ("begun", &events[..1], false),
    ] {
        let dir = dir.path().join(name);
        let mut writer = HistoryWriter::create(&dir).unwrap();
        events.iter().for_each(|event| writer.write(event).unwrap());
        writer.finish().unwrap();
        write(&dir, &out).unwrap();
        let page = std::fs::read_to_string(&out).unwrap();
        assert_eq!(page.contains("the history ends without its last line"), !whole);
    }
}
