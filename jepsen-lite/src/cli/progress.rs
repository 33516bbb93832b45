//! Progress output: one line updated in place on a terminal, otherwise a new line every ten seconds.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use jepsen_lite::driver::{Progress, Stage};

/// Interval between progress lines when stdout is not a terminal.
const EVERY: Duration = Duration::from_secs(10);

/// Maximum line width in characters. A line that wraps cannot be updated in place.
const WIDTH: usize = 150;

pub(super) struct Line {
    time: Duration,
    terminal: bool,
    /// Stage and time of the last printed line, when stdout is not a terminal.
    printed: Option<(Stage, Duration)>,
    /// Time and item count at the last rate calculation.
    counted: (Duration, u64),
    per_second: u64,
}

impl Line {
    pub(super) fn new(time: Duration) -> Self {
        let terminal = io::stdout().is_terminal();
        Line { time, terminal, printed: None, counted: (Duration::ZERO, 0), per_second: 0 }
    }

    pub(super) fn show(&mut self, progress: &Progress) {
        let (since, before) = self.counted;
        let span = progress.elapsed.saturating_sub(since);
        if span >= Duration::from_secs(2) {
            let items = progress.live.acknowledged_items;
            self.per_second = (items.saturating_sub(before) as f64 / span.as_secs_f64()) as u64;
            self.counted = (progress.elapsed, items);
        }
        let text = self.text(progress);
        let mut out = io::stdout().lock();
        // A closed terminal must not abort the run.
        let _ = if self.terminal {
            let text: String = text.chars().take(WIDTH).collect();
            write!(out, "\r\x1b[K{text}").and_then(|()| out.flush())
        } else if self.is_due(progress) {
            self.printed = Some((progress.stage, progress.elapsed));
            writeln!(out, "{text}")
        } else {
            Ok(())
        };
    }

    /// Terminates the progress line with a newline.
    pub(super) fn end(&self) {
        if self.terminal {
            println!();
        }
    }

    fn is_due(&self, progress: &Progress) -> bool {
        self.printed
            .is_none_or(|(stage, printed)| stage != progress.stage || progress.elapsed >= printed + EVERY)
    }

    fn text(&self, progress: &Progress) -> String {
        let live = &progress.live;
        let time = self.time.as_secs();
        let at = match progress.stage {
            Stage::Starting => return "starting the cluster".into(),
            Stage::Working => format!("{}/{time} s", progress.elapsed.as_secs()),
            Stage::Healing => format!("{} s, healing and reading everything", progress.elapsed.as_secs()),
        };
        let anomalies = match (&live.newest, live.violations) {
            (Some(newest), count) if count > 0 => format!("{count} VIOLATIONS, latest: {newest}"),
            (_, count) => format!("{count} violations"),
        };
        let faults = match progress.in_force.as_slice() {
            [] => "no fault".to_owned(),
            faults => faults.join(" + "),
        };
        let items = live.acknowledged_items;
        let rate = self.per_second;
        format!(
            "{at} | {items} items, {rate}/s | {} reads, {} partial | {anomalies} | {faults}",
            live.reads, live.partial
        )
    }
}

#[cfg(test)]
mod tests {
    use jepsen_lite::history::recorder::Live;

    use super::*;

    fn progress(stage: Stage, seconds: u64, violations: usize) -> Progress {
        let newest = (violations > 0).then(|| "an item is lost".to_owned());
        let live = Live { acknowledged_items: seconds * 100, violations, newest, ..Live::default() };
        let in_force = vec!["pause meta-1".to_owned(), "kill front-1".to_owned()];
        Progress { stage, elapsed: Duration::from_secs(seconds), live, in_force }
    }

    #[test]
    fn progress_shows_time_items_faults_and_anomalies() {
        let mut line = Line::new(Duration::from_secs(60));
        line.show(&progress(Stage::Working, 10, 0));
        let text = line.text(&progress(Stage::Working, 12, 2));
        assert_eq!(
            text,
            "12/60 s | 1200 items, 100/s | 0 reads, 0 partial | 2 VIOLATIONS, latest: an item is lost | pause meta-1 + \
             kill front-1"
        );
    }

    #[test]
    fn non_terminal_progress_prints_periodically_and_per_stage() {
        let mut line = Line::new(Duration::from_secs(60));
        assert!(line.is_due(&progress(Stage::Working, 0, 0)));
        line.printed = Some((Stage::Working, Duration::from_secs(3)));
        assert!(!line.is_due(&progress(Stage::Working, 12, 0)));
        assert!(line.is_due(&progress(Stage::Working, 13, 0)));
        assert!(line.is_due(&progress(Stage::Healing, 4, 0)));
    }
}
