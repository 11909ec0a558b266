//! Applies policies: those from the configuration, and those replicated in the cluster. Replicated
//! policies can change through a proposal, a Raft snapshot or a restore.
//!
//! A background task sends the authorization actor only what has changed, or everything if the
//! difference is unknown. The cost of a change thus depends on its size, and not on the number of
//! policies.

use actix::Addr;
use keswick_access::authz::actor::AuthzActor;
use keswick_access::authz::messages::UpdateReplicatedPolicies;
use keswick_access::authz::policy::Policy;
use keswick_access::authz::policy_set::PolicySet;
use keswick_api::{implied_permissions, ineffective_rules};
use keswick_base::clock::Timestamp;
use keswick_base::limits::BARRIER_TIMEOUT;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::task;
use keswick_cluster::{replicated_policies, replicated_update};
use keswick_config::Config;
use keswick_raft::{ClusterError, RaftHandle};
use keswick_wire::kv::SECRET_RIGHTS_PATH;
use keswick_wire::routes;
use tokio::sync::watch;
use tokio::time::Instant;

use super::actor_reply::send_with_reply;
use super::error::NodeError;
use super::logins;

/// Builds the configured policies, with `started_at` as their creation time. An admin is only set
/// if `admin.identity` is a valid identity (public key hash).
///
/// # Errors
///
/// [`NodeError::Policies`] if the policies contradict each other, and [`NodeError::Login`] if a
/// standalone server lacks the policy of a login role.
pub(crate) fn from_config(config: &Config, started_at: Timestamp) -> Result<PolicySet, NodeError> {
    let policies = config.policies.iter().map(|policy| {
        (
            policy.name.clone(),
            policy.allow.clone(),
            policy.deny.clone(),
            policy.identities.clone(),
        )
    });
    let policies = PolicySet::new(config.admin.clone(), started_at, policies)?
        .with_login_roles(logins::roles(config));

    // Only a standalone server fails here. In a cluster, the policy of a login role may be a
    // replicated one, which the configuration doesn't show.
    if let (None, Some(policy)) = (&config.cluster, policies.missing_login_policies().next()) {
        return Err(NodeError::Login(format!(
            "{policy} is not defined in the section 'policy'"
        )));
    }

    Ok(if config.admin.is_key_hash() {
        policies
    } else {
        policies.without_admin()
    })
}

/// Returns whether a configured policy has a rule that can match requests for keys or KV secrets.
pub(crate) fn grants_key_access(config: &Config) -> bool {
    // A rule matches if it names a path below one of the two prefixes, or if it is a wildcard that
    // covers a whole prefix.
    let matches_keys = |rule: &String| {
        [routes::KEY_PREFIX, SECRET_RIGHTS_PATH].iter().any(|path| {
            rule.starts_with(path)
                || rule
                    .strip_suffix('*')
                    .is_some_and(|start| path.starts_with(start))
        })
    };
    config
        .policies
        .iter()
        .flat_map(|policy| &policy.allow)
        .any(matches_keys)
}

/// Returns a warning for each wildcard rule that also allows routes that only a cluster has. Such a
/// rule grants more in a cluster than it did on a standalone server.
pub(crate) fn implied_rights_warnings<'a>(
    policies: impl Iterator<Item = (&'a str, &'a Policy)>,
) -> Vec<String> {
    policies
        .flat_map(|(name, policy)| {
            implied_permissions(policy)
                .into_iter()
                .map(move |right| format!("policy '{name}': {right}"))
        })
        .collect()
}

/// Returns a warning for each configured rule that matches no route. Skips rules that look like
/// glob patterns from older releases, because loading the configuration already warns about those.
pub(crate) fn unmatched_rule_warnings(policies: &PolicySet) -> Vec<String> {
    policies
        .configured_policies()
        .flat_map(|(name, policy)| {
            ineffective_rules(policy)
                .into_iter()
                .filter(|rule| !rule.pattern.looks_like_glob())
                .map(move |rule| format!("policy '{name}': {rule}"))
        })
        .collect()
}

/// Logs the permissions that the cluster's policies grant implicitly. Operators may be unaware of
/// them, because neither older releases nor a restore warn about them.
fn log_implied_rights(raft: &RaftHandle) {
    let replicated = replicated_policies(&raft.local().state());
    let policies = replicated
        .policies()
        .map(|(name, defined)| (&**name, &*defined.policy));
    let mut implied = implied_rights_warnings(policies);
    implied.sort_unstable();

    for text in implied {
        tracing::warn!("{text}");
    }
}

