//! `kes cluster add`: adds a node to a directory of `kes init`, and then to the running cluster.
//!
//! The command compares the directory with the cluster, writes the new node's files as a copy of
//! those of a *model* node, waits until the operator has started the node, and joins it. Every step
//! can be repeated, so the node's files may already exist. Existing secrets are never replaced.
//!
//! A node is either *local* or a *service*. A local node runs on this machine from its folder in
//! the directory, whose path is its `home`. A service runs on a host of its own, with the paths of
//! the packages, and has no `home`.
//!
//! The directory has two kinds of records besides the nodes' files. A *marker* in the folder of a
//! node shows that it was removed from the cluster. [`Deployed`] tracks what Ansible has installed,
//! and flags a service as `is_new` until it has joined. The *authority* is the directory's own CA.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::name::is_valid_name;
use keswick_base::os::files;
use keswick_base::secret::SecretBytes;
use keswick_base::text::quoting::{quote, shell_word};
use keswick_client::{Client, ClientError};
use keswick_crypto::tls::authority::{Authority, ServerNames, has_keswick_issuer};
use keswick_deployment::directory::certificates::{
    CERTIFICATE_FILE, KEY_FILE, add_trusted, encode_certificates, is_signed_by, names_for,
    names_of, new_key_pair, read_certificates, trusted_authority,
};
use keswick_deployment::directory::comparison::{Comparison, Subject};
use keswick_deployment::directory::configured_rights::extra_rights;
use keswick_deployment::directory::deployed::Deployed;
use keswick_deployment::directory::inventory::deploy_command;
use keswick_deployment::directory::layout::{PORT_STEP, PlannedNode, check_host};
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::running_cluster::{RunningCluster, Verification};
use keswick_deployment::directory::{CONFIG_FILE, SERVICE_HOME, key_pairs, members};
use keswick_deployment::environment_file::SERVER_CERTIFICATES;
use keswick_wire::cluster::{ClusterStatus, JoinRequest};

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
    let mut arguments = Arguments::new(COMMAND, &args.rest);
    let name = arguments.required("node name")?;
    arguments.finish()?;
    if !is_valid_name(name) {
        return Err(arguments.usage(format!("{} is not a valid name for a node", quote(name))));
    }

    // First update the directory for nodes that it marks as removed, but that are members again.
    loaded_directory::list_returned(&args.directory).await;
    let mut nodes = NodeConfig::read_all(&args.directory)?;
    let existing = NodeConfig::find(&args.directory, name)?;
    let node = plan(name, args, existing.as_ref(), &nodes)?;
    // A node listens for other nodes on the port after its port for clients.
    let request = JoinRequest {
        name: existing.as_ref().map_or(name.to_owned(), NodeConfig::name),
        address: existing
            .as_ref()
            .and_then(NodeConfig::cluster_address)
            .unwrap_or_else(|| node.address(node.port + 1)),
        learner: args.learner,
    };

    // `read_all` skips the nodes that are marked as removed. If such a node is being added again,
    // include it, so that its files are compared with the cluster too.
    if !nodes.iter().any(|other| other.directory.ends_with(name)) {
        nodes.extend(existing.clone());
    }
    let client = if args.files_only {
        None
    } else {
        Some(connect::connect(&args.connection)?.client)
    };
    let comparison = compare(&args.directory, &nodes, client.as_ref()).await?;
    // This is `None` if the cluster could not be queried, which only `--files-only` tolerates.
    let status = comparison
        .cluster
        .as_ref()
        .ok()
        .map(|cluster| &cluster.status);
    if let Some(status) = status {
        check_members(status, &request, &nodes)?;
    }

    let member = nodes
        .iter()
        .find(|other| !comparison.has(Subject::NotMember, &other.name()));
    // The node whose files the new node copies, preferably a current member. A node whose files
    // exist already is its own model.
    let model = existing.as_ref().or(member).unwrap_or(&nodes[0]);
    // Fail if the directory differs from the cluster in something that the new node would inherit.
    comparison.refuse(|subject, node_name| match subject {
        Subject::Admin | Subject::Secret => node_name == model.name(),
        // The operator may have adjusted the settings of a node after `--files-only`.
        Subject::Setting | Subject::ServedName => node_name == model.name() && existing.is_none(),
        // A running node has a certificate of a later authority than the directory. Refuse to set
        // up a service from such an outdated directory.
        Subject::Authority => node.home.is_none(),
        _ => false,
    })?;
    print_warnings(comparison.warnings(&[
        Subject::MissingMember,
        Subject::MarkedMember,
        Subject::Setting,
    ]));
    if node.home.is_none() {
        print_warnings(comparison.warning_if_incomplete());
    }

    if let Some(existing) = &existing {
        check_rights(existing, &nodes, &comparison)?;
    } else {
        let config = new_config(args, &node, model, status)?;
        write_node(&args.directory, &node, model, config, &nodes)?;
    }

    let config = NodeConfig::read(args.directory.join(name))?;
    nodes.retain(|other| other.directory != config.directory);
    let names = served_names(&node, &nodes).to_list();
    // Existing files may have a certificate that clients no longer accept. If so, this replaces the
    // node's key pair.
    if existing.is_some()
        && let Some(renewal_text) = with_warnings(|warnings| {
            key_pairs::renew_if_rejected(&args.directory, &config, &names, warnings)
        })?
    {
        print_steps(
            args,
            &format!("{renewal_text}, because clients would reject its certificate.\n"),
        )?;
    }
    let needs_trust = add_to_lists(args, &config, &node, status)?;
    root_key_report::print(&[config]);

    let directory = shell_word(args.directory.to_string_lossy().trim_end_matches('/'));
    print_steps(
        args,
        &start_instructions(&node, &directory, args.files_only),
    )?;
    let Some(client) = client else {
        print_result(args, &request)?;
        return Ok(None);
    };

    join_when_running(&client, &node, &request).await?;
    if node.home.is_none() {
        Deployed::edit(&args.directory, |deployed| {
            deployed.node(&request.name).is_new = false;
        })?;
    }
    print_steps(args, &next_steps(&node, &directory, needs_trust))?;
    print_result(args, &request)?;
    Ok(Some(client))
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
        Output::detect().print_json(&result, false)?;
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
    let members = nodes.iter().filter(|other| {
        other.directory != joining.directory && !comparison.has(Subject::NotMember, &other.name())
    });

    match extra_rights(joining, &members.collect::<Vec<_>>()) {
        Some(message) if joining.is_marked_as_removed() => return Err(refused(&message)),
        message => print_warnings(message),
    }
    Ok(())
}

