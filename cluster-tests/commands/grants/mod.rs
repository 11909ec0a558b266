//! Tests of the commands that give and end access.

mod access;
mod access_reports;
mod changed_access;
mod default_key;
mod grant_sequences;
mod named_admins;
mod other_apis;
mod sidecar;
