//! Finds the sidecars whose list of nodes has not followed a change of the members.
//!
//! The nodes don't know the settings of a sidecar, so this module reads the directories that the
//! grants have written beside the directory of `kes init`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use keswick_diagnosis::{Finding, Severity};

use super::sidecar::configured_servers;
use crate::directory::node_config::NodeConfig;

/// Compares each readable directory `NAME-access` beside `init_directory` with the nodes in it.
pub fn findings(init_directory: &Path) -> Vec<Finding> {
    let nodes = NodeConfig::read_all(init_directory)
        .unwrap_or_default()
        .iter()
        .filter_map(|config| Some(config.node().ok()?.url()))
        .collect();

    let neighbors = fs::read_dir(init_directory.join(".."))
        .into_iter()
        .flatten();
    neighbors
        .filter_map(|entry| Some(entry.ok()?.path()))
        .collect::<BTreeSet<_>>()
        .iter()
        .filter_map(|path| {
            let name = path.file_name()?.to_str()?.strip_suffix("-access")?;
            compare(
                name,
                &configured_servers(path)?.into_iter().collect(),
                &nodes,
            )
        })
        .collect()
}

/// Compares the URLs that the sidecar of the application `name` has `listed` with the `nodes`.
fn compare(name: &str, listed: &BTreeSet<String>, nodes: &BTreeSet<String>) -> Option<Finding> {
    // Without a common URL, the sidecar uses another cluster, a load balancer or other host names.
    if listed == nodes || listed.is_disjoint(nodes) {
        return None;
    }

    let former = listed
        .difference(nodes)
        .map(|url| format!("lists {url}, which is not a node"));
    let missing = nodes
        .difference(listed)
        .map(|url| format!("lacks the node {url}"));
    let differences = former.chain(missing).collect::<Vec<_>>().join(", and ");

    // The operator may have chosen a part of the nodes on purpose.
    let severity = if listed.is_subset(nodes) {
        Severity::Note
    } else {
        Severity::Warning
    };
    Some(Finding::new(
        severity,
        "sidecar_outdated",
        format!("the sidecar in '{name}-access' {differences}"),
        "repeat its 'kes access grant', and install the files; see 'Change the nodes' in \
         deploy/sidecar.md. If the access was revoked, delete that directory",
    ))
}
