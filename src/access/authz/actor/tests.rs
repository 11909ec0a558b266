//! Tests of merging the policies from the configuration and the cluster.

use std::sync::Arc;

use actix::dev::ToEnvelope;
use actix::{Addr, Message};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::testing::cpu_time::thread_cpu_time;
use tokio::sync::oneshot;

use super::*;
use crate::authz::policy::Policy;
use crate::authz::policy_set::{Origin, PolicyDefinition};
use crate::authz::replicated::Assignment;

/// Returns a configuration with the admin `root`, and the policy `ops` for `identity`.
fn configured(identity: &str) -> PolicySet {
    let allow = vec!["/v1/metrics".to_owned()];
    let deny = Vec::new();
    let identities = vec![Identity::from(identity)];
    let policy = ("ops".to_owned(), allow, deny, identities);
    PolicySet::new("root".into(), Timestamp::ZERO, std::iter::once(policy)).expect("policies")
}

fn origin() -> Origin {
    Origin {
        is_replicated: true,
        created_at: Timestamp::ZERO,
        created_by: "root".into(),
    }
}

fn put(name: &str, allowed: &str) -> ReplicatedChange {
    let definition = PolicyDefinition {
        policy: Arc::new(Policy::new([allowed], [])),
        origin: origin(),
    };
    ReplicatedChange::Policy(name.into(), Some(definition))
}

fn assign(identity: &str, policy: &str) -> ReplicatedChange {
    let assignment = Assignment {
        policy: policy.into(),
        origin: origin(),
    };
    ReplicatedChange::Assignment(identity.into(), Some(assignment))
}

/// Sends a message to the actor and waits until it has published the result.
async fn send_and_wait<M>(actor: &Addr<AuthzActor>, message: impl FnOnce(oneshot::Sender<()>) -> M)
where
    AuthzActor: Handler<M>,
    Context<AuthzActor>: ToEnvelope<AuthzActor, M>,
    M: Message<Result = ()> + Send + 'static,
{
    let (reply, response) = oneshot::channel();
    actor.try_send(message(reply)).expect("room");
    response.await.expect("an answer");
}

fn update_message(
    update: ReplicatedUpdate,
) -> impl FnOnce(oneshot::Sender<()>) -> UpdateReplicatedPolicies {
    move |reply| UpdateReplicatedPolicies { update, reply }
}

#[actix::test]
async fn configured_and_cluster_policies_are_replaced_independently() {
    let exit_guard = ActorExitGuard::new("authorization", |_| {});
    let (actor, authorizer) = AuthzActor::start_with(configured("bob"), exit_guard);
    let allows = |identity: &str, path: &str| authorizer.authorize(&identity.into(), path).is_ok();
    assert!(allows("bob", "/v1/metrics") && !allows("amy", "/v1/key/create/x"));

    let replicated = |identity| {
        let all = [put("app", "/v1/key/*"), assign(identity, "app")];
        update_message(ReplicatedUpdate::All(all.into_iter().collect()))
    };
    send_and_wait(&actor, replicated("amy")).await;
    assert!(allows("bob", "/v1/metrics") && allows("amy", "/v1/key/create/x"));

    let policies = configured("eve");
    send_and_wait(&actor, |reply| ReplaceConfiguredPolicies {
        policies,
        reply,
    })
    .await;
    assert!(!allows("bob", "/v1/metrics") && allows("eve", "/v1/metrics"));
    assert!(allows("amy", "/v1/key/create/x"), "a reload keeps it");

    send_and_wait(&actor, replicated("zoe")).await;
    assert!(!allows("amy", "/v1/key/create/x") && allows("zoe", "/v1/key/create/x"));
    assert!(allows("eve", "/v1/metrics"));
}

#[actix::test]
async fn incremental_changes_apply_to_the_current_policies() {
    let exit_guard = ActorExitGuard::new("authorization", |_| {});
    let (actor, authorizer) = AuthzActor::start_with(configured("bob"), exit_guard);
    let allows = |identity: &str, path: &str| authorizer.authorize(&identity.into(), path).is_ok();
    let change =
        |changes| send_and_wait(&actor, update_message(ReplicatedUpdate::Changes(changes)));
    change(vec![put("app", "/v1/key/*"), assign("amy", "app")]).await;
    change(vec![assign("zoe", "app")]).await;
    assert!(allows("amy", "/v1/key/create/x") && allows("zoe", "/v1/key/create/x"));

    change(vec![put("app", "/v1/status")]).await;
    assert!(allows("amy", "/v1/status") && !allows("amy", "/v1/key/create/x"));

    // The first configuration overrides the cluster's assignment of `amy`, and the second doesn't.
    for (configured_identity, path) in [("amy", "/v1/metrics"), ("bob", "/v1/status")] {
        let policies = configured(configured_identity);
        send_and_wait(&actor, |reply| ReplaceConfiguredPolicies {
            policies,
            reply,
        })
        .await;
        assert!(allows("amy", path) && allows("zoe", "/v1/status"));
    }

    change(vec![ReplicatedChange::Assignment("amy".into(), None)]).await;
    assert!(!allows("amy", "/v1/status") && allows("zoe", "/v1/status"));
    change(vec![ReplicatedChange::Policy("app".into(), None)]).await;
    assert!(!allows("zoe", "/v1/status") && allows("bob", "/v1/metrics"));
}

fn unstarted_actor(set: PolicySet) -> AuthzActor {
    AuthzActor {
        policies: Published::new(set.clone()),
        set,
        shadowed: ShadowedEntries::default(),
        _exit_guard: ActorExitGuard::new("authorization", |_| {}),
    }
}

/// A change must not rebuild all policies. Otherwise 1000 changes would take 1000 times as long as
/// building the set.
#[test]
fn a_change_does_not_rebuild_all_policies() {
    let began = thread_cpu_time();
    let policies = (0..10_000).flat_map(|number| {
        let name = format!("app-{number}");
        let identity = format!("amy-{number}");
        [put(&name, "/v1/key/*"), assign(&identity, &name)]
    });
    let mut actor = unstarted_actor(configured("bob").with_replicated(policies.collect()));
    let build_time = thread_cpu_time() - began;
    let began = thread_cpu_time();
    for number in 0..1000 {
        actor.change(vec![put(&format!("app-{number}"), "/v1/status")]);
    }
    let change_time = thread_cpu_time() - began;
    assert!(
        change_time < build_time * 20,
        "{change_time:?}, and {build_time:?} for all"
    );
}

/// The actor updates the [shadowed](crate::authz::shadowed::ShadowedEntries) entries incrementally,
/// which must give the same result as computing them again.
#[test]
fn shadowed_entries_are_updated_after_each_change() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut actor = unstarted_actor(configured("bob"));
        for _ in 0..50 {
            // `ops`, `bob` and `root` are also in the configuration.
            let policy = ["app", "ops"][random.usize(..2)];
            let identity = ["amy", "bob", "root"][random.usize(..3)];
            actor.change(vec![match random.usize(..5) {
                0 => ReplicatedChange::Policy(policy.into(), None),
                1 => ReplicatedChange::Assignment(identity.into(), None),
                2 => put(policy, "/v1/key/*"),
                _ => assign(identity, policy),
            }]);
            assert_eq!(
                actor.shadowed,
                ShadowedEntries::of(&actor.set),
                "seed {seed}"
            );
        }
    }
}
