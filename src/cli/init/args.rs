//! Arguments of `kes init`.

use std::path::PathBuf;

use clap::{Args, value_parser};

/// Write the configuration, certificates and keys of a new cluster
#[derive(Args)]
#[command(
    override_usage = "kes init [options] [<directory>]",
    after_help = "The directory is 'kes-cluster' by default, and must be missing or empty. Nothing is started.\n\n\
                  Examples:\n    $ kes init\n    $ kes init --nodes 3\n    $ kes init --root-key root.key\n    \
                  $ kes init --hosts node1.example.org,node2.example.org,node3.example.org"
)]
pub(in crate::cli) struct InitArgs {
    /// Number of nodes that run on this machine, and accept only local clients
    #[arg(long, value_name = "COUNT", default_value = "1", value_parser = value_parser!(u16).range(1..=7))]
    pub(in crate::cli) nodes: u16,
    /// Comma-separated names or IP addresses of machines that each run one node as a service
    #[arg(long, value_name = "HOSTS", conflicts_with = "nodes")]
    pub(in crate::cli) hosts: Vec<String>,
    /// Port for clients. The next port is for other nodes; each further local node adds 10
    #[arg(long, value_name = "PORT", default_value = "7373", value_parser = value_parser!(u16).range(1..=65_400))]
    pub(in crate::cli) port: u16,
    /// Use the root key in this file instead of a new one, to restore a snapshot into the new cluster
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) root_key: Option<PathBuf>,
    #[arg(hide = true, num_args = 0..)]
    pub(in crate::cli) rest: Vec<String>,
}
