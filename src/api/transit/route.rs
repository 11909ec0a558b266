//! Maps the paths of the Vault API to operations. All paths here are percent-decoded.

use std::borrow::Cow;

use keswick_access::Access;
use keswick_login::{Logins, Mount};
use keswick_wire::routes;
use keswick_wire::transit::weak;

use super::kv::route::{self as kv, KV_ROUTES, KvMatch, KvOperation, split_mount};
use crate::message::incoming::{RequestHead, decoded_parameter, parameter};
use crate::route::{Operation, ROUTES, index_of};
use crate::route_list::{FrontEnd, HASH_PATH, ListedRoute, RANDOM_PATH};
use crate::settings::TransitSettings;

/// An operation of the Vault API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TransitOperation {
    Encrypt,
    Decrypt,
    Rewrap,
    DataKey {
        with_plaintext: bool,
    },
    Hmac(PathArguments),
    /// Verifies an HMAC. Every request to `verify` begins as this operation.
    Verify(PathArguments),
    /// Verifies a signature. Only the body of a request selects this operation.
    VerifySignature(PathArguments),
    Sign(PathArguments),
    ExportPublicKey(PathArguments),
    Hash(PathArguments),
    Random(PathArguments),
    ReadKey,
    CreateKey,
    RestoreKey,
    DeleteKey,
    RotateKey,
    ConfigureKey,
    ListKeys,
    Health,
    SealStatus,
    InitStatus,
    Leader,
    ListMounts,
    ReadMount,
    ReadKvConfig,
    Kv(KvOperation),
    CreateToken,
    LogInByRole,
    LogInByCertificate,
    LogInByJwt,
    LookUpSelf,
    RenewSelf,
    RevokeSelf,
    /// The path exists, but doesn't accept the request's method.
    Unsupported,
}

/// The number of optional arguments at the end of a request's path, such as the algorithm in
/// `hash/sha2-512`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PathArguments(u8);

impl PathArguments {
    const NONE: Self = Self(0);

    /// Returns the arguments in the path of `head`, the last one first.
    pub(super) fn of<'a>(self, head: &RequestHead<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
        head.path.rsplit('/').take(self.0.into())
    }
}

/// The routes outside of the mount: method, path below `/v1/`, and operation.
pub(super) const SERVER_ROUTES: [(&str, &str, TransitOperation); 11] = [
    ("GET", "sys/health", TransitOperation::Health),
    ("GET", "sys/seal-status", TransitOperation::SealStatus),
    ("GET", "sys/init", TransitOperation::InitStatus),
    ("GET", "sys/leader", TransitOperation::Leader),
    ("GET", "sys/mounts", TransitOperation::ListMounts),
    ("PUT", "auth/token/create", TransitOperation::CreateToken),
    ("PUT", "auth/approle/login", TransitOperation::LogInByRole),
    (
        "PUT",
        "auth/cert/login",
        TransitOperation::LogInByCertificate,
    ),
    (
        "GET",
        "auth/token/lookup-self",
        TransitOperation::LookUpSelf,
    ),
    ("PUT", "auth/token/renew-self", TransitOperation::RenewSelf),
    (
        "PUT",
        "auth/token/revoke-self",
        TransitOperation::RevokeSelf,
    ),
];

/// The routes below the mount that name a key: method, path before and after the name, and
/// operation.
const KEY_ROUTES: [(&str, &str, &str, TransitOperation); 15] = [
    ("PUT", "decrypt/", "", TransitOperation::Decrypt),
    ("PUT", "datakey/plaintext/", "", data_key(true)),
    ("PUT", "encrypt/", "", TransitOperation::Encrypt),
    ("PUT", "datakey/wrapped/", "", data_key(false)),
    ("PUT", "rewrap/", "", TransitOperation::Rewrap),
    ("GET", "keys/", "", TransitOperation::ReadKey),
    ("PUT", "keys/", "", TransitOperation::CreateKey),
    ("PUT", "restore/", "", TransitOperation::RestoreKey),
    ("DELETE", "keys/", "", TransitOperation::DeleteKey),
    ("PUT", "keys/", "/rotate", TransitOperation::RotateKey),
    ("PUT", "keys/", "/config", TransitOperation::ConfigureKey),
    (
        "PUT",
        "hmac/",
        "",
        TransitOperation::Hmac(PathArguments::NONE),
    ),
    (
        "PUT",
        "verify/",
        "",
        TransitOperation::Verify(PathArguments::NONE),
    ),
    (
        "PUT",
        "sign/",
        "",
        TransitOperation::Sign(PathArguments::NONE),
    ),
    (
        "GET",
        "export/public-key/",
        "",
        TransitOperation::ExportPublicKey(PathArguments::NONE),
    ),
];

