//! Keswick: a clustered key management server that speaks the KES API.
//!
//! The modules form layers: each imports only from modules declared before it. `scripts/tidy.rs` enforces this.

#![warn(missing_docs)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "the documentation is built with `--document-private-items`"
)]

mod base;

mod crypto;
mod telemetry;
mod wire;

mod audit;
mod authz;
mod client;
mod diagnosis;
mod machine;

mod access;
mod keystore;
mod kubernetes_kms;
mod storage;

mod migration;
mod raft;

mod cluster;

mod gateway;

mod cache;

mod keys;

mod api;

mod ingress;

mod config;

mod node;

mod cli;

pub mod docs;

pub use cli::run;

/// Items used by the simulation, the power-cut test and the benchmarks. Everything else is private, so that the
/// compiler reports dead code.
#[doc(hidden)]
pub mod internals {
    pub use crate::access::Access;
    pub use crate::api::{FrontEnd, ListedRoute, all_routes};
    pub use crate::audit::{
        AuditLogSettings, FileSettings, Mode, RequestOutcome, RequestRecord, ResponseDelivery,
        SyncPolicy, writer,
    };
    pub use crate::base::clock::{Clock, Timestamp};
    pub use crate::base::exit::ActorExitGuard;
    pub use crate::base::identity::Identity;
    pub use crate::base::limits::SNAPSHOT_LOG_KEPT;
    pub use crate::base::name::KeyName;
    pub use crate::base::phase::Phase;
    pub use crate::base::published::Published;
    pub use crate::base::secret::{Key256, SecretBytes, SecretString};
    pub use crate::base::trace::RequestTrace;
    pub use crate::cluster::{
        ClusterAdmin, KeyLifecycleSettings, RaftKeyStore, RecordSealer, write_backup,
    };
    pub use crate::crypto::api_key::ApiKey;
    pub use crate::crypto::at_rest::{ClusterId, Keyring, RootKey, RootKeyId};
    pub use crate::crypto::certificate::CertificateRequest;
    pub use crate::crypto::cipher::Cipher;
    pub use crate::crypto::key_version::KeyVersion;
    pub use crate::crypto::versioned_key::VersionedKey;
    pub use crate::crypto::{certificate, pem};
    pub use crate::keystore::command::{
        Change, Deleted, KeyCommand, KeyOrigin, PurgePrecondition, RestoreMode,
    };
    pub use crate::keystore::{KeyStore, StoreError};
    #[cfg(debug_assertions)]
    pub use crate::machine::level::override_supported;
    pub use crate::machine::level::{FINAL_REJECTIONS_LEVEL, TEST_ONLY_LEVEL, supported};
    pub use crate::machine::{
        Command, KeyRecord, LoggedCommand, Op, Outcome, PolicyRecord, Proposal, RootKeyInfo,
        Sealed, SealedVersion, State, VersionRecord, VersionStage, version_id,
    };
    pub use crate::raft::transport::channel::{
        Channel, Connection, Connector, DialError, Listener, Services,
    };
    pub use crate::raft::transport::tls::{ClusterTls, Peer};
    pub use crate::raft::{
        ClusterNode, NodeEnvironment, ProposeError, RaftHandle, RaftNodeParts, Settings,
        recover_as_single_node,
    };
    pub use crate::storage::{
        DataDirCopy, Database, DbError, DiskEnvironment, DiskExecutor, DiskFile, DiskHooks,
        DiskOperation, Engine, EngineOpenFailure, Entry, JobKind, LogId, Member, NodeId,
        NoopDiskHooks, Step, Storage, StorageError, StorageHandle, Tree, TreeChange, TreeRange,
        TypeConfig, Vote,
    };
    pub use crate::telemetry::metrics::Metrics;
    pub use crate::telemetry::process::Uptime;
    pub use crate::wire::{request, response};
}
