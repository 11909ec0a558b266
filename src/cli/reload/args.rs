//! Arguments of `kes reload`.

use clap::Args;

use crate::args::flags::ConnectionFlags;

/// Make servers read their configuration files again
#[derive(Args)]
#[command(
    override_usage = "kes reload [options]",
    after_help = "Does the same as SIGHUP, and prints the result of each server. Only the admin \
                  may run it. The exit code\n\
                  is 0 only if all given servers and all members of their cluster have applied all \
                  of their files.\n\n\
                  Give the address of each server, not that of a load balancer. Servers without a \
                  cluster, including\n\
                  edge servers, do not know each other, so the command cannot notice that one of \
                  them is left out.\n\n\
                  Examples:\n    $ kes reload\n    \
                  $ kes reload --server node1:7373,node2:7373,node3:7373 --json"
)]
pub(crate) struct ReloadArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
