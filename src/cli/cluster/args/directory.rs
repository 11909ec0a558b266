//! Arguments of the commands that work on a directory of `kes init`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use keswick_deployment::directory::DEFAULT_DIRECTORY;

use crate::args::flags::ConnectionFlags;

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

/// Make one decision for the Ansible playbooks
#[derive(Args)]
#[command(
    override_usage = "kes cluster deploy-step [options] <step>",
    after_help = "Only for the playbooks of the same release; see deploy/cluster.md. Input and \
                  output contain secrets.\n\n\
                  Examples:\n    $ kes cluster deploy-step --node node2 check-others"
)]
pub(crate) struct DeployStepArgs {
    /// Directory that 'kes init --hosts' has written
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIRECTORY)]
    pub(crate) directory: PathBuf,
    /// Node that the step concerns
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Seconds to wait for a node or for the cluster
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    pub(crate) timeout: u64,
    /// Nodes whose hosts are left out
    #[arg(long, value_name = "NAMES")]
    pub(crate) dead: Option<String>,
    /// Member to replace, because its data is lost
    #[arg(long, value_name = "NAME")]
    pub(crate) replace: Option<String>,
    /// Whether to 'restart' or 'keep' a node that serves while others do not
    #[arg(long, value_name = "ACTION", value_parser = ["keep", "restart"], default_value = "keep")]
    pub(crate) serving: String,
    #[arg(hide = true)]
    pub(crate) step: Step,
}

/// A decision that a playbook needs.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Step {
    Plan,
    PlanServices,
    Reload,
    CheckOthers,
    CheckSaved,
    CheckRestart,
    AwaitStart,
    AwaitRestart,
    Complete,
    Rotate,
    DescribeRestore,
    Restore,
}

/// Checks a cluster ID, and returns it in lower case.
pub(crate) fn parse_cluster_id(text: &str) -> Result<String, &'static str> {
    if text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        Ok(text.to_ascii_lowercase())
    } else {
        Err("a cluster ID is 32 hexadecimal digits")
    }
}
