//! The steps of a playbook that wait for the nodes: reloads, health checks, joins and rotations.
//!
//! `kes cluster deploy-step` runs one step, and prints the string that the step returns. The
//! playbook chooses its next task by that output. Once a node is known to use its new files, the
//! step records that in the [deployment directory](crate::directory) with `Nodes::confirm`.
//!
//! The playbooks are run by Ansible. The steps don't wait for the node of a
//! [dead host](crate::playbook::plan).

use std::time::Duration;

use keswick_base::absence::AbsenceCause;
use keswick_client::wait::{NotYet, wait_until};
use keswick_client::{Client, ClientError, Progress};
use keswick_wire::cluster::{ClusterHealth, ClusterStatus, JoinRequest, MemberStatus};
use keswick_wire::reload::ReloadResult;

use super::nodes::Nodes;
use super::restart::{Candidate, Restart, unhealthy_members};
use super::root_keys::unfinished_erasure;
use crate::DeploymentError;
use crate::directory::deployed::Deployed;
use crate::directory::node_config::NodeConfig;
use crate::directory::running_cluster::RunningCluster;

/// Output that lets the playbook continue as usual.
const PROCEED: &str = "";

/// Output of a reload after which the node must be restarted to use its new files.
const RESTART_NEEDED: &str = "restart";

/// Output for a node that has loaded its new files without a restart after all.
const RESTART_UNNEEDED: &str = "unneeded";

/// Output for a restart that is a *repair*: the node or the cluster is not working now. After such
/// a restart, the playbook waits only until the node responds, because the node may be unable to
/// serve until other nodes have been restarted too.
const RESTART_AS_REPAIR: &str = "repair";

/// Performs the steps for the nodes of a directory.
pub struct Steps<'a> {
    /// The nodes of the directory.
    pub nodes: &'a Nodes<'a>,
    /// Time limit of each wait.
    pub timeout: Duration,
    /// Shows each wait to the user.
    pub display: Progress,
    /// Whether the operator allows a restart that may interrupt clients, because the node serves
    /// requests while other nodes don't. The playbook variable `kes_restart_serving` sets this.
    pub may_interrupt: bool,
    /// Name of the member whose data the operator has declared lost, in the playbook variable
    /// `kes_replace`. The playbook can't tell lost data from a volume that is not mounted.
    pub lost_member: Option<&'a str>,
}

