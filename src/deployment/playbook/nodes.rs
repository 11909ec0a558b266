//! Queries the nodes on behalf of an Ansible playbook, and records the results: which files a node
//! uses, and the ID of the cluster.

use std::path::Path;
use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_client::Client;
use tokio::time::timeout;

use super::host::{digest, read_folder};
use super::restart::serves_nothing;
use super::root_keys::count_split_keys;
use crate::DeploymentError;
use crate::directory::POSTPONED_PREFIX;
use crate::directory::deployed::Deployed;
use crate::directory::node_config::NodeConfig;
use crate::directory::running_cluster::{
    RunningCluster, UnknownCluster, UserCredentials, Verification, clients,
};
use crate::recovery::contents::Contents;
use crate::recovery::save::check_root_keys;

/// Timeout for the report of a node, which also waits for the other members.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// The nodes that are configured in a [deployment directory](crate::directory).
pub struct Nodes<'a> {
    /// Path of the directory.
    pub directory: &'a Path,
    /// Configurations of all nodes, without removed members.
    pub configs: Vec<NodeConfig>,
    /// Names of the nodes whose hosts the operator has named as dead.
    pub dead: &'a [String],
    /// Credentials that are tried before the admin key of the directory.
    pub user: UserCredentials,
}

impl Nodes<'_> {
    /// Queries the cluster at the nodes that are not dead.
    pub async fn cluster(&self) -> Result<RunningCluster, UnknownCluster> {
        let live = self.live_configs().cloned().collect::<Vec<_>>();
        RunningCluster::of_directory(self.directory, &live, self.user, Verification::Required).await
    }

    /// Iterates over the nodes that are not dead.
    pub fn live_configs(&self) -> impl Iterator<Item = &NodeConfig> {
        self.configs
            .iter()
            .filter(|node| !self.dead.contains(&node.name()))
    }

    /// Returns a client of `node` for each of the available credentials.
    pub fn clients_of(&self, node: &NodeConfig) -> Vec<Client> {
        clients(
            self.directory,
            std::slice::from_ref(node),
            self.user,
            Verification::Required,
        )
    }

    /// Returns whether `node` itself reports that it serves no key and holds no entered key share,
    /// so that a restart loses nothing. Returns `false` if that is unknown.
    ///
    /// A restart loses the [key shares](keswick_crypto::at_rest::KeyShare), so their holders must
    /// enter them again.
    pub async fn serves_nothing(&self, node: &NodeConfig) -> bool {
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

    /// Fails if the directory has a recovery key, but the backup folder lacks a root key that the
    /// nodes are about to get.
    pub fn check_saved(&self) -> Result<(), DeploymentError> {
        let (contents, _) = Contents::read(self.directory)?;
        let ids = Vec::from_iter(contents.root_key_ids());
        check_root_keys(self.directory, &ids, "-e kes_without_backup=true")
    }

    /// Records that `node` uses its new files.
    ///
    /// [`Deployed`] lists for each file the digests that it may have on the host: during a
    /// deployment, the old and the new one. This function drops the old digest.
    pub fn confirm(&self, node: &NodeConfig) -> Result<(), DeploymentError> {
        let files = read_folder(node)?;
        Deployed::edit(self.directory, |deployed| {
            let record = deployed.node(&node.name());
            record.is_unfinished = false;
            for (file, digests) in &mut record.files {
                // The operator may have edited the file in the directory again since it was
                // deployed. Its digest is then not in the record, and both digests stay.
                if digests.contains(&digest(&files, file)) {
                    *digests = [digest(&files, file)].into();
                }
            }
        })
    }

    /// Writes the cluster's `id` into the configurations that lack one. Also enables the settings
    /// that create keys, which were commented out because a restore needs an empty cluster. Returns
    /// whether a file has changed.
    pub fn save_id(&self, id: &str) -> Result<bool, DeploymentError> {
        let mut has_changed = false;
        for node in &self.configs {
            let mut config = node.clone();
            if !config.has("cluster.id") {
                config.set("cluster.id", id)?;
            }
            config.text = SecretString::new(config.text.expose().replace(POSTPONED_PREFIX, ""));

            config.save()?;
            has_changed |= config.text.expose() != node.text.expose();
        }
        Ok(has_changed)
    }
}