/// Returns the host, port and directory of the node `name`.
fn plan(
    name: &str,
    args: &AddArgs,
    existing: Option<&NodeConfig>,
    nodes: &[NodeConfig],
) -> Result<PlannedNode, Failure> {
    let usage = |message: String| Failure::usage(COMMAND, message);
    let model = existing.unwrap_or(&nodes[0]);
    if let Some(site) = &args.site {
        check_site(site, existing, model).map_err(usage)?;
    }

    // `node` describes the model. If the node `name` exists, that is the node itself.
    let node = model.node()?;
    let others: Vec<_> = nodes
        .iter()
        .map(NodeConfig::node)
        .collect::<Result<_, _>>()?;

    if existing.is_some() {
        return match &args.host {
            Some(host) if !host.eq_ignore_ascii_case(&node.host) => Err(usage(format!(
                "the directory already has {name}, on host {}",
                quote(&node.host)
            ))),
            _ => Ok(node),
        };
    }
    if nodes.iter().any(|other| other.name() == name) {
        return Err(usage(format!(
            "another node in the directory has the name {name}"
        )));
    }

    // A local node gets a folder beside that of the model, and ports of its own.
    if let Some(home) = &node.home {
        if !model.is_local() {
            return Err(usage(format!(
                "this is a copy: {} runs from {}; use that directory",
                node.name,
                quote(home)
            )));
        }
        if args.host.is_some() {
            return Err(usage(
                "the nodes of this directory run on one machine, so '--host' cannot be used; to \
                 move them with 'kes init --from', see 'Move to three hosts' in operate/restore.md"
                    .to_owned(),
            ));
        }

        let new_home = Path::new(home).with_file_name(name);
        return Ok(PlannedNode {
            name: name.to_owned(),
            host: node.host,
            port: next_port(&args.directory)?,
            home: Some(new_home.to_string_lossy().into_owned()),
        });
    }

    // A service gets a host of its own, and keeps the ports of the model.
    let Some(host) = &args.host else {
        return Err(usage("no host specified; use '--host'".to_owned()));
    };
    if let Some(other) = others
        .iter()
        .find(|other| other.host.eq_ignore_ascii_case(host))
    {
        return Err(usage(format!(
            "host {} already has {}",
            quote(host),
            other.name
        )));
    }
    check_host(host).map_err(usage)?;
    Ok(PlannedNode {
        name: name.to_owned(),
        host: host.clone(),
        ..node
    })
}

