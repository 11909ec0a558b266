//! Compares a directory of `kes init` with its running cluster, to detect an outdated copy of the
//! directory.
//!
//! A command refuses to run if it would spread a difference to the nodes, and `kes diagnose`
//! reports all differences. Anything that can't be compared counts as equal.
//!
//! An operator may have several copies of the directory, and a change in one copy leaves the others
//! outdated.
//!
//! The directory has the key of one [authority](crate::directory::certificates), with which it
//! signs, and lists the authorities that clients trust in `servers.crt`. A node has a *superseded
//! authority* if its certificate comes from a later authority, or from the operator's own CA.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use keswick_client::Client;
use keswick_crypto::tls::authority::has_keswick_issuer;
use keswick_diagnosis::{Finding, Severity};
use keswick_node::KeptConfig;
use keswick_wire::cluster::ClusterStatus;
use keswick_wire::diagnosis::NodeReport;

use super::certificates::{
    AUTHORITY_FILE, CERTIFICATE_FILE, Certificate, is_superseded, names_of, presented_chains,
    read_authority, read_certificates, subject as certificate_subject, verifies,
};
use super::key_pairs::is_from_dropped_authority;
use super::node_config::NodeConfig;
use super::running_cluster::{RunningCluster, UnknownCluster};
use super::{ADMIN_KEY_FILE, refused};
use crate::DeploymentError;
use crate::api_key_file::read_api_key;
use crate::environment_file::SERVER_CERTIFICATES;

/// The kind of a difference between a directory and its cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DifferenceKind {
    /// The directory lacks a member.
    MissingMember,
    /// The directory marks a node as removed, but the node is a member.
    MarkedMember,
    /// A node of the directory was removed, or has not joined yet.
    NotMember,
    /// The setting `admin.identity`.
    Admin,
    /// Any other setting that all members should share.
    Setting,
    /// A node runs from the files of the directory, but has not loaded a change of them.
    NotLoaded,
    /// The root keys, their protection, or the join secrets.
    Secret,
    /// A node presents a name that its certificate in the directory lacks.
    ServedName,
    /// The issuer of a node's certificate is not trusted by the directory, or has superseded the
    /// authority with which the directory signs.
    Authority,
    /// A node presents a certificate of an authority that clients no longer trust.
    DroppedAuthority,
    /// `servers.crt` has an authority that no node uses any more.
    UnusedAuthority,
    /// `cluster.id` is not saved.
    MissingId,
}

impl DifferenceKind {
    fn remedy(self) -> &'static str {
        match self {
            Self::MissingMember => {
                "use the latest copy of the directory, or copy that node's files from its host \
                 into a folder with its name"
            }
            Self::MarkedMember => "run 'kes cluster add --files-only NAME'",
            Self::DroppedAuthority => "run 'kes cert renew NAME', and deploy its files",
            Self::NotMember => {
                "if it was removed, run 'kes cluster remove --if-exists NAME'; if it is new or \
                 being replaced, repeat that command"
            }
            Self::Admin | Self::Setting | Self::Secret => {
                "if the directory is outdated, use its \
                 latest copy, or take the files from the hosts; if it is newer, deploy it; see 'An \
                 outdated directory' in deploy/cluster.md"
            }
            Self::NotLoaded => "run 'kes reload', and restart the node if that command asks for it",
            Self::ServedName => {
                "use the latest copy of the directory, or run 'kes cert renew --add-name NAME'"
            }
            Self::Authority => "use the copy of the directory in which the authority was replaced",
            Self::UnusedAuthority => "run 'kes cert renew --drop-old'",
            Self::MissingId => {
                "run 'kes cluster save-id DIRECTORY'; for separate hosts, see deploy/cluster.md"
            }
        }
    }
}

/// The kind of a difference, and its description. In messages, the description follows the path
/// of the directory: "'kes-cluster' lacks root key …".
type Difference = (DifferenceKind, String);

/// The result of a comparison.
pub struct Comparison {
    directory: PathBuf,
    /// The running cluster, or the reason why its state is unknown.
    pub cluster: Result<RunningCluster, UnknownCluster>,
    /// The chain that each node presents, or the reason why it is unknown, by the node's name.
    pub presented: BTreeMap<String, Result<Vec<Certificate>, String>>,
    /// Each difference, with the names of the affected nodes.
    differences: BTreeMap<Difference, BTreeSet<String>>,
}

