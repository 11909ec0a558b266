//! Raft consensus: elections, committing changes, and communication between nodes.
//!
//! [`RaftHandle`] leads to the components of a node: [`LocalNode`] has the applied state,
//! [`Writes`] proposes changes through an actor that batches them, [`Reads`] makes read barriers,
//! and [`Membership`] changes the members.
//!
//! Start with [`ClusterNode::start`], which connects all parts and starts the background tasks.
//!
//! Each module uses only modules that are listed after it:
//!
//! | layer | module | purpose |
//! |---|---|---|
//! | node | `start` | starts and stops the node |
//! | | `server` | responds to the calls of other nodes |
//! | | `handle` | leads other crates to the components, and reports the node's status |
//! | | `view_updates` | derives the view of the cluster from openraft's metrics |
//! | administration | `membership` | founds the cluster, and changes its members |
//! | | `root_keys` | tracks and exchanges root keys, and erases old records |
//! | | `levels` | raises the feature level |
//! | | `member_records` | writes the members' settings to the replicated state |
//! | requests | `requests` | proposals and read barriers |
//! | consensus | `recovery` | disaster recovery; stops a node that has left its cluster |
//! | | `election` | campaigns, and transfers of leadership |
//! | other nodes | `peers` | queries the other members, and remembers their reports |
//! | | `transport` | gRPC over mutual TLS; its `Dialer` makes every call to another node |
//! | | `messages` | what nodes tell each other |
//! | this node | `hung_disk`, `log_compaction`, `stats` | watch the disk, bound the log, count |
//! | | `local_node` | openraft, the storage and the settings |
//! | | `view`, `settings`, `request_id`, `error`, `limits` | basic types and constants |

mod election;
mod error;
mod handle;
mod hung_disk;
mod levels;
mod limits;
mod local_node;
mod log_compaction;
mod member_records;
mod membership;
mod messages;
mod peers;
mod recovery;
mod request_id;
pub(crate) mod requests;
mod root_keys;
mod server;
mod settings;
mod start;
mod stats;
pub mod transport;
mod view;
mod view_updates;

#[cfg(debug_assertions)]
pub use election::planted_panic::plant_election_panic;
pub use error::RespondingVoterCount;
pub use error::{ClusterError, MembershipError, ProposeError, SnapshotReadError};
pub use handle::RaftHandle;
pub use levels::{FeatureLevelStatus, FeatureLevels, LevelWaitReason, is_below_served_level};
pub use local_node::LocalNode;
pub use membership::Membership;
pub use membership::bootstrapper::Bootstrapper;
pub use messages::{KeystoreProbeResult, RootKeyRequest, SharedKeystoreChallenge, SnapshotStatus};
pub use peers::Peers;
pub use peers::memory::MemoryLimit;
pub use peers::probes::MembersTime;
pub use peers::snapshot_status::{ConfirmedState, SnapshotFileSource};
pub use peers::survey::MemberObjection;
pub use peers::withdrawals::Withdrawal;
pub use recovery::Recovery;
pub use recovery::single_node::{
    MemberAccess, RecoveryError, RecoveryObjection, RejectingMember, StoredClusterInfo, Survivors,
    recover_node,
};
pub use recovery::takeover::{TakeoverObjection, confirm_takeover};
pub use request_id::{new_proposals, request_id};
pub use requests::propose::Writes;
pub use requests::reads::Reads;
pub use requests::without_quorum::ReadsWithoutQuorum;
pub use root_keys::RootKeys;
pub use root_keys::old_records::OldRecords;
pub use root_keys::request::SealedNodePeerClient;
pub use root_keys::used::{MemberRootKeys, last_active_root_key};
pub use settings::Settings;
pub use start::{ClusterNode, NodeAuthorities, NodeEnvironment, RaftNodeParts, StartError};
pub use transport::key_shares::KeyShareRequestHandler;
pub use view::{ClusterView, MemberView, OtherCopies, ReportedMemberStatus, Role};
