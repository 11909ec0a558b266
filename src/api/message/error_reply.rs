//! Maps errors to HTTP responses. The messages are part of the wire protocol, because clients
//! compare them.

use std::borrow::Cow;

use bytes::Bytes;
use keswick_access::Failure;
use keswick_base::phase::Phase;
use keswick_base::text::printable::escape_for_display;
use keswick_cluster::{
    CutOverError, MigrationError, OpenSnapshotError, PolicyChangeError, RestoreError,
    RollBackError, RotationError, SaveSnapshotError, SealError, SecretError, UploadError,
};
use keswick_crypto::at_rest::SnapshotFormatError;
use keswick_keys::{DISK_FULL, KeyError, OVERLOADED, StatusAndMessage, cluster_error_response};
use keswick_raft::{ClusterError, MembershipError, ProposeError, SnapshotReadError};
use keswick_telemetry::levels::Module;
use keswick_wire::error::{ROUTE_NOT_FOUND, invalid_name, invalid_pattern};
use keswick_wire::go_json::to_go_json;
use keswick_wire::message_texts::UNKNOWN_RESULT;
use keswick_wire::reload::NOT_APPLIED_STATUS;

use crate::message::error::ApiError;
use crate::message::reply::{Reply, ReplyBody};

/// Returns the KES API response for `error`.
pub(crate) fn error_reply(error: &ApiError) -> Reply {
    let (status, message) = status_and_message(error);
    let body = match error {
        // The report has the field `message`, like every error body.
        ApiError::NotReloaded(report) => Bytes::from(to_go_json(report)),
        _ => Bytes::from(keswick_wire::error::error_body(&message)),
    };

    let mut reply = Reply {
        status,
        ..Reply::with_content_type("application/json", body)
    };

    match error {
        // RFC 9110 requires `Allow`, and MinIO KES sends `Accept`.
        ApiError::MethodNotAllowed { expected, .. } => {
            reply.headers.push(("Allow", (*expected).to_owned()));
            reply.headers.push(("Accept", (*expected).to_owned()));
        }
        ApiError::BodyTimedOut | ApiError::TimedOut | ApiError::NotReady(Phase::Draining) => {
            reply.close = true;
        }
        _ => {}
    }

    reply
}

/// Returns the 404 response for a path without a route. It is plain text, as in MinIO KES.
pub(crate) fn route_not_found() -> Reply {
    Reply {
        status: 404,
        headers: vec![("X-Content-Type-Options", "nosniff".to_owned())],
        ..Reply::with_content_type(
            "text/plain; charset=utf-8",
            Bytes::from_static(ROUTE_NOT_FOUND.as_bytes()),
        )
    }
}

/// Returns the 400 response for a request target that is not a path.
pub(crate) fn malformed_target() -> Reply {
    Reply {
        status: 400,
        close: true,
        ..Reply::with_content_type(
            "text/plain; charset=utf-8",
            Bytes::from_static(b"400 Bad Request"),
        )
    }
}

/// Returns the 400 response for the request target `*` (`OPTIONS *`). It has no body, as in MinIO
/// KES.
pub(crate) fn no_target() -> Reply {
    Reply {
        status: 400,
        close: true,
        ..Reply::empty()
    }
}

/// Returns a 301 redirect to `location`. For GET, the body is a small HTML page with a link.
pub(crate) fn redirect(method: &str, location: String) -> Reply {
    let mut reply = Reply {
        status: 301,
        ..Reply::empty()
    };

    if method == "GET" || method == "HEAD" {
        reply.content_type = Some("text/html; charset=utf-8");
    }
    if method == "GET" {
        let target = location
            .replace('&', "&amp;")
            .replace('"', "&#34;")
            .replace('\'', "&#39;")
            .replace('<', "&lt;")
            .replace('>', "&gt;");
        let page = format!("<a href=\"{target}\">Moved Permanently</a>.\n\n");
        reply.body = ReplyBody::Bytes(Bytes::from(page));
    }

    reply.headers.push(("Location", location));
    reply
}

impl Failure for ApiError {
    fn status(&self) -> u16 {
        status_and_message(self).0
    }