impl Comparison {
    /// Compares `directory` with the cluster of `client`. Returns `None` if it belongs to another
    /// cluster, and the reason as the error if either can't be read.
    pub async fn with_client(directory: &Path, client: &Client) -> Result<Option<Self>, String> {
        let nodes = NodeConfig::read_all(directory).map_err(|error| error.to_string())?;
        match RunningCluster::query(client, &nodes).await {
            Ok(cluster) => Ok(Some(Self::new(directory, &nodes, Ok(cluster)))),
            Err(UnknownCluster::Other) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Compares the `nodes` of `directory` with their `cluster`, and with the certificates that
    /// they present. Blocks.
    pub fn new(
        directory: &Path,
        nodes: &[NodeConfig],
        cluster: Result<RunningCluster, UnknownCluster>,
    ) -> Self {
        let presented = fetch_chains(nodes, cluster.as_ref().ok());
        let mut differences = BTreeMap::<_, BTreeSet<_>>::new();
        let mut add = |name: &str, difference| {
            differences
                .entry(difference)
                .or_default()
                .insert(name.to_owned());
        };

        // Compare the files and the certificate of each node in the directory.
        for node in nodes {
            let file_differences = match &cluster {
                Ok(cluster) => compare_files(node, cluster),
                Err(UnknownCluster::Denied(_)) => {
                    find_other_admin(directory, node).into_iter().collect()
                }
                Err(_) => Vec::new(),
            };
            let chain = presented
                .get(&node.name())
                .and_then(|chain| chain.as_ref().ok());
            let chain_difference = chain.and_then(|chain| compare_chain(directory, node, chain));
            for difference in file_differences.into_iter().chain(chain_difference) {
                add(&node.name(), difference);
            }
        }

        if let Ok(cluster) = &cluster {
            for (name, difference) in find_missing_members(directory, nodes, cluster) {
                add(&name, difference);
            }
        }

        // These differences affect no particular node, so only `findings` reports them.
        for difference in find_unused_authorities(directory, &presented) {
            differences.insert(difference, BTreeSet::new());
        }

        Self {
            directory: directory.to_owned(),
            cluster,
            presented,
            differences,
        }
    }

    /// Returns whether the node `name` has a difference of this `kind`.
    pub fn has(&self, kind: DifferenceKind, name: &str) -> bool {
        !self
            .describe(|other, node| other == kind && node == name)
            .is_empty()
    }

    /// Fails if the command would spread a difference. `would_spread` decides that from the
    /// kind of a difference and the name of an affected node.
    pub fn refuse(
        &self,
        would_spread: impl Fn(DifferenceKind, &str) -> bool,
    ) -> Result<(), DeploymentError> {
        match &self.describe(would_spread)[..] {
            [] => Ok(()),
            lines => Err(refused(&lines.join("\n"))),
        }
    }

    /// Describes each difference that has one of the `kinds`.
    pub fn warnings(&self, kinds: &[DifferenceKind]) -> Vec<String> {
        self.describe(|kind, _| kinds.contains(&kind))
    }

    /// Returns a warning if the members or their settings are unknown.
    pub fn warning_if_incomplete(&self) -> Option<String> {
        let reason = match &self.cluster {
            Ok(cluster) if !cluster.reports.is_empty() => return None,
            Ok(_) => "the members do not report their settings".to_owned(),
            Err(reason) => reason.to_string(),
        };
        let warning = format!(
            "'{}' may be outdated, and could not be checked: {reason}",
            self.directory.display()
        );
        Some(warning)
    }

    /// Returns one line for each difference, with those of its nodes that `is_selected` accepts.
    /// Omits a difference without such a node.
    fn describe(&self, is_selected: impl Fn(DifferenceKind, &str) -> bool) -> Vec<String> {
        self.differences
            .iter()
            .filter_map(|((kind, text), nodes)| {
                let nodes = nodes
                    .iter()
                    .map(String::as_str)
                    .filter(|node| is_selected(*kind, node))
                    .collect::<Vec<_>>()
                    .join(", ");
                (!nodes.is_empty()).then(|| {
                    format!(
                        "{nodes}: '{}' {text}; {}",
                        self.directory.display(),
                        kind.remedy()
                    )
                })
            })
            .collect()
    }

    /// Returns the differences as findings of `kes diagnose`.
    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        self.differences.iter().map(|((kind, text), nodes)| {
            let (severity, code) = match kind {
                DifferenceKind::MissingId => (Severity::Note, "cluster_id_missing"),
                DifferenceKind::NotMember | DifferenceKind::UnusedAuthority => {
                    (Severity::Note, "directory_differs")
                }
                _ => (Severity::Warning, "directory_differs"),
            };
            let message = format!("'{}' {text}", self.directory.display());
            Finding::new(severity, code, message, kind.remedy())
                .on(nodes.iter().map(String::as_str))
        })
    }
}

/// Returns the chain that each node presents. Doesn't wait for members that `cluster` can't reach.
fn fetch_chains(
    nodes: &[NodeConfig],
    cluster: Option<&RunningCluster>,
) -> BTreeMap<String, Result<Vec<Certificate>, String>> {
    let mut results = BTreeMap::new();
    let mut servers = BTreeMap::new();
    for node in nodes {
        let name = node.name();
        let member = cluster.and_then(|cluster| cluster.status.member(&name));
        match (node.node(), member) {
            (_, Some(member)) if !member.reachable => {
                results.insert(name, Err(member.error.clone()));
            }
            (Err(error), _) => {
                results.insert(name, Err(error.to_string()));
            }
            (Ok(location), _) => {
                servers.insert(name, (location.host, location.port));
            }
        }
    }

    let chains = presented_chains(&servers.values().cloned().collect::<Vec<_>>())
        .into_iter()
        .map(|chain| chain.map_err(|error| error.to_string()));
    results.extend(servers.into_keys().zip(chains));
    results
}

/// Returns the name and a difference for each member of `cluster` that is not among the `nodes` of
/// `directory`.
fn find_missing_members(
    directory: &Path,
    nodes: &[NodeConfig],
    cluster: &RunningCluster,
) -> Vec<(String, Difference)> {
    let removed = NodeConfig::read_removed(directory);
    let mut missing = Vec::new();
    for member in &cluster.status.members {
        let is_member = |node: &NodeConfig| node.name() == member.name && cluster.has_member(node);
        if nodes.iter().any(is_member) {
            continue;
        }

        let difference = if removed.iter().any(is_member) {
            let text = "marks this member as removed".to_owned();
            (DifferenceKind::MarkedMember, text)
        } else {
            let text = format!("lacks the member at {}", member.address);
            (DifferenceKind::MissingMember, text)
        };
        missing.push((member.name.clone(), difference));
    }
    missing
}

/// Returns a difference for each authority that `directory` still trusts, although it is superseded
/// for every node.
fn find_unused_authorities(
    directory: &Path,
    presented: &BTreeMap<String, Result<Vec<Certificate>, String>>,
) -> Vec<Difference> {
    let trusted = read_certificates(&directory.join(SERVER_CERTIFICATES)).unwrap_or_default();
    let mut unused = Vec::new();
    for authority in &trusted {
        // A node whose chain is unknown may still use the authority.
        let is_unused = presented.values().all(|chain| {
            chain
                .as_ref()
                .is_ok_and(|chain| is_superseded(authority, chain, &trusted))
        });
        if is_unused {
            let subject = certificate_subject(authority);
            let text = format!("still trusts {subject}, which no node uses");
            unused.push((DifferenceKind::UnusedAuthority, text));
        }
    }
    unused
}

/// Looks for the reason why the cluster has rejected the credentials. If the admin key in
/// `directory` matches the `admin.identity` of `node` and was still rejected, the cluster has
/// another admin. Returns that difference.
fn find_other_admin(directory: &Path, node: &NodeConfig) -> Option<Difference> {
    let key = read_api_key(&directory.join(ADMIN_KEY_FILE)).ok()?;
    // A local node runs from the files in this directory, so they can't be outdated.
    if node.runs_from_this_directory() || key.identity().as_str() != node.admin()? {
        return None;
    }
    let text = "has an `admin.identity` that the cluster rejects";
    Some((DifferenceKind::Admin, text.to_owned()))
}

/// Compares the `chain` that `node` presents with the authorities and the node's certificate in
/// `directory`. Returns the first difference, if there is one.
fn compare_chain(directory: &Path, node: &NodeConfig, chain: &[Certificate]) -> Option<Difference> {
    // The directory doesn't manage certificates of the operator's own CA.
    if !has_keswick_issuer(&chain[0]) {
        return None;
    }

    if is_from_dropped_authority(directory, node, chain) {
        let text = "has dropped the authority of the node's certificate, so clients reject it";
        return Some((DifferenceKind::DroppedAuthority, text.to_owned()));
    }

    let trusted = read_certificates(&directory.join(SERVER_CERTIFICATES)).ok()?;
    let signer = read_authority(&directory.join(AUTHORITY_FILE))
        .ok()
        .flatten();
    let is_trusted = verifies(&trusted, chain, /* host */ None);
    let signs_with_former_authority =
        signer.is_some_and(|signer| is_superseded(signer.certificate(), chain, &trusted));
    if !is_trusted || signs_with_former_authority {
        let text = format!(
            "is outdated, or of another cluster: the node presents another certificate, from the \
             authority {}",
            certificate_subject(chain.last()?)
        );
        return Some((DifferenceKind::Authority, text));
    }

    compare_names(node, &chain[0])
}

/// Returns a difference if the certificate that `node` has `presented` has names that its
/// certificate in the directory lacks.
fn compare_names(node: &NodeConfig, presented: &Certificate) -> Option<Difference> {
    let stored_chain = read_certificates(&node.directory.join(CERTIFICATE_FILE)).ok()?;
    let stored = stored_chain.first()?;
    if !has_keswick_issuer(stored) {
        return None;
    }

    let stored_names = names_of(stored);
    let mut missing = names_of(presented);
    missing.retain(|name| !stored_names.contains(name));
    let text = format!(
        "lacks names that the node's certificate has: {}",
        missing.join(", ")
    );
    (!missing.is_empty()).then_some((DifferenceKind::ServedName, text))
}

/// Returns the differences between the files of `node` and the running `cluster`.
fn compare_files(node: &NodeConfig, cluster: &RunningCluster) -> Vec<Difference> {
    let status = &cluster.status;
    let name = node.name();
    let own_report = cluster.reports.get(&name);
    let is_member = status.member(&name).is_some();

    let mut differences = Vec::new();
    // Don't report the members that a takeover has excluded until the operator has ended that
    // takeover.
    if !is_member && !status.takeover_excluded.contains(&name) {
        differences.push((
            DifferenceKind::NotMember,
            "has a node that is not a member".to_owned(),
        ));
    }

    if is_member {
        differences.extend(find_missing_id(node, own_report));
        // A local member runs from these very files, so they can't be outdated.
        if node.runs_from_this_directory() {
            if let Some(report) = own_report {
                let config = evaluate_config(node);
                let changes = compare_settings(&config, report);
                differences.extend(changes.map(|(_, text)| (DifferenceKind::NotLoaded, text)));
            }
            return differences;
        }
    }

    differences.extend(compare_cluster_id(node, status));
    differences.extend(compare_key_location(node, status));

    let config = evaluate_config(node);
    let missing_root_key = find_missing_root_key(&config, status);
    let has_root_key = missing_root_key.is_none();
    differences.extend(missing_root_key);

    // If the node has not reported, compare its files with the member that was queried.
    if let Some(report) = own_report.or(cluster.reports.get(&status.node)) {
        differences.extend(compare_settings(&config, report));
        if has_root_key && let Some(text) = compare_secrets(&config, report) {
            differences.push((DifferenceKind::Secret, text));
        }
    }
    differences
}

/// Returns a difference if `cluster.id` is missing from the configuration of `node`: in the
/// directory, or according to the node's `report`, on its host.
fn find_missing_id(node: &NodeConfig, report: Option<&NodeReport>) -> Option<Difference> {
    let reports_no_id = report.is_some_and(|report| {
        let has_read_its_files = report.config.secrets.is_some();
        has_read_its_files && report.config.cluster_id.is_none()
    });
    // A local node has no files other than those in the directory.
    let host_lacks_id = reports_no_id && !node.runs_from_this_directory();
    let directory_lacks_id = !node.has("cluster.id");

    // The whole message reads "'DIRECTORY' or the node's host lacks …".
    let text = "or the node's host lacks `cluster.id`, so nodes without their volumes would \
                form an empty cluster";
    (directory_lacks_id || host_lacks_id).then(|| (DifferenceKind::MissingId, text.to_owned()))
}

/// Returns a difference if `node` is configured with the ID of another cluster.
fn compare_cluster_id(node: &NodeConfig, status: &ClusterStatus) -> Option<Difference> {
    let id = node.cluster_id()?;
    if id == status.cluster_id {
        return None;
    }
    let text = format!(
        "has `cluster.id` {id}, but the cluster has {}",
        status.cluster_id
    );
    Some((DifferenceKind::Setting, text))
}

/// Returns a difference if only one of `node` and the cluster uses an external keystore.
fn compare_key_location(node: &NodeConfig, status: &ClusterStatus) -> Option<Difference> {
    // A node with `cluster.migrate` can reach both the cluster's keys and an external keystore, so
    // it fits either location.
    if node.has("keystore") == status.keys_elsewhere || node.is_on("cluster.migrate") {
        return None;
    }
    let text = "disagrees with the cluster on whether the keys are in a `keystore`";
    Some((DifferenceKind::Setting, text.to_owned()))
}

/// Evaluates the configuration of `node`. If that fails, the result has only the admin.
fn evaluate_config(node: &NodeConfig) -> KeptConfig {
    KeptConfig::evaluate(node.text.expose(), &node.directory).unwrap_or_else(|| KeptConfig {
        settings: node
            .get("admin.identity")
            .map(|admin| ("admin.identity", admin))
            .into_iter()
            .collect(),
        ..KeptConfig::default()
    })
}

/// Returns a difference if `config` is known to lack the cluster's active root key.
fn find_missing_root_key(config: &KeptConfig, status: &ClusterStatus) -> Option<Difference> {
    let active_key_id = &status.root_key.key_id;
    let keys = config.root_keys.as_ref()?;
    if keys
        .iter()
        .any(|key| key.id().to_string() == *active_key_id)
    {
        return None;
    }
    let text = format!("lacks root key {active_key_id}, which new snapshots and nodes need");
    Some((DifferenceKind::Secret, text))
}

/// Returns a difference for each setting that has another value in `config` than in the `report` of
/// a running node.
fn compare_settings(config: &KeptConfig, report: &NodeReport) -> impl Iterator<Item = Difference> {
    config.settings.iter().filter_map(|(setting, stored)| {
        let running = report
            .settings
            .get(*setting)
            .filter(|running| *running != stored)?;
        let kind = match *setting {
            "admin.identity" => DifferenceKind::Admin,
            _ => DifferenceKind::Setting,
        };
        Some((kind, describe_setting(setting, stored, running)))
    })
}

/// Describes that `setting` has the value `stored` in the directory, but `running` on a node.
fn describe_setting(setting: &str, stored: &str, running: &str) -> String {
    let feature = match setting {
        "transit.mount" => "the Vault API",
        "aws_kms" => "the AWS KMS API",
        "audit" => "the audit log",
        _ => "",
    };
    match (setting, stored, running) {
        ("admin.identity", ..) => format!("has another admin (`{setting}`) than the node"),
        ("policy", ..) => format!("has other policies (`{setting}`) than the node"),
        (.., "off") if !feature.is_empty() => {
            format!("turns {feature} on, but it is still off on the node")
        }
        (_, "off", _) if !feature.is_empty() => {
            format!("turns {feature} off, but the node still has it")
        }
        _ => format!("sets `{setting}` to {stored}, but the node uses {running}"),
    }
}

/// Describes the first difference between the root keys, their protection and the join secrets in
/// `config` and those of a running node. Returns `None` if no difference is known.
fn compare_secrets(config: &KeptConfig, report: &NodeReport) -> Option<String> {
    let running = report.config.secrets.as_ref()?;
    let keys = config.root_keys.as_deref().unwrap_or_default();

    let root_keys: Vec<_> = keys.iter().map(|key| key.id().to_string()).collect();
    let protections: Vec<_> = keys.iter().map(ToString::to_string).collect();
    let join_secrets = config.join_secrets.as_deref().unwrap_or_default();

    describe_lists("other root keys", &root_keys, &running.root_keys)
        .or_else(|| describe_lists("another protection", &protections, &running.protections))
        .or_else(|| describe_lists("other join secrets", join_secrets, &running.join_secrets))
}

/// Describes the difference between a `stored` list in the directory and that of a `running` node.
/// Returns `None` if they are equal, or if one is empty and so can't be compared.
fn describe_lists(kind: &str, stored: &[String], running: &[String]) -> Option<String> {
    if stored.is_empty() || running.is_empty() || stored == running {
        return None;
    }
    Some(format!(
        "has {kind} ({}) than the cluster ({})",
        stored.join(", "),
        running.join(", ")
    ))
}
