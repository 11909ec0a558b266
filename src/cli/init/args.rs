//! Arguments of `kes init`.

use std::path::PathBuf;

use clap::{Args, value_parser};
use keswick_deployment::directory::layout::PORT_MAX;

/// Write the configuration, certificates and keys of a new cluster
#[derive(Args)]
#[command(
    override_usage = "kes init [options] [<directory>]",
    after_help = "The directory is 'kes-cluster' by default, and must be missing or empty. Nothing \
                  is started.\n\n\
                  Examples:\n    $ kes init\n    $ kes init --nodes 3 trial\n    \
                  $ kes init --from kes-cluster restored\n    \
                  $ kes init --hosts node1.example.org,node2.example.org,node3.example.org \
                  production\n    \
                  $ kes init --hosts kms1,kms2,kms3 --backup backup1 --store minio1,minio2 \
                  with-minio"
)]
pub(crate) struct InitArgs {
    /// Number of nodes that run on this machine, and accept only local clients; 1 by default
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u16).range(1..=7))]
    pub(crate) nodes: Option<u16>,
    /// Comma-separated names or IP addresses of machines that each run one node as a service
    #[arg(long, value_name = "HOSTS", conflicts_with = "nodes")]
    pub(crate) hosts: Vec<String>,
    /// Machine on which the playbook sets up the backup job; it must not be a node. Also writes
    /// a recovery key
    #[arg(long, value_name = "HOST", conflicts_with = "nodes")]
    pub(crate) backup: Vec<String>,
    /// Comma-separated names of all hosts of a MinIO, which the playbook connects to the cluster
    #[arg(long, value_name = "HOSTS", requires = "backup")]
    pub(crate) store: Vec<String>,
    /// Also offer the API of Vault transit (vault) or AWS KMS (aws); separate both by a comma
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = ["vault", "aws"])]
    #[arg(conflicts_with_all = ["from", "snapshot"])]
    pub(crate) api: Vec<String>,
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
    /// directory of 'kes init'. With '--recovery-key', this is the backup folder
    #[arg(long, value_name = "DIR")]
    pub(crate) from: Option<PathBuf>,
    /// Open the directory in the backup folder with the recovery key in this file; '-' asks for it
    #[arg(long, value_name = "FILE", requires = "from")]
    pub(crate) recovery_key: Option<PathBuf>,
    /// With '--recovery-key', get the current directory of a cluster that still runs
    #[arg(long, requires = "recovery_key")]
    #[arg(conflicts_with_all = ["nodes", "hosts", "backup", "port", "audit", "no_audit"])]
    #[arg(conflicts_with_all = ["snapshot", "root_key"])]
    pub(crate) running: bool,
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
