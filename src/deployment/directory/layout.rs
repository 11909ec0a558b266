//! Addresses and paths of the nodes of a new cluster, and the text of their configuration files.

use std::collections::HashSet;

use keswick_base::identity::Identity;
use keswick_base::text::quoting::quote;
use keswick_base::text::user_input;
use rustls_pki_types::ServerName;

/// Distance between the ports of two nodes on one machine.
pub const PORT_STEP: u16 = 10;

/// Port for clients, unless `--port` is given.
const DEFAULT_PORT: u16 = 7373;

/// Highest port of the first node, which leaves ports for further ones.
pub const PORT_MAX: u16 = 65_400;

/// A node of the new cluster.
pub struct PlannedNode {
    /// Name of the member, and of its folder.
    pub name: String,
    /// Name or IP address at which clients and other nodes reach the node.
    pub host: String,
    /// Port for clients. The next port is for other nodes.
    pub port: u16,
    /// Absolute path of all files of a node on this machine, or `None` for a service with the paths
    /// of the packages.
    pub home: Option<String>,
}

/// What the operator has specified about the nodes of a new cluster.
///
/// The nodes are either all local or all services. A *local node* runs on this machine from its
/// folder in the directory, whose absolute path is its *home*. A *service node* runs on a host of
/// its own, where the .deb or .rpm package decides its paths, and has no home.
#[derive(Clone, Copy)]
pub struct Layout<'a> {
    /// Number of nodes on this machine.
    pub nodes: Option<u16>,
    /// Comma-separated lists of hosts, each of which gets one node.
    pub hosts: &'a [String],
    /// Port for clients at the first node.
    pub port: Option<u16>,
}

/// Returns the nodes of `layout`, or the message of a usage error. `directory` is absolute.
pub fn plan(layout: &Layout<'_>, directory: &str) -> Result<Vec<PlannedNode>, String> {
    plan_with_port(layout, directory, layout.port.unwrap_or(DEFAULT_PORT))
}

/// Returns the nodes like [`plan`], but takes the values that `layout` doesn't specify from the
/// `former` nodes, of which there must be at least one.
pub fn plan_like(
    layout: &Layout<'_>,
    directory: &str,
    former: &[PlannedNode],
) -> Result<Vec<PlannedNode>, String> {
    let has_other_nodes = layout.nodes.is_some() || !layout.hosts.is_empty();
    if has_other_nodes {
        let former_port = former[0].port.min(PORT_MAX);
        return plan_with_port(layout, directory, layout.port.unwrap_or(former_port));
    }

    let mut nodes = Vec::new();
    for (index, node) in (0..).zip(former) {
        let is_local = node.home.is_some();
        let port = match layout.port {
            None => node.port,
            // Local nodes share one machine, so each needs its own ports.
            Some(first) if is_local => first + PORT_STEP * index,
            Some(port) => port,
        };

        nodes.push(PlannedNode {
            name: node.name.clone(),
            host: node.host.clone(),
            port,
            home: is_local.then(|| format!("{directory}/{}", node.name)),
        });
    }
    Ok(nodes)
}

/// Returns the nodes of `layout`: services if it names hosts, and local nodes otherwise. `port` is
/// the first node's port for clients.
fn plan_with_port(
    layout: &Layout<'_>,
    directory: &str,
    port: u16,
) -> Result<Vec<PlannedNode>, String> {
    let nodes = if layout.hosts.is_empty() {
        (1..=layout.nodes.unwrap_or(1))
            .map(|number| PlannedNode {
                name: format!("node{number}"),
                host: "127.0.0.1".to_owned(),
                port: port + PORT_STEP * (number - 1),
                home: Some(format!("{directory}/node{number}")),
            })
            .collect::<Vec<_>>()
    } else {
        plan_services(layout, port)?
    };

    match nodes.len() {
        0 => Err("no host specified".to_owned()),
        2 => Err("a cluster of two nodes stops if either fails; use one or three".to_owned()),
        _ => Ok(nodes),
    }
}

/// Returns one node for each host of `layout`, all with the same `port`.
fn plan_services(layout: &Layout<'_>, port: u16) -> Result<Vec<PlannedNode>, String> {
    let nodes = parse_hosts(layout.hosts)?.into_iter().zip(1..);
    let nodes = nodes.map(|(host, number)| PlannedNode {
        name: format!("node{number}"),
        host: host.to_owned(),
        port,
        home: None,
    });
    Ok(nodes.collect())
}

