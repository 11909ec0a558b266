//! Arguments of `kes cluster deploy-step`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use keswick_deployment::directory::DEFAULT_DIRECTORY;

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
    Reload,
    CheckOthers,
    CheckRestart,
    AwaitStart,
    AwaitRestart,
    Complete,
    Rotate,
    DescribeRestore,
    Restore,
}
