//! Plans what a playbook changes on each host, and in which order. If a change would be unsafe, the
//! whole plan is refused before anything is changed.
//!
//! The playbook sends what it has found on the hosts. [`run`] adds the state of the cluster, and
//! [`decide`] runs the checks and builds the [`Plan`].
//!
//! The [deployment directory](crate::directory) records which files it has deployed to each host. A
//! host's `wanted` files are those that it will have after the plan has been carried out.
//!
//! A *dead host* is one that the operator has named in `kes_dead_hosts`, and that the playbook
//! leaves out.

mod conflicts;
mod member_checks;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::secret::SecretBytes;
use keswick_base::text::decoding;
use keswick_wire::cluster::{ClusterHealth, ClusterStatus};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::conflicts::resolve_conflicts;
use self::member_checks::{check_free_for_restore, check_members, check_new_hosts};
use super::connections;
use super::host::{Host, SecretText};
use super::nodes::Nodes;
use super::restart::unhealthy_members;
use super::root_keys::{self, RotationStage};
use crate::DeploymentError;
use crate::directory::CONFIG_FILE;
use crate::directory::deployed::Deployed;
use crate::directory::node_config::NodeConfig;
use crate::directory::running_cluster::{RunningCluster, UnknownCluster};
use crate::directory::{check_not_encrypted, refused};
use crate::environment_file::SERVER_CERTIFICATES;
use crate::recovery::save::check_no_replacement;

/// Folder for the files that `kes_keep` has replaced.
const REPLACED_FOLDER: &str = "replaced";

/// The oldest release whose nodes can run beside those of this release.
pub(super) const PREVIOUS_RELEASE: &str = "0.11.0";

/// What a playbook sends on standard input.
#[derive(Deserialize)]
struct Request {
    job: Job,
    /// Whether the playbook runs with `--check`, so that nothing may be written.
    is_check: bool,
    /// Value of `kes_keep`: the side that wins a conflict. Empty if neither does.
    keep: String,
    /// Path of the package, or empty.
    package: PathBuf,
    /// Path of the file with the new root key, or empty.
    new_root_key: PathBuf,
    /// Output of `inspect.sh`, by the name in the inventory.
    hosts: BTreeMap<String, SecretText>,
}

/// The task of the playbook: to deploy the directory's files, to install another release, or to run
/// one stage of a root key rotation.
#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Job {
    Deploy,
    Upgrade,
    #[serde(untagged)]
    Rotation(RotationStage),
}

/// What the playbook has to do.
#[derive(Serialize)]
pub struct Plan {
    /// Names of all nodes, in the order in which they are changed.
    order: Vec<String>,
    hosts: BTreeMap<String, HostPlan>,
    /// Notes and warnings for the operator.
    notes: Vec<String>,
    /// The oldest release that the playbook may install.
    oldest_release: &'static str,
    /// Whether no host has a node's data.
    are_nodes_empty: bool,
    /// Whether a running cluster gets a root key for the first time.
    has_new_root_key: bool,
}

/// What the playbook has to do on one host.
#[derive(Serialize)]
struct HostPlan {
    /// The changes in words. If it is empty, the playbook changes no file on the host.
    summary: Vec<String>,
    needs_package: bool,
    /// Input of `write.sh` that makes the changes.
    write: SecretText,
    /// Input of `write.sh` that takes them back.
    undo: SecretText,
}

/// Parses what a playbook has sent on standard input.
pub(super) fn parse_request<T: DeserializeOwned>(request: &[u8]) -> Result<T, DeploymentError> {
    // Don't report the parser's error, which may quote a secret.
    serde_json::from_slice(request)
        .map_err(|_| refused("the input is not from a playbook of this release"))
}

/// Returns whether `path` is an existing .deb or .rpm package.
pub(super) fn is_package(path: &Path) -> bool {
    path.is_file()
        && path
            .extension()
            .is_some_and(|kind| kind == "deb" || kind == "rpm")
}

/// Queries the cluster, and returns the plan for a playbook's `request`, which is JSON.
pub async fn run(nodes: &Nodes<'_>, request: &[u8]) -> Result<Plan, DeploymentError> {
    let request = parse_request(request)?;
    let trusted = nodes.directory.join(SERVER_CERTIFICATES);
    check_not_encrypted(&trusted, files::read(&trusted)?.expose())?;

    let mut hosts = read_hosts(nodes, &request)?;
    let cluster = nodes.cluster().await;
    let is_healthy = cluster
        .as_ref()
        .is_ok_and(|cluster| cluster.status.health == ClusterHealth::Healthy);
    // In an unhealthy cluster, find the nodes that serve nothing, because they are changed first.
    if !is_healthy {
        for host in hosts.iter_mut().filter(|host| host.is_running) {
            host.serves_nothing = nodes.serves_nothing(host.config).await;
        }
    }
    decide(nodes, &request, hosts, cluster)
}

