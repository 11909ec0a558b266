//! Certificates and special clients: signed requests, raw frames and steady load.

pub(crate) mod aws;
pub(crate) mod aws_model;
pub(crate) mod certs;
pub(crate) mod frames;
pub(crate) mod keys;
pub(crate) mod kv;
pub(crate) mod load;
pub(crate) mod migration_load;
pub(crate) mod requests;
pub(super) mod standin;
pub(crate) mod transit;
