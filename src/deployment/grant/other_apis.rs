//! Finds out whether and where the servers offer Vault transit and AWS KMS, and turns them on.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use keswick_base::identity::Identity;
use keswick_base::os::support::require_unix;
use keswick_base::secret::SecretString;
use keswick_base::text::quoting::shell_word;
use keswick_client::{Client, ClientError};
use keswick_config::edit;
use keswick_crypto::signing_secret::{secret_of, unsalted_message_for};
use keswick_wire::aws_kms::DEFAULT_CLIENTS_KEY;
use keswick_wire::diagnosis::NodeReport;
use keswick_wire::routes;
use tokio::time::timeout;

use crate::DeploymentError;
use crate::directory::POSTPONED_PREFIX;
use crate::directory::inventory::deploy_command;
use crate::directory::node_config::NodeConfig;
use crate::directory::running_cluster::RunningCluster;
use keswick_client::rights::Rights;
use keswick_client::unchecked::Unchecked;

/// Time after which a server counts as unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// An API that the servers offer beside the KES API, if their configuration turns it on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Api {
    /// The transit engine of Vault and OpenBao.
    Vault,
    /// AWS KMS.
    Aws,
}

impl Api {
    /// Returns the API with this [name](Self::name), if there is one.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Vault, Self::Aws]
            .into_iter()
            .find(|api| api.name() == name)
    }

    /// Returns the value of `--api`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Vault => "vault",
            Self::Aws => "aws",
        }
    }

    /// Returns the name in messages.
    pub fn title(self) -> &'static str {
        match self {
            Self::Vault => "Vault transit",
            Self::Aws => "AWS KMS",
        }
    }

    /// Returns the section of a server's configuration.
    pub fn section(self) -> &'static str {
        match self {
            Self::Vault => "transit",
            Self::Aws => "aws_kms",
        }
    }
}

/// What the running servers report about their APIs.
pub struct ServedApis {
    /// The report of the responding server, followed by those of the members that it has reached.
    reports: Vec<NodeReport>,
}

impl ServedApis {
    /// Queries the servers, if the user has the right to.
    pub async fn query(client: &Client) -> Result<Self, Unchecked> {
        Rights::of(client).await?.require(routes::DIAGNOSE, "")?;
        let survey = client.survey_any().await?;

        let members = survey
            .members
            .into_iter()
            .filter_map(|member| member.report);
        let reports = std::iter::once(survey.server)
            .chain(members)
            .filter(|report| !report.settings.is_empty())
            .collect::<Vec<_>>();
        if reports.is_empty() {
            return Err(Unchecked::Unavailable(
                "no server reports its settings".to_owned(),
            ));
        }
        Ok(Self { reports })
    }

    /// Returns whether at least one server has turned `api` off.
    pub fn is_off(&self, api: Api) -> bool {
        let setting = match api {
            Api::Vault => "transit.mount",
            Api::Aws => "aws_kms",
        };
        self.reports.iter().any(|report| {
            report
                .settings
                .get(setting)
                .is_some_and(|value| value == "off")
        })
    }

    /// Returns the setting `aws_kms.clients_key`.
    pub fn clients_key(&self) -> &str {
        self.reports
            .iter()
            .map(|report| &*report.clients_key)
            .find(|key| !key.is_empty())
            .unwrap_or(DEFAULT_CLIENTS_KEY)
    }
}

/// Returns the secret access key with which `identity` signs requests to the AWS KMS API. Only the
/// configured admin may derive it.
pub async fn aws_secret(
    client: &Client,
    clients_key: &str,
    identity: &Identity,
) -> Result<SecretString, ClientError> {
    let message = unsalted_message_for(identity.as_str());
    Ok(secret_of(
        &client.hmac(clients_key, message.as_bytes()).await?,
    ))
}

/// The configurations of the nodes in the directory of `kes init`.
pub struct NodeFiles {
    /// Path of the directory.
    pub directory: PathBuf,
    nodes: Vec<NodeConfig>,
}

impl NodeFiles {
    /// Reads `directory`. Returns `None` unless it is known to belong to the cluster of `client`.
    async fn read(client: &Client, directory: PathBuf) -> Option<Self> {
        let nodes = NodeConfig::read_all(&directory).ok()?;
        RunningCluster::query(client, &nodes).await.ok()?;
        Some(Self { directory, nodes })
    }

