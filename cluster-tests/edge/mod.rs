//! Tests of edge servers, whose keystore is a central server.

pub(crate) mod attributes;
pub(crate) mod central;
pub(crate) mod central_failures;
