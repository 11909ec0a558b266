//! The route table. It maps paths to operations, defines their limits, and is listed by `/v1/api`.

use std::borrow::Cow;
use std::time::Duration;

use keswick_access::Access;
use keswick_crypto::at_rest::SNAPSHOT_HEAD_BYTES;
use keswick_login::Logins;
use keswick_telemetry::metrics::MeasuredRoute;
use keswick_wire::audit_search::AUDIT_SEARCH_PATH;
use keswick_wire::aws_secrets::AWS_SECRETS_PATH;
use keswick_wire::cluster::RESTORE_CHUNK_BYTES_MAX;
use keswick_wire::diagnosis::{BUNDLE_PATH, DIAGNOSE_PATH};
use keswick_wire::reload::RELOAD_PATH;
use keswick_wire::signing::CREATE_SIGNING_KEY_PATH;

use crate::limits::BODY_BYTES_MAX;
use crate::message::path;
use crate::settings::{AwsSettings, TransitSettings};

/// Maximum body size of a request that writes a policy. The cluster's limit for storing a policy is lower:
/// `RECORD_BYTES_MAX`.
const POLICY_BODY_BYTES_MAX: usize = 1 << 20;

/// Maximum body size of a policy assignment.
const ASSIGN_BODY_BYTES_MAX: usize = 1 << 10;

/// Maximum body size of a key lifecycle request, such as disable or restore.
const CHANGE_BYTES_MAX: usize = 4096;

/// Maximum size of a request body with the description and the tags of a key.
const EDIT_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a root key share as text, including any surrounding whitespace.
const KEY_SHARE_BYTES_MAX: usize = 256;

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
    LeaveCluster,
    SaveSnapshot,
    SaveSnapshotAlone,
    InspectSnapshot,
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
}

impl Operation {
    /// Returns the byte offset of the key name in a request path, or `None` if the path has no key name.
    pub(crate) fn key_at(self, path: &str) -> Option<usize> {
        match self {
            Self::Key(operation) => operation.key_name_offset(path),
            Self::CreateSigningKey => keswick_keys::Operation::Create.key_name_offset(path),
            _ => None,
        }
    }

    /// Returns whether a node in the phase `decrypt only` serves the operation to clients with stored policies.
    pub(crate) fn works_without_quorum(self) -> bool {
        match self {
            Self::Key(operation) => operation.works_without_quorum(),
            _ => matches!(
                self,
                Self::Ready | Self::Status | Self::Metrics | Self::Diagnose | Self::ListRoutes
            ),
        }
    }

    /// Returns whether the operation only reads the node's status. Such operations stay available when the node can't
    /// serve other requests.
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

/// One entry of the route table.
#[derive(Debug)]
pub struct Route {
    pub(crate) operation: Operation,
    /// HTTP method. A route for `PUT` also accepts `POST`.
    pub method: &'static str,
    /// Route path. A path that ends in a slash matches as a prefix, and the remainder is the resource name.
    pub path: &'static str,
    /// Path that policies and audit records see instead of `path`. The two differ only for the creation of a signing key.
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
    /// Returns whether this route is available. Cluster-only routes require `is_clustered`.
    pub(crate) fn exists(&self, is_clustered: bool) -> bool {
        is_clustered || !self.clustered
    }
}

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
        timeout: Duration::from_secs(15),
        counted: true,
        may_skip_auth: false,
    }
}

/// Defines a route for a key operation. Policies are matched against this path, whichever API the client uses.
const fn key_route(
    operation: keswick_keys::Operation,
    method: &'static str,
    body_bytes_max: usize,
) -> Route {
    let path = operation.path();
    route(Operation::Key(operation), method, path, body_bytes_max)
}

/// Defines a route that concerns the server itself. It doesn't count in the request metrics.
const fn server_route(
    operation: Operation,
    path: &'static str,
    timeout_s: u64,
    may_skip_auth: bool,
) -> Route {
    Route {
        timeout: Duration::from_secs(timeout_s),
        counted: false,
        may_skip_auth,
        ..route(operation, "GET", path, 0)
    }
}

/// Defines an admin-only route that exists only in a cluster.
const fn cluster_route(
    operation: Operation,
    method: &'static str,
    path: &'static str,
    timeout_s: u64,
) -> Route {
    Route {
        access: Access::Admin,
        clustered: true,
        timeout: Duration::from_secs(timeout_s),
        counted: false,
        ..route(operation, method, path, 0)
    }
}

/// Defines a route that changes the cluster membership.
const fn member_route(operation: Operation, path: &'static str) -> Route {
    Route {
        body_bytes_max: 4096,
        ..cluster_route(operation, "POST", path, 120)
    }
}

