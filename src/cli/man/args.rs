//! Arguments of `kes man`, which is meant for packagers.

use std::path::PathBuf;

use clap::Args;

/// Write the manual pages to a directory
#[derive(Args)]
#[command(
    override_usage = "kes man <directory>",
    after_help = "Examples:\n    $ kes man ~/.local/share/man/man1"
)]
pub(crate) struct ManArgs {
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<PathBuf>,
}
