//! Writes the files of the node that `kes cluster add` adds, as a copy of those of an existing
//! model node, and adds the node to the directory's lists of members, servers and hosts.
//!
//! The files of a [service node](crate::directory::layout::Layout) are in [`SERVICE_HOME`].
//! [`Deployed`] is the directory's record of what Ansible has installed. It flags a service as
//! `is_new` until that service has joined the cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::secret::SecretBytes;
use keswick_crypto::tls::authority::{Authority, ServerNames, has_keswick_issuer};
use keswick_wire::cluster::ClusterStatus;

use super::{Request, cluster_address, is_service};
use crate::DeploymentError;
use crate::directory::certificates::{
    CERTIFICATE_FILE, KEY_FILE, add_trusted, encode_certificates, is_signed_by, names_for,
    names_of, new_key_pair, read_certificates, trusted_authority,
};
use crate::directory::deployed::Deployed;
use crate::directory::layout::PlannedNode;
use crate::directory::node_config::NodeConfig;
use crate::directory::{CONFIG_FILE, SERVICE_HOME, members};
use crate::notice::with_warnings;
use keswick_client::unchecked::Notice;

/// Derives the configuration of the new `node` from that of `model`, with the members in `status`.
pub(super) fn new_config(
    args: &Request<'_>,
    node: &PlannedNode,
    model: &NodeConfig,
    status: Option<&ClusterStatus>,
) -> Result<NodeConfig, DeploymentError> {
    let mut config = model.clone();
    if let Some(status) = status {
        // List the members of the cluster, and the nodes that are still waiting to join it.
        let mut deployed = Deployed::read(args.directory)?;
        deployed.nodes.retain(|_, other| other.is_new);
        let joining_nodes = &deployed.nodes;
        config.add_missing_members(&status.members)?;
        config.retain_members(|name| {
            status.member(name).is_some() || joining_nodes.contains_key(name)
        })?;
    }

    config.set(
        &format!("cluster.members.{}", node.name),
        &cluster_address(node),
    )?;
    config.set_addresses(node)?;
    if let Some(site) = args.site {
        config.set("cluster.site", site)?;
    }

    // A local node has its own folder, so redirect the paths that lead into that of the model.
    if let (Some(old), Some(new)) = (model.node()?.home, &node.home) {
        config.replace_path(&format!("{old}/"), &format!("{new}/"));
        config.set("cluster.path", &format!("{new}/data"))?;
        if config.get("audit.file.path").is_some() {
            config.set("audit.file.path", &node.audit_log())?;
        }
    }
    Ok(config)
}

/// Creates the folder of the new `node` with its `config`, from the files of `model`.
pub(super) fn write_node(
    directory: &Path,
    node: &PlannedNode,
    model: &NodeConfig,
    config: NodeConfig,
    others: &[NodeConfig],
    notify: fn(Notice),
) -> Result<(), DeploymentError> {
    let folder = directory.join(&node.name);

    // A service always gets its own key pair. So does a local node if the authority has signed the
    // model's certificate. Any other local node shares the model's key pair, which clients trust
    // already.
    let authority = trusted_authority(directory)?;
    let model_uses_authority = authority
        .as_ref()
        .is_some_and(|authority| uses_certificate_of(model, authority));
    let gets_own_key_pair = is_service(node) || model_uses_authority;

    let mut contents = BTreeMap::<PathBuf, _>::new();
    let mut folders = vec![folder.clone()];
    for (setting, path) in config.named_files()? {
        let file = path.file_name().unwrap_or_default();
        match action_for(&setting, &path, node, model, gets_own_key_pair) {
            PathAction::CreateFolder => folders.push(folder.join(file)),
            PathAction::CopyFromModel => {
                contents.insert(folder.join(file), files::read(&model.directory.join(file))?);
            }
            PathAction::AskOperatorToCopy => {
                notify(Notice::Warning(format!(
                    "copy {} from another node, for '{setting}'",
                    path.display()
                )));
            }
            PathAction::Skip => {}
        }
    }

    if gets_own_key_pair {
        let (key, chain) = with_warnings(notify, |warnings| {
            new_key_pair(authority.as_ref(), &served_names(node, others), warnings)
        })?;
        contents.insert(folder.join(KEY_FILE), SecretBytes::new(key.expose().into()));
        contents.insert(
            folder.join(CERTIFICATE_FILE),
            SecretBytes::new(encode_certificates(&chain).into()),
        );
    }

    // Write the configuration last, because it marks the folder as complete.
    let config_file = folder.join(CONFIG_FILE);
    let contents = contents
        .iter()
        .map(|(path, content)| (&**path, content.expose()))
        .chain([(&*config_file, config.text.expose().as_bytes())])
        .collect::<Vec<_>>();
    Ok(files::create_tree_of_bytes(&folders, &contents)?)
}

