//! The route table. It maps paths to operations, defines their limits, and is listed by `/v1/api`.

use std::time::Duration;

use keswick_access::Access;
use keswick_crypto::at_rest::SNAPSHOT_HEAD_BYTES;
use keswick_telemetry::metrics::MeasuredRoute;
use keswick_wire::cluster::RESTORE_CHUNK_BYTES_MAX;
use keswick_wire::kv::SecretRight;
use keswick_wire::routes;

use super::Operation;
use crate::limits::{BODY_BYTES_MAX, DECRYPT_BODY_BYTES_MAX};

/// Maximum body size of a request that writes a policy. The cluster's limit for storing a policy is
/// lower: `RECORD_BYTES_MAX`.
const POLICY_BODY_BYTES_MAX: usize = 1 << 20;

/// Maximum body size of a policy assignment.
const ASSIGN_BODY_BYTES_MAX: usize = 1 << 10;

/// Maximum body size of a key lifecycle request, such as disable or restore.
const CHANGE_BYTES_MAX: usize = 4096;

/// Maximum size of a request body with the description and the tags of a key.
const EDIT_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a root key share as text, including any surrounding whitespace.
const KEY_SHARE_BYTES_MAX: usize = 256;

/// Maximum body size of the import of a secret: 1 MiB of values, and the times of 5,000 versions.
const SECRET_IMPORT_BYTES_MAX: usize = 1_500_000;

/// Maximum body size of a route that takes no body.
const NO_BODY: usize = 0;

/// Timeout of a route whose handler may run indefinitely.
const NO_TIMEOUT: Duration = Duration::ZERO;

/// One entry of the route table.
#[derive(Debug)]
pub struct Route {
    pub(crate) operation: Operation,
    /// HTTP method. A route for `PUT` also accepts `POST`.
    pub method: &'static str,
    /// Route path. A path that ends in a slash matches as a prefix, and the remainder is the
    /// resource name.
    pub path: &'static str,
    /// Path that policies and audit records see instead of `path`. The two differ only for the
    /// creation of a signing key.
    pub policy_path: &'static str,
    /// Which clients may call the route.
    pub access: Access,
    /// Whether the route exists only on nodes of a cluster.
    pub clustered: bool,
    /// Maximum size of the request body.
    pub body_bytes_max: usize,
    /// Timeout of the handler. Zero means no timeout.
    pub timeout: Duration,
    /// Whether requests to this route count in the request metrics.
    pub(crate) counted: bool,
    /// Whether the configuration may open this route to unauthenticated clients.
    pub may_skip_auth: bool,
}

