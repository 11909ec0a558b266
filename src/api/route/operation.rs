//! The operations of the KES API, and their properties.

use keswick_wire::kv::SecretRight;
use keswick_wire::routes;

/// What a route does. Each operation has one handler.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Version,
    Live,
    Ready,
    Status,
    Metrics,
    Diagnose,
    SupportBundle,
    ListRoutes,
    Key(keswick_keys::Operation),
    CreateSigningKey,
    DescribePolicy,
    ReadPolicy,
    ListPolicies,
    WritePolicy,
    AssignPolicy,
    DeletePolicy,
    DescribeIdentity,
    ListIdentities,
    DeleteIdentity,
    DescribeSelf,
    ChangeAwsSecrets,
    ErrorLog,
    AuditLog,
    SearchAuditLog,
    LogLevel,
    Reload,
    ClusterStatus,
    BootstrapCluster,
    JoinCluster,
    PromoteMember,
    DemoteMember,
    TransferLeadership,
    EndTakeover,
    AddEssentialKey,
    RemoveEssentialKey,
    RemoveMember,
    ReplaceMember,
    AddAdmin,
    EraseDeletedKeys,
    LeaveCluster,
    SaveSnapshot,
    SaveSnapshotAlone,
    InspectSnapshot,
    ListBackup,
    FetchBackup,
    BeginRestore,
    RestoreData,
    CommitRestore,
    BeginMerge,
    CompareMerge,
    CommitMerge,
    RotateRootKey,
    RaiseLevel,
    Migrate,
    Unseal,
    ListSecrets,
    RestoreSecret,
    PurgeSecret,
    ImportSecret,
    /// An operation of the KV API, which the KES API doesn't serve.
    Secret(SecretRight),
}

/// Kind of an operation whose cost grows with the stored data. A client has a queue for each kind,
/// so that a diagnosis doesn't wait behind listings with the same credentials.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum CostlyKind {
    /// A listing of keys, aliases, policies, identities or secrets.
    Listing,
    /// The metrics, the status of the cluster, a diagnosis, or the listing of a backup job.
    Report,
}

impl Operation {
    /// Returns the kind of a costly operation, or `None` for uses of keys, health checks and all
    /// other operations.
    pub(crate) fn costly_kind(self) -> Option<CostlyKind> {
        match self {
            Self::Key(keswick_keys::Operation::List | keswick_keys::Operation::ListDeleted)
            | Self::ListPolicies
            | Self::ListIdentities
            | Self::ListSecrets
            | Self::Secret(SecretRight::List) => Some(CostlyKind::Listing),
            Self::Metrics
            | Self::ClusterStatus
            | Self::Diagnose
            | Self::SupportBundle
            | Self::ListBackup => Some(CostlyKind::Report),
            _ => None,
        }
    }

    /// Returns the byte offset of the key name or the secret's path in a request path, or `None` if
    /// it has neither.
    pub(crate) fn key_at(self, path: &str) -> Option<usize> {
        match self {
            Self::Key(operation) => operation.key_name_offset(path),
            Self::CreateSigningKey => keswick_keys::Operation::Create.key_name_offset(path),
            Self::Secret(right) => Some(right.path().len()),
            Self::RestoreSecret => Some(routes::CLUSTER_KV_RESTORE.len()),
            Self::PurgeSecret => Some(routes::CLUSTER_KV_PURGE.len()),
            Self::ImportSecret => Some(routes::CLUSTER_KV_IMPORT.len()),
            _ => None,
        }
    }

    /// Returns whether a node in the phase `decrypt only` serves the operation to clients with
    /// stored policies.
    pub(crate) fn works_without_quorum(self) -> bool {
        match self {
            Self::Key(operation) => operation.works_without_quorum(),
            _ => matches!(
                self,
                Self::Ready
                    | Self::Status
                    | Self::Metrics
                    | Self::Diagnose
                    | Self::ListRoutes
                    | Self::ClusterStatus
                    | Self::ListBackup
                    | Self::FetchBackup
            ),
        }
    }

    /// Returns whether the operation only reads the node's status. Such operations stay available
    /// when the node can't serve other requests.
    pub(crate) fn is_status_only(self) -> bool {
        matches!(
            self,
            Self::Ready
                | Self::Status
                | Self::Metrics
                | Self::Diagnose
                | Self::SupportBundle
                | Self::ErrorLog
                | Self::AuditLog
                | Self::SearchAuditLog
                | Self::ClusterStatus
        )
    }
}
