//! Tests of request authorization, and that each request gets one audit record.
//!
//! The tests compare audit records in the form `PATH KEY IDENTITY OUTCOME STATUS DELIVERY`. A `-`
//! is an empty field. The delivery is `sent`, or `lost` if the client has disconnected.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::future::BoxFuture;
use keswick_base::clock::Timestamp;
use keswick_base::tasks::published::Published;
use keswick_base::testing::polling;
use keswick_base::trace::RequestTrace;
use keswick_telemetry::error_log::testing::capture_log_lines;
use keswick_telemetry::levels::Levels;
use keswick_telemetry::slog::{Format, Severity};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tracing::Span;

use crate::audit::test_recorder::CapturingAuditSink;
use crate::audit::{AuditLogUnwritable, Overloaded};
use crate::authz::policy::Policy;
use crate::authz::policy_set::{Origin, PolicyDefinition, PolicySet};
use crate::authz::replicated::{Assignment, ReplicatedChange, ReplicatedPolicies};
use crate::authz::{Authorizer, ClusterPolicySource};
use crate::{Access, AuthenticationError, Failure, Guard, Peer, Refusal, Request, RequestInfo};

const ANONYMOUS: Peer = Peer {
    ip: None,
    identity: Err(AuthenticationError::NoCertificate),
};

fn peer(identity: &str) -> Peer {
    Peer {
        ip: Some([192, 0, 2, 7].into()),
        identity: Ok(identity.into()),
    }
}

/// Starts capturing audit records. The tests read no audit events, so their queue is minimal.
fn start_recorder() -> CapturingAuditSink {
    CapturingAuditSink::start(/* capacity */ 1)
}

/// Returns a configuration in which `root` is the admin, and the client `app` has these rules.
fn policies_of_app(allow: Vec<String>, deny: Vec<String>) -> PolicySet {
    let name = "app".to_owned();
    let identities = vec!["app".into()];
    let policy = (name, allow, deny, identities);
    PolicySet::new("root".into(), Timestamp::ZERO, [policy].into_iter()).expect("policies")
}

/// Creates a guard where `root` is the admin and `app` may do everything that a policy can allow.
fn guard(recorder: &CapturingAuditSink) -> Guard {
    let policies = policies_of_app(vec!["/*".to_owned()], /* deny */ Vec::new());
    let authorizer = Authorizer::new(Published::new(policies));
    Guard::new(authorizer, recorder.sink(), Handle::current())
}

fn receive<'a>(guard: &'a Guard, peer: &'a Peer, path: &'a str) -> Request<'a> {
    guard.receive(RequestInfo {
        method: "PUT",
        path: path.into(),
        key_at: None,
        is_status_only: false,
        works_without_quorum: false,
        peer,
        trace: RequestTrace::begin(None),
        span: Span::none(),
        received: Instant::now(),
    })
}

/// A failure with this HTTP status.
#[derive(Debug, PartialEq)]
struct FakeFailure(u16);

impl Failure for FakeFailure {
    fn status(&self) -> u16 {
        self.0
    }
}

impl From<Overloaded> for FakeFailure {
    fn from(_: Overloaded) -> Self {
        Self(503)
    }
}

impl From<AuditLogUnwritable> for FakeFailure {
    fn from(_: AuditLogUnwritable) -> Self {
        Self(500)
    }
}

