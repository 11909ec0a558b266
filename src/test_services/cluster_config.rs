//! The section `cluster` of nodes that run on this machine.

/// Returns the entries of `cluster.members` for nodes with these cluster `ports`. Their names are
/// numbered from `first`.
pub fn members(first: usize, ports: &[u16]) -> String {
    (first..)
        .zip(ports)
        .map(|(number, port)| format!("    node{number}: 127.0.0.1:{port}\n"))
        .collect()
}

/// Returns the section of the node `name`. `directory` has its folder `data` and the file
/// `root.key`. Without [`members`], the node waits until it is added to a cluster.
pub fn section(name: &str, port: u16, directory: &str, data: &str, members: &str) -> String {
    let title = if members.is_empty() {
        ""
    } else {
        "  members:\n"
    };
    format!(
        "cluster:\n  name: {name}\n  address: 127.0.0.1:{port}\n  advertise: 127.0.0.1:{port}\n  \
         path: {directory}/{data}\n  root_key:\n    file: {directory}/root.key\n{title}{members}"
    )
}
