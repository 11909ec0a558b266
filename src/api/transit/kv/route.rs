//! Maps the paths of Vault's KV API, version 2, to operations. That API stores secrets with
//! numbered versions. It is served under a [KV mount](keswick_base::secret_path::SecretPath).

use keswick_wire::kv::SecretRight;

/// An operation of the KV API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::transit) enum KvOperation {
    Read,
    ReadMetadata,
    List,
    Write,
    /// Like `Delete`, for the version with the highest number.
    DeleteHighest,
    /// Makes the listed versions unreadable until they are undeleted.
    Delete,
    /// Reverses `Delete` for the listed versions.
    Undelete,
    /// Makes the listed versions unreadable. Only the admin can restore them, for a limited time.
    Destroy,
    /// Removes the whole secret, with its metadata and all versions.
    Remove,
}

/// The routes: method, the segment after the mount, and operation.
pub(in crate::transit) const KV_ROUTES: [(&str, &str, KvOperation); 9] = [
    ("GET", "data", KvOperation::Read),
    ("PUT", "data", KvOperation::Write),
    ("DELETE", "data", KvOperation::DeleteHighest),
    ("GET", "metadata", KvOperation::ReadMetadata),
    ("LIST", "metadata", KvOperation::List),
    ("DELETE", "metadata", KvOperation::Remove),
    ("PUT", "delete", KvOperation::Delete),
    ("PUT", "undelete", KvOperation::Undelete),
    ("PUT", "destroy", KvOperation::Destroy),
];

impl KvOperation {
    /// Returns the right that a client needs for this operation.
    pub(in crate::transit) fn right(self) -> SecretRight {
        match self {
            Self::Read | Self::ReadMetadata => SecretRight::Read,
            Self::List => SecretRight::List,
            Self::Write => SecretRight::Write,
            Self::DeleteHighest | Self::Delete | Self::Undelete | Self::Destroy | Self::Remove => {
                SecretRight::Delete
            }
        }
    }
}

/// The meaning of a request below a KV mount.
#[derive(PartialEq, Eq, Debug)]
pub(in crate::transit) enum KvMatch {
    /// An operation and its `MOUNT/PATH`, which is not validated yet. A folder ends with a slash.
    Route(KvOperation, String),
    /// A read of the mount's settings.
    Config,
    /// Vault has the path, but this API doesn't support the request.
    Unsupported,
    /// No route has the path.
    Unknown,
}

/// Finds the route for the decoded `subpath` below a `mount`.
pub(in crate::transit) fn find(method: &str, mount: &str, subpath: &str) -> KvMatch {
    if (method, subpath) == ("GET", "config") {
        return KvMatch::Config;
    }

    let (segment, path) = subpath.split_once('/').unwrap_or((subpath, ""));
    let found = KV_ROUTES
        .into_iter()
        .find(|&(route_method, route_segment, _)| {
            route_method == method && route_segment == segment
        });
    let Some((.., operation)) = found else {
        return if is_kv_segment(segment) || subpath == "config" {
            KvMatch::Unsupported
        } else {
            KvMatch::Unknown
        };
    };

    let mut path = [mount, "/", path].concat();
    if operation == KvOperation::List && !path.ends_with('/') {
        path.push('/');
    }
    KvMatch::Route(operation, path)
}

/// Returns whether a route has this `segment` after its mount.
pub(in crate::transit) fn is_kv_segment(segment: &str) -> bool {
    KV_ROUTES
        .iter()
        .any(|(_, route_segment, _)| *route_segment == segment)
}

/// Returns the one of `mounts` that `path` is or starts with, and the rest after its slash.
pub(in crate::transit) fn split_mount<'a>(
    mounts: &'a [String],
    path: &'a str,
) -> Option<(&'a str, &'a str)> {
    mounts
        .iter()
        .find_map(|mount| match path.strip_prefix(mount)? {
            "" => Some((&**mount, "")),
            rest => Some((&**mount, rest.strip_prefix('/')?)),
        })
}