/// Defines a route that changes the cluster's policies. Access to it is itself controlled by policy.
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

/// All routes. The most frequently called ones come first.
pub(crate) static ROUTES: [Route; 70] = [
    key_route(keswick_keys::Operation::Decrypt, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::Generate, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::Encrypt, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::Hmac, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::Describe, "GET", 0),
    key_route(keswick_keys::Operation::Create, "PUT", 0),
    key_route(keswick_keys::Operation::Import, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::List, "GET", 0),
    key_route(keswick_keys::Operation::Delete, "DELETE", 0),
    key_route(keswick_keys::Operation::Rotate, "PUT", 0),
    key_route(keswick_keys::Operation::Rewrap, "POST", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::Schedule, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Disable, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Enable, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Remove, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Restore, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::Purge, "PUT", CHANGE_BYTES_MAX),
    key_route(keswick_keys::Operation::ListDeleted, "GET", 0),
    key_route(keswick_keys::Operation::Edit, "PUT", EDIT_BYTES_MAX),
    key_route(keswick_keys::Operation::Sign, "PUT", BODY_BYTES_MAX),
    key_route(keswick_keys::Operation::Verify, "PUT", BODY_BYTES_MAX),
    Route {
        policy_path: keswick_keys::Operation::Create.path(),
        ..route(
            Operation::CreateSigningKey,
            "PUT",
            CREATE_SIGNING_KEY_PATH,
            CHANGE_BYTES_MAX,
        )
    },
    Route {
        access: Access::Public,
        ..server_route(Operation::Version, "/version", 10, false)
    },
    Route {
        access: Access::Public,
        ..server_route(Operation::Live, "/v1/live", 10, true)
    },
    server_route(Operation::Ready, "/v1/ready", 15, true),
    server_route(Operation::Status, "/v1/status", 15, true),
    server_route(Operation::Metrics, "/v1/metrics", 15, true),
    server_route(Operation::ListRoutes, "/v1/api", 10, true),
    server_route(Operation::Diagnose, DIAGNOSE_PATH, 15, false),
    Route {
        access: Access::Admin,
        ..server_route(Operation::SupportBundle, BUNDLE_PATH, 15, false)
    },
    route(Operation::DescribePolicy, "GET", "/v1/policy/describe/", 0),
    route(Operation::ReadPolicy, "GET", "/v1/policy/read/", 0),
    route(Operation::ListPolicies, "GET", "/v1/policy/list/", 0),
    route(
        Operation::DescribeIdentity,
        "GET",
        "/v1/identity/describe/",
        0,
    ),
    route(Operation::ListIdentities, "GET", "/v1/identity/list/", 0),
    Route {
        access: Access::Identified,
        ..route(
            Operation::DescribeSelf,
            "GET",
            "/v1/identity/self/describe",
            0,
        )
    },
    Route {
        method: "POST",
        access: Access::Admin,
        body_bytes_max: CHANGE_BYTES_MAX,
        ..server_route(Operation::ChangeAwsSecrets, AWS_SECRETS_PATH, 60, false)
    },
    server_route(Operation::ErrorLog, "/v1/log/error", 0, false),
    server_route(Operation::AuditLog, "/v1/log/audit", 0, false),
    Route {
        method: "POST",
        access: Access::Admin,
        body_bytes_max: CHANGE_BYTES_MAX,
        ..server_route(Operation::SearchAuditLog, AUDIT_SEARCH_PATH, 15, false)
    },
    Route {
        method: "PUT",
        access: Access::Admin,
        body_bytes_max: 4096,
        ..server_route(Operation::LogLevel, "/v1/log/level", 15, false)
    },
    Route {
        method: "POST",
        access: Access::Admin,
        ..server_route(Operation::Reload, RELOAD_PATH, 60, false)
    },
    Route {
        access: Access::Authorized,
        ..cluster_route(Operation::ClusterStatus, "GET", "/v1/cluster/status", 15)
    },
    cluster_route(
        Operation::BootstrapCluster,
        "POST",
        "/v1/cluster/bootstrap",
        60,
    ),
    member_route(Operation::JoinCluster, "/v1/cluster/join"),
    member_route(Operation::PromoteMember, "/v1/cluster/promote/"),
    member_route(Operation::RemoveMember, "/v1/cluster/remove/"),
    member_route(Operation::LeaveCluster, "/v1/cluster/leave"),
    cluster_route(Operation::DemoteMember, "POST", "/v1/cluster/demote/", 120),
    cluster_route(
        Operation::TransferLeadership,
        "POST",
        "/v1/cluster/transfer-leadership/",
        120,
    ),
    cluster_route(
        Operation::EndTakeover,
        "POST",
        "/v1/cluster/end-takeover",
        120,
    ),
    cluster_route(
        Operation::AddEssentialKey,
        "POST",
        "/v1/cluster/essential-key/add/",
        120,
    ),
    member_route(
        Operation::RemoveEssentialKey,
        "/v1/cluster/essential-key/remove/",
    ),
    cluster_route(Operation::SaveSnapshot, "GET", "/v1/cluster/snapshot", 60),
    cluster_route(
        Operation::SaveSnapshotAlone,
        "GET",
        "/v1/cluster/snapshot/alone",
        60,
    ),
    Route {
        body_bytes_max: SNAPSHOT_HEAD_BYTES,
        ..cluster_route(
            Operation::InspectSnapshot,
            "POST",
            "/v1/cluster/snapshot/inspect",
            15,
        )
    },
    cluster_route(
        Operation::BeginRestore,
        "POST",
        "/v1/cluster/restore/begin",
        15,
    ),
    Route {
        body_bytes_max: RESTORE_CHUNK_BYTES_MAX,
        ..cluster_route(
            Operation::RestoreData,
            "PUT",
            "/v1/cluster/restore/data/",
            15,
        )
    },
    cluster_route(
        Operation::CommitRestore,
        "POST",
        "/v1/cluster/restore/commit/",
        30 * 60,
    ),
    cluster_route(Operation::BeginMerge, "POST", "/v1/cluster/merge/begin", 15),
    cluster_route(
        Operation::CompareMerge,
        "POST",
        "/v1/cluster/merge/compare/",
        30 * 60,
    ),
    cluster_route(
        Operation::CommitMerge,
        "POST",
        "/v1/cluster/merge/commit/",
        30 * 60,
    ),
    cluster_route(
        Operation::RotateRootKey,
        "POST",
        "/v1/cluster/root-key/rotate",
        30 * 60,
    ),
    cluster_route(Operation::Migrate, "POST", "/v1/cluster/migrate/", 60),
    cluster_route(Operation::RaiseLevel, "POST", "/v1/cluster/upgrade", 15),
    // This route needs no permission, because the key share itself is the credential.
    Route {
        access: Access::Identified,
        body_bytes_max: KEY_SHARE_BYTES_MAX,
        ..cluster_route(Operation::Unseal, "POST", "/v1/cluster/unseal", 15)
    },
    policy_route(
        Operation::WritePolicy,
        "POST",
        "/v1/policy/write/",
        POLICY_BODY_BYTES_MAX,
    ),
    policy_route(
        Operation::AssignPolicy,
        "POST",
        "/v1/policy/assign/",
        ASSIGN_BODY_BYTES_MAX,
    ),
    policy_route(Operation::DeletePolicy, "DELETE", "/v1/policy/delete/", 0),
    policy_route(
        Operation::DeleteIdentity,
        "DELETE",
        "/v1/identity/delete/",
        0,
    ),
];

