//! Generates a self-contained HTML report from a history: the verdict, timelines of the items involved in
//! violations, and a table of events. The page needs no scripts or network access.
#![allow(clippy::disallowed_methods, reason = "the report must bypass fault injection")]

mod markup;
mod timetable;
mod life;
mod page;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};

use self::life::ItemTimeline;
use self::timetable::Timetable;
use crate::checker::ItemRef;
use crate::history::event::{Event, Start};
use crate::history::file;
use crate::verdict::{Judge, Verdict};

/// Maximum number of items that get their own timeline.
const STORIES_MAX: usize = 12;

/// Report data collected while streaming a history. Its size is bounded regardless of run length.
struct ReportData {
    start: Start,
    timetable: Timetable,
    /// Timelines of the first items involved in violations.
    lives: BTreeMap<ItemRef, ItemTimeline>,
}

impl ReportData {
    fn new(verdict: &Verdict) -> Self {
        let mut lives = BTreeMap::new();
        for item in verdict.violations.iter().filter_map(|violation| violation.item) {
            if lives.len() < STORIES_MAX {
                lives.entry(item).or_default();
            }
        }
        ReportData { start: Start::default(), timetable: Timetable::default(), lives }
    }

    fn event(&mut self, event: &Event) {
        match event {
            Event::Start(start) => self.start = start.clone(),
            Event::Write(write) => self.lives.iter_mut().for_each(|(item, life)| life.write(*item, write)),
            Event::Read(read) => self.lives.iter_mut().for_each(|(item, life)| life.read(*item, read)),
            event => self.timetable.event(event),
        }
    }
}

/// Renders the HTML report in a single pass over `events`.
pub fn render(events: impl IntoIterator<Item = impl Borrow<Event>>, verdict: &Verdict) -> String {
    let mut story = ReportData::new(verdict);
    events.into_iter().for_each(|event| story.event(event.borrow()));
    page::render(verdict, story)
}

/// Writes the HTML report for the history in `dir` to `out`. Reads the history twice: first to find the
/// violations, then to collect timelines of the affected items.
///
/// # Errors
/// Fails if the history is missing or corrupt, or `out` cannot be written. A truncated history is only noted
/// in the report.
pub fn write(dir: &Path, out: &Path) -> Result<()> {
    let mut judge = Judge::new(&Start::default());
    each(dir, |event| {
        if let Event::Start(start) = event {
            judge = Judge::new(start);
        }
        judge.event(event);
    })?;
    let verdict = judge.finish();
    let mut story = ReportData::new(&verdict);
    each(dir, |event| story.event(event))?;
    let page = page::render(&verdict, story);
    std::fs::write(out, page).with_context(|| format!("cannot write the report {}", out.display()))
}

/// Calls `take` for each event of the history in `dir`, tolerating truncation.
fn each(dir: &Path, mut take: impl FnMut(&Event)) -> Result<()> {
    for event in file::read(dir)? {
        match event {
            Ok(event) => take(&event),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
