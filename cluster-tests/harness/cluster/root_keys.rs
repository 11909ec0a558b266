//! Configures, installs and rotates the root keys of a cluster.

use crate::harness::clients::certs::api_key;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::server::Server;
use crate::harness::server::edge::EDGE;
use crate::harness::server::single_node::generate_root_key;

/// Root key setting without an unseal service.
pub(crate) const PLAIN_ROOT_KEY: &str = "    file: {RUN}/root.key\n";

/// Returns the entry of `cluster.root_key.unseal` that names `server` as the service `name`.
pub(crate) fn service_settings(name: &str, server: &Server) -> String {
    format!(
        "      {name}:
        kes:
          endpoint: https://127.0.0.1:{}
          key: predefined-key
          credentials: {{ key: \"{}\" }}
          tls: {{ ca: {} }}
",
        server.port,
        api_key(EDGE),
        server.run.path("server.crt").display()
    )
}

/// Rotates the root key from `current` to `new` as the manual describes, until the nodes no longer need `current`.
pub(crate) fn rotate_root_key(cluster: &mut Cluster, current: &str, new: &str) {
    for keys in [format!("{current}{new}"), format!("{new}{current}")] {
        install_root_keys(&mut cluster.nodes, &keys);
    }

    let rotated = cluster.nodes[1].kes(&["cluster", "root-key", "rotate", "-k"]);
    assert!(rotated.status.success(), "{rotated:?}");
}

/// Writes `keys` to the root key file of each node and reloads the node.
pub(crate) fn install_root_keys<'a>(nodes: impl IntoIterator<Item = &'a mut Node>, keys: &str) {
    for node in nodes {
        node.run.write("root.key", keys);
        node.reload();
    }
}

/// Writes `keys` into the node's root key file and reloads the node.
pub(crate) fn load_root_keys(node: &mut Node, keys: &str) {
    node.run.write("root.key", keys);
    node.server().reload();
}

/// Rotates the root key of a single-node cluster. The old root key still issues the node's certificate, so a node that
/// has only the old key can join.
pub(crate) fn rotate_single_node_root_key(node: &mut Node) {
    let old = node.run.read("root.key");
    generate_root_key(&node.run, "new.key");
    let new = node.run.read("new.key");
    load_root_keys(node, &format!("{new}{old}"));

    let rotated = node.kes(&["cluster", "root-key", "rotate", "-k"]);
    assert!(rotated.status.success(), "{rotated:?}");

    load_root_keys(node, &format!("{old}{new}"));
}
