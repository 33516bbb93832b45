//! The fault in which a front's responses are lost while the connections survive.
//!
//! The writers apply it, so it works with every driver. A writer discards the response, leaves the connection
//! open until its timeout, and retries. The front sees the same as if the network had dropped its packets.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The active faults by id, each with its front and the number of responses lost so far. Clones share the state.
#[derive(Clone, Default)]
pub struct LostResponses(Rc<RefCell<BTreeMap<u32, (String, u64)>>>);

impl LostResponses {
    pub(crate) fn begin(&self, fault: u32, front: &str) {
        self.0.borrow_mut().insert(fault, (front.to_owned(), 0));
    }

    /// Ends a fault and returns the number of responses that it discarded.
    pub(crate) fn end(&self, fault: u32) -> u64 {
        self.0.borrow_mut().remove(&fault).map_or(0, |(_, lost)| lost)
    }

    /// Returns whether a response that has just arrived from `front` is lost, and counts it if so.
    pub(super) fn discards(&self, front: &str) -> bool {
        let mut faults = self.0.borrow_mut();
        faults.values_mut().find(|(name, _)| name == front).map(|(_, lost)| *lost += 1).is_some()
    }
}
