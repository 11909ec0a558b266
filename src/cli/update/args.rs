//! Arguments of `kes update`, which only explains how to update.

use std::path::PathBuf;

use clap::Args;

/// Explain how to update; kes does not update itself
#[derive(Args)]
#[command(
    override_usage = "kes update [options] [<version>]",
    after_help = "This command always fails. A program that replaces itself needs write access to \
                  its own file, and\n\
                  has to trust the server that it downloads from; a key management server should \
                  do neither.\n\
                  Install new releases the way this one was installed: with the package manager or \
                  a new image."
)]
pub(crate) struct UpdateArgs {
    /// Ignored
    #[arg(short = 'k', long, hide = true)]
    pub(crate) insecure: bool,
    /// Ignored
    #[arg(short = 'd', long, hide = true)]
    pub(crate) downgrade: bool,
    /// Ignored
    #[arg(short = 'o', long, hide = true)]
    pub(crate) output: Option<PathBuf>,
    /// Ignored
    #[arg(long, hide = true)]
    pub(crate) os: Option<String>,
    /// Ignored
    #[arg(long, hide = true)]
    pub(crate) arch: Option<String>,
    /// Ignored
    #[arg(long, hide = true)]
    pub(crate) minisign_key: Option<String>,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