/// The routes below the mount that name no key: method, path, and operation.
const MOUNT_ROUTES: [(&str, &str, TransitOperation); 3] = [
    ("LIST", "keys", TransitOperation::ListKeys),
    ("PUT", "hash", TransitOperation::Hash(PathArguments::NONE)),
    (
        "PUT",
        "random",
        TransitOperation::Random(PathArguments::NONE),
    ),
];

const fn data_key(with_plaintext: bool) -> TransitOperation {
    TransitOperation::DataKey { with_plaintext }
}

/// Describes all routes of the Vault API, with the mounts `transit` and `secret`.
pub(crate) fn listed_routes() -> impl Iterator<Item = ListedRoute> {
    let server_routes =
        SERVER_ROUTES.map(|(method, path, call)| (method, format!("/v1/{path}"), call));
    let key_routes = KEY_ROUTES.map(|(method, prefix, suffix, call)| {
        (method, format!("/v1/transit/{prefix}NAME{suffix}"), call)
    });
    let mount_routes =
        MOUNT_ROUTES.map(|(method, path, call)| (method, format!("/v1/transit/{path}"), call));
    let login = (
        "PUT",
        "/v1/auth/NAME/login".to_owned(),
        TransitOperation::LogInByJwt,
    );

    let secret_routes = KV_ROUTES.map(|(method, segment, call)| {
        let path = format!("/v1/secret/{segment}/NAME");
        (method, path, TransitOperation::Kv(call))
    });
    let kv_config = (
        "GET",
        "/v1/secret/config".to_owned(),
        TransitOperation::ReadKvConfig,
    );
    let engine_routes = [
        "mounts/secret",
        "mounts/secret/tune",
        "internal/ui/mounts/secret",
    ]
    .map(|path| {
        (
            "GET",
            format!("/v1/sys/{path}"),
            TransitOperation::ReadMount,
        )
    });

    let all = server_routes
        .into_iter()
        .chain([login])
        .chain(key_routes)
        .chain(mount_routes)
        .chain(engine_routes)
        .chain([kv_config])
        .chain(secret_routes);
    all.filter_map(|(method, target, call)| {
        let route = &ROUTES[index_of(call.operation())?];
        Some(ListedRoute {
            front_end: FrontEnd::Transit,
            method,
            target,
            policy_path: call.own_policy_path().unwrap_or(route.path),
            access: call.access().unwrap_or(route.access),
        })
    })
}

/// A Vault request, translated to the KES API.
pub(crate) struct TransitRoute {
    pub(super) call: TransitOperation,
    /// The equivalent operation of the KES API.
    pub(super) kes_operation: Operation,
    /// The equivalent path in the KES API, percent-decoded.
    pub(super) path: Cow<'static, str>,
}

impl TransitOperation {
    /// Returns the KES operation whose policies, limits and metrics the Vault request shares.
    pub(super) fn operation(self) -> Operation {
        Operation::Key(match self {
            Self::Encrypt => keswick_keys::Operation::Encrypt,
            Self::Decrypt => keswick_keys::Operation::Decrypt,
            Self::Rewrap => keswick_keys::Operation::Rewrap,
            Self::DataKey { .. } => keswick_keys::Operation::Generate,
            Self::Hmac(_) | Self::Verify(_) => keswick_keys::Operation::Hmac,
            Self::Sign(_) => keswick_keys::Operation::Sign,
            Self::VerifySignature(_) => keswick_keys::Operation::Verify,
            Self::ReadKey | Self::ExportPublicKey(_) => keswick_keys::Operation::Describe,
            Self::CreateKey => keswick_keys::Operation::Create,
            Self::RestoreKey => keswick_keys::Operation::Import,
            Self::DeleteKey => keswick_keys::Operation::Delete,
            Self::RotateKey => keswick_keys::Operation::Rotate,
            Self::ConfigureKey => keswick_keys::Operation::Schedule,
            Self::ListKeys => keswick_keys::Operation::List,
            Self::Health | Self::SealStatus | Self::InitStatus | Self::Leader => {
                return Operation::Ready;
            }
            Self::Kv(call) => return Operation::Secret(call.right()),
            // The KES API has no counterpart for these operations. `DescribeSelf` is a stand-in
            // that needs no key.
            Self::ListMounts
            | Self::ReadMount
            | Self::ReadKvConfig
            | Self::CreateToken
            | Self::LogInByRole
            | Self::LogInByCertificate
            | Self::LogInByJwt
            | Self::LookUpSelf
            | Self::RenewSelf
            | Self::RevokeSelf
            | Self::Hash(_)
            | Self::Random(_)
            | Self::Unsupported => return Operation::DescribeSelf,
        })
    }