#[tokio::test]
async fn rejected_requests_are_recorded_and_logged() {
    let recorder = start_recorder();
    let guard = guard(&recorder);
    let check = |peer: &Peer, access| {
        let mut request = receive(&guard, peer, "/v1/backup");
        let decision = guard.check(&mut request, access);
        if let Err(refusal) = &decision {
            request.failed(refusal);
        }

        // An `Identified` route admits every client, even an anonymous one, but authorizes none.
        let is_open_to_all = access == Access::Identified;
        assert_eq!(request.is_authorized(), decision.is_ok() && !is_open_to_all);
        decision
    };
    let no_certificate = Refusal::NotAuthenticated(AuthenticationError::NoCertificate);

    let lines = capture_log_lines(|log| {
        log.configure(Levels::uniform(Severity::DEBUG), Format::Text);
        assert_eq!(check(&peer("app"), Access::Authorized), Ok(()));
        assert_eq!(check(&peer("root"), Access::Admin), Ok(()));
        assert_eq!(check(&ANONYMOUS, Access::Identified), Ok(()));
        let denied = [
            (peer("app"), Access::Admin, Refusal::NotAllowed),
            (peer("other"), Access::Authorized, Refusal::NotAllowed),
            (ANONYMOUS, Access::Authorized, no_certificate),
        ];
        for (peer, access, refusal) in denied {
            assert_eq!(check(&peer, access), Err(refusal));
        }
    });

    let expected_parts = [
        "\"the client is not the admin\" req.method=PUT req.path=/v1/backup req.ip=192.0.2.7 \
         req.identity=app ",
        " req.ip=192.0.2.7 req.identity=other ",
        "\"the client has no identity\" req.method=PUT req.path=/v1/backup req.ip=\"invalid IP\" \
         req.identity=<unknown> ",
    ];
    assert_eq!(lines.len(), expected_parts.len(), "{lines:?}");
    for (line, part) in lines.iter().zip(expected_parts) {
        assert!(line.contains(part), "{line}");
    }

    let requests = [
        // These requests were dropped before completion.
        "/v1/backup - app failed 499 lost",
        "/v1/backup - root failed 499 lost",
        "/v1/backup - - failed 499 lost",
        "/v1/backup - app denied 403 sent",
        "/v1/backup - other denied 403 sent",
        "/v1/backup - - denied 400 sent",
    ];
    assert_eq!(recorder.requests().await, requests);
}

/// A fake cluster from which a node gets its policies. By default, it has no quorum.
#[derive(Clone, Default)]
struct FakePolicySource {
    is_outdated: Arc<AtomicBool>,
    /// The cluster's current policies, or `None` if it has no quorum.
    current_policies: Arc<Mutex<Option<ReplicatedPolicies>>>,
    /// The node's policies, which `catch_up` updates.
    policies: Option<Published<PolicySet>>,
}

impl ClusterPolicySource for FakePolicySource {
    fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed)
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        let current_policies = self.current_policies.lock().expect("the lock").clone();
        let published = self.policies.as_ref().expect("policies");
        let has_quorum = current_policies.is_some();
        if let Some(current_policies) = current_policies {
            published.publish(published.load_full().with_replicated(current_policies));
        }
        Box::pin(ready(has_quorum))
    }
}

/// Returns replicated policies that allow `identities` all key operations.
fn policies_allowing(identities: &[&str]) -> ReplicatedPolicies {
    let origin = || Origin {
        is_replicated: true,
        created_at: Timestamp::ZERO,
        created_by: "root".into(),
    };
    let policy = PolicyDefinition {
        policy: Arc::new(Policy::new(["/v1/key/*"], [])),
        origin: origin(),
    };
    let policy = ReplicatedChange::Policy("keys".into(), Some(policy));
    let assignments = identities.iter().map(|&identity| {
        let assignment = Assignment {
            policy: "keys".into(),
            origin: origin(),
        };
        ReplicatedChange::Assignment(identity.into(), Some(assignment))
    });
    std::iter::once(policy).chain(assignments).collect()
}

/// How a node has decided about a request, and with which result.
#[derive(PartialEq, Debug)]
enum Decision {
    /// The node has decided with its own copy of the policies.
    Local(Result<(), Refusal>),
    /// The first check was undecided, and the node has tried to catch up with the leader.
    AfterBarrier(Result<(), Refusal>),
}