impl Route {
    /// Returns whether the KES API has this route. Cluster-only routes require `is_clustered`.
    pub(crate) fn exists(&self, is_clustered: bool) -> bool {
        // The table lists the operations of Vault's KV API only for their policies, timeouts and
        // metrics.
        let is_kv_route = matches!(self.operation, Operation::Secret(_));
        (is_clustered || !self.clustered) && !is_kv_route
    }
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Defines a route with the defaults: it needs a policy, and has a timeout of 15 seconds.
const fn route(
    operation: Operation,
    method: &'static str,
    path: &'static str,
    body_bytes_max: usize,
) -> Route {
    Route {
        operation,
        method,
        path,
        policy_path: path,
        access: Access::Authorized,
        clustered: false,
        body_bytes_max,
        timeout: seconds(15),
        counted: true,
        may_skip_auth: false,
    }
}

/// Defines a route for a key operation. Policies are matched against this path, whichever API the
/// client uses.
const fn key_route(
    operation: keswick_keys::Operation,
    method: &'static str,
    body_bytes_max: usize,
) -> Route {
    let path = operation.path();
    route(Operation::Key(operation), method, path, body_bytes_max)
}

/// Defines a route that concerns the server itself. It doesn't count in the request metrics.
const fn server_route(operation: Operation, path: &'static str, timeout: Duration) -> Route {
    Route {
        timeout,
        counted: false,
        ..route(operation, "GET", path, NO_BODY)
    }
}

/// Defines a [`server_route`] that the configuration may open to unauthenticated clients.
const fn monitoring_route(operation: Operation, path: &'static str, timeout: Duration) -> Route {
    Route {
        may_skip_auth: true,
        ..server_route(operation, path, timeout)
    }
}

/// Defines an admin-only route that exists only in a cluster.
const fn cluster_route(
    operation: Operation,
    method: &'static str,
    path: &'static str,
    timeout: Duration,
) -> Route {
    Route {
        access: Access::Admin,
        clustered: true,
        timeout,
        counted: false,
        ..route(operation, method, path, NO_BODY)
    }
}

/// Defines a route that changes the cluster membership.
const fn member_route(operation: Operation, path: &'static str) -> Route {
    Route {
        body_bytes_max: 4096,
        ..cluster_route(operation, "POST", path, seconds(120))
    }
}

/// Defines a route that changes the cluster's policies. Access to it is itself controlled by
/// policy.
const fn policy_route(
    operation: Operation,
    method: &'static str,
    path: &'static str,
    body_bytes_max: usize,
) -> Route {
    Route {
        clustered: true,
        ..route(operation, method, path, body_bytes_max)
    }
}

/// Defines the policy path, the timeout and the metrics of an operation of the KV API.
const fn secret_route(right: SecretRight, method: &'static str) -> Route {
    route(Operation::Secret(right), method, right.path(), NO_BODY)
}

/// All routes. The most frequently called ones come first, and those of the KV API last.
pub(crate) static ROUTES: [Route; 83] = [
    key_route(
        keswick_keys::Operation::Decrypt,
        "PUT",
        DECRYPT_BODY_BYTES_MAX,
    ),
    key_route(keswick_keys::Operation::Generate, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::Encrypt, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::Hmac, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::Describe, "GET", NO_BODY),
    key_route(keswick_keys::Operation::Create, "PUT", NO_BODY),
    key_route(keswick_keys::Operation::Import, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::List, "GET", NO_BODY),
    key_route(keswick_keys::Operation::Delete, "DELETE", NO_BODY),
    key_route(keswick_keys::Operation::Rotate, "PUT", NO_BODY),
    key_route(
        keswick_keys::Operation::Rewrap,
        "POST",
        DECRYPT_BODY_BYTES_MAX,
    ),
    key_route(keswick_keys::Operation::Schedule, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Disable, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Enable, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Remove, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Restore, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Purge, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::ListDeleted, "GET", NO_BODY),
    key_route(keswick_keys::Operation::Edit, "PUT", EDIT_BYTES_MAX),
    key_route(keswick_keys::Operation::Sign, "PUT", BODY_BYTES_MAX),
    key_route(
        keswick_keys::Operation::Verify,
        "PUT",
        DECRYPT_BODY_BYTES_MAX,
    ),
    Route {
        policy_path: keswick_keys::Operation::Create.path(),
        ..route(
            Operation::CreateSigningKey,
            "PUT",
            routes::KEY_CREATE_SIGNING,
            CHANGE_BYTES_MAX,
        )
    },
    Route {
        access: Access::Public,
        ..server_route(Operation::Version, routes::VERSION, seconds(10))
    },
    Route {
        access: Access::Public,
        ..monitoring_route(Operation::Live, routes::LIVE, seconds(10))
    },
    monitoring_route(Operation::Ready, routes::READY, seconds(15)),
    monitoring_route(Operation::Status, routes::STATUS, seconds(15)),
    monitoring_route(Operation::Metrics, routes::METRICS, seconds(15)),
    monitoring_route(Operation::ListRoutes, routes::API, seconds(10)),
    server_route(Operation::Diagnose, routes::DIAGNOSE, seconds(15)),
    Route {
        access: Access::Admin,
        ..server_route(
            Operation::SupportBundle,
            routes::DIAGNOSE_BUNDLE,
            seconds(15),
        )
    },
    route(
        Operation::DescribePolicy,
        "GET",
        routes::POLICY_DESCRIBE,
        NO_BODY,
    ),
    route(Operation::ReadPolicy, "GET", routes::POLICY_READ, NO_BODY),
    route(Operation::ListPolicies, "GET", routes::POLICY_LIST, NO_BODY),
    route(
        Operation::DescribeIdentity,
        "GET",
        routes::IDENTITY_DESCRIBE,
        NO_BODY,
    ),
    route(
        Operation::ListIdentities,
        "GET",
        routes::IDENTITY_LIST,
        NO_BODY,
    ),
    Route {
        access: Access::Identified,
        ..route(
            Operation::DescribeSelf,
            "GET",
            routes::IDENTITY_SELF_DESCRIBE,
            NO_BODY,
        )
    },
    Route {
        method: "POST",
        access: Access::ConfiguredAdmin,
        body_bytes_max: CHANGE_BYTES_MAX,
        ..server_route(
            Operation::ChangeAwsSecrets,
            routes::IDENTITY_AWS_SECRETS,
            seconds(60),
        )
    },
    server_route(Operation::ErrorLog, routes::LOG_ERROR, NO_TIMEOUT),
    server_route(Operation::AuditLog, routes::LOG_AUDIT, NO_TIMEOUT),
    Route {
        method: "POST",
        body_bytes_max: CHANGE_BYTES_MAX,
        ..server_route(Operation::SearchAuditLog, routes::LOG_SEARCH, seconds(15))
    },
    Route {
        method: "PUT",
        access: Access::Admin,
        body_bytes_max: 4096,
        ..server_route(Operation::LogLevel, routes::LOG_LEVEL, seconds(15))
    },
    Route {
        method: "POST",
        access: Access::Admin,
        ..server_route(Operation::Reload, routes::RELOAD, seconds(60))
    },
    Route {
        access: Access::Authorized,
        ..cluster_route(
            Operation::ClusterStatus,
            "GET",
            routes::CLUSTER_STATUS,
            seconds(15),
        )
    },
    cluster_route(
        Operation::BootstrapCluster,
        "POST",
        routes::CLUSTER_BOOTSTRAP,
        seconds(60),
    ),
    member_route(Operation::JoinCluster, routes::CLUSTER_JOIN),
    member_route(Operation::PromoteMember, routes::CLUSTER_PROMOTE),
    member_route(Operation::RemoveMember, routes::CLUSTER_REMOVE),
    member_route(Operation::LeaveCluster, routes::CLUSTER_LEAVE),
    cluster_route(
        Operation::ReplaceMember,
        "POST",
        routes::CLUSTER_REPLACE,
        seconds(120),
    ),
    Route {
        access: Access::ConfiguredAdmin,
        ..member_route(Operation::AddAdmin, routes::CLUSTER_ADMIN_ADD)
    },
    cluster_route(
        Operation::EraseDeletedKeys,
        "POST",
        routes::CLUSTER_ERASE,
        seconds(120),
    ),
    cluster_route(
        Operation::DemoteMember,
        "POST",
        routes::CLUSTER_DEMOTE,
        seconds(120),
    ),
    cluster_route(
        Operation::TransferLeadership,
        "POST",
        routes::CLUSTER_TRANSFER_LEADERSHIP,
        seconds(120),
    ),
    cluster_route(
        Operation::EndTakeover,
        "POST",
        routes::CLUSTER_END_TAKEOVER,
        seconds(120),
    ),
    cluster_route(
        Operation::AddEssentialKey,
        "POST",
        routes::CLUSTER_ESSENTIAL_KEY_ADD,
        seconds(120),
    ),
    member_route(
        Operation::RemoveEssentialKey,
        routes::CLUSTER_ESSENTIAL_KEY_REMOVE,
    ),
    cluster_route(
        Operation::SaveSnapshot,
        "GET",
        routes::CLUSTER_SNAPSHOT,
        seconds(60),
    ),
    cluster_route(
        Operation::SaveSnapshotAlone,
        "GET",
        routes::CLUSTER_SNAPSHOT_ALONE,
        seconds(60),
    ),
    Route {
        body_bytes_max: SNAPSHOT_HEAD_BYTES,
        ..cluster_route(
            Operation::InspectSnapshot,
            "POST",
            routes::CLUSTER_SNAPSHOT_INSPECT,
            seconds(15),
        )
    },
    Route {
        access: Access::Authorized,
        ..cluster_route(
            Operation::ListBackup,
            "GET",
            routes::CLUSTER_BACKUP_LIST,
            seconds(30),
        )
    },
    Route {
        access: Access::Authorized,
        ..cluster_route(
            Operation::FetchBackup,
            "GET",
            routes::CLUSTER_BACKUP_FETCH,
            seconds(60),
        )
    },
    Route {
        access: Access::ConfiguredAdmin,
        ..cluster_route(
            Operation::BeginRestore,
            "POST",
            routes::CLUSTER_RESTORE_BEGIN,
            seconds(15),
        )
    },
    Route {
        body_bytes_max: RESTORE_CHUNK_BYTES_MAX,
        ..cluster_route(
            Operation::RestoreData,
            "PUT",
            routes::CLUSTER_RESTORE_DATA,
            seconds(15),
        )
    },
    Route {
        access: Access::ConfiguredAdmin,
        ..cluster_route(
            Operation::CommitRestore,
            "POST",
            routes::CLUSTER_RESTORE_COMMIT,
            seconds(30 * 60),
        )
    },
    cluster_route(
        Operation::BeginMerge,
        "POST",
        routes::CLUSTER_MERGE_BEGIN,
        seconds(15),
    ),
    cluster_route(
        Operation::CompareMerge,
        "POST",
        routes::CLUSTER_MERGE_COMPARE,
        seconds(30 * 60),
    ),
    cluster_route(
        Operation::CommitMerge,
        "POST",
        routes::CLUSTER_MERGE_COMMIT,
        seconds(30 * 60),
    ),
    cluster_route(
        Operation::RotateRootKey,
        "POST",
        routes::CLUSTER_ROOT_KEY_ROTATE,
        seconds(30 * 60),
    ),
    cluster_route(
        Operation::Migrate,
        "POST",
        routes::CLUSTER_MIGRATE,
        seconds(60),
    ),
    cluster_route(
        Operation::RaiseLevel,
        "POST",
        routes::CLUSTER_UPGRADE,
        seconds(15),
    ),
    // This route needs no permission, because the key share itself is the credential.
    Route {
        access: Access::Identified,
        body_bytes_max: KEY_SHARE_BYTES_MAX,
        ..cluster_route(
            Operation::Unseal,
            "POST",
            routes::CLUSTER_UNSEAL,
            seconds(15),
        )
    },
    policy_route(
        Operation::WritePolicy,
        "POST",
        routes::POLICY_WRITE,
        POLICY_BODY_BYTES_MAX,
    ),
    policy_route(
        Operation::AssignPolicy,
        "POST",
        routes::POLICY_ASSIGN,
        ASSIGN_BODY_BYTES_MAX,
    ),
    policy_route(
        Operation::DeletePolicy,
        "DELETE",
        routes::POLICY_DELETE,
        NO_BODY,
    ),
    policy_route(
        Operation::DeleteIdentity,
        "DELETE",
        routes::IDENTITY_DELETE,
        NO_BODY,
    ),
    cluster_route(
        Operation::ListSecrets,
        "GET",
        routes::CLUSTER_KV_LIST,
        seconds(15),
    ),
    Route {
        body_bytes_max: CHANGE_BYTES_MAX,
        ..cluster_route(
            Operation::RestoreSecret,
            "POST",
            routes::CLUSTER_KV_RESTORE,
            seconds(15),
        )
    },
    Route {
        body_bytes_max: CHANGE_BYTES_MAX,
        ..cluster_route(
            Operation::PurgeSecret,
            "POST",
            routes::CLUSTER_KV_PURGE,
            seconds(25),
        )
    },
    Route {
        body_bytes_max: SECRET_IMPORT_BYTES_MAX,
        ..cluster_route(
            Operation::ImportSecret,
            "POST",
            routes::CLUSTER_KV_IMPORT,
            seconds(15),
        )
    },
    secret_route(SecretRight::Read, "GET"),
    secret_route(SecretRight::List, "LIST"),
    secret_route(SecretRight::Write, "PUT"),
    secret_route(SecretRight::Delete, "DELETE"),
];

/// Returns the routes of the KES API, from which a test generates the OpenAPI description.
pub fn kes_routes() -> &'static [Route] {
    // The table ends with the routes of Vault's KV API, one for each right.
    let kv_routes = SecretRight::ALL.len();
    &ROUTES[..ROUTES.len() - kv_routes]
}

/// Returns the metrics descriptor for each route, in table order.
pub fn measured_routes() -> impl Iterator<Item = MeasuredRoute> {
    ROUTES.iter().map(|route| MeasuredRoute {
        path: route.path,
        counted: route.counted,
    })
}

/// Returns the index in [`ROUTES`] of the route for `operation`.
pub(crate) fn index_of(operation: Operation) -> Option<usize> {
    ROUTES.iter().position(|route| route.operation == operation)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports about rights would otherwise miss a new route.
    #[test]
    fn clients_know_every_route_that_names_a_key() {
        let mut paths = kes_routes()
            .iter()
            .map(|route| route.policy_path)
            .filter(|path| path.starts_with(routes::KEY_PREFIX))
            .filter(|path| ![routes::KEY_LIST, routes::KEY_DELETED].contains(path))
            .collect::<Vec<_>>();
        paths.sort_unstable();
        paths.dedup();
        assert_eq!(paths, routes::KEY_ROUTES);
    }
}
