//! Arguments of `kes cert`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keswick_deployment::directory::DEFAULT_DIRECTORY;
use keswick_deployment::directory::layout::check_host;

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