    fn is_denied(&self) -> bool {
        match self {
            Self::Refused(refusal) => refusal.is_denied(),
            Self::Key(error) => error.is_denied(),
            Self::NoForwardedCertificate
            | Self::SeveralForwardedCertificates
            | Self::LoginRejected(_)
            | Self::InvalidForwardedCertificate => true,
            _ => self.status() == 403,
        }
    }
}

pub(crate) fn status_and_message(error: &ApiError) -> StatusAndMessage {
    let fixed = |status: u16, message: &'static str| (status, Cow::Borrowed(message));

    match error {
        ApiError::Refused(refusal) => (refusal.status(), refusal.to_string().into()),
        ApiError::ObjectStoreDenied => fixed(
            403,
            "not authorized: an object store cannot start without access to its default key",
        ),
        ApiError::CreateDenied => fixed(403, keswick_wire::error::NOT_ALLOWED_TO_CREATE),
        ApiError::KeyStateUnknown => fixed(503, "the key cannot be checked at the moment"),
        ApiError::Key(error) => error.status_and_message(),
        ApiError::Secret(error) => secret_error(error),
        ApiError::NoForwardedCertificate => fixed(400, "no client certificate is present"),
        ApiError::SeveralForwardedCertificates => {
            fixed(400, "too many client certificates are present")
        }
        ApiError::InvalidForwardedCertificate => fixed(400, "invalid client certificate"),
        ApiError::UntrustedForwardedCertificate => fixed(403, ""),
        ApiError::LoginRejected(status) => fixed(*status, "permission denied"),
        ApiError::LoginUnavailable => fixed(503, "the login cannot be checked at the moment"),
        ApiError::OutdatedConnection => fixed(
            503,
            "the client certificate of this connection is no longer trusted; connect again",
        ),
        ApiError::WrongPort => fixed(
            421,
            "this port does not serve this API; use the port of the KES API",
        ),
        ApiError::OtherCluster => fixed(
            421,
            "this server belongs to another cluster than the request names",
        ),
        ApiError::MethodNotAllowed { received, expected } => (
            405,
            format!("received method '{received}' expected '{expected}'").into(),
        ),
        ApiError::InvalidPolicyName(name) => (400, invalid_name("policy name", name).into()),
        ApiError::InvalidIdentity(name) => (400, invalid_name("identity", name).into()),
        ApiError::InvalidPattern(pattern) => (400, invalid_pattern(pattern).into()),
        ApiError::DeceptivePattern(pattern) => {
            let pattern = escape_for_display(pattern);
            let text =
                format!("pattern '{pattern}' contains control characters or invisible characters");
            (400, text.into())
        }
        ApiError::InvalidBody => fixed(400, "invalid request body"),
        ApiError::LostBody => fixed(
            503,
            "the request body is missing; send the request again with its body",
        ),
        ApiError::BodyTooLarge(limit) => (
            413,
            format!("the request body is larger than {limit} bytes").into(),
        ),
        ApiError::InvalidImportBody => fixed(400, "invalid import key request body"),
        ApiError::Unusable(text) => (400, text.clone()),
        ApiError::NoClientsKey(error @ KeyError::AwsSecretsUnknown(_)) => {
            error.status_and_message()
        }
        ApiError::NoClientsKey(_) => fixed(503, "clients cannot be identified at the moment"),
        ApiError::DisabledForAws(message) => (400, message.clone().into()),
        ApiError::WrongKey => fixed(400, "the ciphertext was encrypted with another key"),
        ApiError::AliasExists(name) => (400, format!("alias 'alias/{name}' already exists").into()),
        ApiError::AliasNotFound(name) => {
            (404, format!("alias 'alias/{name}' does not exist").into())
        }
        ApiError::KeyRemoved => fixed(404, keswick_wire::error::KEY_REMOVED),
        ApiError::PolicyNotFound => fixed(404, keswick_wire::error::POLICY_NOT_FOUND),
        ApiError::IdentityNotFound => fixed(404, keswick_wire::error::IDENTITY_NOT_FOUND),
        ApiError::Membership(error) => membership_error(error),
        ApiError::NoSnapshot(error) => snapshot_error(error),
        ApiError::SnapshotNotRead(error) => match error {
            SnapshotReadError::NotListed => (404, error.to_string().into()),
            SnapshotReadError::Failed(_) => (503, error.to_string().into()),
        },
        ApiError::NotRestored(error) => restore_error(error),
        ApiError::UnknownLogModule(name) => {
            let modules = Module::names();
            let text = format!("unknown module '{name}'; available modules: {modules}");
            (400, text.into())
        }
        ApiError::InvalidLogLevel(text) => (400, format!("invalid log level '{text}'").into()),
        ApiError::NotReloaded(report) => (NOT_APPLIED_STATUS, report.message.clone().into()),
        ApiError::Upgrading(reason) => (503, reason.clone().into()),
        ApiError::Sealed(sealed) => (503, sealed.to_string().into()),
        ApiError::UselessShare(error) => (400, error.to_string().into()),
        ApiError::InvalidShare(error) => (400, error.to_string().into()),
        ApiError::NotReady(phase) => fixed(
            503,
            not_ready_message(*phase).unwrap_or("server is not ready"),
        ),
        ApiError::UnknownRestore => (404, RestoreError::Unknown.to_string().into()),
        ApiError::InvalidOffset => fixed(400, "invalid chunk offset"),
        ApiError::RootKeyNotRotated(error) => rotation_error(error),
        ApiError::NotMigrated(error) => migration_error(error),
        ApiError::PolicyNotChanged(error) => policy_change_error(error),
        ApiError::NotReachable => fixed(504, "key store is not reachable"),
        ApiError::NotAvailable => fixed(502, "key store is unavailable"),
        ApiError::Overloaded | ApiError::MemoryLimit => OVERLOADED,
        ApiError::TimedOut => fixed(503, "timeout"),
        ApiError::ResultUnknown(status, message) => {
            let remark = "the change may have been made, or may still be made";
            (*status, format!("{message}{UNKNOWN_RESULT}{remark}").into())
        }
        ApiError::BodyTimedOut => fixed(408, "request body not received in time"),
        ApiError::MetricsFailed => fixed(500, "failed to write metrics"),
    }
}

