//! The steps of a playbook that need the API of the nodes: reloads, health checks and joins.

use std::path::Path;
use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_client::{Client, ClientError};
use keswick_wire::cluster::{ClusterHealth, ClusterStatus, JoinRequest};
use keswick_wire::reload::ReloadResult;
use tokio::time::timeout;

use super::host::{digest, read_folder};
use super::restart::{Candidate, Restart, serves_nothing, unhealthy_members};
use super::root_keys::count_split_keys;
use crate::directory::deployed::Deployed;
use crate::directory::node_config::NodeConfig;
use crate::directory::running_cluster::{RunningCluster, UnknownCluster, Verification, clients};
use crate::failure::Failure;
use crate::init::from_directory::POSTPONED_MARKER;
use crate::wait::{NotYet, wait_until};

/// Timeout for the report of a node, which also waits for the other members.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// The nodes of a directory.
pub(super) struct Nodes<'a> {
    pub(super) directory: &'a Path,
    pub(super) configs: Vec<NodeConfig>,
    /// Time limit of each wait.
    pub(super) timeout: Duration,
    /// Names of the nodes whose hosts the operator has named as dead.
    pub(super) dead: &'a [String],
    /// Whether the operator allows restarting a node that serves while others don't.
    pub(super) may_interrupt: bool,
}