/// Returns the route table, from which a test generates the OpenAPI description.
pub fn kes_routes() -> &'static [Route] {
    &ROUTES
}

/// Returns the metrics descriptor for each route, in table order.
pub fn measured_routes() -> impl Iterator<Item = MeasuredRoute> {
    ROUTES.iter().map(|route| MeasuredRoute {
        path: route.path,
        counted: route.counted,
    })
}

/// Configured overrides for one route.
#[derive(Clone, Debug)]
pub struct RouteOverride {
    /// Exact path of the route, including any trailing slash. An unknown path has no effect.
    pub path: String,
    /// Whether to open the route to unauthenticated clients. Ignored for routes that can't be opened.
    pub skip_auth: bool,
    /// Timeout that replaces the route's default.
    pub timeout: Option<Duration>,
}

/// The routes with the configured overrides applied.
pub struct RouteSettingsTable {
    settings: Vec<RouteSettings>,
    /// Settings of the Vault transit API, or `None` if it is disabled.
    transit: Option<TransitSettings>,
    /// Settings of the AWS KMS API. Its `clients_key` is restricted to the admin even if the API is disabled.
    aws: AwsSettings,
    /// The login mounts of the Vault transit API. A new table has none.
    pub logins: Logins,
}

/// Effective settings of one route.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RouteSettings {
    pub(crate) access: Access,
    pub(crate) timeout: Duration,
    /// Whether the configuration has opened the route to clients without a certificate.
    is_opened: bool,
}

