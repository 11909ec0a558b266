//! `kes cluster add`: adds a node to a directory of `kes init`, and then to the running cluster.
//!
//! The command compares the directory with the cluster, writes the new node's files as a copy of
//! those of a *model node*, waits until the operator has started the node, and joins it. Every step
//! can be repeated, so the node's files may already exist. Existing secrets are never replaced.
//!
//! In addition to the files of each node, the directory has:
//!
//! * a removal file in the folder of each node that was removed from the cluster,
//! * [`Deployed`], which tracks what Ansible has installed, and flags a service as `is_new` until
//!   it has joined,
//! * the directory's [authority](crate::directory::certificates), and
//! * the node lists.

mod node_files;
mod placement;

use std::path::Path;

use keswick_base::text::quoting::{quote, shell_word};
use keswick_wire::cluster::{ClusterStatus, JoinRequest, MemberStatus};

use self::node_files::{add_to_lists, new_config, served_names, write_node};
use self::placement::plan;
use crate::DeploymentError;
use crate::directory::comparison::{Comparison, DifferenceKind};
use crate::directory::configured_rights::extra_rights;
use crate::directory::deployed::Deployed;
use crate::directory::inventory::deploy_command;
use crate::directory::key_pairs;
use crate::directory::layout::PlannedNode;
use crate::directory::node_config::NodeConfig;
use crate::directory::refused;
use crate::directory::running_cluster::{RunningCluster, UnknownCluster};
use crate::environment_file::SERVER_CERTIFICATES;
use crate::init::root_key_report;
use crate::notice::{warn_all, with_warnings};
use crate::recovery::copy_reminder;
use keswick_client::unchecked::Notice;

/// Name of the command in usage errors.
pub const COMMAND: &str = "kes cluster add";

/// What the operator has specified about the node.
pub struct Request<'a> {
    /// Directory of `kes init`.
    pub directory: &'a Path,
    /// Name of the node's folder, which must be a valid name for a node.
    pub name: &'a str,
    /// Host of a service.
    pub host: Option<&'a str>,
    /// Site of the node. With `None`, the node gets that of its model.
    pub site: Option<&'a str>,
    /// Whether the node joins without a vote.
    pub learner: bool,
}

/// The addition of a node to a directory.
pub struct Addition<'a> {
    args: Request<'a>,
    /// Host, port and folder of the node.
    pub node: PlannedNode,
    /// The request that adds the running node to the cluster.
    pub join: JoinRequest,
    /// Configurations of the directory's nodes, including the `existing` one.
    pub configs: Vec<NodeConfig>,
    /// Configuration of the node, if its files exist already.
    existing: Option<NodeConfig>,
    /// Whether [`Self::write_files`] has added the node's certificate to `servers.crt`.
    clients_need_certificate: bool,
}

impl<'a> Addition<'a> {
    /// Reads the directory, and places the node.
    pub fn plan(args: Request<'a>) -> Result<Self, DeploymentError> {
        let name = args.name;
        let mut configs = NodeConfig::read_all(args.directory)?;
        let existing = NodeConfig::find(args.directory, name)?;
        let node = plan(name, &args, existing.as_ref(), &configs)?;
        let join = join_request(&args, &node, existing.as_ref());

        // `read_all` skips the nodes that are marked as removed. If such a node is being added
        // again, include it, so that its files are compared with the cluster too.
        if !configs.iter().any(|other| other.directory.ends_with(name)) {
            configs.extend(existing.clone());
        }
        Ok(Self {
            args,
            node,
            join,
            configs,
            existing,
            clients_need_certificate: false,
        })
    }

    /// Compares the directory with its `cluster`, writes the files of the node unless they exist,
    /// and adds the node to the lists.
    pub fn write_files(
        &mut self,
        cluster: Result<RunningCluster, UnknownCluster>,
        notify: fn(Notice),
    ) -> Result<(), DeploymentError> {
        let (args, node, configs) = (&self.args, &self.node, &self.configs);
        let comparison = Comparison::new(args.directory, configs, cluster);
        let status = cluster_status(&comparison);
        if let Some(status) = status {
            check_members(status, &self.join, configs, notify)?;
        }

        let config = match &self.existing {
            Some(existing) => reuse_files(args, node, existing, configs, &comparison, notify)?,
            None => create_files(args, node, configs, &comparison, notify)?,
        };
        self.clients_need_certificate = add_to_lists(args, &config, node, status, notify)?;
        root_key_report::report(&[config], notify);
        Ok(())
    }

    /// Returns how to start the node. With `files_only`, the command will not wait for the node.
    pub fn start_instructions(&self, files_only: bool) -> String {
        let reminder = if files_only {
            copy_reminder(self.args.directory)
        } else {
            ""
        };
        start_instructions(&self.node, &self.quoted_directory(), files_only) + reminder
    }

