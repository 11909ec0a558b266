//! Plans what a playbook does on the hosts of the inventory's groups `kes_backup` and `kes_store`,
//! which run the backup job and MinIO.
//!
//! A run is a sequence of [`Stage`]s. In each, the playbook inspects all these hosts, gets a
//! [`Plan`], and carries it out. No stage relies on the plan of an earlier one, so an interrupted
//! run continues where it has stopped.
//!
//! [`run`] does all I/O. [`grants`] decides who gets access, [`refusals`] whether MinIO's hosts may
//! change, and [`stages`] what changes on each host. [`directory_files`] saves the directory.

mod access;
mod directory_files;
mod grants;
mod minio;
mod refusals;
mod stages;
mod tasks;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::BTreeMap;
use std::path::PathBuf;

use keswick_client::{Client, ClientError};
use serde::{Deserialize, Serialize};

use self::access::Access;
pub use self::access::Application;
use self::grants::{ClusterFacts, Grant};
use self::refusals::KeyProof;
use self::tasks::Tasks;
use super::host::SecretText;
use super::plan::{PREVIOUS_RELEASE, parse_request};
use super::report::Report;
use super::steps::Steps;
use crate::DeploymentError;

/// A part of a playbook's run.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Stage {
    /// Makes the grants, and runs the backup job. `deploy.yml` begins with this stage.
    #[default]
    Backup,
    /// Installs, reloads and checks the sidecars, without an effect on a running MinIO.
    Sidecars,
    /// Writes what takes effect with MinIO's restart.
    Settings,
    /// Restarts MinIO on all hosts at once.
    Restart,
    /// Waits until MinIO is ready.
    Wait,
    /// Checks the hosts, and runs the backup job, before the nodes are upgraded.
    BeforeUpgrade,
    /// Installs the package. The playbook carries this out on one host at a time.
    Upgrade,
    /// Stops MinIO and its sidecars before a restore.
    Stop,
    /// Refuses an outdated directory, before a playbook changes anything.
    Check,
    /// Saves the directory on the backup hosts, before the nodes get its files.
    BeforeChange,
    /// Saves the directory at the end of a run.
    Save,
    /// Records that the backup hosts have the directory.
    Saved,
}

/// What a playbook sends on standard input.
#[derive(Default, Deserialize)]
struct Request {
    stage: Stage,
    /// Whether the playbook runs with `--check`, so that the earlier stages have changed nothing.
    is_check: bool,
    /// Value of `kes_restart_store`.
    may_restart: bool,
    /// Value of `kes_outdated_directory`.
    may_be_outdated: bool,
    /// Whether `kes_keep` is `hosts`.
    keeps_host_files: bool,
    /// Whether no node's host has data. Only known before a restore.
    are_nodes_empty: bool,
    /// Seconds for which a host waits for a service. It comes from the command line.
    #[serde(skip)]
    timeout: u64,
    /// Path of the package, or empty.
    package: PathBuf,
    /// Value of `kes_old_data_key`: the path of a data key from MinIO's former KES, or empty.
    old_data_key: PathBuf,
    /// Names in `kes_dead_hosts`.
    dead: Vec<String>,
    /// Output of `inspect-service.sh` for each host of `kes_backup`. It is incomplete if the host
    /// is unreachable, or has failed in an earlier stage.
    backup: BTreeMap<String, SecretText>,
    /// The same for `kes_store`.
    store: BTreeMap<String, SecretText>,
}

/// What the playbook has to do in one stage.
#[derive(Default, Serialize)]
pub struct Plan {
    hosts: BTreeMap<String, Tasks>,
    /// What the grants have changed, or would change.
    changes: Vec<String>,
    notes: Vec<String>,
    /// Why the playbook fails after this stage.
    refusal: Option<String>,
    next: Option<Stage>,
    /// The oldest release that the playbook may install.
    oldest_release: &'static str,
}

/// The hosts of one group of the inventory.
#[derive(Default)]
struct Group<'a> {
    /// The reports of the hosts that work, by name.
    working: Vec<(&'a str, Report)>,
    /// Hosts that are unreachable, or have failed in an earlier stage.
    failed: Vec<&'a str>,
    /// Hosts that the operator leaves out.
    dead: Vec<&'a str>,
}

impl<'a> Group<'a> {
    fn new(reports: &'a BTreeMap<String, SecretText>, dead: &[String]) -> Self {
        let mut group = Self::default();
        for (name, text) in reports {
            match Report::parse(&text.0) {
                _ if dead.contains(name) => group.dead.push(name),
                Some(report) => group.working.push((name, report)),
                None => group.failed.push(name),
            }
        }
        group
    }

