//! Addresses and paths of the nodes of a new cluster, and the text of their configuration files.

use std::collections::HashSet;

use keswick_base::identity::Identity;
use keswick_base::text::quoting::quote;
use keswick_base::text::user_input;
use rustls_pki_types::ServerName;

use crate::args::InitArgs;

/// Distance between the ports of two nodes on one machine.
pub(crate) const PORT_STEP: u16 = 10;

/// Port for clients, unless `--port` is given.
const DEFAULT_PORT: u16 = 7373;

/// Highest port of the first node, which leaves ports for further ones.
pub(crate) const PORT_MAX: u16 = 65_400;

/// A node of the new cluster.
pub(crate) struct PlannedNode {
    pub(crate) name: String,
    /// Name or IP address at which clients and other nodes reach the node.
    pub(crate) host: String,
    /// Port for clients. The next port is for other nodes.
    pub(crate) port: u16,
    /// Absolute path of all files of a node on this machine, or `None` for a service with the paths
    /// of the packages.
    pub(crate) home: Option<String>,
}

/// Returns the nodes that `args` asks for, or the message of a usage error. `directory` is
/// absolute.
pub(crate) fn plan(args: &InitArgs, directory: &str) -> Result<Vec<PlannedNode>, String> {
    plan_with_port(args, directory, args.port.unwrap_or(DEFAULT_PORT))
}

/// Returns the nodes like [`plan`], but takes from the `former` nodes what `args` leaves open.
pub(crate) fn plan_like(
    args: &InitArgs,
    directory: &str,
    former: &[PlannedNode],
) -> Result<Vec<PlannedNode>, String> {
    if args.nodes.is_some() || !args.hosts.is_empty() {
        return plan_with_port(
            args,
            directory,
            args.port.unwrap_or(former[0].port.min(PORT_MAX)),
        );
    }

    Ok(Vec::from_iter((0..).zip(former).map(|(index, old)| {
        PlannedNode {
            name: old.name.clone(),
            host: old.host.clone(),
            port: args.port.map_or(old.port, |port| {
                port + old.home.as_ref().map_or(0, |_| PORT_STEP * index)
            }),
            home: old
                .home
                .as_ref()
                .map(|_| format!("{directory}/{}", old.name)),
        }
    })))
}

fn plan_with_port(args: &InitArgs, directory: &str, port: u16) -> Result<Vec<PlannedNode>, String> {
    let nodes = match args.hosts.is_empty() {
        true => Vec::from_iter((1..=args.nodes.unwrap_or(1)).map(|number| PlannedNode {
            name: format!("node{number}"),
            host: "127.0.0.1".to_owned(),
            port: port + PORT_STEP * (number - 1),
            home: Some(format!("{directory}/node{number}")),
        })),
        false => services(args, port)?,
    };

    match nodes.len() {
        0 => Err("no host specified".to_owned()),
        2 => Err("a cluster of two nodes stops if either fails; use one or three".to_owned()),
        _ => Ok(nodes),
    }
}

fn services(args: &InitArgs, port: u16) -> Result<Vec<PlannedNode>, String> {
    let mut seen = HashSet::new();
    let hosts = args
        .hosts
        .iter()
        .flat_map(|list| user_input::split_list(list));

    let nodes = hosts.zip(1..).map(|(host, number)| {
        check_host(host)?;
        if !seen.insert(host.to_ascii_lowercase()) {
            return Err(format!("host {} is specified twice", quote(host)));
        }

        Ok(PlannedNode {
            name: format!("node{number}"),
            host: host.to_owned(),
            port,
            home: None,
        })
    });
    nodes.collect()
}

/// Returns the message of a usage error unless `host` is a host name or an IP address.
pub(crate) fn check_host(host: &str) -> Result<(), String> {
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
    pub(crate) fn url(&self) -> String {
        format!("https://{}", self.address(self.port))
    }

    /// Returns the host of the node with `port`, as `HOST:PORT`.
    pub(crate) fn address(&self, port: u16) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{port}", self.host),
            false => format!("{}:{port}", self.host),
        }
    }

    /// Returns the path of the node's audit log.
    pub(crate) fn audit_log(&self) -> String {
        format!(
            "{}/audit.jsonl",
            self.home.as_deref().unwrap_or("/var/log/kes")
        )
    }

    /// Returns the section `audit`, followed by an empty line.
    pub(crate) fn audit_section(&self) -> String {
        format!(
            include_str!("audit.template"),
            path = quote(&self.audit_log())
        )
    }

    /// Returns the node's configuration file.
    pub(crate) fn config(&self, members: &[Self], admin: &Identity, has_audit: bool) -> String {
        let path = |name: &str, of_service: &str| match &self.home {
            Some(home) => quote(&format!("{home}/{name}")),
            None => of_service.to_owned(),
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
            interface = self.home.as_ref().map_or("", |_| &self.host),
            port = self.port,
            cluster_port = self.port + 1,
            advertise = self.address(self.port + 1),
            key = path("server.key", "/etc/kes/server.key"),
            cert = path("server.crt", "/etc/kes/server.crt"),
            root_key = path("root.key", "/etc/kes/root.key"),
            data = path("data", "/var/lib/kes/data"),
            snapshots = path("snapshots", "/var/backups/kes"),
            members = Vec::from_iter(members).join("\n"),
        )
    }
}
