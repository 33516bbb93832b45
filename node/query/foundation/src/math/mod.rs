//! Numerical algorithms that the engines and the analyses share.

mod histogram;
mod quantile;

pub use histogram::ExponentialHistogram;
pub use quantile::{NonFinite, quantile};
