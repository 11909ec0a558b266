//! Decides whether a playbook gives the backup job and MinIO access, and runs `kes access grant`.
//!
//! A first grant needs proof that the application is new. A policy blocks a restore, and a new
//! default key makes the data of a MinIO that had a key unreadable. A repeated grant has no flags,
//! so it never revives a revoked API key.

use std::path::Path;
use std::process::{Command, Stdio};

use keswick_base::os::files;
use keswick_client::{Client, ClientError};
use keswick_wire::cluster::ClusterHealth;
use keswick_wire::error::{IDENTITY_NOT_FOUND, POLICY_NOT_FOUND};
use serde::Deserialize;

use super::access::{Application, outdated_files};
use super::minio::mentions_key;
use super::{Inventory, Plan, refusals};
use crate::DeploymentError;
use crate::api_key_file::read_api_key;
use crate::directory::deployed::Deployed;
use crate::directory::running_cluster::RunningCluster;
use crate::directory::{ADMIN_ENVIRONMENT, ADMIN_KEY_FILE};
use crate::environment_file::{SERVER_CERTIFICATES, VariableSet};
use crate::grant::credentials::API_KEY_FILE;
use crate::playbook::report::Report;
use crate::playbook::restart::unhealthy_members;
use crate::playbook::steps::Steps;
use crate::written_environment::WrittenEnvironment;
use keswick_application_rights::default_keys::existing_key;

/// Name of the default key that the playbook creates.
pub(super) const DEFAULT_KEY_NAME: &str = "minio-default";

/// What the decisions need to know about the cluster and its admin's machine.
#[derive(Default)]
pub(super) struct ClusterFacts {
    pub(super) id: String,
    pub(super) awaits_restore: bool,
    pub(super) has_any_policy: bool,
    /// The applications that have a policy.
    pub(super) granted: Vec<Application>,
    /// The applications that have a directory beside the deployment directory.
    pub(super) with_directory: Vec<Application>,
    /// The applications whose directory has an API key without access.
    pub(super) revoked: Vec<Application>,
    /// Whether the cluster keeps a removed key under the name of the default key.
    pub(super) has_removed_default_key: bool,
    /// Why not all members on live hosts can serve requests, or `None` if they can.
    pub(super) health_problem: Option<String>,
}

impl ClusterFacts {
    /// Returns a client of the cluster, and its facts. For a check before the first deployment,
    /// returns no client, and the facts of an empty cluster.
    pub(super) async fn query(
        steps: &Steps<'_>,
        is_check: bool,
    ) -> Result<(Option<Client>, Self), DeploymentError> {
        let nodes = steps.nodes;
        let mut facts = Self {
            awaits_restore: Deployed::read(nodes.directory)?.awaits_restore,
            ..Self::default()
        };
        for application in Application::ALL {
            if files::has_entries(&application.local_folder(nodes.directory))? {
                facts.with_directory.push(application);
            }
        }
        if is_check && nodes.configs.iter().all(|node| !node.has("cluster.id")) {
            return Ok((None, facts));
        }

        let RunningCluster { client, status, .. } = steps.await_quorum().await?;
        let failed = || DeploymentError::server("failed to look up the applications: ");
        for application in Application::ALL {
            match client.get_policy(application.name()).await {
                Ok(_) => facts.granted.push(application),
                Err(error) if error.is_api(404, POLICY_NOT_FOUND) => {}
                Err(error) => return Err(failed()(error)),
            }
            // Ignore the error of a damaged directory, which the grant reports.
            let key_file = application.local_folder(nodes.directory).join(API_KEY_FILE);
            if let Ok(key) = read_api_key(&key_file)
                && let Err(error) = client.describe_identity(key.identity().as_str()).await
                && error.is_api(404, IDENTITY_NOT_FOUND)
            {
                facts.revoked.push(application);
            }
        }
        if !facts.granted.contains(&Application::Minio) {
            facts.has_removed_default_key = match client.deleted_keys(DEFAULT_KEY_NAME).await {
                // An external keystore keeps no removed keys.
                Err(ClientError::NotClustered | ClientError::Api { status: 501, .. }) => false,
                removed => removed
                    .map_err(failed())?
                    .iter()
                    .any(|key| key.name == DEFAULT_KEY_NAME),
            };
        }

        facts.awaits_restore |= status.health == ClusterHealth::Restoring;
        facts.has_any_policy = status.policies > 0;
        facts.health_problem = unhealthy_members(&status, nodes.dead);
        facts.id = status.cluster_id;
        Ok((Some(client), facts))
    }
}

