//! Tests of `kes audit`.

mod audit_gaps;
mod audit_search;
