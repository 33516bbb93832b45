//! Scans of metrics: selects series with the inverted index, then lists them or reads their points.

pub(super) mod selection;
pub(super) mod listing;
pub(super) mod points;
pub(super) mod samples;
pub(super) mod samples_copy;
pub(super) mod ha_selection;