/// Authorizes `request` as a front end does.
async fn authorize<'a>(guard: &'a Guard, request: &mut Request<'a>) -> Decision {
    let result = guard.check(request, Access::Authorized);
    if result == Err(Refusal::Undecided) {
        Decision::AfterBarrier(guard.check_again(request, Access::Authorized).await)
    } else {
        Decision::Local(result)
    }
}

/// Clients treat a denial as final, so the node first checks with a read barrier whether the
/// cluster has changed their permissions.
#[tokio::test]
async fn cluster_permissions_are_confirmed_with_a_read_barrier() {
    use Decision::{AfterBarrier, Local};
    use Refusal::{NotAllowed, Undecided};

    const KEY: &str = "/v1/key/create/x";
    let recorder = start_recorder();
    let configured = guard(&recorder).authorizer.policies();
    let policies = Published::new(configured.with_replicated(policies_allowing(&["amy"])));
    let authorizer = Authorizer::new(policies.clone());
    let source = FakePolicySource {
        policies: Some(policies),
        ..FakePolicySource::default()
    };
    authorizer.set_policy_source(source.clone());
    let guard = Guard::new(authorizer, recorder.sink(), Handle::current());

    let create_key = async |identity: &str| {
        let peer = peer(identity);
        let mut request = receive(&guard, &peer, KEY);
        authorize(&guard, &mut request).await
    };
    // The body of a request may name a second key, which needs another check. That check runs its
    // own barrier if necessary. Here it is for a path that only the policy of `app` allows.
    let use_second_path = async |identity: &str| {
        let peer = peer(identity);
        let mut request = receive(&guard, &peer, KEY);
        let (Local(result) | AfterBarrier(result)) = authorize(&guard, &mut request).await;
        assert_eq!(result, Ok(()));
        guard
            .check_second_key(&request, "/v1/policy/read/", "x")
            .await
    };
    assert_eq!(Undecided.status(), 503);

    // Without a quorum, no denial can be confirmed. `app` has a configured policy, `amy` a
    // replicated one, and `ben` none.
    assert_eq!(create_key("app").await, Local(Ok(())));
    assert_eq!(use_second_path("app").await, Ok(()));
    assert_eq!(create_key("amy").await, Local(Ok(())));
    assert_eq!(use_second_path("amy").await, Err(Undecided));
    assert_eq!(create_key("ben").await, AfterBarrier(Err(Undecided)));

    // From here to the end, the node's policies count as outdated, so it must confirm even what a
    // replicated policy allows.
    source.is_outdated.store(true, Ordering::Relaxed);
    assert_eq!(create_key("app").await, Local(Ok(())));
    assert_eq!(use_second_path("app").await, Ok(()));
    assert_eq!(create_key("amy").await, AfterBarrier(Err(Undecided)));

    // With a quorum and unchanged policies.
    *source.current_policies.lock().expect("the lock") = Some(policies_allowing(&["amy"]));
    assert_eq!(create_key("amy").await, AfterBarrier(Ok(())));
    assert_eq!(use_second_path("amy").await, Err(NotAllowed));
    assert_eq!(create_key("ben").await, AfterBarrier(Err(NotAllowed)));

    // The cluster has moved the policy from `amy` to `ben`.
    *source.current_policies.lock().expect("the lock") = Some(policies_allowing(&["ben"]));
    assert_eq!(create_key("amy").await, AfterBarrier(Err(NotAllowed)));
    assert_eq!(create_key("ben").await, AfterBarrier(Ok(())));
    assert_eq!(use_second_path("ben").await, Err(NotAllowed));
}

