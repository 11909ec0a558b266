//! Chooses the host, port and folder of the node that `kes cluster add` adds, and checks its site.

use std::path::Path;

use keswick_base::name::is_valid_name;
use keswick_base::os::files;
use keswick_base::text::quoting::quote;
use keswick_deployment::directory::CONFIG_FILE;
use keswick_deployment::directory::layout::{PORT_STEP, PlannedNode, check_host};
use keswick_deployment::directory::node_config::NodeConfig;

use super::COMMAND;
use crate::failure::{Failure, refused};
use crate::init::args::AddArgs;

/// Returns the host, port and directory of the node `name`.
pub(super) fn plan(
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