impl Nodes<'_> {
    pub(super) async fn cluster(&self) -> Result<RunningCluster, UnknownCluster> {
        let live = Vec::from_iter(self.live_configs().cloned());
        RunningCluster::of_directory(self.directory, &live, Verification::Required).await
    }

    pub(super) fn live_configs(&self) -> impl Iterator<Item = &NodeConfig> {
        self.configs
            .iter()
            .filter(|node| !self.dead.contains(&node.name()))
    }

    fn clients_of(&self, node: &NodeConfig) -> Vec<Client> {
        clients(
            self.directory,
            std::slice::from_ref(node),
            Verification::Required,
        )
    }

    /// Returns whether `node` itself reports that it serves no key and holds no key share.
    pub(super) async fn serves_nothing(&self, node: &NodeConfig) -> bool {
        let Some(split_keys) = count_split_keys(node) else {
            return false;
        };

        for client in self.clients_of(node) {
            if let Ok(Ok(survey)) = timeout(REPORT_TIMEOUT, client.survey_any()).await {
                return survey.server.name == node.name()
                    && serves_nothing(&survey.server, split_keys);
            }
        }
        false
    }

    pub(super) async fn await_quorum(&self) -> Result<RunningCluster, Failure> {
        self.await_cluster(|status| (!status.has_quorum()).then(|| "there is no quorum".to_owned()))
            .await
    }

    /// Waits until the cluster responds, and `problem` finds nothing in its status.
    async fn await_cluster(
        &self,
        problem: impl Fn(&ClusterStatus) -> Option<String>,
    ) -> Result<RunningCluster, Failure> {
        let check = async || {
            let cluster = self
                .cluster()
                .await
                .map_err(|reason| NotYet::Pending(reason.to_string()))?;
            problem(&cluster.status).map_or(Ok(cluster), |problem| Err(NotYet::Pending(problem)))
        };
        Box::pin(wait_until("Waiting for the cluster", self.timeout, check)).await
    }

    /// Repeats `request` at `node` until it succeeds. The node may still be loading a new admin or
    /// certificate, so no error is final.
    async fn await_node<T>(
        &self,
        node: &NodeConfig,
        request: impl AsyncFn(&Client) -> Result<T, NotYet>,
    ) -> Result<T, Failure> {
        let clients = self.clients_of(node);
        let check = async || {
            let mut problem = "no credentials of an admin are loaded".to_owned();
            for client in &clients {
                problem = match request(client).await {
                    Ok(result) => return Ok(result),
                    Err(NotYet::Pending(problem)) => problem,
                    Err(NotYet::Final(error)) => error.to_string(),
                };
            }
            Err(NotYet::Pending(problem))
        };
        wait_until(&format!("Waiting for {}", node.name()), self.timeout, check).await
    }

    /// Records that `node` uses its new files.
    fn confirm(&self, node: &NodeConfig) -> Result<(), Failure> {
        let files = read_folder(node)?;
        Deployed::edit(self.directory, |deployed| {
            let record = deployed.node(&node.name());
            record.is_unfinished = false;
            for (file, digests) in &mut record.files {
                // The operator may have edited the file again in the meantime.
                if digests.contains(&digest(&files, file)) {
                    *digests = [digest(&files, file)].into();
                }
            }
        })
    }

    /// Reloads `node`. Returns `restart` if a setting needs that, and otherwise an empty string.
    pub(super) async fn reload(&self, node: &NodeConfig) -> Result<&'static str, Failure> {
        let reload = async |client: &Client| Ok(client.reload_all().await.remove(0)?);
        let report = match self.await_node(node, reload).await {
            Ok(report) => report,
            Err(_) if self.may_interrupt => return Ok("restart"),
            Err(error) => {
                return Err(Failure::Refused(format!(
                    "{error}. If only its restart helps, add '-e kes_restart_serving=true'"
                )));
            }
        };

        match report.result {
            ReloadResult::Applied => self.confirm(node).map(|()| ""),
            ReloadResult::Partial if !report.needs_restart.is_empty() => Ok("restart"),
            // A node whose start is blocked serves nothing, and reads its files at a restart.
            _ if report.node_id.is_empty() && !report.node.is_empty() => Ok("restart"),
            _ => Err(Failure::Refused(format!(
                "{} rejects its files: {}",
                node.name(),
                report.message
            ))),
        }
    }

    /// Waits until the cluster can do without `node`.
    pub(super) async fn check_others(&self, node: &NodeConfig) -> Result<(), Failure> {
        self.await_cluster(|status| unhealthy_members(status, &[node.name()]))
            .await
            .map(drop)
    }

    /// Waits until `node` may be restarted. Returns `repair` if it need not serve afterwards, and
    /// otherwise an empty string.
    pub(super) async fn check_restart(&self, node: &NodeConfig) -> Result<&'static str, Failure> {
        let check = async || {
            let status = self.cluster().await.map(|cluster| cluster.status);
            let candidate = Candidate {
                name: node.name(),
                serves_nothing: self.serves_nothing(node).await,
                may_interrupt: self.may_interrupt,
                dead: self.dead,
            };
            candidate
                .decide(status.as_ref().map_err(ToString::to_string))
                .map_err(NotYet::Pending)
        };

        Ok(
            match Box::pin(wait_until("Waiting for the cluster", self.timeout, check)).await? {
                Restart::Rolling => "",
                Restart::Repair => "repair",
            },
        )
    }

    /// Waits until `node` responds. It may need the other nodes in order to become ready.
    pub(super) async fn await_start(&self, node: &NodeConfig) -> Result<(), Failure> {
        let responds = async |client: &Client| match client.live().await {
            Ok(_) | Err(ClientError::Api { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        };
        self.await_node(node, responds).await?;
        self.confirm(node)
    }

    /// Waits until `node` serves as a member again.
    pub(super) async fn await_restart(&self, node: &NodeConfig) -> Result<(), Failure> {
        if Deployed::read(self.directory)?.node(&node.name()).is_new {
            return self.await_start(node).await;
        }

        let serves = async |client: &Client| {
            let (_, status) = client.find_member().await?;
            match unhealthy_members(&status, self.dead) {
                None if status.has_quorum() => Ok(()),
                problem => Err(NotYet::Pending(problem.unwrap_or(status.problem))),
            }
        };
        self.await_node(node, serves).await?;
        self.confirm(node)
    }

    /// Adds the new nodes, waits for all members, and saves the cluster's ID in the directory.
    /// Returns the changes in words.
    pub(super) async fn complete(&self) -> Result<String, Failure> {
        let mut deployed = Deployed::read(self.directory)?;
        let RunningCluster { client, status, .. } = self.await_quorum().await?;

        let mut changes = String::new();
        for node in self.live_configs() {
            let record = deployed.node(&node.name());
            let request = JoinRequest {
                name: node.name(),
                address: node.cluster_address().unwrap_or_default(),
                learner: record.is_learner,
            };
            if record.is_new && !record.has_joined(status.member(&request.name)) {
                let join = async || Ok(client.join_member(&request).await?);
                let joined = wait_until("Adding the member", self.timeout, join).await;
                joined.map_err(|error| {
                    Failure::Refused(format!(
                        "failed to add {}: {error}. A removed member needs 'kes cluster reset' \
                         first; see operate/members.md",
                        request.name
                    ))
                })?;
                changes += &format!("added the member {}\n", request.name);
            }
        }

        // A restore replaces the ID of the empty cluster.
        let is_empty =
            status.keys + status.policies == 0 || status.health == ClusterHealth::Restoring;
        let awaits_restore = deployed.awaits_restore && is_empty;
        if !awaits_restore && self.save_id(&status.cluster_id)? {
            changes += &format!("saved the cluster ID {}\n", status.cluster_id);
        }
        Deployed::edit(self.directory, |deployed| {
            deployed.awaits_restore = awaits_restore;
        })?;

        let hint = "'kes diagnose' names the next step, such as 'kes cluster unseal'";
        self.await_cluster(|status| {
            Some(format!("{}; {hint}", unhealthy_members(status, self.dead)?))
        })
        .await?;
        Ok(changes)
    }

    /// Writes `id` into the configurations that lack one, and enables the settings that were
    /// postponed for a restore. Returns whether a file has changed.
    fn save_id(&self, id: &str) -> Result<bool, Failure> {
        let mut has_changed = false;
        for node in &self.configs {
            let mut config = node.clone();
            if !config.has("cluster.id") {
                config.set("cluster.id", id)?;
            }
            config.text = SecretString::new(config.text.expose().replace(POSTPONED_MARKER, ""));

            config.save()?;
            has_changed |= config.text.expose() != node.text.expose();
        }
        Ok(has_changed)
    }
}
