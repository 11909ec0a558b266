//! Raft consensus: elections, committing changes, and communication between nodes.
//!
//! Other crates use [`RaftHandle`] to propose changes through the leader, to wait for read barriers, and to read the
//! applied state. An actor batches proposals into log entries.
//!
//! Start with [`ClusterNode::start`], which connects all parts and starts the background tasks.

pub(crate) mod actor;
mod backup_status;
mod barrier;
mod bootstrap;
mod detect_own_removal;
mod disk_space;
mod duplicate;
mod elections;
mod error;
mod handle;
mod joint_consensus;
mod keystore_probe;
mod leadership_loss;
mod leadership_transfer;
mod levels;
mod log_divergence;
mod log_loss;
mod log_purge;
mod majority;
mod member_probes;
mod member_settings;
mod member_survey;
mod membership;
pub(crate) mod messages;
mod old_records;
mod peers;
mod pre_vote;
mod propose;
mod query_batcher;
mod recovery;
mod reports;
mod retry;
mod root_key_request;
mod service;
mod settings;
mod start;
mod stats;
pub mod transport;
mod used_root_keys;
mod view;
mod view_updates;
mod wait_applied;
mod wildcard_addresses;
mod withdrawals;

pub use backup_status::BackupStatus;
pub use error::RespondingVoterCount;
pub use error::{ClusterError, ProposeError};
pub use handle::RaftHandle;
pub use keystore_probe::{KeystoreProbeResult, SharedKeystoreChallenge};
pub use levels::{FeatureLevelStatus, LevelWaitReason};
pub use member_survey::MemberObjection;
pub use membership::MembershipError;
pub use propose::{new_proposals, request_id};
pub use recovery::{RecoveryObjection, StoredClusterInfo, recover_as_single_node};
pub use root_key_request::{KeyShareRequestHandler, RootKeyRequest, SealedNodePeerClient};
pub use settings::Settings;
pub use start::{ClusterNode, NodeAuthorities, NodeEnvironment, RaftNodeParts, StartError};
pub use used_root_keys::MemberRootKeys;
pub use view::{ClusterView, MemberView, ReportedMemberStatus, Role};
pub use withdrawals::Withdrawal;