/// Returns the plan for `request`. Unless the request is a check or an upgrade, also records the
/// planned files in the directory, and archives their root keys.
fn decide(
    nodes: &Nodes<'_>,
    request: &Request,
    mut hosts: Vec<Host<'_>>,
    cluster: Result<RunningCluster, UnknownCluster>,
) -> Result<Plan, DeploymentError> {
    let former_keys = cluster
        .as_ref()
        .map(RunningCluster::former_root_keys)
        .unwrap_or_default();
    let replaced = resolve_and_check_files(nodes, request, &mut hosts, cluster.as_ref().ok())?;

    let status_or_reason = cluster.map(|cluster| cluster.status);
    check_members(nodes, &mut hosts, &status_or_reason)?;
    if request.job == Job::Upgrade {
        hosts.iter().try_for_each(check_restrictions)?;
    }
    check_package(&hosts, request)?;
    if let (Job::Upgrade, Ok(status)) = (request.job, &status_or_reason) {
        check_rolling_upgrade(status)?;
    }
    if let Job::Rotation(stage) = request.job {
        let status = check_all_healthy(&hosts, &status_or_reason)?;
        let has_new_key = !request.new_root_key.as_os_str().is_empty();
        root_keys::advance(
            &mut hosts,
            stage,
            has_new_key.then_some(request.new_root_key.as_path()),
            status,
            &former_keys,
        )?;
    }

    let status = status_or_reason.as_ref().ok();
    root_keys::check_changes(&hosts, status)?;
    let notes = collect_notes(nodes, request.job, &hosts, status, &replaced)?;

    let has_new_root_key = request.job != Job::Upgrade
        && root_keys::has_new_key(&hosts)
        && !Deployed::read(nodes.directory)?.awaits_restore;
    if has_new_root_key {
        check_no_replacement(nodes.directory)?;
    }

    if !request.is_check && request.job != Job::Upgrade {
        write_directory(nodes.directory, &mut hosts, &replaced)?;
    }
    sort_in_order_of_change(&mut hosts, status);
    Ok(Plan::new(&hosts, request.job, notes, has_new_root_key))
}

/// Fails if this release would refuse the configuration on `host`, because a restriction in it has
/// no effect.
fn check_restrictions(host: &Host<'_>) -> Result<(), DeploymentError> {
    let Some(config) = host.installed.get(CONFIG_FILE) else {
        return Ok(());
    };

    let text = decoding::utf8(config.expose());
    let problems = keswick_config::void_restrictions(&String::from_utf8_lossy(&text));
    if problems.is_empty() {
        return Ok(());
    }
    Err(refused(&format!(
        "{} would not start again with its {CONFIG_FILE}: {}. Correct the file, and run deploy.yml",
        host.name,
        problems.join("; ")
    )))
}

