//! Other servers that the tests run.

pub(crate) mod issuer;
pub(crate) mod moto;
pub(crate) mod otlp;
pub(crate) mod prometheus;
pub(crate) mod soft_hsm;
