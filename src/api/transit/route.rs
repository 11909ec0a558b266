//! Maps the paths of the Vault API to operations.

use std::borrow::Cow;

use crate::access::Access;
use crate::api::incoming::RequestHead;
use crate::api::path;
use crate::api::route::Operation;
use crate::api::settings::TransitSettings;
use crate::keys;

/// An operation of the Vault API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TransitOperation {
    Encrypt,
    Decrypt,
    Rewrap,
    DataKey {
        with_plaintext: bool,
    },
    ReadKey,
    CreateKey,
    DeleteKey,
    RotateKey,
    ConfigureKey,
    ListKeys,
    Health,
    SealStatus,
    LogInByRole,
    LogInByCertificate,
    LookUpSelf,
    RenewSelf,
    RevokeSelf,
    /// The path exists, but doesn't accept the request's method.
    Unsupported,
}

/// The routes outside of the mount, with their paths below `/v1/`.
const SERVER_ROUTES: [(&str, TransitOperation); 7] = [
    ("sys/health", TransitOperation::Health),
    ("sys/seal-status", TransitOperation::SealStatus),
    ("auth/approle/login", TransitOperation::LogInByRole),
    ("auth/cert/login", TransitOperation::LogInByCertificate),
    ("auth/token/lookup-self", TransitOperation::LookUpSelf),
    ("auth/token/renew-self", TransitOperation::RenewSelf),
    ("auth/token/revoke-self", TransitOperation::RevokeSelf),
];

/// A Vault request, translated to the KES API.
pub(in crate::api) struct TransitRoute<'a> {
    pub(super) call: TransitOperation,
    /// The equivalent operation of the KES API.
    pub(super) operation: Operation,
    /// The equivalent path in the KES API, percent-decoded.
    pub(super) path: Cow<'a, str>,
}

impl TransitOperation {
    /// Returns the equivalent KES operation. The Vault request shares its policies, limits and metrics.
    fn operation(self) -> Operation {
        Operation::Key(match self {
            Self::Encrypt => keys::Operation::Encrypt,
            Self::Decrypt => keys::Operation::Decrypt,
            Self::Rewrap => keys::Operation::Rewrap,
            Self::DataKey { .. } => keys::Operation::Generate,
            Self::ReadKey => keys::Operation::Describe,
            Self::CreateKey => keys::Operation::Create,
            Self::DeleteKey => keys::Operation::Delete,
            Self::RotateKey => keys::Operation::Rotate,
            Self::ConfigureKey => keys::Operation::Schedule,
            Self::ListKeys => keys::Operation::List,
            Self::Health | Self::SealStatus => return Operation::Ready,
            Self::LogInByRole
            | Self::LogInByCertificate
            | Self::LookUpSelf
            | Self::RenewSelf
            | Self::RevokeSelf
            | Self::Unsupported => return Operation::DescribeSelf,
        })
    }

    /// Returns which clients may call this operation, or `None` to use the access level of the equivalent KES route.
    pub(super) fn access(self) -> Option<Access> {
        match self {
            Self::Health | Self::SealStatus | Self::Unsupported => Some(Access::Public),
            Self::LogInByRole
            | Self::LogInByCertificate
            | Self::LookUpSelf
            | Self::RenewSelf
            | Self::RevokeSelf => Some(Access::Identified),
            _ => None,
        }
    }
}

impl TransitSettings {
    /// Returns whether the percent-encoded `path` belongs to the Vault API, even if no handler serves it.
    pub(super) fn has(&self, path: &str) -> bool {
        path.strip_prefix("/v1/").is_some_and(|rest| {
            rest.starts_with("sys/")
                || rest.starts_with("auth/")
                || self.strip_mount(rest).is_some()
        })
    }

