//! Black-box tests of the whole product: they start the `kes` binary, talk to it over real TLS sockets and kill it. The
//! assertions come from the documented contract and from the exchanges recorded in `data/`. They must not use the crate
//! itself, which `scripts/tidy.rs` enforces; only `access_matrix` reads its route tables. The folder `simulation` is a
//! separate test program.
//!
//! Tests start in alphabetical order. Modules with long tests should sort early, so that they overlap with the other
//! tests.

#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "all of this is test code; clippy only knows functions marked as tests"
)]
#![expect(
    clippy::print_stderr,
    reason = "measurements are reported, and shown by the test runner on failure"
)]

mod access;
mod access_matrix;
mod audit;
mod audit_disk;
mod auto_unseal;
mod aws_aliases;
mod aws_deletion;
mod aws_kms;
mod aws_requests;
mod aws_secrets;
mod backup;
mod blocked_responses;
mod canary;
mod central;
mod central_failures;
mod certificate_renewal;
mod cluster;
mod config_check;
mod corruption;
mod crash;
mod crash_loop;
mod deleted_directory;
mod diagnose;
mod disk;
mod docker;
mod edge_attributes;
mod external_stores;
mod faults;
mod first_steps;
mod harness;
mod health;
mod hostile;
mod hsm;
mod http_proxy;
mod identity;
mod isolation;
mod join_secrets;
mod key_shares;
mod kubernetes_kms;
mod lifecycle;
mod live_migration;
mod lock_outs;
mod log_records;
mod logs;
mod manual;
mod membership;
mod metrics_export;
mod migrate_command;
mod migration;
mod new_cluster;
mod old_disks;
mod outage;
mod policies;
mod procedures;
mod prometheus;
mod quickstart;
mod race;
mod recovery;
mod reload;
mod removal_safeguards;
mod removed_keys;
mod root_rotation;
mod rotation;
mod same_keystore;
mod scheduled_snapshots;
mod shared_keystore;
mod single_node;
mod start_order;
mod syslog;
mod timeouts_and_limits;
mod traces;
mod transcripts;
mod transit;
mod transit_keys;
mod transit_requests;
mod transit_tokens;
mod upgrades;
