//! Arguments of `kes overview`.

use std::path::PathBuf;

use clap::Args;

use crate::args::flags::{ColorFlag, ConnectionFlags, DirectoryFlag};

/// Show on one screen whether all is well: members, backup, stores, keys and more
#[derive(Args)]
#[command(
    after_help = "Exits with 1 if a finding is critical or a warning, like 'kes diagnose'. To see \
                  everything, it\n\
                  needs an admin or the preset 'auditor'.\n\n\
                  Examples:\n    $ kes overview\n    $ kes overview --store myminio\n    \
                  $ kes overview --all --html overview.html"
)]
pub(crate) struct OverviewArgs {
    /// Also check this object store: an alias of mc, or a URL; may be repeated
    #[arg(long, value_name = "STORE")]
    pub(crate) store: Vec<String>,
    /// Describe all keys, even more than 2,000, or those of an external keystore
    #[arg(long)]
    pub(crate) all: bool,
    /// Also write a page for an auditor; replaces only an earlier page
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[command(flatten)]
    pub(crate) color: ColorFlag,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
