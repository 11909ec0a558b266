//! Chooses the host, port and folder of the node that `kes cluster add` adds, and checks its site.
//!
//! Only a [local node](crate::directory::layout::Layout) has a `home`.

use std::path::Path;

use keswick_base::name::is_valid_name;
use keswick_base::os::files;
use keswick_base::text::quoting::quote;

use super::{COMMAND, Request};
use crate::DeploymentError;
use crate::directory::CONFIG_FILE;
use crate::directory::layout::{PORT_STEP, PlannedNode, check_host};
use crate::directory::node_config::NodeConfig;
use crate::directory::refused;

/// Returns the host, port and folder of the node `name`.
///
/// `existing` is the configuration in the folder `name`, if there is one, and its placement is
/// kept. Otherwise, the first of the directory's `nodes` is the model node for the placement.
pub(super) fn plan(
    name: &str,
    args: &Request<'_>,
    existing: Option<&NodeConfig>,
    nodes: &[NodeConfig],
) -> Result<PlannedNode, DeploymentError> {
    let model = &nodes[0];
    if let Some(site) = args.site {
        check_site(site, existing, model).map_err(usage)?;
    }

    let existing_placement = existing.map(NodeConfig::node).transpose()?;
    let all_placements: Vec<_> = nodes
        .iter()
        .map(NodeConfig::node)
        .collect::<Result<_, _>>()?;

    if let Some(placement) = existing_placement {
        return keep_placement(name, args, placement);
    }

    // No folder has this name, but a node in another folder may have it as its `cluster.name`.
    if nodes.iter().any(|other| other.name() == name) {
        return Err(usage(format!(
            "another node in the directory has the name {name}"
        )));
    }

    let model_placement = &all_placements[0];
    let Some(model_home) = &model_placement.home else {
        return plan_service(name, args, model_placement.port, &all_placements);
    };
    // In a copy of the directory, the model's `home` still points into the original.
    if !model.runs_from_this_directory() {
        return Err(usage(format!(
            "this is a copy: {} runs from {}; use that directory",
            model_placement.name,
            quote(model_home)
        )));
    }
    plan_local(name, args, &model_placement.host, model_home)
}

fn usage(message: String) -> DeploymentError {
    DeploymentError::usage(COMMAND, message)
}

/// Returns the `placement` of the existing node `name`. Fails if `--host` contradicts it.
fn keep_placement(
    name: &str,
    args: &Request<'_>,
    placement: PlannedNode,
) -> Result<PlannedNode, DeploymentError> {
    if let Some(host) = args.host
        && !host.eq_ignore_ascii_case(&placement.host)
    {
        return Err(usage(format!(
            "the directory already has {name}, on host {}",
            quote(&placement.host)
        )));
    }
    Ok(placement)
}

/// Places a local node in a folder beside `model_home`, with ports of its own.
fn plan_local(
    name: &str,
    args: &Request<'_>,
    host: &str,
    model_home: &str,
) -> Result<PlannedNode, DeploymentError> {
    if args.host.is_some() {
        return Err(usage(
            "the nodes of this directory run on one machine, so '--host' cannot be used; to move \
             them with 'kes init --from', see 'Move to three hosts' in operate/restore.md"
                .to_owned(),
        ));
    }

    let home = Path::new(model_home).with_file_name(name);
    Ok(PlannedNode {
        name: name.to_owned(),
        host: host.to_owned(),
        port: next_port(args.directory)?,
        home: Some(home.to_string_lossy().into_owned()),
    })
}

/// Places a service at `port` of the host in `--host`, which none of the `others` may use.
fn plan_service(
    name: &str,
    args: &Request<'_>,
    port: u16,
    others: &[PlannedNode],
) -> Result<PlannedNode, DeploymentError> {
    let Some(host) = args.host else {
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
        host: host.to_owned(),
        port,
        home: None,
    })
}

/// Returns the port for another local node. Looks at all folders, including those of removed
/// members, because such a node may still run.
fn next_port(directory: &Path) -> Result<u16, DeploymentError> {
    let entries = directory
        .read_dir()
        .map_err(files::failed("open", directory))?;
    // Skip the entries that are not the readable folder of a node.
    let client_port = entries
        .flatten()
        .filter_map(|entry| NodeConfig::read(entry.path()).ok())
        .filter_map(|config| config.node().ok())
        .map(|node| node.port)
        .fold(0, u16::max)
        .checked_add(PORT_STEP);
    // Leave room for `port + 1`, at which the node listens for the other nodes.
    client_port
        .filter(|port| *port < u16::MAX)
        .ok_or_else(|| refused("no higher port is left for another node"))
}

/// Checks that the node can get `site`, the location of a node in a cluster with two sites. An
/// `existing` node must have that site already. A new node needs a `model` that has any site.
fn check_site(site: &str, existing: Option<&NodeConfig>, model: &NodeConfig) -> Result<(), String> {
    if !is_valid_name(site) {
        return Err(format!("{} is not a valid name for a site", quote(site)));
    }

    if let Some(existing) = existing {
        if existing.get("cluster.site").as_deref() != Some(site) {
            return Err(format!(
                "the directory already has {}; set 'cluster.site' in its configuration",
                existing.name()
            ));
        }
    } else if model.get("cluster.site").is_none() {
        return Err(format!(
            "{} has no 'cluster.site'; give the existing nodes their site first, as in \
             deploy/two-sites.md",
            model.directory.join(CONFIG_FILE).display()
        ));
    }
    Ok(())
}