/// What to do about a path that the configuration of the new node names.
enum PathAction {
    CreateFolder,
    CopyFromModel,
    AskOperatorToCopy,
    Skip,
}

/// Decides how the new `node` gets the `path` that its `setting` names.
fn action_for(
    setting: &str,
    path: &Path,
    node: &PlannedNode,
    model: &NodeConfig,
    gets_own_key_pair: bool,
) -> PathAction {
    let is_local = !is_service(node);
    let runtime_folder = Path::new(node.home.as_deref().unwrap_or(SERVICE_HOME));
    let is_in_own_folder = path.parent() == Some(runtime_folder);
    if setting == "cluster.snapshots.directory" && is_local && is_in_own_folder {
        return PathAction::CreateFolder;
    }

    // `write_node` generates these two files.
    let is_generated = matches!(setting, "tls.key" | "tls.cert") && gets_own_key_pair;
    // Each node has its own data and its own key for the audit log.
    let is_per_node = setting == "cluster.path" || setting.starts_with("audit.file.");
    // A local node reads a file outside of its folder at the same path as the model.
    let is_shared_on_machine = is_local && !is_in_own_folder;
    if is_generated || is_per_node || is_shared_on_machine {
        return PathAction::Skip;
    }

    let file = path.file_name().unwrap_or_default();
    let is_secret = setting.contains("secret") || setting.contains("root_key");
    if model.directory.join(file).is_file() {
        PathAction::CopyFromModel
    } else if is_in_own_folder || is_secret {
        // The node needs the file, but the model's folder doesn't have it.
        PathAction::AskOperatorToCopy
    } else {
        // Assume that the host provides the file, as it does for the system's certificates.
        PathAction::Skip
    }
}

/// Returns whether `node` reads the key pair in its folder, and `authority` has signed that pair.
fn uses_certificate_of(node: &NodeConfig, authority: &Authority) -> bool {
    let chain = read_certificates(&node.directory.join(CERTIFICATE_FILE));
    node.reads_own_key_pair() && chain.is_ok_and(|chain| is_signed_by(authority, &chain[0]))
}

/// Returns the names for the certificate of `node`: its host, and the names that the certificates
/// of all `others` share, such as that of a load balancer.
pub(super) fn served_names(node: &PlannedNode, others: &[NodeConfig]) -> ServerNames {
    let aliases_per_node = others.iter().filter_map(aliases).collect::<Vec<_>>();
    let shared_names = aliases_per_node
        .iter()
        .flatten()
        .filter(|name| aliases_per_node.iter().all(|list| list.contains(name)));
    shared_names.fold(names_for(&node.host), |names, name| names.with(name))
}

/// Returns the names in the certificate of `node` except its host, or `None` if they are unknown.
fn aliases(node: &NodeConfig) -> Option<Vec<String>> {
    let host = node.node().ok()?.host;
    let chain = read_certificates(&node.directory.join(CERTIFICATE_FILE)).ok()?;
    let mut names = names_of(&chain[0]);
    names.retain(|name| *name != host);
    Some(names)
}

/// Adds `node` to the directory's lists of members, servers and hosts. For a service, also records
/// it in [`Deployed`].
///
/// Returns whether clients need a new copy of `servers.crt`, the certificates that they trust. The
/// certificate of a service is added to that file, unless an
/// [authority](crate::directory::certificates) of this program is its issuer.
pub(super) fn add_to_lists(
    args: &Request<'_>,
    config: &NodeConfig,
    node: &PlannedNode,
    status: Option<&ClusterStatus>,
    notify: fn(Notice),
) -> Result<bool, DeploymentError> {
    // Write the node into `cluster.members`, `admin.env` and the Ansible inventory.
    with_warnings(notify, |warnings| {
        members::add_to_lists(args.directory, config, warnings)
    })?;
    if !is_service(node) {
        return Ok(false);
    }

    let has_joined = status.is_some_and(|status| status.member(&config.name()).is_some());
    Deployed::edit(args.directory, |deployed| {
        let record = deployed.node(&config.name());
        if !has_joined {
            record.is_new = true;
        }
        record.is_learner = args.learner;
    })?;

    let chain = read_certificates(&config.directory.join(CERTIFICATE_FILE))?;
    let clients_need_certificate = !has_keswick_issuer(&chain[0]);
    if clients_need_certificate {
        for certificate in &chain {
            add_trusted(args.directory, certificate)?;
        }
    }
    Ok(clients_need_certificate)
}