    /// Returns the name of a host whose state is unknown, if there is one.
    fn unseen(&self) -> Option<&'a str> {
        self.failed.first().or(self.dead.first()).copied()
    }

    fn any(&self, condition: impl Fn(&Report) -> bool) -> bool {
        self.working.iter().any(|(_, report)| condition(report))
    }
}

/// The request, with its reports parsed.
struct Inventory<'a> {
    request: &'a Request,
    backup: Group<'a>,
    store: Group<'a>,
}

impl<'a> Inventory<'a> {
    fn new(request: &'a Request) -> Self {
        Self {
            request,
            backup: Group::new(&request.backup, &request.dead),
            store: Group::new(&request.store, &request.dead),
        }
    }
}

/// Returns the plan for a playbook's `request`, which is JSON. In [`Stage::Backup`], also makes the
/// grants.
pub async fn run(steps: &Steps<'_>, request: &[u8]) -> Result<Plan, DeploymentError> {
    let request = Request {
        timeout: steps.timeout.as_secs(),
        ..parse_request(request)?
    };
    let inventory = Inventory::new(&request);
    let mut plan = Plan {
        oldest_release: PREVIOUS_RELEASE,
        ..Plan::default()
    };

    let directory = steps.nodes.directory;
    let may_save = match request.stage {
        Stage::BeforeUpgrade | Stage::Upgrade | Stage::Stop => false,
        stage => directory_files::check_is_current(directory, &inventory)? && stage != Stage::Check,
    };

    let has_new_file = if plan.add_without_cluster(&inventory) {
        may_save && plan.save_directory(directory, &inventory)?
    } else {
        Box::pin(deploy(steps, &inventory, may_save, &mut plan)).await?
    };
    // Each further stage records the file.
    if has_new_file && plan.next.is_none() && plan.refusal.is_none() {
        plan.next = Some(Stage::Saved);
    }
    Ok(plan)
}

/// Plans a stage of `deploy.yml` that depends on the cluster. Returns whether it writes a
/// directory file.
async fn deploy(
    steps: &Steps<'_>,
    inventory: &Inventory<'_>,
    may_save: bool,
    plan: &mut Plan,
) -> Result<bool, DeploymentError> {
    let request = inventory.request;
    let directory = steps.nodes.directory;
    let (client, cluster) = ClusterFacts::query(steps, request.is_check).await?;

    let mut grant_to = async |application: Application| {
        let grant = grants::decide(application, inventory, &cluster)?;
        if request.stage == Stage::Backup {
            match &client {
                Some(client) if !request.is_check => {
                    grant.make(application, directory, client, plan).await?;
                }
                _ => plan.changes.extend(grant.describe(application, directory)),
            }
        }
        Ok(grant)
    };
    // The backup's grant comes last, so that the first snapshot is likely to have the default key.
    let store_grant = grant_to(Application::Minio).await;
    let backup_grant = grant_to(Application::Backup).await;

    // Saving also adds a variable to the credentials of the backup job, so read them afterwards.
    let has_new_file = may_save && plan.save_directory(directory, inventory)?;
    let access_of = |application, grant: Result<Grant, String>| match grant? {
        Grant::Create if request.is_check => Ok(Access::predicted(application)),
        _ => Access::read(application, directory, request.is_check),
    };
    let store_access = access_of(Application::Minio, store_grant);
    let backup_access = access_of(Application::Backup, backup_grant);

    let mut store = refusals::check(inventory, &cluster, store_access);
    if let (Ok(allowed), Some(client)) = (&store, &client)
        && let Some(refusal) = first_failed_proof(client, &allowed.proofs).await?
    {
        store = Err(refusal);
    }
    plan.deploy(inventory, &cluster, &backup_access, &store);
    Ok(has_new_file)
}

/// Returns the refusal of the first of the `proofs` that the cluster fails, if any.
async fn first_failed_proof(
    client: &Client,
    proofs: &[KeyProof],
) -> Result<Option<String>, DeploymentError> {
    for proof in proofs {
        match client.decrypt(&proof.key, &proof.ciphertext, &[]).await {
            Ok(plaintext) if plaintext == proof.plaintext => {}
            Ok(_)
            | Err(ClientError::Api {
                status: 400 | 404, ..
            }) => return Ok(Some(proof.refusal.clone())),
            Err(error) => {
                let context = "failed to compare MinIO's key with the cluster's: ";
                return Err(DeploymentError::server(context)(error));
            }
        }
    }
    Ok(None)
}