impl Steps<'_> {
    pub(super) async fn await_quorum(&self) -> Result<RunningCluster, DeploymentError> {
        self.await_cluster(|status| (!status.has_quorum()).then(|| "there is no quorum".to_owned()))
            .await
    }

    /// Founds the empty cluster that a restore needs. Nodes that find the lost cluster's snapshots
    /// don't do that by themselves.
    async fn bootstrap_for_restore(&self) -> Result<(), DeploymentError> {
        let Some(node) = self.nodes.live_configs().next() else {
            return Ok(());
        };

        let bootstrap = async |client: &Client| {
            let status = client.cluster_status().await;
            if status.is_ok_and(|status| !status.cluster_id.is_empty()) {
                return Ok(());
            }
            Ok(client.bootstrap_cluster().await?)
        };
        self.await_node(node, bootstrap).await
    }

    /// Waits until the cluster responds, and `reason_to_wait` returns `None` for its status.
    pub(super) async fn await_cluster(
        &self,
        reason_to_wait: impl Fn(&ClusterStatus) -> Option<String>,
    ) -> Result<RunningCluster, DeploymentError> {
        let check = async || {
            let cluster = self
                .nodes
                .cluster()
                .await
                .map_err(|reason| NotYet::Pending(reason.to_string()))?;
            match reason_to_wait(&cluster.status) {
                Some(reason) => Err(NotYet::Pending(reason)),
                None => Ok(cluster),
            }
        };
        Ok(Box::pin(wait_until(
            "Waiting for the cluster",
            self.timeout,
            self.display,
            check,
        ))
        .await?)
    }

    /// Repeats `request` at `node` until it succeeds. The node may still be loading a new admin or
    /// certificate, so no error is final.
    async fn await_node<T>(
        &self,
        node: &NodeConfig,
        request: impl AsyncFn(&Client) -> Result<T, NotYet>,
    ) -> Result<T, DeploymentError> {
        // There is one client for each of the admin credentials, because the node may accept either
        // the former or the new ones.
        let clients = self.nodes.clients_of(node);
        let check = async || {
            let mut problem = NotYet::Pending("no credentials of an admin are loaded".to_owned());
            for client in &clients {
                problem = match request(client).await {
                    Ok(result) => return Ok(result),
                    Err(NotYet::Final(error)) => NotYet::Pending(error.to_string()),
                    Err(pending) => pending,
                };
            }
            Err(problem)
        };
        Ok(wait_until(
            &format!("Waiting for {}", node.name()),
            self.timeout,
            self.display,
            check,
        )
        .await?)
    }

    /// Makes `node` reload its files. Returns [`PROCEED`] after recording that the node uses them,
    /// or [`RESTART_NEEDED`]. Fails if the node rejects the files.
    pub async fn reload(&self, node: &NodeConfig) -> Result<&'static str, DeploymentError> {
        // The client has only this node as its endpoint, so there is exactly one result.
        let reload = async |client: &Client| Ok(client.reload_all().await.remove(0)?);
        let report = match self.await_node(node, reload).await {
            Ok(report) => report,
            // The node has not accepted the request within the time limit, so only a restart can
            // load its files. The node may still be serving clients, so that needs the operator's
            // consent.
            Err(_) if self.may_interrupt => return Ok(RESTART_NEEDED),
            Err(error) => {
                return Err(DeploymentError::Refused(format!(
                    "{error}. If only its restart helps, add '-e kes_restart_serving=true'"
                )));
            }
        };

        // A cluster node reports its name from the start, but its ID only once it has started.
        let is_still_starting = report.node_id.is_empty() && !report.node.is_empty();
        match report.result {
            ReloadResult::Applied => {
                self.nodes.confirm(node)?;
                Ok(PROCEED)
            }
            ReloadResult::Partial if !report.needs_restart.is_empty() => Ok(RESTART_NEEDED),
            // The node can't finish its start, for example because it can't open its root key. It
            // serves nothing, so a restart is harmless, and makes it read the new files.
            _ if is_still_starting => Ok(RESTART_NEEDED),
            _ => Err(DeploymentError::Refused(format!(
                "{} rejects its files: {}",
                node.name(),
                report.message
            ))),
        }
    }

    /// Waits until all members other than `node` can serve requests.
    pub async fn check_others(&self, node: &NodeConfig) -> Result<(), DeploymentError> {
        self.await_cluster(|status| unhealthy_members(status, &[node.name()]))
            .await
            .map(drop)
    }

    /// Waits until `node` may be restarted. Returns [`PROCEED`] for a rolling restart, or else
    /// [`RESTART_AS_REPAIR`] or [`RESTART_UNNEEDED`].
    pub async fn check_restart(&self, node: &NodeConfig) -> Result<&'static str, DeploymentError> {
        let check = async || {
            let status = self.nodes.cluster().await.map(|cluster| cluster.status);
            let candidate = Candidate {
                name: node.name(),
                serves_nothing: self.nodes.serves_nothing(node).await,
                may_interrupt: self.may_interrupt,
                dead: self.nodes.dead,
            };
            candidate
                .decide(status.as_ref().map_err(ToString::to_string))
                .map_err(NotYet::Pending)
        };

        // If a restart is not allowed now, try another reload before waiting. A node that was still
        // starting at the first reload may have finished its start, and then needs no restart.
        let must_wait = Box::pin(check()).await.is_err();
        let has_reloaded = must_wait && matches!(self.reload(node).await, Ok(PROCEED));
        if has_reloaded {
            return Ok(RESTART_UNNEEDED);
        }

        let restart = Box::pin(wait_until(
            "Waiting for the cluster",
            self.timeout,
            self.display,
            check,
        ))
        .await?;
        Ok(match restart {
            Restart::Rolling => PROCEED,
            Restart::Repair => RESTART_AS_REPAIR,
        })
    }

    /// Waits until `node` responds, even with an error, and records that it uses its new files.
    /// Doesn't wait for readiness, for which the node may need the other nodes.
    pub async fn await_start(&self, node: &NodeConfig) -> Result<(), DeploymentError> {
        let check_responds = async |client: &Client| match client.live().await {
            Ok(_) | Err(ClientError::Api { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        };
        self.await_node(node, check_responds).await?;
        self.nodes.confirm(node)
    }

    /// Waits until `node` reports a quorum, and that all members on live hosts are healthy. Then
    /// records that `node` uses its new files. A new node has not joined the cluster yet, so it
    /// only has to respond.
    pub async fn await_restart(&self, node: &NodeConfig) -> Result<(), DeploymentError> {
        if Deployed::read(self.nodes.directory)?
            .node(&node.name())
            .is_new
        {
            return self.await_start(node).await;
        }

        let check_serves = async |client: &Client| {
            let (_, status) = client.find_member().await?;
            match unhealthy_members(&status, self.nodes.dead) {
                Some(problems) => Err(NotYet::Pending(problems)),
                None if status.has_quorum() => Ok(()),
                None => Err(NotYet::Pending(status.problem)),
            }
        };
        self.await_node(node, check_serves).await?;
        self.nodes.confirm(node)
    }

    /// Replaces the lost member, adds the new nodes, waits for all members, and saves the cluster's
    /// ID in the directory. Returns one line for each change.
    pub async fn complete(&self) -> Result<String, DeploymentError> {
        let mut deployed = Deployed::read(self.nodes.directory)?;
        if deployed.awaits_restore && deployed.restore.as_ref().is_none_or(|plan| !plan.is_begun) {
            self.bootstrap_for_restore().await?;
        }
        let RunningCluster { client, status, .. } = self.await_quorum().await?;

        let mut changes = String::new();
        if let Some(name) = self.lost_member
            && self.replace(&client, &status, name).await?
        {
            changes += &format!("replaced the member {name}\n");
        }
        for node in self.nodes.live_configs() {
            let record = deployed.node(&node.name());
            let request = JoinRequest {
                name: node.name(),
                address: node.cluster_address().unwrap_or_default(),
                learner: record.is_learner,
            };
            if record.is_new && !record.has_joined(status.member(&request.name)) {
                let join = async || Ok(client.join_member(&request).await?);
                wait_until("Adding the member", self.timeout, self.display, join)
                    .await
                    .map_err(|error| {
                        DeploymentError::Refused(format!(
                            "failed to add {}: {error}. A removed member needs 'kes cluster reset' \
                             first; see operate/members.md",
                            request.name
                        ))
                    })?;
                changes += &format!("added the member {}\n", request.name);
            }
        }

        // Don't save the ID of an empty cluster that awaits a restore, which will replace the ID.
        let is_empty =
            status.keys + status.policies == 0 || status.health == ClusterHealth::Restoring;
        let awaits_restore = deployed.awaits_restore && is_empty;
        if !awaits_restore && self.nodes.save_id(&status.cluster_id)? {
            changes += &format!("saved the cluster ID {}\n", status.cluster_id);
        }
        Deployed::edit(self.nodes.directory, |deployed| {
            deployed.awaits_restore = awaits_restore;
        })?;

        self.await_health().await?;
        Ok(changes)
    }

    /// Replaces the member `name` with the empty node on its host. Returns whether the member
    /// differs from the status `before`, which it doesn't if it has its data.
    async fn replace(
        &self,
        client: &Client,
        before: &ClusterStatus,
        name: &str,
    ) -> Result<bool, DeploymentError> {
        let replace = async || {
            client.replace_member(name).await?;
            Ok(client.cluster_status().await?)
        };
        let after = wait_until("Replacing the member", self.timeout, self.display, replace)
            .await
            .map_err(|error| {
                DeploymentError::Refused(format!("failed to replace {name}: {error}"))
            })?;

        let [old, new] = [before, &after]
            .map(|status| status.member(name).map(|member| (&member.id, member.voter)));
        Ok(old != new)
    }

    /// Waits until all members on live hosts are healthy. Fails at once if one of them lacks its
    /// data, because only the operator can repair that.
    pub(super) async fn await_health(&self) -> Result<(), DeploymentError> {
        let dead = self.nodes.dead;
        let lacks_data = |member: &MemberStatus| {
            member.absence_cause() == AbsenceCause::OtherDataDirectory
                && !dead.contains(&member.name)
        };
        let reason_to_wait = |status: &ClusterStatus| {
            let hint = "'kes diagnose' names the next step, such as 'kes cluster unseal'";
            if status.members.iter().any(lacks_data) {
                // Stop waiting. The check after the wait reports the member.
                return None;
            }
            unhealthy_members(status, dead).map(|problems| format!("{problems}; {hint}"))
        };

        let cluster = self.await_cluster(reason_to_wait).await?;
        match cluster
            .status
            .members
            .iter()
            .find(|member| lacks_data(member))
        {
            Some(MemberStatus { name, .. }) => Err(DeploymentError::Refused(format!(
                "{name} is not healthy: it lacks its data. Mount its volume. If the data is lost, \
                 add '-e kes_replace={name}'"
            ))),
            None => Ok(()),
        }
    }

    /// Makes the cluster encrypt all records with the new root key, which is the first one that the
    /// nodes have loaded, unless that is done. Then waits until no member needs the former key.
    /// Returns a line about the rotation, or an empty string if none was needed.
    pub async fn rotate(&self) -> Result<String, DeploymentError> {
        let cluster = self.await_quorum().await?;
        let root = &cluster.status.root_key;
        let mut loaded_secrets = cluster
            .reports
            .values()
            .filter_map(|report| report.cluster.as_ref()?.secrets.as_ref());
        // The rotation is done if the key in use is the first one that a node has loaded.
        let is_done = !root.rotating
            && loaded_secrets.any(|secrets| secrets.root_keys.loaded.first() == Some(&root.key_id));

        let mut text = String::new();
        if !is_done {
            let summary = cluster
                .client
                .rotate_root_key(/* allow_former */ false)
                .await
                .map_err(DeploymentError::server("failed to rotate the root key: "))?;
            text = format!("rotated to root key {}\n", summary.key_id);
        }

        let check_erased = async || {
            let status = cluster.client.cluster_status().await?;
            match unfinished_erasure(&status) {
                Some(problem) => Err(NotYet::Pending(problem)),
                None => Ok(()),
            }
        };
        wait_until(
            "Erasing older records",
            self.timeout,
            self.display,
            check_erased,
        )
        .await?;
        Ok(text)
    }
}