/// The kind of grant that an application gets.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Grant {
    /// Creates the policy and the credentials, and for MinIO the default key.
    Create,
    /// Updates the servers and the certificates in existing credentials.
    Repeat,
}

/// Returns the grant of `application`, or why it gets none and what the operator can do.
pub(super) fn decide(
    application: Application,
    inventory: &Inventory<'_>,
    cluster: &ClusterFacts,
) -> Result<Grant, String> {
    let name = application.name();
    let group = match application {
        Application::Backup => &inventory.backup,
        Application::Minio => &inventory.store,
    };
    if group.working.is_empty() {
        return Err(format!("no host of '{name}' was inspected"));
    }
    if cluster.awaits_restore {
        return Err("the cluster awaits its restore; see guide/restore.md".to_owned());
    }

    let is_installed =
        |application: Application, report: &Report| !application.installed(report).0.is_empty();
    let has_other_copies = inventory
        .backup
        .any(|report| report.values("copies").iter().any(|id| *id != cluster.id));
    let had_cluster = has_other_copies
        || !cluster.with_directory.is_empty()
        || inventory
            .backup
            .any(|report| is_installed(Application::Backup, report))
        || inventory
            .store
            .any(|report| is_installed(Application::Minio, report));
    if had_cluster && !cluster.has_any_policy {
        return Err(format!(
            "the cluster has no policies, but backups or credentials of an earlier cluster exist. \
             A grant would block the restore of that cluster; see guide/restore.md. If you do \
             want an empty cluster, move those files away, or run: {}",
            first_grant(Application::Backup)
        ));
    }

    if cluster.revoked.contains(&application) {
        let way_out = if cluster.granted.contains(&application) {
            format!(
                "Use the latest copy of that directory, which {} on a host may be. Only if a \
                 restore has lost this very API key, run 'kes access grant {name} --reuse'",
                application.host_folder()
            )
        } else {
            format!(
                "The policy '{name}' is gone too. Move that directory away, and repeat the first \
                 grant with its options"
            )
        };
        return Err(format!(
            "the API key in '{name}-access' was revoked or replaced. {way_out}"
        ));
    }
    if cluster.with_directory.contains(&application) {
        return Ok(Grant::Repeat);
    }
    if cluster.granted.contains(&application) {
        return Err(format!(
            "'{name}-access' is not beside the cluster's directory. Copy it there. If it is lost, \
             create another API key: kes access grant {name} --out {name}-access {}",
            application.file_flags()
        ));
    }

    // An unseen host may have the only trace of an earlier cluster or key.
    if let Some(host) = inventory.backup.unseen().or(group.unseen()) {
        return Err(format!("the first grant of '{name}' needs {host}"));
    }
    let is_used = group.any(|report| is_installed(application, report));
    match application {
        Application::Backup if is_used => Err(format!(
            "a host has {} already, but the cluster has no policy 'backup'. If you want to \
             replace those credentials, run: {}",
            application.host_folder(),
            first_grant(application)
        )),
        Application::Backup => Ok(Grant::Create),
        Application::Minio => {
            refusals::inspect_all(inventory)?;
            let sign_of_key = if is_used || group.any(mentions_key) {
                "its hosts have, or had, settings for a key"
            } else if has_other_copies {
                "the backup folder has the snapshots of another cluster"
            } else if cluster.has_removed_default_key {
                "the cluster keeps its default key as removed, for 'kes key restore'"
            } else {
                return Ok(Grant::Create);
            };
            Err(format!(
                "MinIO may have a key already: {sign_of_key}. The cluster needs that key, and your \
                 grant; see guide/from-minio-kes.md or deploy/from-static-key.md. Only if MinIO \
                 has never had a key, run: kes key create {DEFAULT_KEY_NAME} && {}",
                first_grant(application)
            ))
        }
    }
}

