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

/// An error, and how it must be reported.
struct Case {
    error: KeyError,
    /// Status of the response.
    status: u16,
    /// Message of the response.
    text: &'static str,
    /// Cause in the server log, if the error is logged.
    cause: Option<&'static str>,
    /// Reason in the metrics, if the error counts as a rejection.
    rejection: Option<Rejection>,
}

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
    let voters = RespondingVoterCount {
        answering: 1,
        missing: vec!["node2".to_owned(), "node3".to_owned()],
    };

    let cases = vec![
        Case {
            error: Refusal::NotAllowed.into(),
            status: 403,
            text: "not authorized: insufficient permissions",
            cause: None,
            rejection: policy,
        },
        Case {
            error: AuditLogUnwritable.into(),
            status: 503,
            text: "audit log not writable",
            cause: None,
            rejection: Some(Rejection::NotServing),
        },
        Case {
            error: Overloaded.into(),
            status: 503,
            text: "server is overloaded",
            cause: Some("overloaded: a queue is full"),
            rejection: overload,
        },
        Case {
            error: KeyError::EncryptFailed,
            status: 500,
            text: "failed to encrypt plaintext",
            cause: Some(BROKEN),
            rejection: None,
        },
        Case {
            error: KeyError::GenerateFailed,
            status: 500,
            text: "failed to generate encryption key",
            cause: Some(BROKEN),
            rejection: None,
        },
        Case {
            error: KeyError::CreateFailed,
            status: 500,
            text: "failed to create key",
            cause: Some(BROKEN),
            rejection: None,
        },
        Case {
            error: KeyError::Corrupt("why".to_owned()),
            status: 502,
            text: "failed to read key",
            cause: Some("why"),
            rejection: None,
        },
        Case {
            error: KeyError::NoHmacKey,
            status: 409,
            text: "key does not support HMAC",
            cause: None,
            rejection: None,
        },
        Case {
            error: absent.into(),
            status: 404,
            text: "key does not exist",
            cause: None,
            rejection: None,
        },
        Case {
            error: LoadError::from(failed()).into(),
            status: 502,
            text: "failed to read key",
            cause: Some("fs: broken"),
            rejection: None,
        },
        Case {
            error: store(StoreCall::Create, StoreError::Exists),
            status: 400,
            text: "key already exists",
            cause: None,
            rejection: None,
        },
        Case {
            error: store(StoreCall::Get, deleted()),
            status: 404,
            text: "key does not exist",
            cause: Some("fs: in the bin"),
            rejection: None,
        },
        Case {
            error: store(StoreCall::Delete, deleted()),
            status: 404,
            text: "key does not exist",
            cause: Some("fs: in the bin"),
            rejection: None,
        },
        Case {
            error: store(StoreCall::Create, deleted()),
            status: 502,
            text: keswick_wire::error::DELETED_KEY_HAS_NAME,
            cause: Some("fs: in the bin"),
            rejection: None,
        },
        Case {
            error: store(StoreCall::Delete, failed()),
            status: 502,
            text: "failed to delete key",
            cause: Some("fs: broken"),
            rejection: None,
        },
        Case {
            error: store(StoreCall::List, failed()),
            status: 502,
            text: "failed to list keys",
            cause: Some("fs: broken"),
            rejection: None,
        },
        Case {
            error: store(StoreCall::Get, busy),
            status: 503,
            text: "server is overloaded",
            cause: Some("fs: too many concurrent operations"),
            rejection: overload,
        },
        Case {
            error: store(StoreCall::Create, full()),
            status: 503,
            text: "the disk of this node or of the cluster's leader is nearly full",
            cause: Some("fs: out of disk space, writes rejected: node1"),
            rejection: None,
        },
        Case {
            error: store(StoreCall::Get, unavailable("vault")),
            status: 503,
            text: "key store is temporarily unavailable",
            cause: Some("vault: sealed"),
            rejection: None,
        },
        Case {
            error: store(
                StoreCall::Get,
                cluster_unavailable(NodeOutdated("release 9.9.9 or newer".into())),
            ),
            status: 503,
            text: "this node must be updated to release 9.9.9 or newer",
            cause: Some("cluster: this node must be updated to release 9.9.9 or newer"),
            rejection: None,
        },
        Case {
            error: store(StoreCall::Get, unavailable(CLUSTER_STORE)),
            status: 503,
            text: "cluster is temporarily unavailable",
            cause: Some("cluster: sealed"),
            rejection: None,
        },
        Case {
            error: store(
                StoreCall::Create,
                cluster_unavailable(ClusterError::LostQuorum(voters)),
            ),
            status: 503,
            text: "cluster is temporarily unavailable: no quorum: 1 of 3 members answers (missing: \
             node2, node3)",
            cause: Some("cluster: no quorum: 1 of 3 members answers (missing: node2, node3)"),
            rejection: None,
        },
        Case {
            error: store(
                StoreCall::Get,
                StoreError::RejectedByCentral {
                    status: 413,
                    message: "too large".to_owned(),
                },
            ),
            status: 413,
            text: "too large",
            cause: None,
            rejection: None,
        },
    ];

    for case in cases {
        let Case {
            error,
            status,
            text,
            cause,
            rejection,
        } = case;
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

    // A client error such as `NoHmacKey` is not logged. A corrupt key is logged each time. An
    // outage and an overload affect many requests, so each is logged once.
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
