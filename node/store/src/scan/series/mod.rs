//! Scans of metrics: selects series with the inverted index, then lists them or reads their points.

pub(super) mod selection;
pub(super) mod listing;
pub(super) mod points;
mod sample_set;
