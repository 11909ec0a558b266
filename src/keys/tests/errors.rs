//! Tests of how failures are reported to clients and operators.

use keswick_access::audit::{AuditLogUnwritable, Overloaded};
use keswick_access::{AuthenticationError, Failure as _, Refusal};
use keswick_base::cluster_error::{ClusterError, RespondingVoterCount};
use keswick_keystore::StoreError;
use keswick_keystore::unavailable::{CLUSTER_STORE, NodeOutdated, cluster_unavailable};
use keswick_telemetry::error_log::testing::capture_log_lines;
use keswick_telemetry::metrics::Rejection;

use super::{TestFrontEnd, client_response, peer, refused};
use crate::cache::LoadError;
use crate::gateway::StoreCall;
use crate::{Encrypt, KeyError};

const BROKEN: &str = "random number generator or cipher failed";

/// An error, its status and message for the client, its logged cause, and its rejection reason in
/// metrics.
type Case = (
    KeyError,
    u16,
    &'static str,
    Option<&'static str>,
    Option<Rejection>,
);

fn store(call: StoreCall, error: StoreError) -> KeyError {
    KeyError::store(call, error)
}

fn unavailable(store: &'static str) -> StoreError {
    let source = "sealed".into();
    StoreError::Unavailable { store, source }
}

fn failed() -> StoreError {
    let (store, source) = ("fs", "broken".into());
    StoreError::Failed { store, source }
}

fn deleted() -> StoreError {
    StoreError::Deleted {
        store: "fs",
        source: "in the bin".into(),
        frees_itself: false,
    }
}

fn full() -> StoreError {
    let (store, source) = ("fs", "node1".into());
    StoreError::Full { store, source }
}

