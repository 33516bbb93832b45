//! Jepsen-style fault injection for oteld: self-verifying workloads, a nemesis, histories, and one checker
//! per guarantee.

pub mod timeline;
pub mod workload;
pub mod clients;
pub mod nemesis;
pub mod history;
pub mod sim;
pub mod simulations;
pub mod planted;
pub mod shrink;
pub mod driver;
pub mod local;
pub mod compose;
pub mod coverage;
pub mod checker;
pub mod verdict;
pub mod report;
