//! Simulated power loss at crash points.

use std::collections::BTreeMap;

use super::{Inner, SimDisk};

impl SimDisk {
    /// Triggers a [`Fault::PowerLoss`](super::Fault::PowerLoss) the `nth` time (1 is the next) that the crash
    /// point `point` is reached. All later operations fail until [`SimDisk::crash`], which also disarms all
    /// crash points.
    pub fn arm(&self, point: &'static str, nth: u64) {
        self.0.lock().points.arm(point, nth);
    }

    /// Disarms all crash points.
    pub fn disarm(&self) {
        self.0.lock().points.disarm();
    }

    /// Returns how often each crash point in [`POINTS`](crate::disk::POINTS) was reached, omitting zero
    /// counts.
    pub fn points(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().points.counts().clone()
    }
}

impl Inner {
    pub(super) fn reach(&mut self, point: &'static str) {
        // Crash points are not counted after a power loss.
        if !self.powerless && self.points.reach(point) {
            self.powerless = true;
        }
    }
}