#[test]
fn errors_are_returned_and_logged_as_documented() {
    let busy = StoreError::Overloaded { store: "fs" };
    let absent = LoadError::from(StoreError::NotFound);
    let policy = Some(Rejection::Policy);
    let overload = Some(Rejection::Overload);
    let refusal = StoreError::RejectedByCentral {
        status: 413,
        message: "too large".to_owned(),
    };
    let voters = RespondingVoterCount {
        answering: 1,
        missing: vec!["node2".to_owned(), "node3".to_owned()],
    };

    let cases: Vec<Case> = vec![
        (
            Refusal::NotAllowed.into(),
            403,
            "not authorized: insufficient permissions",
            None,
            policy,
        ),
        (
            AuditLogUnwritable.into(),
            503,
            "audit log not writable",
            None,
            Some(Rejection::NotServing),
        ),
        (
            Overloaded.into(),
            503,
            "server is overloaded",
            Some("overloaded: a queue is full"),
            overload,
        ),
        (
            KeyError::EncryptFailed,
            500,
            "failed to encrypt plaintext",
            Some(BROKEN),
            None,
        ),
        (
            KeyError::GenerateFailed,
            500,
            "failed to generate encryption key",
            Some(BROKEN),
            None,
        ),
        (
            KeyError::CreateFailed,
            500,
            "failed to create key",
            Some(BROKEN),
            None,
        ),
        (
            KeyError::Corrupt("why".to_owned()),
            502,
            "failed to read key",
            Some("why"),
            None,
        ),
        (
            KeyError::NoHmacKey,
            409,
            "key does not support HMAC",
            None,
            None,
        ),
        (absent.into(), 404, "key does not exist", None, None),
        (
            LoadError::from(failed()).into(),
            502,
            "failed to read key",
            Some("fs: broken"),
            None,
        ),
        (
            store(StoreCall::Create, StoreError::Exists),
            400,
            "key already exists",
            None,
            None,
        ),
        (
            store(StoreCall::Get, deleted()),
            404,
            "key does not exist",
            Some("fs: in the bin"),
            None,
        ),
        (
            store(StoreCall::Delete, deleted()),
            404,
            "key does not exist",
            Some("fs: in the bin"),
            None,
        ),
        (
            store(StoreCall::Create, deleted()),
            502,
            keswick_wire::error::DELETED_KEY_HAS_NAME,
            Some("fs: in the bin"),
            None,
        ),
        (
            store(StoreCall::Delete, failed()),
            502,
            "failed to delete key",
            Some("fs: broken"),
            None,
        ),
        (
            store(StoreCall::List, failed()),
            502,
            "failed to list keys",
            Some("fs: broken"),
            None,
        ),
        (
            store(StoreCall::Get, busy),
            503,
            "server is overloaded",
            Some("fs: too many concurrent operations"),
            overload,
        ),
        (
            store(StoreCall::Create, full()),
            503,
            "the disk of this node or of the cluster's leader is nearly full",
            Some("fs: out of disk space, writes rejected: node1"),
            None,
        ),
        (
            store(StoreCall::Get, unavailable("vault")),
            503,
            "key store is temporarily unavailable",
            Some("vault: sealed"),
            None,
        ),
        (
            store(
                StoreCall::Get,
                cluster_unavailable(NodeOutdated("release 9.9.9 or newer".into())),
            ),
            503,
            "this node must be updated to release 9.9.9 or newer",
            Some("cluster: this node must be updated to release 9.9.9 or newer"),
            None,
        ),
        (
            store(StoreCall::Get, unavailable(CLUSTER_STORE)),
            503,
            "cluster is temporarily unavailable",
            Some("cluster: sealed"),
            None,
        ),
        (
            store(
                StoreCall::Create,
                cluster_unavailable(ClusterError::LostQuorum(voters)),
            ),
            503,
            "cluster is temporarily unavailable: no quorum: 1 of 3 members answers (missing: \
             node2, node3)",
            Some("cluster: no quorum: 1 of 3 members answers (missing: node2, node3)"),
            None,
        ),
        (store(StoreCall::Get, refusal), 413, "too large", None, None),
        (
            store(StoreCall::Create, StoreError::Exists),
            400,
            "key already exists",
            None,
            None,
        ),
    ];

    for (error, status, text, cause, rejection) in cases {
        assert_eq!(client_response(&error), refused(status, text), "{error:?}");
        assert_eq!(error.status(), status, "{error:?}");
        assert_eq!(error.is_denied(), status == 403, "{error:?}");
        assert_eq!(error.rejection(), rejection, "{error:?}");
        assert_eq!(error.cause().as_deref(), cause, "{error:?}");
    }

    let refusal = Refusal::NotAuthenticated(AuthenticationError::SeveralCertificates);
    let error = KeyError::from(refusal);
    let text = "tls: received more than one client certificate";
    assert_eq!(client_response(&error), refused(400, text));
    assert!(error.is_denied());
    assert_eq!(error.rejection(), Some(Rejection::Identity));
}

#[tokio::test]
async fn a_repeated_failure_cause_is_logged_once() {
    let (_store, front_end) = TestFrontEnd::new();
    let peer = peer("root");
    let request = front_end.receive::<Encrypt>(&peer, "key");
    let outage = || store(StoreCall::Get, unavailable("vault"));

    let lines = capture_log_lines(|_| {
        for error in [
            KeyError::NoHmacKey,
            KeyError::Corrupt("damaged".to_owned()),
            KeyError::Corrupt("damaged".to_owned()),
            outage(),
            outage(),
            KeyError::Overloaded,
            KeyError::Overloaded,
        ] {
            front_end.keys.log_failure(&request, &error);
        }
    });

    let causes = [
        "damaged",
        "damaged",
        "vault: sealed",
        "overloaded: a queue is full",
    ];
    assert_eq!(lines.len(), causes.len(), "{lines:?}");
    for (line, cause) in lines.iter().zip(causes) {
        let request = "req.method=PUT req.path=/v1/key/encrypt/key req.ip=192.0.2.7";
        assert!(line.contains(" level=ERROR "), "{line}");
        assert!(line.contains(cause) && line.contains(request), "{line}");
    }
}

#[test]
fn the_response_to_a_full_disk_names_the_node() {
    let source = ClusterError::DiskFull("node2".to_owned()).into();
    let error = store(
        StoreCall::Create,
        StoreError::Full {
            store: "cluster",
            source,
        },
    );
    let (status, message) = error.status_and_message();
    assert!(
        status == 503 && message.ends_with("is nearly full (node 'node2')"),
        "{message}"
    );
}