/// Returns the command of the first grant of `application`.
fn first_grant(application: Application) -> String {
    let rights = match application {
        Application::Backup => "--preset backup",
        Application::Minio => "--keys 'minio-*' --preset object-store",
    };
    let (name, flags) = (application.name(), application.file_flags());
    format!("kes access grant {name} {rights} {flags}")
}

/// The part of the output of `kes access grant --json` that the playbook shows.
#[derive(Deserialize)]
struct GrantOutput {
    changes: Vec<String>,
}

impl Grant {
    /// Returns what the grant would change.
    pub(super) fn describe(self, application: Application, directory: &Path) -> Vec<String> {
        match (self, application) {
            (Self::Create, Application::Backup) => vec![first_grant(application)],
            (Self::Create, Application::Minio) => vec![
                format!("kes key create --if-missing {DEFAULT_KEY_NAME}"),
                first_grant(application),
            ],
            (Self::Repeat, _) => outdated_files(application, directory)
                .iter()
                .map(|file| format!("{}-access: update {file}", application.name()))
                .collect(),
        }
    }

    /// Makes the grant with the credentials of `client`, and adds its changes and warnings to
    /// `plan`. Returns the message of a failure.
    pub(super) async fn make(
        self,
        application: Application,
        directory: &Path,
        client: &Client,
        plan: &mut Plan,
    ) -> Result<(), String> {
        let name = application.name();
        if (self, application) == (Self::Create, Application::Minio) {
            let failed = |error| format!("failed to create {DEFAULT_KEY_NAME}: {error}");
            if existing_key(client, DEFAULT_KEY_NAME)
                .await
                .map_err(failed)?
                .is_none()
            {
                client.create_key(DEFAULT_KEY_NAME).await.map_err(failed)?;
            }
        }

        let line = match self {
            Self::Create => first_grant(application).replace('\'', ""),
            Self::Repeat => format!("kes access grant {name}"),
        };
        let output = as_admin(directory, client)
            .await
            .map_err(|error| error.to_string())?
            .args(line.split(' ').skip(1).chain(["--json"]))
            .output()
            .map_err(|error| format!("failed to run '{line}': {error}"))?;
        let messages = String::from_utf8_lossy(&output.stderr);
        let report = serde_json::from_slice::<GrantOutput>(&output.stdout).ok();
        let Some(report) = report.filter(|_| output.status.success()) else {
            return Err(format!(
                "'kes access grant {name}' has failed: {}",
                messages.trim()
            ));
        };

        plan.notes.extend(messages.lines().map(str::to_owned));
        plan.changes.extend(match self {
            Self::Create => self.describe(application, directory),
            Self::Repeat => report
                .changes
                .iter()
                // The text after the semicolon is a step that the playbook does.
                .filter_map(|change| change.split(';').next())
                .map(|change| format!("{name}-access: {change}"))
                .collect(),
        });
        Ok(())
    }
}

/// Returns a command that runs this program beside `directory`, with the servers of its
/// `admin.env`, and with the credentials of `client`. These are either the admin key of the
/// directory, or those in this process's environment.
async fn as_admin(directory: &Path, client: &Client) -> Result<Command, DeploymentError> {
    let program = std::env::current_exe().map_err(files::failed("find", Path::new("kes")))?;
    let servers = WrittenEnvironment::read(&directory.join(ADMIN_ENVIRONMENT))?.servers();
    let [server_variable, ca_variable, key_variable] = VariableSet::Kes.names();

    let mut command = Command::new(program);
    command
        .current_dir(directory.join(".."))
        .stdin(Stdio::null())
        .env_remove("MINIO_KES_SERVER")
        .env(server_variable, servers.join(","))
        .env(ca_variable, directory.join(SERVER_CERTIFICATES));

    let user = client
        .describe_self()
        .await
        .map_err(DeploymentError::server("failed to identify the admin: "))?;
    if let Ok(key) = read_api_key(&directory.join(ADMIN_KEY_FILE))
        && key.identity().as_str() == user.identity
    {
        for name in VariableSet::Kes.conflicting_names() {
            command.env_remove(name);
        }
        command
            .env(key_variable, "")
            .env("KES_API_KEY_FILE", directory.join(ADMIN_KEY_FILE));
    }
    Ok(command)
}