/// Maps a failed membership change to a response. The message is detailed, because the client is
/// the admin.
fn membership_error(error: &MembershipError) -> (u16, Cow<'static, str>) {
    let status = match error {
        MembershipError::Cluster(_) | MembershipError::Unreachable(_) => 503,
        MembershipError::NoSuchMember(_) => 404,
        MembershipError::Conflict(_) => 409,
        MembershipError::Begun(error) => return membership_error(error),
    };
    (status, error.to_string().into())
}

/// Maps a failed root key rotation to a response. The message is detailed, because the client is
/// the admin.
fn rotation_error(error: &RotationError) -> (u16, Cow<'static, str>) {
    let status = match error {
        RotationError::NothingNew(_)
        | RotationError::Unreachable(_)
        | RotationError::NotEverywhere { .. }
        | RotationError::DifferentFirst(_)
        | RotationError::Former { .. }
        | RotationError::Objection(_)
        | RotationError::Busy => 409,
        RotationError::Propose(_) | RotationError::Unfinished => 503,
        RotationError::Seal(_) => 500,
    };
    (status, error.to_string().into())
}

/// Maps a failed key migration to a response. The message is detailed, because the client is the
/// admin.
fn migration_error(error: &MigrationError) -> (u16, Cow<'static, str>) {
    let status = match error {
        MigrationError::NotEverywhere(_)
        | MigrationError::NotShared(_)
        | MigrationError::NotStorableExternally(_)
        | MigrationError::Protected(_)
        | MigrationError::Essential(_)
        | MigrationError::KeysNotKept
        | MigrationError::AlreadyThere
        | MigrationError::InProgress
        | MigrationError::NoMigration
        | MigrationError::Incomplete
        | MigrationError::ListingLimited(_)
        | MigrationError::NotRolledBack(
            RollBackError::Missing { .. } | RollBackError::Differs(_) | RollBackError::Deleted(_),
        )
        | MigrationError::NotCutOver(
            CutOverError::NotShared(_) | CutOverError::Differs(_) | CutOverError::KeysNotKept,
        ) => 409,
        MigrationError::Waiting(_)
        | MigrationError::WaitingToRollBack(..)
        | MigrationError::Comparing(_)
        | MigrationError::ComparingToRollBack
        | MigrationError::NotRolledBack(RollBackError::NotVerified(_))
        | MigrationError::NotCutOver(
            CutOverError::NotCompared(_) | CutOverError::SourceUnreachable(_),
        )
        | MigrationError::Propose(_) => 503,
    };
    (status, error.to_string().into())
}

