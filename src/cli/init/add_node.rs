//! `kes cluster add`: adds a node to a directory of `kes init`, and then to the running cluster.
//!
//! The command compares the directory with the cluster, writes the new node's files as a copy of
//! those of a *model* node, waits until the operator has started the node, and joins it. Every step
//! can be repeated, so the node's files may already exist. Existing secrets are never replaced.
//!
//! A node is either *local* or a *service*. A local node runs on this machine from its folder in
//! the directory, whose path is its `home`. A service runs on a host of its own, where the .deb or
//! .rpm package decides its paths, and has no `home`.
//!
//! In addition to the files of each node, the directory has:
//!
//! * a *marker* in the folder of each node that was removed from the cluster,
//! * [`Deployed`], which tracks what Ansible has installed, and flags a service as `is_new` until
//!   it has joined,
//! * the *authority*, which is the directory's own CA, and
//! * the *lists*, which are the files that enumerate the nodes, such as `admin.env`.

mod node_files;
mod placement;

use std::path::Path;
use std::time::Duration;

use keswick_base::name::is_valid_name;
use keswick_base::text::quoting::{quote, shell_word};
use keswick_client::{Client, ClientError};
use keswick_deployment::directory::comparison::{Comparison, DifferenceKind};
use keswick_deployment::directory::configured_rights::extra_rights;
use keswick_deployment::directory::deployed::Deployed;
use keswick_deployment::directory::inventory::deploy_command;
use keswick_deployment::directory::key_pairs;
use keswick_deployment::directory::layout::PlannedNode;
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::running_cluster::{RunningCluster, Verification};
use keswick_deployment::environment_file::SERVER_CERTIFICATES;
use keswick_wire::cluster::{ClusterStatus, JoinRequest, MemberStatus};

use self::node_files::{add_to_lists, new_config, served_names, write_node};
use self::placement::plan;
use super::args::AddArgs;
use super::{root_key_report, start_command};
use crate::args::ConnectionFlags;
use crate::args::positional::Arguments;
use crate::connect;
use crate::connect::credentials_without_prompt;
use crate::failure::{Failure, OrFailure, refused};
use crate::loaded_directory;
use crate::terminal::output::{
    Output, print_labeled_error, print_stderr, print_warnings, with_warnings,
};
use crate::wait::{NotYet, check_not_blocked, wait_until};

/// Name of the command in usage errors.
const COMMAND: &str = "kes cluster add";

/// Time that the operator has to install and start the node.
const START_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Time for which the addition of a running node is retried.
const JOIN_TIMEOUT: Duration = Duration::from_secs(150);

/// Runs `kes cluster add`. Returns the client of the cluster, or `None` with `--files-only`.
pub(crate) async fn run(args: &AddArgs) -> Result<Option<Client>, Failure> {
    let name = parse_node_name(args)?;

    // A removed node may have joined again without an update of the directory. Correct the
    // directory first, so that the steps below see all members.
    loaded_directory::add_rejoined_to_lists(&args.directory).await;
    let mut configs = NodeConfig::read_all(&args.directory)?;
    // This is `Some` if the files of the node exist already.
    let existing_config = NodeConfig::find(&args.directory, name)?;
    let planned = plan(name, args, existing_config.as_ref(), &configs)?;
    let request = join_request(args, name, &planned, existing_config.as_ref());

    // `read_all` skips the nodes that are marked as removed. If such a node is being added again,
    // include it, so that its files are compared with the cluster too.
    if !configs.iter().any(|other| other.directory.ends_with(name)) {
        configs.extend(existing_config.clone());
    }
    let client = if args.files_only {
        None
    } else {
        Some(connect::connect(&args.connection)?.client)
    };
    let comparison = compare(&args.directory, &configs, client.as_ref()).await?;
    let status = cluster_status(&comparison);
    if let Some(status) = status {
        check_members(status, &request, &configs)?;
    }

    let written_config = match &existing_config {
        Some(config) => reuse_files(args, name, &planned, config, configs, &comparison)?,
        None => create_files(args, name, &planned, &configs, &comparison)?,
    };
    let clients_need_certificate = add_to_lists(args, &written_config, &planned, status)?;
    root_key_report::print(&[written_config]);

    let directory = shell_word(args.directory.to_string_lossy().trim_end_matches('/'));
    print_steps(
        args,
        &start_instructions(&planned, &directory, args.files_only),
    )?;
    if let Some(client) = &client {
        join_when_running(client, &planned, &request).await?;
        if is_service(&planned) {
            Deployed::edit(&args.directory, |deployed| {
                deployed.node(&request.name).is_new = false;
            })?;
        }
        print_steps(
            args,
            &next_steps(&planned, &directory, clients_need_certificate),
        )?;
    }
    print_result(args, &request)?;
    Ok(client)
}

