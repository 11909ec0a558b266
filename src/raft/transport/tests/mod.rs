//! Tests of the transport: authentication, delivery of messages, and failures.

mod convert;
mod disks;
mod duplicates;
mod elections;
mod faults;
pub(crate) mod harness;
mod key_shares;
mod new_leader;
mod nodes;
mod restart;
mod root_key_proofs;
mod snapshots;
mod tls;
mod versions;