/// Returns the port for another local node. A removed member keeps its port, and may still run.
fn next_port(directory: &Path) -> Result<u16, Failure> {
    let entries = directory
        .read_dir()
        .map_err(files::failed("open", directory))?;
    let client_port = entries
        .flatten()
        .flat_map(|entry| NodeConfig::read(entry.path())?.node())
        .map(|node| node.port)
        .fold(0, u16::max)
        .checked_add(PORT_STEP);
    // The node also needs the following port, for other nodes.
    client_port
        .filter(|port| *port < u16::MAX)
        .ok_or_else(|| refused("no higher port is left for another node"))
}

/// Checks that the node can get `site`, the location of a node in a cluster with two sites. An
/// `existing` node must have that site already. A new node needs a `model` that has any site.
fn check_site(site: &str, existing: Option<&NodeConfig>, model: &NodeConfig) -> Result<(), String> {
    match (existing, model.get("cluster.site")) {
        _ if !is_valid_name(site) => Err(format!("{} is not a valid name for a site", quote(site))),
        (Some(node), configured_site) if configured_site.as_deref() != Some(site) => Err(format!(
            "the directory already has {}; set 'cluster.site' in its configuration",
            node.name()
        )),
        (None, None) => Err(format!(
            "{} has no 'cluster.site'; give the existing nodes their site first, as in \
             deploy/two-sites.md",
            model.directory.join(CONFIG_FILE).display()
        )),
        _ => Ok(()),
    }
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
        if has_same_name != has_same_address {
            return Err(refused(&format!(
                "the cluster already has a member {} at {}",
                quote(&member.name),
                member.address
            )));
        }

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
    Ok(())
}

/// Derives the configuration of the new `node` from that of `model`, with the members in `status`.
fn new_config(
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
fn write_node(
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
fn served_names(node: &PlannedNode, others: &[NodeConfig]) -> ServerNames {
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
fn add_to_lists(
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

/// Returns how to start `node`. `directory` is quoted for a shell.
fn start_instructions(node: &PlannedNode, directory: &str, files_only: bool) -> String {
    let name = &node.name;
    let start = start_command(node, directory);
    let repeat = "Then repeat this command without '--files-only'.\n";

    let steps = match (&node.home, files_only) {
        (None, true) => format!(
            "Install and add the node with Ansible:\n\n    {} -e kes_package=FILE\n\n\
             Or start it by hand:\n\n{start}\n{repeat}",
            deploy_command(directory)
        ),
        (_, true) => format!("Start the node, unless it runs:\n\n{start}\n{repeat}"),
        (_, false) => format!("Start the node, unless it runs:\n\n{start}\n"),
    };
    format!("The files of {name} are in {directory}/{name}. {steps}")
}

/// Returns what remains to be done after `node` has joined. `directory` is quoted for a shell.
fn next_steps(node: &PlannedNode, directory: &str, needs_trust: bool) -> String {
    let mut text = format!(
        "Added {}. To use it too, load the new list of servers: . {directory}/admin.env\n\
         To give an application that list, repeat 'kes access grant APPLICATION', and restart \
         it.\n",
        node.name
    );
    if needs_trust {
        text +=
            &format!("Clients reject the node until they have the new {SERVER_CERTIFICATES}.\n");
    }
    if node.home.is_none() {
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
