//! Tests of edge servers, whose keystore is a central server.

mod attributes;
mod central;
mod central_failures;