/// Clients without a policy can't push other clients' records out of the audit log, even without a
/// quorum. Here each request fails in `check_again`, after an attempt to catch up.
#[tokio::test]
async fn records_of_unknown_clients_are_rate_limited_without_a_quorum() {
    const REQUESTS: usize = 2000;
    let recorder = start_recorder();
    let guard = guard(&recorder);
    guard.authorizer.set_policy_source(FakePolicySource {
        policies: Some(Published::new((*guard.authorizer.policies()).clone())),
        ..FakePolicySource::default()
    });
    let other = peer("other");
    for _ in 0..REQUESTS {
        let mut request = receive(&guard, &other, "/v1/key/create/x");
        let first = guard.check(&mut request, Access::Authorized);
        assert_eq!(first, Err(Refusal::Undecided));
        let last = guard.check_again(&mut request, Access::Authorized).await;
        request.failed(&last.expect_err("a refusal"));
    }
    let records = recorder.requests().await.len();
    assert!((1..REQUESTS).contains(&records), "{records}");
}

#[tokio::test]
async fn a_rejection_before_authorization_is_recorded() {
    let recorder = start_recorder();
    let guard = guard(&recorder);
    let app = peer("app");
    let mut request = receive(&guard, &app, "/v1/status");

    // The request needs no record yet, so this failure leaves none.
    request.failed(&FakeFailure(421));

    // A front end calls this if it can't identify the real client. The request then needs a record,
    // which names the peer of the connection.
    guard.mark_unidentified(&mut request);
    request.failed(&FakeFailure(403));
    let requests = ["/v1/status - app denied 403 sent"];
    assert_eq!(recorder.requests().await, requests);
}

#[tokio::test]
async fn the_outcome_of_a_change_is_recorded_after_its_client_disconnects() {
    let recorder = start_recorder();
    let guard = guard(&recorder);
    let app = peer("app");

    for (path, outcome) in [
        ("/done", Ok(())),
        ("/absent", Err(FakeFailure(404))),
        ("/denied", Err(FakeFailure(403))),
    ] {
        let mut request = receive(&guard, &app, path);
        let decision = guard.check(&mut request, Access::Authorized);
        assert_eq!(decision, Ok(()));

        let (start_sender, start_receiver) = oneshot::channel();
        let (outcome_sender, outcome_receiver) = oneshot::channel();
        let work = async move {
            start_sender.send(()).expect("an open channel");
            outcome_receiver.await.expect("an outcome")
        };
        let change = guard.run_recorded(&request, work);
        tokio::select! {
            result = change => panic!("the change ended without its outcome: {result:?}"),
            signal = start_receiver => signal.expect("the start of the change"),
        }

        // The client disconnects while the change runs.
        drop(request);
        outcome_sender.send(outcome).expect("a running change");
        while recorder.sink().queue_len() > 0 {
            polling::pause().await;
        }
    }

    let requests = [
        "/done - app allowed 200 lost",
        "/absent - app failed 404 lost",
        "/denied - app denied 403 lost",
    ];
    assert_eq!(recorder.requests().await, requests);
}

/// Clients without a policy can't push other clients' records out of the audit log, and each denial
/// is logged once.
#[tokio::test]
async fn only_records_of_unknown_clients_are_rate_limited() {
    const REQUESTS: usize = 2000;
    let recorder = start_recorder();
    let guard = guard(&recorder);
    let refuse = |identity: &str| {
        let peer = peer(identity);
        let mut request = receive(&guard, &peer, "/v1/cluster/status");
        let decision = guard.check(&mut request, Access::Admin);
        request.failed(&decision.expect_err("a refusal"));
    };

    let lines = capture_log_lines(|_| {
        for identity in ["other", "app"] {
            (0..REQUESTS).for_each(|_| refuse(identity));
        }
    });
    let [unknown_line, known_line] = lines.as_slice() else {
        panic!("{lines:?}");
    };
    assert!(unknown_line.contains("level=WARN") && unknown_line.contains("not the admin"));
    assert!(known_line.contains("level=WARN") && known_line.contains("not the admin"));

    let requests = recorder.requests().await;
    let count = |identity: &str| {
        let has_identity = |request: &&String| request.contains(identity);
        requests.iter().filter(has_identity).count()
    };
    assert_eq!(count(" app "), REQUESTS);
    assert!(
        (1..REQUESTS).contains(&count(" other ")),
        "{}",
        count(" other ")
    );
}