    /// Records that the node has joined. Returns what remains to be done.
    pub fn finish(&self) -> Result<String, DeploymentError> {
        if is_service(&self.node) {
            Deployed::edit(self.args.directory, |deployed| {
                deployed.node(&self.join.name).is_new = false;
            })?;
        }
        Ok(next_steps(
            &self.node,
            &self.quoted_directory(),
            self.clients_need_certificate,
        ) + copy_reminder(self.args.directory))
    }

    fn quoted_directory(&self) -> String {
        shell_word(self.args.directory.to_string_lossy().trim_end_matches('/'))
    }
}

/// Returns the request that adds `node`. An `existing` configuration decides the node's name and
/// address.
fn join_request(
    args: &Request<'_>,
    node: &PlannedNode,
    existing: Option<&NodeConfig>,
) -> JoinRequest {
    JoinRequest {
        name: existing.map_or(args.name.to_owned(), NodeConfig::name),
        address: existing
            .and_then(NodeConfig::cluster_address)
            .unwrap_or_else(|| cluster_address(node)),
        learner: args.learner,
    }
}

/// Returns the status of the cluster, or `None` if it could not be queried, which only
/// `--files-only` tolerates.
fn cluster_status(comparison: &Comparison) -> Option<&ClusterStatus> {
    comparison
        .cluster
        .as_ref()
        .ok()
        .map(|cluster| &cluster.status)
}

/// Writes the files of `node` into a new folder, and returns its configuration. `configs`
/// are those of the other nodes, of which a directory has at least one.
fn create_files(
    args: &Request<'_>,
    node: &PlannedNode,
    configs: &[NodeConfig],
    comparison: &Comparison,
    notify: fn(Notice),
) -> Result<NodeConfig, DeploymentError> {
    // Prefer a current member as the model, because its files can be compared with the cluster.
    let model = configs
        .iter()
        .find(|other| is_member(other, comparison))
        .unwrap_or(&configs[0]);
    check_differences(comparison, node, Model::Other(model), notify)?;

    let config = new_config(args, node, model, cluster_status(comparison))?;
    write_node(args.directory, node, model, config, configs, notify)?;
    NodeConfig::read(args.directory.join(args.name))
}

/// Checks the `existing` files of `node`, renews its certificate if needed, and returns its
/// configuration.
fn reuse_files(
    args: &Request<'_>,
    node: &PlannedNode,
    existing: &NodeConfig,
    all_configs: &[NodeConfig],
    comparison: &Comparison,
    notify: fn(Notice),
) -> Result<NodeConfig, DeploymentError> {
    check_differences(comparison, node, Model::Itself(existing), notify)?;
    check_rights(existing, all_configs, comparison, notify)?;

    let config = NodeConfig::read(args.directory.join(args.name))?;
    renew_rejected_certificate(args, node, &config, all_configs, notify)?;
    Ok(config)
}

fn is_service(node: &PlannedNode) -> bool {
    node.home.is_none()
}

/// Returns whether `node` is a member of the cluster. If the members are unknown, every node is.
fn is_member(node: &NodeConfig, comparison: &Comparison) -> bool {
    !comparison.has(DifferenceKind::NotMember, &node.name())
}

/// Returns the address at which `node` listens for other nodes, one port above that for clients.
fn cluster_address(node: &PlannedNode) -> String {
    node.address(node.port + 1)
}

