//! Reproducible randomness.

pub(crate) mod rng;
pub(crate) mod seed;
