//! Numerical algorithms that the engines and the analyses share.

mod histogram;
mod quantile;

pub(crate) use histogram::ExponentialHistogram;
pub(crate) use quantile::{NonFinite, quantile};
