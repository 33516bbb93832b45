//! Checks guarantee P5: a response that could not reach all data is marked partial, and no response is
//! partial after recovery.
//!
//! Reports reads that claimed to be complete but missed items that a later read returned, if the items had
//! been read before or a fault was active (see [`super::gaps`]). Partial responses are allowed until the
//! recovery deadline and are violations afterwards. Jepsen has no equivalent checker, because its systems
//! have no partial responses.

use super::gap::Gap;
use super::words::{front, seconds};
use super::{CheckContext, Guarantee, Violations};
use crate::history::event::{Count, Event, Read};

pub(crate) fn judge(gap: &Gap, scene: &CheckContext, found: &mut Violations) {
    if gap.again.is_empty() || !gap.should_be_partial() {
        return;
    }
    let again = gap.again_by.as_ref().map(|read| read.describe(&scene.start)).unwrap_or_default();
    let what = format!(
        "{}, {}; the items existed: {again} shows them",
        gap.describe(&gap.again, scene),
        scene.faults.describe(&gap.faults)
    );
    found.add(Guarantee::P5, gap.read.completed_us, what, gap.first(&gap.again));
}

/// Detects partial responses after the recovery deadline.
#[derive(Default)]
pub(crate) struct RecoveryChecker {
    /// Recovery deadline, after which no response may be partial.
    since_us: Option<u64>,
    /// Number of partial responses after the recovery deadline.
    partial: u64,
    first: Option<(u64, String)>,
}

impl RecoveryChecker {
    pub(crate) fn event(&mut self, event: &Event, scene: &CheckContext) {
        let (what, invoked_us, completed_us, place) = match event {
            Event::Healing(moment) => {
                self.since_us = Some(moment.at_us.saturating_add(scene.start.recover_us_max));
                return;
            }
            Event::Read(Read {
                partial: true,
                failed: false,
                signal,
                invoked_us,
                completed_us,
                front,
                ..
            }) => (format!("read of {}", signal.name()), *invoked_us, *completed_us, *front),
            Event::Count(Count { partial: true, invoked_us, completed_us, front, .. }) => {
                ("count".to_owned(), *invoked_us, *completed_us, *front)
            }
            _ => return,
        };
        if self.since_us.is_some_and(|since| invoked_us > since) {
            self.partial += 1;
            self.first.get_or_insert_with(|| {
                let by = front(&scene.start, place);
                let from = seconds(invoked_us);
                let to = seconds(completed_us);
                (completed_us, format!("the {what} by {by} from {from} to {to}"))
            });
        }
    }

    pub(crate) fn finish(self, scene: &CheckContext, found: &mut Violations) {
        let Some((at_us, first)) = self.first else { return };
        let bound = seconds(scene.start.recover_us_max);
        let what =
            format!("{first} is partial, more than {bound} after healing; {} such responses", self.partial);
        found.add(Guarantee::P5, at_us, what, None);
    }
}