/// Returns the hosts in the comma-separated `lists`, or the message of a usage error.
fn parse_hosts(lists: &[String]) -> Result<Vec<&str>, String> {
    let mut seen = HashSet::new();
    let hosts = lists.iter().flat_map(|list| user_input::split_list(list));
    hosts
        .map(|host| {
            check_host(host)?;
            if !seen.insert(host.to_ascii_lowercase()) {
                return Err(format!("host {} is specified twice", quote(host)));
            }
            Ok(host)
        })
        .collect()
}

/// Returns the hosts in the `lists` of `--backup` or `--store`, or the message of a usage error.
pub(crate) fn service_hosts<'a>(
    lists: &'a [String],
    nodes: &[PlannedNode],
    may_be_node: bool,
) -> Result<Vec<&'a str>, String> {
    let hosts = parse_hosts(lists)?;
    if hosts.is_empty() && !lists.is_empty() {
        return Err("no host specified".to_owned());
    }

    for (host, node) in hosts
        .iter()
        .flat_map(|host| nodes.iter().map(move |node| (host, node)))
    {
        let is_node = node.host.eq_ignore_ascii_case(host);
        if is_node && !may_be_node {
            return Err(format!(
                "the backup host {} must not be a node",
                quote(host)
            ));
        }
        if node.name == *host && !is_node {
            return Err(format!(
                "the inventory has the name {} for the node on {}; use the host's full name",
                quote(host),
                node.host
            ));
        }
    }
    Ok(hosts)
}

/// Returns the message of a usage error unless `host` is a host name or an IP address.
pub fn check_host(host: &str) -> Result<(), String> {
    match ServerName::try_from(host) {
        Ok(_) => Ok(()),
        Err(_) => Err(format!(
            "{} is not a host name or IP address without a port",
            quote(host)
        )),
    }
}

impl PlannedNode {
    /// Returns the URL at which clients reach the node.
    pub fn url(&self) -> String {
        format!("https://{}", self.address(self.port))
    }

    /// Returns the host of the node with `port`, as `HOST:PORT`.
    pub fn address(&self, port: u16) -> String {
        // An IPv6 address needs brackets.
        if self.host.contains(':') {
            format!("[{}]:{port}", self.host)
        } else {
            format!("{}:{port}", self.host)
        }
    }

    /// Returns the indented command that starts a local node. `directory` is quoted for a shell.
    pub(crate) fn start_command(&self, directory: &str) -> String {
        format!(
            "    kes server --config {directory}/{}/config.yml\n",
            self.name
        )
    }

    /// Returns the path of the node's audit log.
    pub fn audit_log(&self) -> String {
        format!(
            "{}/audit.jsonl",
            self.home.as_deref().unwrap_or("/var/log/kes")
        )
    }

    /// Returns the section `audit`, followed by an empty line.
    pub fn audit_section(&self) -> String {
        format!(
            include_str!("audit.template"),
            path = quote(&self.audit_log())
        )
    }

    /// Returns the node's configuration file.
    pub fn config(&self, members: &[Self], admin: &Identity, has_audit: bool) -> String {
        let path = |name: &str, service_path: &str| match &self.home {
            Some(home) => quote(&format!("{home}/{name}")),
            None => service_path.to_owned(),
        };
        let members = members.iter().map(|member| {
            format!(
                "    {}: {}",
                member.name,
                quote(&member.address(member.port + 1))
            )
        });

        format!(
            include_str!("config.template"),
            audit = if has_audit {
                self.audit_section()
            } else {
                String::new()
            },
            name = self.name,
            admin = admin,
            // A local node listens only at its host address. The empty text makes a service listen
            // on all interfaces.
            interface = self.home.as_ref().map_or("", |_| &self.host),
            port = self.port,
            cluster_port = self.port + 1,
            advertise = self.address(self.port + 1),
            key = path("server.key", "/etc/kes/server.key"),
            cert = path("server.crt", "/etc/kes/server.crt"),
            root_key = path("root.key", "/etc/kes/root.key"),
            data = path("data", "/var/lib/kes/data"),
            snapshots = path("snapshots", "/var/backups/kes"),
            members = members.collect::<Vec<_>>().join("\n"),
        )
    }
}