/// Applies the cluster's policies, now and after each change. Returns a receiver for the revision
/// in force.
///
/// `exit_guard` stops the node if the background task ends before the cluster does, because revoked
/// rights must not stay in force.
///
/// # Errors
///
/// [`NodeError`] if the policies can't be applied.
pub(crate) async fn follow(
    raft: RaftHandle,
    authz: Addr<AuthzActor>,
    mut exit_guard: ActorExitGuard,
) -> Result<watch::Receiver<u64>, NodeError> {
    // Catch up first, so that changes made while this node was down apply from its first request.
    // Without a quorum, use the local policies.
    let has_history = raft
        .local()
        .with_state(|state| state.cluster_id().is_some());
    match catch_up(&raft).await {
        Ok(()) => {}
        // A node that has never been in the cluster has missed nothing.
        Err(ClusterError::NotMember) if !has_history => {}
        Err(error) => tracing::warn!(
            %error,
            "failed to confirm the cluster policies with a quorum; they may be stale"
        ),
    }

    let mut changes = raft.local().watch_policies();
    changes.mark_unchanged();
    let mut revision = apply_policy_changes(&raft, &authz, /* applied_revision */ None).await?;

    let node = raft.clone();
    drop(task::spawn_blocking(move || log_implied_rights(&node)));

    let (revision_sender, receiver) = watch::channel(revision);
    task::spawn(async move {
        // The loop ends when Raft stops.
        while changes.changed().await.is_ok() {
            revision = match apply_policy_changes(&raft, &authz, Some(revision)).await {
                Ok(revision) => revision,
                Err(error) => {
                    tracing::error!("failed to apply the cluster policies: {error}");
                    return;
                }
            };
            revision_sender.send_replace(revision);
        }
        // This is a regular end, so the guard must not stop the node.
        exit_guard.disarm();
    });

    Ok(receiver)
}

/// Waits briefly until this node has applied what the cluster committed while the node was down.
async fn catch_up(raft: &RaftHandle) -> Result<(), ClusterError> {
    let has_history = raft
        .local()
        .with_state(|state| state.cluster_id().is_some());
    let deadline = Instant::now() + BARRIER_TIMEOUT;
    let mut view = raft.local().watch_view();

    loop {
        match raft.reads().read_barrier().await {
            // Raft has just started and has not loaded its membership yet.
            Err(error @ ClusterError::NotMember) if has_history => {
                let changed = tokio::time::timeout_at(deadline, view.changed()).await;
                if !matches!(changed, Ok(Ok(()))) {
                    return Err(error);
                }
            }
            result => return result,
        }
    }
}

/// Applies the policy changes made since revision `applied_revision`, or all policies if it is
/// `None`. Returns the new revision.
async fn apply_policy_changes(
    raft: &RaftHandle,
    authz: &Addr<AuthzActor>,
    applied_revision: Option<u64>,
) -> Result<u64, NodeError> {
    let raft = raft.clone();
    // Use a blocking thread, because there may be many policies.
    let result = task::spawn_blocking(move || replicated_update(&raft, applied_revision)).await;
    let (update, revision) = result.map_err(|error| NodeError::ClusterComponent(error.into()))?;

    send_with_reply(authz, "authorization", |reply| UpdateReplicatedPolicies {
        update,
        reply,
    })?
    .wait()
    .await?;
    Ok(revision)
}

#[cfg(test)]
mod tests {
    use keswick_config as config;

    use super::*;

    #[test]
    fn only_a_valid_identity_can_be_the_admin() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("config.yml");
        let identity = "3ecfcdf38fcbe141ae26a1030f81e96b753365a46760ae6b578698a97c59fd22";
        for (admin, is_admin) in [(identity, true), ("disabled", false), ("my-app", false)] {
            let text = format!(
                "admin: {{identity: {admin}}}\ntls: {{key: k, cert: c}}\n\
                 keystore: {{fs: {{path: keys}}}}\n"
            );
            std::fs::write(&path, text).expect("written");
            let config = config::load(&path).expect("a configuration");
            let policies = from_config(&config, Timestamp::ZERO).expect("policies");
            assert_eq!(policies.is_admin(&admin.into()), is_admin, "{admin}");
        }
    }
}