    /// Turns `api` on in each configuration. Returns whether a file has changed, and the command
    /// that deploys the files. Changes no file if one of them can't be edited.
    pub fn turn_on(&self, api: Api) -> Result<(bool, String), DeploymentError> {
        require_unix("writing the directory of 'kes init'")
            .map_err(|error| DeploymentError::Refused(error.to_string()))?;

        let mut changed_nodes = Vec::new();
        for node in &self.nodes {
            // Read the file again, because another API may have been turned on since.
            let mut node = NodeConfig::read(node.directory.clone())?;
            check_editable(&node, api)?;
            let text = edit::enable(node.text.expose(), api.section())
                .map_err(|error| node.refused(&error))?;
            if text.expose() != node.text.expose() {
                node.text = text;
                changed_nodes.push(node);
            }
        }
        changed_nodes.iter().try_for_each(NodeConfig::save)?;

        let command = if self.nodes.iter().all(NodeConfig::runs_from_this_directory) {
            "kes reload".to_owned()
        } else {
            deploy_command(&shell_word(&self.directory.to_string_lossy()))
        };
        Ok((!changed_nodes.is_empty(), command))
    }

    /// Returns the URL of `api` at the node whose KES API has `url`, if the API has its own port.
    fn own_url(&self, api: Api, url: &str) -> Option<String> {
        let has_url = |node: &&NodeConfig| node.node().is_ok_and(|node| node.url() == url);
        let address = self
            .nodes
            .iter()
            .find(has_url)?
            .get(&format!("{}.address", api.section()))?;
        Some(format!(
            "{}:{}",
            url.rsplit_once(':')?.0,
            address.rsplit_once(':')?.1
        ))
    }
}

/// Fails if turning `api` on in `node` would have no effect, or needs a decision of the operator.
fn check_editable(node: &NodeConfig, api: Api) -> Result<(), DeploymentError> {
    let requirement = format!("{}.require_certificate", api.section());

    let problem = if node.is_on("tls.auth") && node.get(&requirement).is_none() {
        &format!("with 'tls.auth: on', you must also set '{requirement}'")
    } else if node.text.expose().contains(POSTPONED_PREFIX) {
        "some of its settings wait for a restore"
    } else if node.runs_on_this_machine()? && !node.runs_from_this_directory() {
        "the node runs from another copy of this directory"
    } else {
        return Ok(());
    };
    Err(node.refused(&problem))
}

/// What the variables for Vault transit and AWS KMS depend on.
#[derive(Default)]
pub struct ApiSettings {
    /// The directory of the cluster, if it is available.
    pub node_files: Option<NodeFiles>,
    /// The identity's [`aws_secret`], if it could be derived.
    pub aws_secret: Option<SecretString>,
    /// URLs of the servers that have not responded.
    unreachable: Vec<String>,
}

impl ApiSettings {
    /// Contacts each server of `client`, and reads the `directory` of `kes init`.
    pub async fn find(client: &Client, directory: Option<PathBuf>) -> Self {
        let failures = client.servers().into_iter().map(async |server| {
            let response = timeout(RESPONSE_TIMEOUT, server.version()).await;
            (!matches!(response, Ok(Ok(_)))).then(|| server.endpoints().concat())
        });
        Self {
            unreachable: join_all(failures).await.into_iter().flatten().collect(),
            node_files: match directory {
                Some(directory) => NodeFiles::read(client, directory).await,
                None => None,
            },
            aws_secret: None,
        }
    }

    /// Chooses the one URL that a client of `api` gets among the `servers`: its `former` one if
    /// that server responds, and otherwise the first that does.
    pub(super) fn choose_url(&self, api: Api, servers: &[String], former: Option<&str>) -> String {
        let url_of_api = |url: &String| {
            let own_url = self
                .node_files
                .as_ref()
                .and_then(|files| files.own_url(api, url));
            own_url.unwrap_or_else(|| url.clone())
        };
        let mut responding = servers
            .iter()
            .filter(|url| !self.unreachable.contains(url))
            .map(url_of_api);

        responding
            .clone()
            .find(|url| Some(url.as_str()) == former)
            .or_else(|| responding.next())
            .or_else(|| servers.first().map(url_of_api))
            .unwrap_or_default()
    }
}
