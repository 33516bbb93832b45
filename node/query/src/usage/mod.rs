//! Storage usage: by tenant, and within a tenant by service, metric and log pattern (`docs/design/retention.md`).
//!
//! Sizes are in bytes, and include all replicas and the object store.

mod breakdown;
mod reads;
mod tenants;

#[cfg(test)]
mod tests;

use std::ops::AddAssign;

use oteld_columnar::model::Window;
use oteld_columnar::model::tombstone::DAY_NANOS;
use serde::{Deserialize, Serialize};

pub use breakdown::{Breakdown, BreakdownRequest, Consumer, Consumers};
pub use reads::{UNNAMED_READ, read_keys};
pub use tenants::{TenantSize, TenantSizes, TenantSizesRequest, WindowSizes, WindowSizesRequest};
pub(crate) use {breakdown::leaf as breakdown, tenants::tenant_sizes, tenants::window_sizes};

/// Stored bytes, and their growth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Size {
    pub bytes: f64,
    /// The part of `bytes` in the windows that overlap the last 24 hours.
    pub last_day_bytes: f64,
}

impl Size {
    fn new(bytes: f64, is_of_last_day: bool) -> Self {
        Size { bytes, last_day_bytes: if is_of_last_day { bytes } else { 0.0 } }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.bytes += other.bytes;
        self.last_day_bytes += other.last_day_bytes;
    }
}

/// Returns the first window of [`Size::last_day_bytes`].
fn last_day_start(now_unix_nano: u64) -> Window {
    Window::of(now_unix_nano.saturating_sub(DAY_NANOS))
}