#[tokio::test]
async fn the_log_says_that_a_rule_ignores_case() {
    let recorder = start_recorder();
    let rules = |rule: &str| vec![rule.to_owned()];
    let (allow, deny) = (rules("/v1/key/*"), rules("/v1/key/delete/prod*"));
    let policies = policies_of_app(allow, deny);
    let authorizer = Authorizer::new(Published::new(policies));
    let guard =
        Guard::new(authorizer, recorder.sink(), Handle::current()).with_ignore_case_check(|| true);
    let lines = capture_log_lines(|log| {
        log.configure(Levels::uniform(Severity::DEBUG), Format::Text);
        for path in ["/v1/key/delete/prod-1", "/v1/key/delete/PROD-1"] {
            let client = peer("app");
            let mut request = receive(&guard, &client, path);
            let decision = guard.check(&mut request, Access::Authorized);
            assert_eq!(decision, Err(Refusal::NotAllowed));
            request.failed(&Refusal::NotAllowed);
        }
    });
    let mentions_case = lines.iter().map(|line| line.contains("ignores case"));
    assert!(mentions_case.eq([false, true]), "{lines:?}");
}

/// Requests that succeed for any client must not push other records out of the audit log. Their
/// records have a separate rate limit, so that health checks don't use up the limit for denied
/// requests. Changes are always recorded.
#[tokio::test]
async fn success_records_of_unknown_clients_are_rate_limited() {
    const REQUESTS: usize = 2000;
    let recorder = start_recorder();
    let guard = guard(&recorder);
    let path = "/v1/identity/self/describe";

    for identity in ["other", "app"] {
        let peer = peer(identity);
        for _ in 0..REQUESTS {
            let mut request = receive(&guard, &peer, path);
            assert_eq!(guard.check(&mut request, Access::Identified), Ok(()));
            assert!(request.succeeded(204).await.is_ok());
        }
    }

    let other = peer("other");
    let mut denied = receive(&guard, &other, "/v1/status");
    let refusal = guard.check(&mut denied, Access::Authorized);
    denied.failed(&refusal.expect_err("a refusal"));

    for _ in 0..REQUESTS {
        let mut request = receive(&guard, &other, "/v1/cluster/unseal");
        assert_eq!(guard.check(&mut request, Access::Identified), Ok(()));
        let change = guard.run_recorded(&request, async { Ok::<_, FakeFailure>(()) });
        assert_eq!(change.await, Ok(()));
    }

    let requests = recorder.requests().await;
    let count = |path: &str, identity: &str| {
        let is_match = |request: &&String| request.contains(path) && request.contains(identity);
        requests.iter().filter(is_match).count()
    };
    assert_eq!(count("/v1/cluster/unseal", " other "), REQUESTS);
    assert_eq!(count("/v1/status", " other denied "), 1);
    assert_eq!(count(path, " app "), REQUESTS);
    let recorded = count(path, " other ");
    assert!((1..REQUESTS).contains(&recorded), "{recorded}");
}

/// A partitioned node can't know whether the cluster has assigned a policy to the client in the
/// meantime. Here each request fails after the first check, without `check_again`.
#[tokio::test]
async fn records_of_unknown_clients_are_rate_limited_on_a_partitioned_node() {
    const REQUESTS: usize = 2000;
    let recorder = start_recorder();
    let guard = guard(&recorder);
    guard
        .authorizer
        .set_policy_source(FakePolicySource::default());
    let other = peer("other");
    for _ in 0..REQUESTS {
        let mut request = receive(&guard, &other, "/v1/status");
        let refusal = guard.check(&mut request, Access::Authorized);
        assert_eq!(refusal, Err(Refusal::Undecided));
        request.failed(&Refusal::Undecided);
    }
    let recorded = recorder.requests().await.len();
    assert!((1..REQUESTS).contains(&recorded), "{recorded}");
}