impl RouteSettings {
    /// Returns whether unauthenticated clients may call the route.
    pub(crate) fn is_open(self) -> bool {
        self.access == Access::Public || self.is_opened
    }
}

/// Result of matching a request path against the routes.
#[derive(Debug)]
pub(crate) enum RouteMatch<'a> {
    Route {
        index: usize,
        path: Cow<'a, str>,
    },
    /// Redirect to this path. The caller appends the request's query.
    Redirect(String),
    NotFound,
    /// The path has a malformed escape.
    Malformed,
}

impl RouteSettingsTable {
    /// Applies `overrides` to the routes, and stores the settings of the Vault transit and AWS KMS APIs.
    pub fn new(
        overrides: &[RouteOverride],
        transit: Option<TransitSettings>,
        aws: AwsSettings,
    ) -> Self {
        let settings = ROUTES
            .iter()
            .map(|route| {
                let of_path = overrides.iter().filter(|change| change.path == route.path);
                let mut settings = RouteSettings {
                    access: route.access,
                    timeout: route.timeout,
                    is_opened: false,
                };

                for change in of_path {
                    if change.skip_auth && route.may_skip_auth {
                        settings.is_opened = true;
                        if settings.access != Access::Public {
                            settings.access = Access::Identified;
                        }
                    }
                    settings.timeout = change.timeout.unwrap_or(settings.timeout);
                }
                settings
            })
            .collect();

        Self {
            settings,
            transit,
            aws,
            logins: Logins::default(),
        }
    }

    /// Returns whether a route has exactly this path, written as in [`RouteOverride`].
    pub fn has(path: &str) -> bool {
        ROUTES.iter().any(|route| route.path == path)
    }

    /// Returns whether the configuration has opened any route to clients without a certificate.
    pub fn is_any_open(&self) -> bool {
        self.settings.iter().any(|settings| settings.is_opened)
    }

    /// Returns the settings of the Vault transit API, or `None` if it is disabled.
    pub fn transit(&self) -> Option<&TransitSettings> {
        self.transit.as_ref()
    }

    /// Returns the settings of the AWS KMS API, or `None` if it is disabled.
    pub(crate) fn aws(&self) -> Option<&AwsSettings> {
        Some(&self.aws).filter(|aws| aws.is_enabled)
    }

    /// Returns the settings of the AWS KMS API, even if a reload has disabled the API during a request.
    pub(crate) fn aws_settings(&self) -> &AwsSettings {
        &self.aws
    }

    /// Returns the name of the key from which AWS client secrets are derived, even if the AWS KMS API is disabled.
    pub(crate) fn clients_key(&self) -> &str {
        &self.aws.clients_key
    }

    /// Returns whether only the admin may use the named key. This is true for the key used to derive AWS client
    /// secrets, because it allows impersonating any client.
    pub(crate) fn is_admin_only_key(&self, name: &str, ignores_case: bool) -> bool {
        let reserved = &self.aws.clients_key;
        reserved == name || ignores_case && reserved.eq_ignore_ascii_case(name)
    }

    pub(crate) fn settings(&self, index: usize) -> RouteSettings {
        // The fallback is unreachable: `index` refers to `ROUTES`, from which the settings were built.
        self.settings.get(index).copied().unwrap_or(RouteSettings {
            access: Access::Authorized,
            timeout: Duration::from_secs(15),
            is_opened: false,
        })
    }

    /// Iterates over all routes with their settings.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static Route, RouteSettings)> {
        ROUTES.iter().zip(self.settings.iter().copied())
    }
}

/// Returns the index in [`ROUTES`] of the route for `operation`.
pub(crate) fn index_of(operation: Operation) -> Option<usize> {
    ROUTES.iter().position(|route| route.operation == operation)
}

/// Finds the route for a percent-encoded path. Cluster-only routes match only if `is_clustered` is true.
pub(crate) fn find(raw: &str, is_clustered: bool) -> RouteMatch<'_> {
    let cleaned = path::clean(raw);
    let was_clean = matches!(cleaned, Cow::Borrowed(_));
    if was_clean && let Some(found) = match_routes(raw, is_clustered) {
        return found;
    }

    let with_slash = format!("{cleaned}/");
    let mut existing = ROUTES.iter().filter(|route| route.exists(is_clustered));
    if existing.any(|route| route.path == with_slash) {
        return RouteMatch::Redirect(with_slash);
    }

    if was_clean {
        RouteMatch::NotFound
    } else {
        RouteMatch::Redirect(cleaned.into_owned())
    }
}

