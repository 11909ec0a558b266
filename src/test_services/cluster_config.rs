//! Builds the YAML section `cluster` of the configuration, for test nodes on this machine.

/// Returns the entries of `cluster.members` for nodes with these cluster `ports`. Their names are
/// numbered from `first`.
pub fn members(first: usize, ports: &[u16]) -> String {
    (first..)
        .zip(ports)
        .map(|(number, port)| format!("    node{number}: 127.0.0.1:{port}\n"))
        .collect()
}

/// Returns the section `cluster` for the node `name`, whose cluster port is `port`.
///
/// The node's data directory is `{directory}/{data}`, and its root key is in
/// `{directory}/root.key`. `members` is a result of [`members`]. If it is empty, the node waits
/// until it is added to a cluster.
pub fn section(name: &str, port: u16, directory: &str, data: &str, members: &str) -> String {
    let heading = if members.is_empty() {
        ""
    } else {
        "  members:\n"
    };
    format!(
        "cluster:\n  name: {name}\n  address: 127.0.0.1:{port}\n  advertise: 127.0.0.1:{port}\n  \
         path: {directory}/{data}\n  root_key:\n    file: {directory}/root.key\n{heading}{members}"
    )
}