    /// Returns the policy path of an operation that the KES API lacks, and `None` for other
    /// operations.
    fn own_policy_path(self) -> Option<&'static str> {
        match self {
            Self::Hash(_) => Some(HASH_PATH),
            Self::Random(_) => Some(RANDOM_PATH),
            _ => None,
        }
    }

    /// Returns which clients may call this operation, or `None` to use the access level of the
    /// equivalent KES route.
    pub(super) fn access(self) -> Option<Access> {
        match self {
            Self::Health
            | Self::SealStatus
            | Self::InitStatus
            | Self::Leader
            | Self::Unsupported => Some(Access::Public),
            Self::ListMounts
            | Self::ReadMount
            | Self::ReadKvConfig
            | Self::CreateToken
            | Self::LogInByRole
            | Self::LogInByCertificate
            | Self::LogInByJwt
            | Self::LookUpSelf
            | Self::RenewSelf
            | Self::RevokeSelf => Some(Access::Identified),
            Self::Hash(_) | Self::Random(_) => Some(Access::Authorized),
            _ => None,
        }
    }
}

impl TransitSettings {
    /// Returns whether `path` belongs to the Vault API, even if no handler serves it.
    pub(super) fn has(&self, path: &str) -> bool {
        path.strip_prefix("/v1/").is_some_and(|rest| {
            rest.starts_with("sys/")
                || rest.starts_with("auth/")
                || self.strip_mount(rest).is_some()
                || split_mount(&self.kv_mounts, rest).is_some()
        })
    }

    /// Strips the mount prefix from `path`, which must not include `/v1/`. Returns `None` if the
    /// path is outside all mounts.
    fn strip_mount<'a>(&self, path: &'a str) -> Option<&'a str> {
        self.mounts
            .iter()
            .find_map(|mount| path.strip_prefix(mount)?.strip_prefix('/'))
    }

    /// Translates a Vault request to the KES API. Returns `None` if no handler serves the request
    /// path.
    pub(super) fn find(&self, head: &RequestHead<'_>) -> Option<TransitRoute> {
        let path = head.path.strip_prefix("/v1/")?;
        let method = match head.method {
            "POST" => "PUT",
            method => method,
        };

        if let Some(subpath) = self.strip_mount(path) {
            return find_below_mount(head, method, subpath);
        }
        find_server_route(head, method, path).or_else(|| self.find_for_kv(head, method, path))
    }

    /// Translates a request for a secret or for the description of a mount. `path` doesn't
    /// include `/v1/`.
    fn find_for_kv(
        &self,
        head: &RequestHead<'_>,
        method: &str,
        path: &str,
    ) -> Option<TransitRoute> {
        if method == "GET" && self.described_mount(path).is_some() {
            return Some(transit_route(TransitOperation::ReadMount, ""));
        }

        let (mount, subpath) = split_mount(&self.kv_mounts, path)?;
        let method = match method {
            "GET" if wants_list(head) => "LIST",
            method => method,
        };
        match kv::find(method, mount, subpath) {
            KvMatch::Route(call, path) => Some(transit_route(TransitOperation::Kv(call), &path)),
            KvMatch::Config => Some(transit_route(TransitOperation::ReadKvConfig, "")),
            KvMatch::Unsupported => Some(transit_route(TransitOperation::Unsupported, "")),
            KvMatch::Unknown => None,
        }
    }

    /// Returns the mount that a request asks about, such as `secret` for `sys/mounts/secret`, or
    /// `None` for any other request. `path` doesn't include `/v1/`.
    pub(super) fn described_mount<'a>(&'a self, path: &'a str) -> Option<&'a str> {
        let split = |path| split_mount(&self.kv_mounts, path).or(split_mount(&self.mounts, path));
        if let Some(subpath) = path.strip_prefix("sys/internal/ui/mounts/") {
            return Some(split(subpath)?.0);
        }

        let (mount, rest) = split(path.strip_prefix("sys/mounts/")?)?;
        matches!(rest, "" | "tune").then_some(mount)
    }
}

