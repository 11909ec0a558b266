//! Arguments of `kes init`, and of the commands that change its files.

use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use keswick_deployment::directory::DEFAULT_DIRECTORY;
use keswick_deployment::directory::layout::{Layout, PORT_MAX, check_host};

use crate::args::flags::ConnectionFlags;

/// Write the configuration, certificates and keys of a new cluster
#[derive(Args)]
#[command(
    override_usage = "kes init [options] [<directory>]",
    after_help = "The directory is 'kes-cluster' by default, and must be missing or empty. Nothing \
                  is started.\n\n\
                  Examples:\n    $ kes init\n    $ kes init --nodes 3 trial\n    \
                  $ kes init --from kes-cluster restored\n    \
                  $ kes init --hosts node1.example.org,node2.example.org,node3.example.org \
                  production"
)]
pub(crate) struct InitArgs {
    /// Number of nodes that run on this machine, and accept only local clients; 1 by default
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u16).range(1..=7))]
    pub(crate) nodes: Option<u16>,
    /// Comma-separated names or IP addresses of machines that each run one node as a service
    #[arg(long, value_name = "HOSTS", conflicts_with = "nodes")]
    pub(crate) hosts: Vec<String>,
    /// Port for clients, 7373 by default. The next port is for other nodes; each further local node
    /// adds 10
    #[arg(
        long,
        value_name = "PORT",
        value_parser = value_parser!(u16).range(1..=i64::from(PORT_MAX))
    )]
    pub(crate) port: Option<u16>,
    /// Record the clients' requests in an audit log of at most 1 GiB on each node. This is the
    /// default, but '--from' keeps the former setting
    #[arg(long)]
    pub(crate) audit: bool,
    /// Write no audit log
    #[arg(long, conflicts_with = "audit")]
    pub(crate) no_audit: bool,
    /// Prepare the restore of a lost cluster: keep the secrets, settings and nodes of this
    /// directory of 'kes init'
    #[arg(long, value_name = "DIR")]
    pub(crate) from: Option<PathBuf>,
    /// With '--from' or '--root-key', check this snapshot, or the newest one in this folder, and
    /// record it for the playbook restore.yml
    #[arg(long, value_name = "PATH")]
    pub(crate) snapshot: Option<PathBuf>,
    /// Use the root key in this file. Without '--from', the admin and the certificates are new, as
    /// for a rehearsal
    #[arg(long, value_name = "FILE")]
    pub(crate) root_key: Option<PathBuf>,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

impl InitArgs {
    pub(super) fn layout(&self) -> Layout<'_> {
        Layout {
            nodes: self.nodes,
            hosts: &self.hosts,
            port: self.port,
        }
    }
}

/// Write the files of another node, wait until it runs, and add it to the cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster add [options] <name>",
    after_help = "Extends a directory of 'kes init'. The new node gets a copy of another node's \
                  configuration, and is added\n\
                  to 'cluster.members' of all nodes in the directory, and to admin.env. The \
                  command prints\n\
                  how to start the node, and waits for it for an hour. Repeat the command if it \
                  was interrupted.\n\n\
                  Examples:\n    $ kes cluster add node2\n    \
                  $ kes cluster add --directory production --host node4.example.org node4"
)]
pub(crate) struct AddArgs {
    /// Directory that 'kes init' has written
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIRECTORY)]
    pub(crate) directory: PathBuf,
    /// Name or IP address of the new node's machine, if the directory is from 'kes init --hosts'
    #[arg(long, value_name = "HOST")]
    pub(crate) host: Option<String>,
    /// Site of the new node; by default that of the first node
    #[arg(long, value_name = "NAME")]
    pub(crate) site: Option<String>,
    /// Add the node as a learner, which does not vote, as at a second site
    #[arg(long)]
    pub(crate) learner: bool,
    /// Only write the files, for example for the playbook deploy.yml
    #[arg(long)]
    pub(crate) files_only: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Write the ID of a running cluster into the configuration files of its nodes
#[derive(Args)]
#[command(
    override_usage = "kes cluster save-id [options] [<file> | <directory>]...",
    after_help = "Sets 'cluster.id', from the next start on. Nodes whose volumes are not mounted \
                  then wait for them, instead\n\
                  of founding an empty cluster. The arguments are configuration files, or \
                  directories of 'kes init';\n\
                  by default 'kes-cluster', or else that of the loaded 'admin.env'.\n\n\
                  Examples:\n    $ kes cluster save-id\n    \
                  $ kes cluster save-id --id 3ddb04574ef19d97cb5cc525a66cab63 /etc/kes/config.yml"
)]
pub(crate) struct SaveIdArgs {
    /// Write this ID, as 'kes cluster status' shows it, without contacting a server
    #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
    pub(crate) id: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Replace a different ID
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<PathBuf>,
}

/// The commands under `kes cert`.
#[derive(Subcommand)]
pub(crate) enum CertCommand {
    Renew(RenewArgs),
}

/// Renew the certificates that nodes present to clients
#[derive(Args)]
#[command(
    override_usage = "kes cert renew [options] [<node>...]",
    after_help = "Changes a directory of 'kes init', and prints what to copy to other machines. \
                  The certificates keep their\n\
                  names and addresses, and clients need no change. A directory without an \
                  authority first gets one, as with\n\
                  '--new-authority'.\n\n\
                  Examples:\n    $ kes cert renew\n    $ kes cert renew node2\n    \
                  $ kes cert renew --new-authority"
)]
pub(crate) struct RenewArgs {
    /// Directory that 'kes init' has written
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIRECTORY)]
    pub(crate) directory: PathBuf,
    /// Add a host name or IP address to the certificates, such as that of a load balancer; may be
    /// repeated
    #[arg(
        long,
        value_name = "NAME",
        group = "step",
        value_parser = |name: &str| check_host(name).map(|()| name.to_owned())
    )]
    pub(crate) add_name: Vec<String>,
    /// Step 1 of replacing the authority: create a new one, and add it to servers.crt
    #[arg(long, group = "step", conflicts_with = "nodes")]
    pub(crate) new_authority: bool,
    /// Step 2, when all clients have that file: renew with the new authority
    #[arg(long, group = "step")]
    pub(crate) switch: bool,
    /// Step 3, when all nodes have switched: remove the former authority and certificates from
    /// servers.crt
    #[arg(long, group = "step", conflicts_with = "nodes")]
    pub(crate) drop_old: bool,
    /// Instead of step 2: delete the new authority, and remove it from servers.crt
    #[arg(long, group = "step", conflicts_with = "nodes")]
    pub(crate) cancel: bool,
    /// With '--drop-old', continue although a member is not reached, or not in the directory
    #[arg(short, long, requires = "drop_old")]
    pub(crate) force: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) nodes: Vec<String>,
}

/// Checks a cluster ID, and returns it in lower case.
pub(super) fn parse_cluster_id(text: &str) -> Result<String, &'static str> {
    if text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        Ok(text.to_ascii_lowercase())
    } else {
        Err("a cluster ID is 32 hexadecimal digits")
    }
}