/// Maps a failed policy change to a response. The client learns why a change was rejected, but no
/// details of cluster failures.
fn policy_change_error(error: &PolicyChangeError) -> (u16, Cow<'static, str>) {
    let status = match error {
        PolicyChangeError::PolicyNotFound | PolicyChangeError::IdentityNotFound => 404,
        PolicyChangeError::UnknownIdentity
        | PolicyChangeError::AssignAdmin
        | PolicyChangeError::DeleteAdmin => 400,
        PolicyChangeError::SelfAssignment
        | PolicyChangeError::RevokeAdmin
        | PolicyChangeError::GrantSecrets => 403,
        PolicyChangeError::ConfiguredPolicy(_)
        | PolicyChangeError::ConfiguredIdentity(_)
        | PolicyChangeError::InUse { .. }
        | PolicyChangeError::Overridden(_)
        | PolicyChangeError::AdminConflict
        | PolicyChangeError::TooMany => 409,
        PolicyChangeError::TooLarge => 413,
        PolicyChangeError::ClusterFull(_) => 507,
        PolicyChangeError::Propose(ProposeError::Cluster(ClusterError::Overloaded)) => {
            return OVERLOADED;
        }
        PolicyChangeError::Propose(ProposeError::Cluster(ClusterError::DiskFull(_))) => {
            return DISK_FULL;
        }
        PolicyChangeError::Propose(ProposeError::Cluster(error)) => {
            return cluster_error_response(error);
        }
        PolicyChangeError::Propose(_) => return (502, Cow::Borrowed("failed to change policies")),
    };

    (status, error.to_string().into())
}

fn secret_error(error: &SecretError) -> StatusAndMessage {
    let status = match error {
        SecretError::Absent => 404,
        SecretError::CasMismatch | SecretError::Limit(_) => 400,
        SecretError::Conflict(_) => 409,
        SecretError::Store(_) => 503,
    };
    (status, error.to_string().into())
}

fn snapshot_error(error: &SaveSnapshotError) -> (u16, Cow<'static, str>) {
    let status = match error {
        SaveSnapshotError::Cluster(_)
        | SaveSnapshotError::Busy
        | SaveSnapshotError::Seal(SealError::NotBootstrapped) => 503,
        SaveSnapshotError::Seal(_) | SaveSnapshotError::Write(_) => 500,
    };
    (status, error.to_string().into())
}

/// Maps a failed restore to a response. Errors that the admin can correct are 4xx.
fn restore_error(error: &RestoreError) -> (u16, Cow<'static, str>) {
    let status = match error {
        RestoreError::Unknown => 404,
        RestoreError::NotEmpty(_)
        | RestoreError::KeysElsewhere(_)
        | RestoreError::TooLittleMemory { .. }
        | RestoreError::NoKeysHere
        | RestoreError::RootKeyMissing { .. }
        | RestoreError::Objection(_)
        | RestoreError::Busy
        | RestoreError::Replaced => 409,
        RestoreError::Upload(error) => match error {
            UploadError::OutOfOrder { .. } | UploadError::Differs => 409,
            UploadError::TooLarge => 413,
            UploadError::InsufficientSpace => 507,
            UploadError::Io(_) => 500,
        },
        RestoreError::Open(error) => match error {
            OpenSnapshotError::Sealed(SnapshotFormatError::Io(_)) | OpenSnapshotError::Io(_) => 500,
            OpenSnapshotError::UnknownRootKey { .. } | OpenSnapshotError::Seal(_) => 409,
            OpenSnapshotError::Sealed(_)
            | OpenSnapshotError::Image(_)
            | OpenSnapshotError::Contradiction
            | OpenSnapshotError::Rejected(_) => 400,
        },
        RestoreError::Storage(_) => 500,
        RestoreError::NoCluster | RestoreError::Propose(_) | RestoreError::Cluster(_) => 503,
    };

    (status, error.to_string().into())
}