/// Returns `call` if the request's method is allowed for it, and `Unsupported` otherwise.
fn if_method_allowed(is_allowed: bool, call: TransitOperation) -> TransitOperation {
    if is_allowed {
        call
    } else {
        TransitOperation::Unsupported
    }
}

/// Translates a request for one of the [`SERVER_ROUTES`]. Returns `None` if none has this `path`,
/// which doesn't include `/v1/`.
fn find_server_route(head: &RequestHead<'_>, method: &str, path: &str) -> Option<TransitRoute> {
    let &(expected, _, call) = SERVER_ROUTES
        .iter()
        .find(|(_, route_path, _)| *route_path == path)?;

    let is_allowed = method == expected || (method == "HEAD" && expected == "GET");
    let mut route = transit_route(if_method_allowed(is_allowed, call), "");
    // No policy is checked for the `auth/` routes, so logs and audit records can show their real
    // paths. The `sys/` routes are recorded under the path of their KES operation.
    if path.starts_with("auth/") {
        route.path = Cow::Owned(head.path.to_owned());
    }
    Some(route)
}

/// Translates a request for `subpath` below a transit mount. Returns `None` if no route has that
/// path.
fn find_below_mount(head: &RequestHead<'_>, method: &str, subpath: &str) -> Option<TransitRoute> {
    if matches!(subpath, "keys" | "keys/") {
        let is_listing = method == "LIST" || (method == "GET" && wants_list(head));
        let call = if_method_allowed(is_listing, TransitOperation::ListKeys);
        return Some(transit_route(call, &pattern(head)));
    }

    if let Some((call, name)) = find_key_route(method, subpath) {
        return Some(transit_route(call, name));
    }

    let (call, name) = route_with_arguments(subpath)?;
    let expected = match call {
        TransitOperation::ExportPublicKey(_) => "GET",
        _ => "PUT",
    };
    let call = if_method_allowed(method == expected, call);
    Some(transit_route(call, name))
}

/// Returns the operation and the key name if one of the [`KEY_ROUTES`] has this `subpath`.
/// The operation is `Unsupported` if all such routes have another method.
fn find_key_route<'a>(method: &str, subpath: &'a str) -> Option<(TransitOperation, &'a str)> {
    let mut with_other_method = None;
    for (expected, prefix, suffix, call) in KEY_ROUTES {
        let name = subpath
            .strip_prefix(prefix)
            .and_then(|rest| rest.strip_suffix(suffix));
        if let Some(name) = name.filter(|name| !name.contains('/')) {
            if method == expected {
                return Some((call, name));
            }
            with_other_method = Some((TransitOperation::Unsupported, name));
        }
    }
    with_other_method
}

/// Returns the configured mount whose login has the request path `path`, or `None` for all other
/// paths.
pub(super) fn login_mount<'a>(logins: &'a Logins, path: &str) -> Option<&'a Mount> {
    logins.mount(path.strip_prefix("/v1/auth/")?.strip_suffix("/login")?)
}

/// Returns the route of a login with a JWT, or `None` for other requests. Logs and audit records
/// show its real path.
pub(super) fn find_login(logins: &Logins, head: &RequestHead<'_>) -> Option<TransitRoute> {
    login_mount(logins, head.path)?;

    let call = match head.method {
        "PUT" | "POST" => TransitOperation::LogInByJwt,
        _ => TransitOperation::Unsupported,
    };
    Some(TransitRoute {
        call,
        kes_operation: call.operation(),
        path: Cow::Owned(head.path.to_owned()),
    })
}

/// Returns the operation and the key name for a `subpath` of the mount that may end with
/// arguments.
fn route_with_arguments(subpath: &str) -> Option<(TransitOperation, &str)> {
    // The longest route has four segments. A fifth, which takes the rest, matches no route.
    let segments = subpath.splitn(5, '/').collect::<Vec<_>>();
    let arguments = PathArguments(u8::try_from(segments.len() - 1).ok()?);
    Some(match segments[..] {
        ["hmac", name, _algorithm] => (TransitOperation::Hmac(PathArguments(1)), name),
        ["verify", name, _algorithm] => (TransitOperation::Verify(PathArguments(1)), name),
        ["sign", name, _algorithm] => (TransitOperation::Sign(PathArguments(1)), name),
        ["export", "public-key", name, _version] => {
            (TransitOperation::ExportPublicKey(PathArguments(1)), name)
        }
        ["hash"] | ["hash", _] => (TransitOperation::Hash(arguments), ""),
        ["random"] | ["random", _] | ["random", _, _] => (TransitOperation::Random(arguments), ""),
        _ => return None,
    })
}