/// Returns the request that adds the node in the folder `name`. An `existing` configuration decides
/// the node's name and address.
fn join_request(
    args: &AddArgs,
    name: &str,
    node: &PlannedNode,
    existing: Option<&NodeConfig>,
) -> JoinRequest {
    JoinRequest {
        name: existing.map_or(name.to_owned(), NodeConfig::name),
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

/// Writes the files of `node` into the new folder `name`, and returns its configuration. `configs`
/// are those of the other nodes, of which a directory has at least one.
fn create_files(
    args: &AddArgs,
    name: &str,
    node: &PlannedNode,
    configs: &[NodeConfig],
    comparison: &Comparison,
) -> Result<NodeConfig, Failure> {
    // Prefer a current member as the model, because its files can be compared with the cluster.
    let model = configs
        .iter()
        .find(|other| is_member(other, comparison))
        .unwrap_or(&configs[0]);
    check_differences(comparison, node, Model::Other(model))?;

    let config = new_config(args, node, model, cluster_status(comparison))?;
    write_node(&args.directory, node, model, config, configs)?;
    Ok(NodeConfig::read(args.directory.join(name))?)
}

/// Checks the `existing` files of `node` in the folder `name`, renews its certificate if needed,
/// and returns its configuration.
fn reuse_files(
    args: &AddArgs,
    name: &str,
    node: &PlannedNode,
    existing: &NodeConfig,
    all_configs: Vec<NodeConfig>,
    comparison: &Comparison,
) -> Result<NodeConfig, Failure> {
    check_differences(comparison, node, Model::Itself(existing))?;
    check_rights(existing, &all_configs, comparison)?;

    let config = NodeConfig::read(args.directory.join(name))?;
    renew_rejected_certificate(args, node, &config, all_configs)?;
    Ok(config)
}

fn parse_node_name(args: &AddArgs) -> Result<&str, Failure> {
    let mut arguments = Arguments::new(COMMAND, &args.rest);
    let name = arguments.required("node name")?;
    arguments.finish()?;
    if !is_valid_name(name) {
        return Err(arguments.usage(format!("{} is not a valid name for a node", quote(name))));
    }
    Ok(name)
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
) -> Result<(), Failure> {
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
    print_warnings(comparison.warnings(&[
        DifferenceKind::MissingMember,
        DifferenceKind::MarkedMember,
        DifferenceKind::Setting,
    ]));
    if is_service(node) {
        // Warn if the cluster has not reported its members or their settings.
        print_warnings(comparison.warning_if_incomplete());
    }
    Ok(())
}

/// Replaces the key pair in the existing files of `node`, if clients no longer accept its
/// certificate. `config` is the configuration in those files.
fn renew_rejected_certificate(
    args: &AddArgs,
    node: &PlannedNode,
    config: &NodeConfig,
    all_nodes: Vec<NodeConfig>,
) -> Result<(), Failure> {
    let others = all_nodes
        .into_iter()
        .filter(|other| other.directory != config.directory)
        .collect::<Vec<_>>();
    let names = served_names(node, &others).to_list();

    let renewal_text = with_warnings(|warnings| {
        key_pairs::renew_if_rejected(&args.directory, config, &names, warnings)
    })?;
    if let Some(renewal_text) = renewal_text {
        print_steps(
            args,
            &format!("{renewal_text}, because clients would reject its certificate.\n"),
        )?;
    }
    Ok(())
}

/// Prints instructions. With `--json`, standard output is kept for the result.
fn print_steps(args: &AddArgs, text: &str) -> Result<(), Failure> {
    if !args.json {
        return Output::detect().print(text);
    }

    print_stderr(text);
    Ok(())
}

/// Prints the result as JSON with `--json`, and nothing otherwise.
fn print_result(args: &AddArgs, request: &JoinRequest) -> Result<(), Failure> {
    let JoinRequest { name, address, .. } = request;
    let result = serde_json::json!({ "name": name, "address": address, "added": !args.files_only });
    if args.json {
        Output::detect().print_json(&result, /* may_indent */ false)?;
    }
    Ok(())
}

/// Compares the directory with its cluster, which must respond if there is a `client`.
async fn compare(
    directory: &Path,
    nodes: &[NodeConfig],
    client: Option<&Client>,
) -> Result<Comparison, Failure> {
    let cluster = match client {
        None => {
            RunningCluster::of_directory(
                directory,
                nodes,
                credentials_without_prompt,
                Verification::Required,
            )
            .await
        }
        Some(client) => {
            // Request the status only to fail early: unlike the query below, this request is
            // retried, and explains its failure.
            client
                .cluster_status()
                .await
                .or_failure("failed to get the members of the cluster: ")?;

            let cluster = RunningCluster::query(client, nodes)
                .await
                .map_err(Failure::UnknownCluster)?;
            Ok(cluster)
        }
    };

    Ok(Comparison::new(directory, nodes, cluster))
}

/// Checks whether the configuration of the `joining` node grants rights that the members among
/// `nodes` don't. For a former member, that is an error: the rights were probably revoked after its
/// removal. For another node, it is a warning, because it may be intended.
fn check_rights(
    joining: &NodeConfig,
    nodes: &[NodeConfig],
    comparison: &Comparison,
) -> Result<(), Failure> {
    let members = nodes
        .iter()
        .filter(|other| other.directory != joining.directory && is_member(other, comparison));

    match extra_rights(joining, &members.collect::<Vec<_>>()) {
        Some(message) if joining.is_marked_as_removed() => return Err(refused(&message)),
        message => print_warnings(message),
    }
    Ok(())
}

/// Checks that `request` would neither move a member nor take its address. Also warns of members
/// whose site is configured in `nodes`, but unknown to the cluster.
fn check_members(
    status: &ClusterStatus,
    request: &JoinRequest,
    nodes: &[NodeConfig],
) -> Result<(), Failure> {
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

        warn_if_site_is_unknown(member, nodes);
    }
    Ok(())
}

/// Warns if `member` has a site in its configuration among `nodes`, but doesn't report one.
fn warn_if_site_is_unknown(member: &MemberStatus, nodes: &[NodeConfig]) {
    let has_site =
        |node: &NodeConfig| node.name() == member.name && node.get("cluster.site").is_some();
    if member.site.is_empty() && nodes.iter().any(has_site) {
        let warning = format!(
            "the cluster does not know the site of {} yet; that needs a restart with its \
             'cluster.site'",
            member.name
        );
        print_labeled_error("WARNING:", &warning);
    }
}

/// Returns how to start `node`. `directory` is quoted for a shell.
fn start_instructions(node: &PlannedNode, directory: &str, files_only: bool) -> String {
    let name = &node.name;
    let start = start_command(node, directory);
    let repeat = "Then repeat this command without '--files-only'.\n";

    let steps = if !files_only {
        format!("Start the node, unless it runs:\n\n{start}\n")
    } else if is_service(node) {
        format!(
            "Install and add the node with Ansible:\n\n    {} -e kes_package=FILE\n\n\
             Or start it by hand:\n\n{start}\n{repeat}",
            deploy_command(directory)
        )
    } else {
        format!("Start the node, unless it runs:\n\n{start}\n{repeat}")
    };
    format!("The files of {name} are in {directory}/{name}. {steps}")
}

/// Returns what remains to be done after `node` has joined. `directory` is quoted for a shell.
fn next_steps(node: &PlannedNode, directory: &str, clients_need_certificate: bool) -> String {
    let mut text = format!(
        "Added {}. To use it too, load the new list of servers: . {directory}/admin.env\n\
         To give an application that list, repeat 'kes access grant APPLICATION', and restart \
         it.\n",
        node.name
    );
    if clients_need_certificate {
        text +=
            &format!("Clients reject the node until they have the new {SERVER_CERTIFICATES}.\n");
    }
    if is_service(node) {
        text += "Deploy the other nodes' configurations, whose 'cluster.members' has changed.\n";
    }
    text
}

/// Waits until `node` responds to clients, and then adds it to the cluster of `client`.
async fn join_when_running(
    client: &Client,
    node: &PlannedNode,
    request: &JoinRequest,
) -> Result<(), Failure> {
    // Don't verify the certificate: any response counts, and the members authenticate the node when
    // they add it.
    let flags = ConnectionFlags {
        server: Some(node.url()),
        insecure: true,
    };
    let new_node = connect::connect_with_optional_credentials(&flags)?.client;

    let check_running = async || match new_node.live().await {
        Err(ClientError::Connection { .. }) => {
            Err(NotYet::Pending(format!("start it at {}", node.url())))
        }
        // The node responds, but its start may still wait for the operator, for example for the
        // shares of its root key.
        _ => check_not_blocked(&new_node).await,
    };
    wait_until(
        &format!("Waiting for {}", node.name),
        START_TIMEOUT,
        check_running,
    )
    .await?;

    let join = async || Ok(client.join_member(request).await?);
    wait_until("Adding the member", JOIN_TIMEOUT, join)
        .await
        .map_err(|error| {
            error.explained(|error| {
                format!("failed to add member {}: {error}", quote(&request.name))
            })
        })
}