    /// Strips the mount prefix from `path`, which must not include `/v1/`. Returns `None` if the path is outside the
    /// mount.
    fn strip_mount<'a>(&self, path: &'a str) -> Option<&'a str> {
        path.strip_prefix(&*self.mount)?.strip_prefix('/')
    }

    /// Translates a Vault request to the KES API. Returns `None` if no handler serves the request path.
    pub(super) fn find<'a>(&self, head: &RequestHead<'a>) -> Option<TransitRoute<'a>> {
        let path = head.path.strip_prefix("/v1/")?;
        let writes = matches!(head.method, "PUT" | "POST");
        let only_if = |is_allowed: bool, call: TransitOperation| match is_allowed {
            true => call,
            false => TransitOperation::Unsupported,
        };
        let Some(below) = self.strip_mount(path) else {
            let &(_, call) = SERVER_ROUTES.iter().find(|(known, _)| *known == path)?;
            let is_allowed = match call {
                TransitOperation::Health
                | TransitOperation::SealStatus
                | TransitOperation::LookUpSelf => matches!(head.method, "GET" | "HEAD"),
                _ => writes,
            };
            let call = only_if(is_allowed, call);
            return Some(transit_route(call, ""));
        };
        let mut segments = below.split('/');
        let parts = [segments.next(), segments.next(), segments.next()];
        if segments.next().is_some() {
            return None;
        }
        let (call, name) = match parts {
            [Some("decrypt"), Some(name), None] => {
                (only_if(writes, TransitOperation::Decrypt), name)
            }
            [Some("encrypt"), Some(name), None] => {
                (only_if(writes, TransitOperation::Encrypt), name)
            }
            [Some("rewrap"), Some(name), None] => (only_if(writes, TransitOperation::Rewrap), name),
            [
                Some("datakey"),
                Some(kind @ ("plaintext" | "wrapped")),
                Some(name),
            ] => {
                let with_plaintext = kind == "plaintext";
                (
                    only_if(writes, TransitOperation::DataKey { with_plaintext }),
                    name,
                )
            }
            [Some("keys"), None | Some(""), None] => {
                let lists = head.method == "LIST" || (head.method == "GET" && wants_list(head));
                (only_if(lists, TransitOperation::ListKeys), "")
            }
            [Some("keys"), Some(name), None] => match head.method {
                "GET" => (TransitOperation::ReadKey, name),
                "DELETE" => (TransitOperation::DeleteKey, name),
                _ => (only_if(writes, TransitOperation::CreateKey), name),
            },
            [Some("keys"), Some(name), Some("rotate")] => {
                (only_if(writes, TransitOperation::RotateKey), name)
            }
            [Some("keys"), Some(name), Some("config")] => {
                (only_if(writes, TransitOperation::ConfigureKey), name)
            }
            _ => return None,
        };
        if call == TransitOperation::ListKeys {
            return Some(transit_route(call, &pattern(head)));
        }
        let name = path::decode(name)?;
        Some(transit_route(call, &name))
    }
}

fn transit_route<'a>(call: TransitOperation, name: &str) -> TransitRoute<'a> {
    let operation = call.operation();
    let path = match operation {
        Operation::Key(operation) => Cow::Owned(operation.path_of(name)),
        Operation::Ready => Cow::Borrowed("/v1/ready"),
        _ => Cow::Borrowed("/v1/identity/self/describe"),
    };
    TransitRoute {
        call,
        operation,
        path,
    }
}

/// Returns the value of a query parameter, or `None` if it is missing or empty.
pub(super) fn parameter<'a>(query: Option<&'a str>, name: &str) -> Option<&'a str> {
    let mut pairs = query?.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value)
        .filter(|value| !value.is_empty())
}

fn wants_list(head: &RequestHead<'_>) -> bool {
    matches!(parameter(head.query, "list"), Some("true" | "1"))
}

/// Builds a KES list pattern that matches all keys. The listing resumes at the `after` query parameter, if present.
fn pattern(head: &RequestHead<'_>) -> String {
    match parameter(head.query, "after") {
        Some(name) => format!("*~{name}"),
        None => "*".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Instant;

    use super::*;
    use crate::api::route::ROUTES;

    fn find(method: &str, target: &str) -> Option<(TransitOperation, String)> {
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        let settings = TransitSettings {
            mount: "kms/transit".to_owned(),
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
    fn the_manual_lists_the_paths_that_need_no_policy() {
        let manual = include_str!("../../docs/security.md");
        let (_, section) = manual.split_once("### Open paths").expect("a section");
        let rows = section.lines().take_while(|line| !line.starts_with('#'));
        let cells = rows.filter_map(|row| row.strip_prefix("| ")?.split(" | ").next());
        let documented: BTreeSet<_> = cells
            .flat_map(|cell| cell.split('`').skip(1).step_by(2))
            .map(str::to_owned)
            .collect();

        let is_open = |access| matches!(access, Access::Public | Access::Identified);
        let kes = ROUTES.iter().filter(|route| is_open(route.access));
        let vault = SERVER_ROUTES
            .iter()
            .filter(|(_, call)| call.access().is_some_and(is_open));
        let vault = vault.map(|(path, _)| format!("/v1/{path}"));
        let open = kes.map(|route| route.path.to_owned()).chain(vault);
        assert_eq!(documented, open.collect());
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
                "kms/transit/keys/k%2Dx",
                TransitOperation::ReadKey,
                "/v1/key/describe/k-x",
            ),
            // An invalid name is rejected later, by the check that all APIs share.
            (
                "GET",
                "kms/transit/keys/a%2Fb",
                TransitOperation::ReadKey,
                "/v1/key/describe/a/b",
            ),
            (
                "LIST",
                "kms/transit/keys",
                TransitOperation::ListKeys,
                "/v1/key/list/*",
            ),
            (
                "GET",
                "kms/transit/keys/?list=true&after=k",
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
            "kms/transit/encrypt/%zz",
            "sys/mounts",
            "auth/token/create",
        ] {
            assert_eq!(find("PUT", &format!("/v1/{target}")), None, "{target}");
        }
    }

    #[test]
    fn other_paths_are_not_matched() {
        let settings = TransitSettings {
            mount: "transit".to_owned(),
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
