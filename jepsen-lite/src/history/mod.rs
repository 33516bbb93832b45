//! The history of a test run: the log of client operations, faults and node samples. It is the checkers' only
//! input.

pub mod evidence;
pub mod event;
pub mod ranges;
pub mod file;
pub mod recorder;
