//! Delivers the lines of a file or a pipe. A pipe also delivers the passing of time, so that its lines are not held back.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use super::lines::{Line, Lines};

/// Limits on what is buffered to find the format, the first timestamp and the usual layout.
const LOOKAHEAD_ITEMS_MAX: usize = 1000;
const LOOKAHEAD_BYTES_MAX: usize = 1 << 20;
const LOOKAHEAD_TICKS_MAX: usize = 30;

const TICK: Duration = Duration::from_secs(1);

/// The number of lines by which the thread that reads a pipe can be ahead.
const QUEUED_LINES_MAX: usize = 16;

pub(super) enum Event<T> {
    Item(T),
    /// The rest of the input cannot be read.
    Failed(anyhow::Error),
    /// A second has passed, and the complete records are due.
    Tick,
    /// The pipe has been silent for a second, so its last record is complete too.
    Pause,
}

impl<T> Event<T> {
    pub(super) fn item(&self) -> Option<&T> {
        if let Event::Item(item) = self { Some(item) } else { None }
    }

    pub(super) fn into_item(self) -> Option<T> {
        if let Event::Item(item) = self { Some(item) } else { None }
    }
}

pub(super) enum Feed {
    File(Lines),
    Pipe { events: Receiver<Event<Line>>, last_tick: Instant },
}

impl Feed {
    /// Starts a thread that ends with the pipe, or at the next line after the feed is dropped.
    pub(super) fn of_pipe(lines: Lines) -> Self {
        let (sender, events) = sync_channel(QUEUED_LINES_MAX);
        std::thread::spawn(move || Feed::File(lines).all(|event| sender.send(event).is_ok()));
        Feed::Pipe { events, last_tick: Instant::now() }
    }
}

impl Iterator for Feed {
    type Item = Event<Line>;

    fn next(&mut self) -> Option<Event<Line>> {
        match self {
            Feed::File(lines) => Some(lines.next()?.map_or_else(Event::Failed, Event::Item)),
            Feed::Pipe { last_tick, .. } if last_tick.elapsed() >= TICK => {
                *last_tick = Instant::now();
                Some(Event::Tick)
            }
            Feed::Pipe { events, .. } => match events.recv_timeout(TICK) {
                Ok(event) => Some(event),
                Err(RecvTimeoutError::Timeout) => Some(Event::Pause),
                Err(RecvTimeoutError::Disconnected) => None,
            },
        }
    }
}

/// Takes the first events. In a pipe, it stops at the first tick after an item that `is_decisive`.
pub(super) fn look_ahead<T>(
    events: &mut impl Iterator<Item = Event<T>>,
    size: impl Fn(&T) -> usize,
    is_decisive: impl Fn(&T) -> bool,
) -> VecDeque<Event<T>> {
    let mut head = VecDeque::new();
    let mut bytes = 0;
    let mut ticks = 0;
    while head.len() < LOOKAHEAD_ITEMS_MAX
        && bytes < LOOKAHEAD_BYTES_MAX
        && let Some(event) = events.next()
    {
        bytes += event.item().map_or(0, &size);
        if matches!(event, Event::Tick | Event::Pause) {
            ticks += usize::from(matches!(event, Event::Tick) && !head.is_empty());
            if ticks >= LOOKAHEAD_TICKS_MAX || head.iter().filter_map(Event::item).any(&is_decisive) {
                head.push_back(event);
                break;
            }
        } else {
            head.push_back(event);
        }
    }
    head
}
