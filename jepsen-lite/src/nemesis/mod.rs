//! The nemesis's fault definitions and schedules. Performs no I/O; the drivers inject the faults.

pub mod fault;
pub mod topology;
pub mod partition;
pub mod schedule;
mod pick;