/// Returns the 503 error message for a node that is not ready. Returns `None` if the node is ready,
/// and for keystore failures, which use the MinIO KES responses.
fn not_ready_message(phase: Phase) -> Option<&'static str> {
    Some(match phase {
        Phase::Draining => "server is shutting down",
        Phase::Starting => "server is starting: waiting for cluster quorum",
        Phase::Restoring => "a snapshot is being restored",
        Phase::Outdated => "this node must be updated; its error log names the required release",
        Phase::Upgrading => "not all members of the cluster have been upgraded",
        Phase::Excluded => "the cluster was recovered without this node",
        Phase::Removed => "this node was removed from the cluster",
        Phase::Sealed => "server is sealed: a root key of the cluster is missing or wrong",
        Phase::NoQuorum => "cluster has no quorum",
        Phase::DiskFull => "disk full; writes are rejected",
        Phase::DirectoryLost => "the data directory was deleted or moved; writes are rejected",
        Phase::DiskHung => "the disk of this node is not responding; changes are rejected",
        Phase::Unrecorded => "audit log not writable",
        Phase::DecryptOnly => "this node has no quorum and only decrypts",
        Phase::Stale => "cluster quorum lost for too long; not serving keys",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use keswick_keys::cache::LoadError;
    use keswick_keys::gateway::StoreCall;
    use keswick_keystore::StoreError;

    use super::*;

    fn assert_overloaded(error: &ApiError) {
        let reply = error_reply(error);
        assert_eq!(reply.status, 503, "{error:?}");
        let ReplyBody::Bytes(body) = reply.body else {
            panic!("no body: {error:?}");
        };
        let text = keswick_wire::error::error_body("server is overloaded");
        assert_eq!(body, Bytes::from(text), "{error:?}");
        assert!(!reply.close, "other requests may find room");
        assert!(error.cause().is_some(), "no cause for the log: {error:?}");
    }

    #[test]
    fn policy_changes_are_refused_as_documented() {
        let propose = |error: ClusterError| PolicyChangeError::Propose(error.into());
        for (error, status, text) in [
            (
                PolicyChangeError::PolicyNotFound,
                404,
                "policy does not exist",
            ),
            (
                PolicyChangeError::UnknownIdentity,
                400,
                "identity is unknown",
            ),
            (
                PolicyChangeError::SelfAssignment,
                403,
                "identity cannot assign policy to itself",
            ),
            (
                PolicyChangeError::AssignAdmin,
                400,
                "cannot assign policy to system admin",
            ),
            (
                PolicyChangeError::DeleteAdmin,
                400,
                "cannot delete system admin",
            ),
            (
                PolicyChangeError::ConfiguredPolicy("p".to_owned()),
                409,
                "policy 'p' is defined in the configuration file and can be changed only there",
            ),
            (
                propose(ClusterError::NoQuorum),
                503,
                "cluster is temporarily unavailable",
            ),
            (
                propose(ClusterError::DiskFull("node1".to_owned())),
                503,
                "the disk of this node or of the cluster's leader is nearly full",
            ),
            (
                propose(ClusterError::Overloaded),
                503,
                "server is overloaded",
            ),
        ] {
            let error = ApiError::from(error);
            let response = status_and_message(&error);
            assert_eq!(response, (status, Cow::Borrowed(text)), "{error:?}");
        }
    }

    #[test]
    fn every_exceeded_capacity_limit_maps_to_503() {
        let full = || StoreError::Overloaded { store: "fs" };
        for call in [
            StoreCall::Create,
            StoreCall::Get,
            StoreCall::Delete,
            StoreCall::List,
        ] {
            assert_overloaded(&KeyError::store(call, full()).into());
        }
        assert_overloaded(&KeyError::from(LoadError::from(full())).into());
        assert_overloaded(&ApiError::Overloaded);
    }
}
