//! Communication between nodes: gRPC over mutual TLS, which proves each node's ID to the other.
//!
//! `tls` issues and verifies certificates, `listen` accepts connections, `dial` makes calls, and
//! `convert` translates between openraft and `proto/kes/cluster/v1`. The handlers of incoming calls
//! are in `raft::server`.
//!
//! Invariants:
//!
//! * Nothing is read from a connection before both ends have proven that they hold a root key or
//!   join secret of the cluster.
//! * A call only reaches the node that it is meant for.
//! * No message from a peer makes this node panic.
//!
//! To add a call between nodes, first check whether `Describe` or `Report` has the fact. Otherwise
//! add the call to `proto/kes/cluster/v1/control.proto`, and generate its code
//! (`docs/design/testing.md`). Serve it in `server/control_calls.rs`, `server/service.rs` and
//! `transport/tests/harness.rs`, and send it from `dial/peers.rs`. The previous release lacks it.

mod accept;
pub(crate) mod caller;
pub mod channel;
pub(crate) mod convert;
pub(crate) mod dial;
pub(crate) mod key_shares;
mod listen;
pub(crate) mod network;
pub(crate) mod probe;
pub(crate) mod recovery_header;
pub(crate) mod refusal;
pub(crate) mod root_keys;
pub(crate) mod route;
pub(crate) mod snapshot;
mod startup_vote;
mod stream;
pub mod tls;
pub(crate) mod traced;

/// The messages and services of `proto/kes/cluster/v1`.
#[allow(
    unreachable_pub,
    missing_docs,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "generated code"
)]
pub(crate) mod proto {
    include!("../../../proto/generated/kes.cluster.v1.rs");
}

#[cfg(test)]
pub(crate) mod tests;
