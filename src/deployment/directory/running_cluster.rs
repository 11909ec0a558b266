//! Queries the cluster that a directory of `kes init` describes.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use keswick_client::{Client, ClientConfig, ClientError, Credentials, TrustedServerCertificates};
use keswick_node::KeptConfig;
use keswick_wire::cluster::ClusterStatus;
use keswick_wire::diagnosis::NodeReport;
use tokio::time::timeout;

use super::ADMIN_KEY_FILE;
use super::node_config::NodeConfig;
use crate::api_key_file::read_api_key;
use crate::environment_file::SERVER_CERTIFICATES;

/// Timeout for each request.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster of a directory, as one member sees it.
pub struct RunningCluster {
    /// Client of that member.
    pub client: Client,
    /// Status that this member reports.
    pub status: ClusterStatus,
    /// Reports of the members that respond, by name.
    pub reports: BTreeMap<String, NodeReport>,
}

/// Why the state of a directory's cluster is unknown.
#[derive(Debug, thiserror::Error)]
pub enum UnknownCluster {
    /// The servers belong to another cluster.
    #[error("no node of the directory is a member of the contacted cluster")]
    Other,
    /// The credentials are not those of an admin.
    #[error("the cluster rejects the credentials: {0}")]
    Denied(ClientError),
    /// No member responds, for this reason.
    #[error("no member responds: {0}")]
    Unreachable(String),
}

/// Returns the credentials that the user has loaded, or `None` if there are none.
pub type UserCredentials = fn() -> Option<Credentials>;

/// Whether a client checks the certificates of the nodes.
#[derive(Clone, Copy)]
pub enum Verification {
    /// The client trusts the directory's `servers.crt`.
    Required,
    /// For queries that must work with expired certificates, or with an outdated `servers.crt`.
    /// They send no secret, and their results must not be written to any file.
    Skipped,
}

/// Returns clients of the `nodes`: one with the user's credentials, and one with the admin key of
/// the `directory`. Omits those whose credentials are missing.
pub fn clients(
    directory: &Path,
    nodes: &[NodeConfig],
    user: UserCredentials,
    verification: Verification,
) -> Vec<Client> {
    let admin = read_api_key(&directory.join(ADMIN_KEY_FILE)).map(Credentials::ApiKey);
    let credentials = user().into_iter().chain(admin);

    let configs = credentials.map(|credentials| ClientConfig {
        credentials,
        endpoints: nodes
            .iter()
            .flat_map(NodeConfig::node)
            .map(|node| node.url())
            .collect(),
        trust: match verification {
            Verification::Required => {
                TrustedServerCertificates::File(directory.join(SERVER_CERTIFICATES))
            }
            Verification::Skipped => TrustedServerCertificates::Insecure,
        },
    });
    configs.flat_map(Client::new).collect()
}

impl RunningCluster {
    /// Queries the `nodes` at the addresses that their `directory` has. Tries the next credentials
    /// only if the cluster rejects the previous ones.
    pub async fn of_directory(
        directory: &Path,
        nodes: &[NodeConfig],
        user: UserCredentials,
        verification: Verification,
    ) -> Result<Self, UnknownCluster> {
        // This is the result if there is no client to try.
        let mut result = Err(UnknownCluster::Unreachable(
            "no credentials of an admin are loaded".to_owned(),
        ));
        for client in clients(directory, nodes, user, verification) {
            result = Self::query(&client, nodes).await;
            if !matches!(result, Err(UnknownCluster::Denied(_))) {
                break;
            }
        }
        result
    }

    /// Queries the servers of `client`, and checks that they are the cluster of the `nodes`.
    pub async fn query(client: &Client, nodes: &[NodeConfig]) -> Result<Self, UnknownCluster> {
        let cluster = Self::of_client(client).await?;
        let is_same_cluster = nodes
            .iter()
            .any(|node| cluster.has_member(node) && cluster.is_origin_of(node));
        if is_same_cluster {
            Ok(cluster)
        } else {
            Err(UnknownCluster::Other)
        }
    }

    /// Queries the servers of `client`, whichever cluster they are.
    pub async fn of_client(client: &Client) -> Result<Self, UnknownCluster> {
        let (client, status) = match timeout(QUERY_TIMEOUT, client.find_member()).await {
            Ok(Ok(member)) => member,
            Ok(Err(error @ ClientError::Api { status: 403, .. })) => {
                return Err(UnknownCluster::Denied(error));
            }
            Ok(Err(error)) => return Err(UnknownCluster::Unreachable(error.to_string())),
            Err(_) => return Err(UnknownCluster::Unreachable("timed out".to_owned())),
        };
        if !status.is_from_member() {
            return Err(UnknownCluster::Unreachable(format!(
                "{} is not a member. {}",
                status.node, status.problem
            )));
        }

        // A survey has the reports of the queried server and of the members that it reaches. Ignore
        // its error: older releases have no survey, and the comparison with the directory warns
        // about missing reports.
        let mut reports = Vec::new();
        if let Ok(Ok(survey)) = timeout(QUERY_TIMEOUT, client.survey_any()).await {
            reports.push(survey.server);
            reports.extend(
                survey
                    .members
                    .into_iter()
                    .filter_map(|member| member.report),
            );
        }
        // A member that has sent only basic facts has no settings that could be compared.
        reports.retain(|report| !report.settings.is_empty());

        Ok(Self {
            client,
            status,
            reports: reports
                .into_iter()
                .map(|report| (report.name.clone(), report))
                .collect(),
        })
    }

    /// Returns whether the cluster has a member with the name and the address of `node`. The name
    /// suffices if the node's address is unknown.
    pub(crate) fn has_member(&self, node: &NodeConfig) -> bool {
        let member = self.status.member(&node.name());
        member.is_some_and(|member| {
            node.cluster_address()
                .is_none_or(|address| address == member.address)
        })
    }

    /// Returns the IDs of the root keys that the members know to have been replaced.
    pub(crate) fn former_root_keys(&self) -> Vec<String> {
        let secrets = self
            .reports
            .values()
            .filter_map(|report| report.cluster.as_ref()?.secrets.as_ref());
        secrets
            .flat_map(|secrets| secrets.root_keys.former.clone())
            .collect()
    }

    /// Returns whether the files of `node` belong to this cluster, because they have its ID, its
    /// admin or one of its root keys. Addresses alone prove nothing, because trial clusters reuse
    /// them.
    pub fn is_origin_of(&self, node: &NodeConfig) -> bool {
        let admin = node.admin();
        let has_admin = self
            .reports
            .values()
            .any(|report| report.settings.get("admin.identity") == admin.as_ref());
        if has_admin || node.cluster_id().as_ref() == Some(&self.status.cluster_id) {
            return true;
        }

        let mut cluster_key_ids = self.former_root_keys();
        cluster_key_ids.push(self.status.root_key.key_id.clone());

        let config = KeptConfig::evaluate(node.text.expose(), &node.directory).unwrap_or_default();
        // Root keys that can't be read count as a match.
        config.root_keys.is_none_or(|keys| {
            keys.iter()
                .any(|key| cluster_key_ids.contains(&key.id().to_string()))
        })
    }
}
