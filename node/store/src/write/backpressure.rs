//! Decides which appends wait or are refused while flushes lag. The senders that cause the lag are slowed down first.

use std::time::Duration;

use oteld_columnar::batch::{Batch, PartHeader};

use crate::engine::Engine;
use crate::engine::request_ids::Origin;
use crate::engine::state::State;
use crate::memtable::{Memtable, SPREAD_WINDOWS, is_backfill};

/// Maximum delay of an append before a write stall. Fronts wait longer than this for a reply.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(1);

/// A tenant is light if another one has more than this many times its unflushed bytes.
const LIGHT_TENANT_DIVISOR: u64 = 16;

/// How much an append contributes to the lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    /// All of its tenants are light.
    Light,
    Ordinary,
    /// It is a backfill, and the unflushed rows are spread over this many windows.
    Spreading(usize),
}

/// The state of the memtables, as it concerns one append.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backpressure {
    load: Load,
    unflushed_bytes: u64,
    /// The size at which a memtable is flushed, and the configured size, which can be larger.
    flush_bytes: u64,
    memtable_bytes_max: u64,
}

impl Backpressure {
    pub(super) fn of(engine: &Engine, state: &State, batch: &Batch, origin: Origin) -> Self {
        let memtable_bytes_max = engine.options.memtable_bytes_max;
        let unflushed_bytes = state.memtable_bytes();
        let flush_bytes = state.flush_threshold(memtable_bytes_max);
        // Read barriers wait for pulled parts, whoever sent them.
        let load = if unflushed_bytes > flush_bytes && origin == Origin::Client {
            load_of(state, batch, engine.env.clock.now_unix_nanos())
        } else {
            Load::Ordinary
        };
        Backpressure { load, unflushed_bytes, flush_bytes, memtable_bytes_max }
    }

    /// Returns how long the append should wait for the running flush.
    ///
    /// The delay starts at 1.5 memtables and reaches [`WRITE_DELAY_MAX`] at 2, the earliest write stall. It grows with the
    /// cube of the excess, so that a flush that is only slightly behind costs little throughput. A spreading append is refused
    /// without a delay, during which it would hold its front's flow control credit.
    pub(super) fn delay(self) -> Duration {
        if self.load != Load::Ordinary {
            return Duration::ZERO;
        }
        let memtables = self.unflushed_bytes as f64 / self.flush_bytes.max(1) as f64;
        WRITE_DELAY_MAX.mul_f64((2.0 * (memtables - 1.5)).clamp(0.0, 1.0).powi(3))
    }

    /// Returns the reason why the append must be refused until a flush completes; `None` if it may proceed.
    pub(super) fn stall(self) -> Option<String> {
        let spare_bytes = match self.load {
            // The second memtable is left to live data, because this flush takes long.
            Load::Spreading(windows) => {
                return Some(format!(
                    "backfills must wait while data of about {windows} two-hour windows is flushed; retry later, and \
                     send old data in time order, which is flushed faster"
                ));
            }
            Load::Ordinary => 0,
            Load::Light => self.memtable_bytes_max / 4,
        };
        let bytes_max = self.memtable_bytes_max.saturating_mul(2).saturating_add(spare_bytes);
        (self.unflushed_bytes > bytes_max).then(|| {
            format!(
                "unflushed data exceeds {bytes_max} bytes: writes arrive faster than they are flushed; retry later, or raise \
                 `storage.memtable_bytes_max` and `node.memory_bytes_max`, which caps it"
            )
        })
    }
}

fn load_of(state: &State, batch: &Batch, now_unix_nano: u64) -> Load {
    let windows = state.memtable_windows();
    let is_old = |part: &PartHeader| is_backfill(part.min_time_unix_nano, now_unix_nano);
    if windows > SPREAD_WINDOWS && batch.parts().iter().any(is_old) {
        return Load::Spreading(windows);
    }
    let heaviest_bytes: u64 = state.memtables().map(Memtable::tenant_bytes_max).sum();
    let is_light = |part: &PartHeader| {
        let bytes: u64 = state.memtables().map(|memtable| memtable.tenant_bytes(&part.tenant)).sum();
        bytes + (batch.bytes().len() as u64) < heaviest_bytes / LIGHT_TENANT_DIVISOR
    };
    if batch.parts().iter().all(is_light) { Load::Light } else { Load::Ordinary }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(load: Load, unflushed_bytes: u64) -> Backpressure {
        Backpressure { load, unflushed_bytes, flush_bytes: 100, memtable_bytes_max: 100 }
    }

    #[test]
    fn write_delay_ramps_up_before_a_stall() {
        let delays_ms =
            [0, 150, 155, 175, 200, 900].map(|bytes| at(Load::Ordinary, bytes).delay().as_millis());
        assert_eq!(delays_ms, [0, 0, 1, 125, 1000, 1000]);
    }

    #[test]
    fn light_tenants_are_not_delayed_and_stall_last() {
        assert_eq!(at(Load::Light, 200).delay(), Duration::ZERO);
        let stalls = |load| [200, 201, 225, 226].map(|bytes| at(load, bytes).stall().is_some());
        assert_eq!(stalls(Load::Ordinary), [false, true, true, true]);
        assert_eq!(stalls(Load::Light), [false, false, false, true]);
    }
}