/// Matches a normalized path against the routes. The route prefix is decoded segment by segment, so that an encoded
/// slash never acts as a separator.
fn match_routes(raw: &str, is_clustered: bool) -> Option<RouteMatch<'_>> {
    let Some(decoded) = path::decode(raw) else {
        return Some(RouteMatch::Malformed);
    };

    for (index, route) in ROUTES.iter().enumerate() {
        let is_subtree = route.path.ends_with('/');
        let matches = if is_subtree {
            decoded.starts_with(route.path)
        } else {
            decoded == route.path
        };

        if matches
            && route.exists(is_clustered)
            && (matches!(decoded, Cow::Borrowed(_)) || fixed_part_matches(raw, route.path))
        {
            return Some(RouteMatch::Route {
                index,
                path: decoded,
            });
        }
    }

    None
}

/// Returns whether the encoded path `raw` starts with the segments of `route`, decoding each segment separately.
fn fixed_part_matches(raw: &str, route: &str) -> bool {
    let mut segments = raw.split('/');
    let fixed = route.strip_suffix('/').unwrap_or(route);
    fixed.split('/').all(|want| {
        segments
            .next()
            .and_then(path::decode)
            .is_some_and(|have| have == want)
    })
}

#[cfg(test)]
mod tests {
    use keswick_wire::cluster::is_cluster_only_path;
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    struct Vector {
        raw_path: String,
        matched_route: String,
        router_status: Option<u16>,
        location: Option<String>,
    }

    #[test]
    fn recorded_paths_match_their_expected_routes() {
        let vectors: Vec<Vector> =
            serde_json::from_str(include_str!("testdata/routes.json")).expect("vectors");
        assert!(vectors.len() > 300);
        for vector in vectors {
            let raw = vector.raw_path.split('?').next().expect("a path");
            match find(raw, false) {
                RouteMatch::Route { index, .. } => {
                    assert_eq!(vector.router_status, None, "{raw}");
                    assert_eq!(ROUTES[index].path, vector.matched_route, "{raw}");
                }
                RouteMatch::Redirect(location) => {
                    assert_eq!(vector.router_status, Some(301), "{raw}");
                    let want = vector.location.expect("a location");
                    assert_eq!(location, want.split('?').next().expect("a path"), "{raw}");
                }
                RouteMatch::NotFound => assert_eq!(vector.router_status, Some(404), "{raw}"),
                RouteMatch::Malformed => panic!("{raw} is malformed"),
            }
        }
    }

    #[test]
    fn cluster_routes_exist_only_in_a_cluster() {
        for path in [
            "/v1/cluster/status",
            "/v1/policy/write/x",
            "/v1/policy/assign/x",
            "/v1/policy/delete/x",
            "/v1/identity/delete/x",
        ] {
            assert!(matches!(find(path, false), RouteMatch::NotFound), "{path}");
            assert!(
                matches!(find(path, true), RouteMatch::Route { .. }),
                "{path}"
            );
        }
        // The client library uses `is_cluster_only_path` to explain a 404, so that function must agree with the route table.
        for route in &ROUTES {
            assert_eq!(
                route.clustered,
                is_cluster_only_path(route.path),
                "{}",
                route.path
            );
        }
        let without_slash = "/v1/policy/write";
        assert!(matches!(find(without_slash, false), RouteMatch::NotFound));
        assert!(matches!(find(without_slash, true), RouteMatch::Redirect(_)));
    }

    #[test]
    fn an_encoded_slash_is_not_a_path_separator() {
        let find = |raw: &'static str| find(raw, false);
        assert!(matches!(find("/v1%2Fkey/create/x"), RouteMatch::NotFound));
        assert!(matches!(
            find("/v1/ke%79/create/x"),
            RouteMatch::Route { .. }
        ));
        assert!(matches!(find("/v1/key/create%2Fx"), RouteMatch::NotFound));
        assert!(matches!(find("/v1/key/create/%zz"), RouteMatch::Malformed));
    }

    #[test]
    fn only_some_routes_can_be_opened() {
        let open = |path: &str| RouteOverride {
            path: path.to_owned(),
            skip_auth: true,
            timeout: Some(Duration::from_secs(3)),
        };
        let table = RouteSettingsTable::new(
            &[open("/v1/ready"), open("/v1/key/decrypt/"), open("/nope")],
            None,
            AwsSettings::default(),
        );
        for (route, settings) in table.iter() {
            match route.path {
                "/v1/ready" => assert_eq!(settings.access, Access::Identified),
                "/v1/key/decrypt/" => {
                    assert_eq!(settings.access, Access::Authorized);
                    assert_eq!(settings.timeout, Duration::from_secs(3));
                }
                _ => assert_eq!(settings.access, route.access),
            }
        }
    }
}