/// Resolves the conflicts, and checks that the resulting files can be deployed. Returns the files
/// that have lost a conflict. `cluster` is `None` if its state is unknown.
fn resolve_and_check_files(
    nodes: &Nodes<'_>,
    request: &Request,
    hosts: &mut [Host<'_>],
    cluster: Option<&RunningCluster>,
) -> Result<BTreeMap<String, SecretBytes>, DeploymentError> {
    // Check the hosts of new nodes before the conflicts. A host that is already in use would also
    // show up as a conflict, whose advice to overwrite its files would not help.
    let keeps_host_files = request.keep == "hosts";
    if !keeps_host_files && let Some(cluster) = cluster {
        check_new_hosts(hosts, &cluster.status)?;
    }

    if !keeps_host_files && Deployed::read(nodes.directory)?.awaits_restore {
        hosts.iter().try_for_each(check_free_for_restore)?;
    }

    let replaced = resolve_conflicts(hosts, &request.keep)?;
    // An upgrade deploys no files, and `kes_keep=hosts` takes them from the hosts, so neither needs
    // a complete directory.
    if !keeps_host_files && request.job != Job::Upgrade {
        hosts.iter().try_for_each(Host::check_complete)?;
    }
    check_dead_hosts(nodes, hosts, request.job)?;
    if let (Some(cluster), Job::Deploy) = (cluster, request.job) {
        connections::check_join_secrets(hosts, cluster)?;
    }
    Ok(replaced)
}

/// Returns the notes and warnings for the operator. Fails if clients would not trust a new
/// certificate.
fn collect_notes(
    nodes: &Nodes<'_>,
    job: Job,
    hosts: &[Host<'_>],
    status: Option<&ClusterStatus>,
    replaced: &BTreeMap<String, SecretBytes>,
) -> Result<Vec<String>, DeploymentError> {
    let mut notes = root_keys::notes(nodes.directory, hosts);
    if job == Job::Deploy {
        notes.extend(connections::check_certificates(nodes.directory, hosts)?);
        notes.extend(root_keys::rotation_note(hosts, status.is_some()));
        notes.extend(root_keys::shares_note(hosts));
    }
    notes.extend(nodes.dead.iter().map(|name| {
        format!(
            "WARNING: {name} is left out. If it runs again, it keeps its old admin, configured \
             policies and certificate until its next deployment"
        )
    }));
    notes.extend(
        replaced
            .keys()
            .map(|file| format!("the replaced {file} is kept in '{REPLACED_FOLDER}'")),
    );
    Ok(notes)
}

/// Sorts failed members first, because they must work again before another node may restart. Then
/// come the followers, and then the leader. New nodes come last, so that a running node has already
/// tried the new files.
fn sort_in_order_of_change(hosts: &mut [Host<'_>], status: Option<&ClusterStatus>) {
    hosts.sort_by_key(|host| {
        let member = status.and_then(|status| status.member(&host.name));
        let may_serve = host.is_running && !host.serves_nothing;
        let is_reachable = member.is_none_or(|member| member.reachable);
        let is_leader = status.is_some_and(|status| status.leader == host.name);
        // `false` sorts before `true`.
        (host.record.is_new, may_serve, is_reachable, is_leader)
    });
}

/// Returns the hosts that are not dead. Fails if the inventory and the directory list different
/// nodes.
fn read_hosts<'a>(
    nodes: &'a Nodes<'_>,
    request: &Request,
) -> Result<Vec<Host<'a>>, DeploymentError> {
    let names = nodes
        .configs
        .iter()
        .map(NodeConfig::name)
        .collect::<BTreeSet<_>>();
    if !request.hosts.keys().eq(&names) {
        return Err(refused(&format!(
            "the group 'kes' of the inventory has {}, but the directory has {}; change the members \
             with 'kes cluster add --files-only NAME' and 'kes cluster remove'",
            request.hosts.keys().cloned().collect::<Vec<_>>().join(", "),
            names.into_iter().collect::<Vec<_>>().join(", ")
        )));
    }

    let mut deployed = Deployed::read(nodes.directory)?;
    nodes
        .live_configs()
        .map(|config| match config.node()?.home {
            // A node with a `home` runs on this machine, not on a host of the inventory.
            Some(_) => Err(refused("the directory is not from 'kes init --hosts'")),
            None => Host::new(
                config,
                deployed.node(&config.name()).clone(),
                &request.hosts[&config.name()].0,
            ),
        })
        .collect()
}

/// Checks that `job` can do without the hosts that the operator has named as dead.
fn check_dead_hosts(
    nodes: &Nodes<'_>,
    hosts: &[Host<'_>],
    job: Job,
) -> Result<(), DeploymentError> {
    let is_unknown = |name: &&String| nodes.configs.iter().all(|node| node.name() != **name);
    if let Some(name) = nodes.dead.iter().find(is_unknown) {
        return Err(refused(&format!(
            "'kes_dead_hosts' has {name}, which is not the name of a host in the inventory"
        )));
    }

    let changes_secrets = |host: &Host<'_>| !host.record.is_new && host.changes_shared_secrets();
    if !nodes.dead.is_empty() && (job != Job::Deploy || hosts.iter().any(changes_secrets)) {
        return Err(refused(&format!(
            "an upgrade, and a change of root keys or join secrets, needs all hosts; repair or \
             replace {} first",
            nodes.dead.join(", ")
        )));
    }
    Ok(())
}

/// Checks that the request names a package if one is needed, and that an upgrade has nothing else
/// to do.
fn check_package(hosts: &[Host<'_>], request: &Request) -> Result<(), DeploymentError> {
    let has_host_without_files = hosts.iter().any(Host::is_blank);
    // `kes_keep` has no effect if there is no host to apply it to.
    let resolves_conflicts = !hosts.is_empty() && !request.keep.is_empty();
    if request.job == Job::Upgrade && (has_host_without_files || resolves_conflicts) {
        return Err(refused(
            "run deploy.yml first, which installs new hosts and applies 'kes_keep'",
        ));
    }

    let is_needed = request.job == Job::Upgrade || hosts.iter().any(|host| !host.has_package);
    if is_needed && !is_package(&request.package) {
        return Err(refused(
            "name an existing .deb or .rpm package with '-e kes_package=FILE'",
        ));
    }
    Ok(())
}

/// Checks that the members can be upgraded one at a time.
fn check_rolling_upgrade(status: &ClusterStatus) -> Result<(), DeploymentError> {
    let numbers = |version: &str| -> Vec<u64> {
        let parts = version.split(['.', '-', '+']);
        parts.map_while(|part| part.parse().ok()).collect()
    };
    let too_old = status
        .members
        .iter()
        .filter(|member| member.reachable && numbers(&member.version) < numbers(PREVIOUS_RELEASE))
        .map(|member| member.name.as_str())
        .collect::<Vec<_>>();
    if too_old.is_empty() {
        return Ok(());
    }

    Err(refused(&format!(
        "these members run a release before {PREVIOUS_RELEASE}, and cannot be upgraded one at a \
         time: {}. Save a snapshot with the old 'kes', stop all nodes, install the package, and \
         start them; see 'From an older release' in operate/upgrades.md",
        too_old.join(", ")
    )))
}

/// Checks the conditions for a root key rotation: all hosts are healthy members, and only their
/// root key files may change. Returns the status of the cluster.
fn check_all_healthy<'a>(
    hosts: &[Host<'_>],
    cluster: &'a Result<ClusterStatus, UnknownCluster>,
) -> Result<&'a ClusterStatus, DeploymentError> {
    let status = cluster
        .as_ref()
        .map_err(|reason| refused(&reason.to_string()))?;
    if let Some(problem) = unhealthy_members(status, /* except */ &[]) {
        return Err(refused(&problem));
    }

    for host in hosts {
        let root_key = host.root_key_file();
        if host.record.is_new
            || !host.is_running
            || host
                .changes()
                .iter()
                .any(|file| Some(*file) != root_key.as_deref())
        {
            return Err(refused(&format!(
                "{} differs from the directory; run deploy.yml first",
                host.name
            )));
        }
    }
    Ok(status)
}

/// Updates `directory` before any host is changed, so that it has a copy of every file that a host
/// is about to get or lose.
fn write_directory(
    directory: &Path,
    hosts: &mut [Host<'_>],
    replaced: &BTreeMap<String, SecretBytes>,
) -> Result<(), DeploymentError> {
    // Archive the root keys, and the files that have lost a conflict.
    root_keys::archive(directory, hosts)?;
    for (file, content) in replaced {
        files::archive(&directory.join(REPLACED_FOLDER), file, content.expose())?;
    }

    // Record that each file on a host may from now on have its old or its new content.
    Deployed::edit(directory, |deployed| {
        for host in &mut *hosts {
            host.begin_changes();
            *deployed.node(&host.name) = host.record.clone();
        }
    })?;

    // Write the files that each host will have into its node's folder. The folder has them already,
    // unless `kes_keep=hosts` or a root key rotation has replaced them.
    for host in hosts {
        for (file, content) in &host.wanted {
            let path = host.config.directory.join(file);
            if !files::read(&path).is_ok_and(|old| old.expose() == content.expose()) {
                files::write_private(&path, content.expose(), /* replace */ true)?;
            }
        }
    }
    Ok(())
}

impl Plan {
    /// Returns the plan that changes the `hosts` in the given order.
    fn new(hosts: &[Host<'_>], job: Job, notes: Vec<String>, has_new_root_key: bool) -> Self {
        Self {
            has_new_root_key,
            oldest_release: PREVIOUS_RELEASE,
            are_nodes_empty: hosts.iter().all(|host| !host.has_data),
            order: hosts.iter().map(|host| host.name.clone()).collect(),
            hosts: hosts
                .iter()
                .map(|host| (host.name.clone(), HostPlan::new(host, job)))
                .collect(),
            notes,
        }
    }
}

impl HostPlan {
    fn new(host: &Host<'_>, job: Job) -> Self {
        let changes = host.changes();
        let mut summary = Vec::new();
        if !host.has_package {
            summary.push("install the package".to_owned());
        }
        summary.extend(changes.iter().map(|file| {
            if host.wanted.contains_key(*file) {
                format!("write {file}")
            } else {
                format!("remove {file}")
            }
        }));

        if !host.is_running {
            summary.push("start".to_owned());
        } else if !changes.is_empty() || host.record.is_unfinished {
            summary.push("reload, and restart if a setting needs that".to_owned());
        }
        // An upgrade has its own tasks in the playbook. The empty summary keeps the playbook from
        // also deploying files.
        if job == Job::Upgrade {
            summary.clear();
        }

        Self {
            summary,
            needs_package: !host.has_package,
            write: host.script_input(&host.installed, &host.wanted),
            undo: host.script_input(&host.wanted, &host.installed),
        }
    }
}

#[cfg(test)]
mod tests;
