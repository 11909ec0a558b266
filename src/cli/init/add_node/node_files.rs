//! Writes the files of the node that `kes cluster add` adds, as a copy of those of an existing
//! *model* node, and adds the node to the directory's lists.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::secret::SecretBytes;
use keswick_crypto::tls::authority::{Authority, ServerNames, has_keswick_issuer};
use keswick_deployment::directory::certificates::{
    CERTIFICATE_FILE, KEY_FILE, add_trusted, encode_certificates, is_signed_by, names_for,
    names_of, new_key_pair, read_certificates, trusted_authority,
};
use keswick_deployment::directory::deployed::Deployed;
use keswick_deployment::directory::layout::PlannedNode;
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::{CONFIG_FILE, SERVICE_HOME, members};
use keswick_wire::cluster::ClusterStatus;

use crate::failure::Failure;
use crate::init::args::AddArgs;
use crate::terminal::output::{print_labeled_error, with_warnings};

/// Derives the configuration of the new `node` from that of `model`, with the members in `status`.
pub(super) fn new_config(
    args: &AddArgs,
    node: &PlannedNode,
    model: &NodeConfig,
    status: Option<&ClusterStatus>,
) -> Result<NodeConfig, Failure> {
    let mut config = model.clone();
    if let Some(status) = status {
        // List the members of the cluster, and the nodes that are still waiting to join it.
        let mut deployed = Deployed::read(&args.directory)?;
        deployed.nodes.retain(|_, other| other.is_new);
        config.add_missing_members(&status.members)?;
        config.retain_members(|name| {
            status.member(name).is_some() || deployed.nodes.contains_key(name)
        })?;
    }

    config.set(
        &format!("cluster.members.{}", node.name),
        &node.address(node.port + 1),
    )?;
    config.set_addresses(node)?;
    if let Some(site) = &args.site {
        config.set("cluster.site", site)?;
    }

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
) -> Result<(), Failure> {
    let home = directory.join(&node.name);
    let installed_home = Path::new(node.home.as_deref().unwrap_or(SERVICE_HOME));

    // Without an authority, the nodes on one machine share a certificate, so that clients need no
    // new one.
    let authority = trusted_authority(directory)?;
    let shares_certificate = node.home.is_some()
        && !authority
            .as_ref()
            .is_some_and(|authority| uses_certificate_of(model, authority));

    let mut contents = BTreeMap::<PathBuf, _>::new();
    let mut folders = vec![home.clone()];
    // Copy the files that the configuration names from the folder of the model.
    for (setting, path) in config.named_files()? {
        let file = path.file_name().unwrap_or_default();
        let is_in_home = path.parent() == Some(installed_home);
        match &*setting {
            "cluster.snapshots.directory" if is_in_home && node.home.is_some() => {
                folders.push(home.join(file));
            }
            // The node gets a key pair of its own below.
            "tls.key" | "tls.cert" if !shares_certificate => {}
            // Each node has its own data and its own key for the audit log.
            _ if setting == "cluster.path" || setting.starts_with("audit.file.") => {}
            // Nodes on one machine share the files outside of their folders.
            _ if node.home.is_some() && !is_in_home => {}
            _ if model.directory.join(file).is_file() => {
                contents.insert(home.join(file), files::read(&model.directory.join(file))?);
            }
            // The model's folder lacks a file that the node needs, so the operator must copy it.
            _ if is_in_home || setting.contains("secret") || setting.contains("root_key") => {
                let warning = format!("copy {} from another node, for '{setting}'", path.display());
                print_labeled_error("WARNING:", &warning);
            }
            _ => {}
        }
    }

    if !shares_certificate {
        let (key, chain) = with_warnings(|warnings| {
            new_key_pair(authority.as_ref(), &served_names(node, others), warnings)
        })?;
        contents.insert(home.join(KEY_FILE), SecretBytes::new(key.expose().into()));
        contents.insert(
            home.join(CERTIFICATE_FILE),
            SecretBytes::new(encode_certificates(&chain).into()),
        );
    }

    // Write the configuration last, because it marks the folder as complete.
    let config_file = home.join(CONFIG_FILE);
    let contents = contents
        .iter()
        .map(|(path, content)| (&**path, content.expose()))
        .chain([(&*config_file, config.text.expose().as_bytes())])
        .collect::<Vec<_>>();
    Ok(files::create_tree_of_bytes(&folders, &contents)?)
}

/// Returns whether the local `node` uses the key pair that `authority` has put into its folder.
fn uses_certificate_of(node: &NodeConfig, authority: &Authority) -> bool {
    let chain = read_certificates(&node.directory.join(CERTIFICATE_FILE));
    node.reads_own_key_pair() && chain.is_ok_and(|chain| is_signed_by(authority, &chain[0]))
}

/// Returns the names for the certificate of `node`: its host, and the names that the certificates
/// of all `others` share, such as that of a load balancer.
pub(super) fn served_names(node: &PlannedNode, others: &[NodeConfig]) -> ServerNames {
    let lists = others
        .iter()
        .filter_map(|other| {
            let host = other.node().ok()?.host;
            let mut names =
                names_of(&read_certificates(&other.directory.join(CERTIFICATE_FILE)).ok()?[0]);
            names.retain(|name| *name != host);
            Some(names)
        })
        .collect::<Vec<_>>();

    let shared_names = lists
        .iter()
        .flatten()
        .filter(|name| lists.iter().all(|list| list.contains(name)));
    shared_names.fold(names_for(&node.host), |names, name| names.with(name))
}

/// Adds `node` to the directory's lists of members, servers and hosts. For a service, also records
/// it in [`Deployed`].
///
/// Returns whether `node` is a service whose certificate no authority of this program has signed.
/// Such a certificate is added to `servers.crt`, which clients then need again.
pub(super) fn add_to_lists(
    args: &AddArgs,
    config: &NodeConfig,
    node: &PlannedNode,
    status: Option<&ClusterStatus>,
) -> Result<bool, Failure> {
    with_warnings(|warnings| members::list(&args.directory, config, warnings))?;
    if node.home.is_some() {
        return Ok(false);
    }

    Deployed::edit(&args.directory, |deployed| {
        let record = deployed.node(&config.name());
        record.is_new |= status.is_none_or(|status| status.member(&config.name()).is_none());
        record.is_learner = args.learner;
    })?;

    let chain = read_certificates(&config.directory.join(CERTIFICATE_FILE))?;
    let needs_trust = !has_keswick_issuer(&chain[0]);
    if needs_trust {
        for certificate in &chain {
            add_trusted(&args.directory, certificate)?;
        }
    }
    Ok(needs_trust)
}
