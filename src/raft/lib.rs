//! Raft consensus: elections, committing changes, and communication between nodes.
//!
//! Other crates use [`RaftHandle`] to propose changes through the leader, to wait for read barriers, and to read the
//! applied state. An actor batches proposals into log entries.
//!
//! Start with [`ClusterNode::start`], which connects all parts and starts the background tasks.

mod election;
mod error;
mod handle;
mod levels;
mod log_purge;
mod members;
mod membership;
mod peers;
mod recovery;
pub(crate) mod requests;
mod root_keys;
mod service;
mod settings;
mod start;
mod stats;
pub mod transport;
mod view;
mod view_updates;

pub use error::RespondingVoterCount;
pub use error::{ClusterError, ProposeError};
pub use handle::RaftHandle;
pub use levels::{FeatureLevelStatus, LevelWaitReason};
pub use members::keystore_probe::{KeystoreProbeResult, SharedKeystoreChallenge};
pub use members::snapshot_status::BackupStatus;
pub use members::survey::MemberObjection;
pub use members::withdrawals::Withdrawal;
pub use membership::changes::MembershipError;
pub use recovery::single_node::{RecoveryObjection, StoredClusterInfo, recover_as_single_node};
pub use requests::propose::{new_proposals, request_id};
pub use root_keys::request::{KeyShareRequestHandler, RootKeyRequest, SealedNodePeerClient};
pub use root_keys::used::MemberRootKeys;
pub use settings::Settings;
pub use start::{ClusterNode, NodeAuthorities, NodeEnvironment, RaftNodeParts, StartError};
pub use view::{ClusterView, MemberView, ReportedMemberStatus, Role};
