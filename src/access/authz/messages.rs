//! Messages of the authorization actor.

use actix::Message;
use tokio::sync::oneshot;

use super::policy_set::PolicySet;
use super::replicated::ReplicatedUpdate;

/// Replaces the admin and the policies from the configuration. The cluster's policies are kept.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ReplaceConfiguredPolicies {
    /// The policies of the new configuration.
    pub policies: PolicySet,
    /// Notified when the policies are published.
    pub reply: oneshot::Sender<()>,
}

/// Updates the cluster's policies. The policies from the configuration are kept.
#[derive(Message)]
#[rtype(result = "()")]
pub struct UpdateReplicatedPolicies {
    /// The changed policies and assignments, or all of them.
    pub update: ReplicatedUpdate,
    /// Notified when the policies are published.
    pub reply: oneshot::Sender<()>,
}
