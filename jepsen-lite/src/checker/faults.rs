//! Tracks when faults were active. An active fault can justify a partial response, a rejection or a crash.

use crate::history::event::{Event, FaultBegan};

use super::words::seconds;

/// Grace period after a fault ends, for connections, caches and elections to recover.
pub(crate) const AFTERMATH_US: u64 = 5_000_000;

#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) began: FaultBegan,
    /// End time, or `None` while the fault is active.
    pub(crate) ended_us: Option<u64>,
}

impl Fault {
    /// Whether the fault was active during `from_us..=to_us`, or ended at most `aftermath_us` earlier.
    pub(crate) fn touches(&self, from_us: u64, to_us: u64, aftermath_us: u64) -> bool {
        let gone = self.ended_us.is_some_and(|ended| ended.saturating_add(aftermath_us) < from_us);
        self.began.at_us <= to_us && !gone
    }

    fn describe(&self) -> String {
        let FaultBegan { kind, what, at_us, .. } = &self.began;
        let until = self.ended_us.map_or("on".to_owned(), |ended| format!("to {}", seconds(ended)));
        format!("{kind} ({what}, {} {until})", seconds(*at_us))
    }
}

/// All faults of a run, in the order in which they began.
#[derive(Default)]
pub(crate) struct Faults {
    all: Vec<Fault>,
}

impl Faults {
    pub(crate) fn event(&mut self, event: &Event) {
        match event {
            Event::FaultBegan(began) => self.all.push(Fault { began: began.clone(), ended_us: None }),
            Event::FaultEnded(ended) => {
                let fault = self.all.iter_mut().rev().find(|fault| fault.began.id == ended.id);
                if let Some(fault) = fault {
                    fault.ended_us = Some(ended.at_us);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn touching(
        &self,
        from_us: u64,
        to_us: u64,
        aftermath_us: u64,
    ) -> impl Iterator<Item = (usize, &Fault)> {
        let all = self.all.iter().enumerate();
        all.filter(move |(_, fault)| fault.touches(from_us, to_us, aftermath_us))
    }

    pub(crate) fn any(&self, from_us: u64, to_us: u64, aftermath_us: u64) -> bool {
        // Faults near the end of the list are the likeliest.
        self.all.iter().rev().any(|fault| fault.touches(from_us, to_us, aftermath_us))
    }

    /// Describes faults for a violation message, for example `under partition (...)`. `places` are indexes
    /// into the list of all faults of the run.
    pub(crate) fn describe(&self, places: &[usize]) -> String {
        let named: Vec<String> =
            places.iter().filter_map(|place| self.all.get(*place)).map(Fault::describe).collect();
        match named.len() {
            0 => "with no active fault".to_owned(),
            1..=3 => format!("under {}", named.join(", ")),
            more => format!("under {} and {} more faults", named[..3].join(", "), more - 3),
        }
    }
}
