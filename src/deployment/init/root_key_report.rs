//! Tells the operator what opens the root keys of newly written nodes, and what these nodes still
//! need to start.
//!
//! A root key can be in its file in plain form, [wrapped](keswick_crypto::at_rest::WrappedRootKey)
//! by external services, or split into [key shares](keswick_crypto::at_rest::KeyShare). To open a
//! wrapped key, a node needs one of its services in the section `cluster.root_key.unseal` of its
//! configuration.

use std::path::Path;

use keswick_config::edit;
use keswick_node::{KeyProtection, RootKeyFile, service_list};

use crate::directory::node_config::NodeConfig;
use keswick_client::unchecked::Notice;

/// Reports on the `nodes`, without repeating what they have in common.
pub(crate) fn report(nodes: &[NodeConfig], notify: fn(Notice)) {
    let lines = nodes.iter().flat_map(lines).collect::<Vec<_>>();
    for (index, line) in lines.iter().enumerate() {
        if !lines[..index].contains(line) {
            notify(line.clone());
        }
    }
}

fn lines(node: &NodeConfig) -> Vec<Notice> {
    let Some(keys) = root_keys(node) else {
        let note = "the root key is not in a file of the node's directory; 'kes server --check' \
                    shows what opens it";
        return vec![Notice::Note(note.to_owned())];
    };

    let services =
        edit::keys(node.text.expose(), &["cluster", "root_key", "unseal"]).unwrap_or_default();
    let mut lines = Vec::new();
    for key in &keys {
        // The usual single key in a plain file requires nothing of the operator.
        if keys.len() > 1 || key.wrapped().is_some() || key.shares().is_some() {
            lines.push(Notice::Note(key.to_string()));
        }

        // The services that have wrapped the key, but that the configuration lacks.
        let missing = key.unconfigured_services(&services);
        let has_no_configured_service = missing.len() == key.services().count();
        if key.shares().is_some() && has_no_configured_service {
            lines.push(Notice::Note(format!(
                "after the start, enter the shares of root key {} with 'kes cluster unseal'",
                key.id()
            )));
        }

        if let Some(missing_names) = service_list(missing) {
            let warning = if key.can_open_with(&services) {
                // The node can start without the missing services, because shares or another
                // service open the key.
                format!(
                    "add {missing_names} to `cluster.root_key.unseal` to keep that way to start a \
                     node; see deploy/auto-unseal.md"
                )
            } else {
                format!(
                    "add {missing_names} to `cluster.root_key.unseal` before you start a node; see \
                     deploy/auto-unseal.md"
                )
            };
            lines.push(Notice::Warning(warning));
        }

        // Warn of the opposite mismatch too: configured services that have not wrapped the key.
        if let Some(problem) = key.unused_services_warning(&services) {
            lines.push(Notice::Warning(format!(
                "{problem}; use the root key file of the cluster's nodes, or run 'kes cluster \
                 root-key wrap'"
            )));
        }
    }

    if keys.len() > 1 {
        lines.push(Notice::Note(
            "a new node must open all of these root keys at its first start".to_owned(),
        ));
    }

    lines
}

/// Returns the keys of the root key file in the directory of `node`, or `None` if it has no such
/// file.
fn root_keys(node: &NodeConfig) -> Option<Vec<KeyProtection>> {
    const SETTING: &str = "cluster.root_key.file";
    let path = node
        .directory
        .join(Path::new(&node.get(SETTING)?).file_name()?);
    Some(RootKeyFile::read(SETTING, &path).ok()?.protections())
}