/// Translates `call` to the KES API. `name` is its key, list pattern or secret, if it has one.
pub(super) fn transit_route(call: TransitOperation, name: &str) -> TransitRoute {
    let operation = call.operation();
    let path = match operation {
        Operation::Key(operation) => Cow::Owned(operation.path_of(name)),
        Operation::Secret(right) => Cow::Owned([right.path(), name].concat()),
        Operation::Ready => Cow::Borrowed(routes::READY),
        // The KES API has no counterpart, and `operation` is the stand-in `DescribeSelf`.
        _ => Cow::Borrowed(
            call.own_policy_path()
                .unwrap_or(routes::IDENTITY_SELF_DESCRIBE),
        ),
    };

    TransitRoute {
        call,
        kes_operation: operation,
        path,
    }
}

fn wants_list(head: &RequestHead<'_>) -> bool {
    weak::boolean(&parameter(head.query, "list").into()) == Some(true)
}

/// Builds a KES list pattern that matches all keys. The listing resumes at the `after` query
/// parameter, if present.
fn pattern(head: &RequestHead<'_>) -> String {
    match decoded_parameter(head.query, "after") {
        Some(name) => format!("*~{name}"),
        None => "*".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn find(method: &str, target: &str) -> Option<(TransitOperation, String)> {
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        let settings = TransitSettings {
            kv_mounts: Vec::new(),
            mounts: vec!["kms/transit".to_owned()],
            requires_certificate: false,
        };
        let head = RequestHead {
            method,
            path,
            query,
            version: "1.1",
            body_bytes: None,
            traceparent: None,
            received: Instant::now(),
            headers: &Vec::new(),
            authority: None,
        };
        assert!(settings.has(path), "{path}");
        let found = settings.find(&head)?;
        Some((found.call, found.path.into_owned()))
    }

    #[test]
    fn vault_paths_map_to_kes_paths() {
        for (method, target, call, path) in [
            (
                "PUT",
                "kms/transit/encrypt/k",
                TransitOperation::Encrypt,
                "/v1/key/encrypt/k",
            ),
            (
                "POST",
                "kms/transit/datakey/wrapped/k",
                TransitOperation::DataKey {
                    with_plaintext: false,
                },
                "/v1/key/generate/k",
            ),
            (
                "GET",
                "kms/transit/keys/k-x",
                TransitOperation::ReadKey,
                "/v1/key/describe/k-x",
            ),
            // An invalid name is rejected later, by the check that all APIs share.
            (
                "GET",
                "kms/transit/keys/a%2Db",
                TransitOperation::ReadKey,
                "/v1/key/describe/a%2Db",
            ),
            (
                "LIST",
                "kms/transit/keys",
                TransitOperation::ListKeys,
                "/v1/key/list/*",
            ),
            (
                "GET",
                "kms/transit/keys/?list=True&after=%6B",
                TransitOperation::ListKeys,
                "/v1/key/list/*~k",
            ),
            (
                "POST",
                "kms/transit/keys/k/config",
                TransitOperation::ConfigureKey,
                "/v1/key/schedule/k",
            ),
            ("HEAD", "sys/health", TransitOperation::Health, "/v1/ready"),
            (
                "GET",
                "kms/transit/encrypt/k",
                TransitOperation::Unsupported,
                "/v1/identity/self/describe",
            ),
        ] {
            let found = find(method, &format!("/v1/{target}"));
            assert_eq!(found, Some((call, path.to_owned())), "{method} {target}");
        }

        for target in [
            "kms/transit/export/encryption-key/k/1",
            "kms/transit/encrypt/a/b",
            "kms/transit/datakey/other/k",
            "sys/mounts/other",
            "auth/token/create-orphan",
        ] {
            assert_eq!(find("PUT", &format!("/v1/{target}")), None, "{target}");
        }
    }

    #[test]
    fn other_paths_are_not_matched() {
        let settings = TransitSettings {
            kv_mounts: Vec::new(),
            mounts: vec!["transit".to_owned()],
            requires_certificate: false,
        };
        for path in [
            "/v1/key/encrypt/k",
            "/v1/transitive/x",
            "/version",
            "/v1/transit",
        ] {
            assert!(!settings.has(path), "{path}");
        }
    }
}