/// The node whose files the added node will run with.
#[derive(Clone, Copy)]
enum Model<'a> {
    /// The added node itself, because its files exist already.
    Itself(&'a NodeConfig),
    /// Another node, whose files will be copied.
    Other(&'a NodeConfig),
}

/// Fails if the directory differs from the running cluster in something that would affect the added
/// `node`, which runs with the files of `model`. Warns of other differences.
fn check_differences(
    comparison: &Comparison,
    node: &PlannedNode,
    model: Model<'_>,
    notify: fn(Notice),
) -> Result<(), DeploymentError> {
    let (model_name, is_copied) = match model {
        Model::Itself(config) => (config.name(), false),
        Model::Other(config) => (config.name(), true),
    };
    let is_fatal = |difference: DifferenceKind, affected_node: &str| match difference {
        // Fatal if the model has another admin, other root keys or other join secrets.
        DifferenceKind::Admin | DifferenceKind::Secret => affected_node == model_name,
        // Other settings, and the names in the certificate, are fatal only if they would be copied.
        // In existing files, the operator may have changed them on purpose.
        DifferenceKind::Setting | DifferenceKind::ServedName => {
            affected_node == model_name && is_copied
        }
        // Fatal for a service: the cluster's authority was replaced, but not in this copy of the
        // directory.
        DifferenceKind::Authority => is_service(node),
        _ => false,
    };
    comparison.refuse(is_fatal)?;

    // Warn of members that the directory lacks or marks as removed, and of different settings.
    warn_all(
        notify,
        comparison.warnings(&[
            DifferenceKind::MissingMember,
            DifferenceKind::MarkedMember,
            DifferenceKind::Setting,
        ]),
    );
    if is_service(node) {
        // Warn if the cluster has not reported its members or their settings.
        warn_all(notify, comparison.warning_if_incomplete());
    }
    Ok(())
}

/// Replaces the key pair in the existing files of `node`, if clients no longer accept its
/// certificate. `config` is the configuration in those files.
fn renew_rejected_certificate(
    args: &Request<'_>,
    node: &PlannedNode,
    config: &NodeConfig,
    all_nodes: &[NodeConfig],
    notify: fn(Notice),
) -> Result<(), DeploymentError> {
    let others = all_nodes
        .iter()
        .filter(|other| other.directory != config.directory)
        .cloned()
        .collect::<Vec<_>>();
    let names = served_names(node, &others).to_list();

    let renewal_text = with_warnings(notify, |warnings| {
        key_pairs::renew_if_rejected(args.directory, config, &names, warnings)
    })?;
    if let Some(renewal_text) = renewal_text {
        notify(Notice::Change(format!(
            "{renewal_text}, because clients would reject its certificate.\n"
        )));
    }
    Ok(())
}

/// Checks whether the configuration of the `joining` node grants rights that the members among
/// `nodes` don't. For a former member, that is an error: the rights were probably revoked after its
/// removal. For another node, it is a warning, because it may be intended.
fn check_rights(
    joining: &NodeConfig,
    nodes: &[NodeConfig],
    comparison: &Comparison,
    notify: fn(Notice),
) -> Result<(), DeploymentError> {
    let members = nodes
        .iter()
        .filter(|other| other.directory != joining.directory && is_member(other, comparison));

    match extra_rights(joining, &members.collect::<Vec<_>>()) {
        Some(message) if joining.is_marked_as_removed() => return Err(refused(&message)),
        message => warn_all(notify, message),
    }
    Ok(())
}

/// Checks that `request` would neither move a member nor take its address. Also warns of members
/// whose site is configured in `nodes`, but unknown to the cluster.
fn check_members(
    status: &ClusterStatus,
    request: &JoinRequest,
    nodes: &[NodeConfig],
    notify: fn(Notice),
) -> Result<(), DeploymentError> {
    for member in &status.members {
        let has_same_name = member.name == request.name;
        let has_same_address = member.address == request.address;
        let would_move_member = has_same_name && !has_same_address;
        let would_take_address = has_same_address && !has_same_name;
        if would_move_member || would_take_address {
            return Err(refused(&format!(
                "the cluster already has a member {} at {}",
                quote(&member.name),
                member.address
            )));
        }

        warn_if_site_is_unknown(member, nodes, notify);
    }
    Ok(())
}

/// Warns if `member` has a site in its configuration among `nodes`, but doesn't report one.
fn warn_if_site_is_unknown(member: &MemberStatus, nodes: &[NodeConfig], notify: fn(Notice)) {
    let has_site =
        |node: &NodeConfig| node.name() == member.name && node.get("cluster.site").is_some();
    if member.site.is_empty() && nodes.iter().any(has_site) {
        notify(Notice::Warning(format!(
            "the cluster does not know the site of {} yet; that needs a restart with its \
             'cluster.site'",
            member.name
        )));
    }
}

/// Returns how to start `node`. `directory` is quoted for a shell.
fn start_instructions(node: &PlannedNode, directory: &str, files_only: bool) -> String {
    let name = &node.name;
    let steps = if is_service(node) {
        let (place, rest) = if files_only {
            ("", client_steps(node, directory))
        } else {
            (" in another terminal", String::new())
        };
        format!(
            "Install and add the node{place}:\n\n    {} -e kes_package=FILE\n\n{rest}",
            deploy_command(directory)
        )
    } else {
        let rest = if files_only {
            "Then repeat this command without '--files-only'.\n"
        } else {
            ""
        };
        let command = node.start_command(directory);
        format!("Start the node, unless it runs:\n\n{command}\n{rest}")
    };
    format!("The files of {name} are in {directory}/{name}. {steps}")
}

/// Returns the steps that follow each addition. `directory` is quoted for a shell.
fn client_steps(node: &PlannedNode, directory: &str) -> String {
    let application = if is_service(node) {
        "an application that the playbook does not install"
    } else {
        "an application"
    };
    format!(
        "To use it too, load the new list of servers: . {directory}/admin.env\n\
         To give {application} that list, repeat 'kes access grant APPLICATION', and restart it.\n"
    )
}

/// Returns what remains to be done after `node` has joined. `directory` is quoted for a shell.
fn next_steps(node: &PlannedNode, directory: &str, clients_need_certificate: bool) -> String {
    let mut text = format!("Added {}. {}", node.name, client_steps(node, directory));
    if clients_need_certificate {
        text +=
            &format!("Clients reject the node until they have the new {SERVER_CERTIFICATES}.\n");
    }
    if is_service(node) {
        text += "Deploy the other nodes' configurations, whose 'cluster.members' has changed.\n";
    }
    text
}
