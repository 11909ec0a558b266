//! A single-node cluster: a server that stores its keys itself.

use crate::harness::server::{TestDirectory, free_port, output_within, recorded_config};
use crate::harness::wait::WAIT_TIMEOUT;

/// Generates a root key and writes it to `file` in the directory of `run`.
pub(crate) fn generate_root_key(run: &TestDirectory, file: &str) {
    let mut command = run.command(&["cluster", "root-key", "new", "--out", file]);
    let drawn = output_within(&mut command, WAIT_TIMEOUT);
    assert!(drawn.status.success(), "{drawn:?}");
}

/// Generates a root key and returns the standard configuration with a single-node cluster instead of the external
/// keystore.
pub(crate) fn single_node_config(run: &TestDirectory) -> String {
    generate_root_key(run, "root.key");
    let usual = recorded_config("http.yml");
    let (before, _) = usual.split_once("keystore:").expect("a keystore");
    let port = free_port();
    format!(
        "{before}cluster:
  name: node1
  address: 127.0.0.1:{port}
  path: {{RUN}}/data
  root_key:
    file: {{RUN}}/root.key
  members:
    node1: 127.0.0.1:{port}
"
    )
}
