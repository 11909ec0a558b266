//! Arguments of `kes recovery-key`.

use clap::{Args, Subcommand};

use crate::args::flags::DirectoryFlag;

/// The commands under `kes recovery-key`.
#[derive(Subcommand)]
pub(crate) enum RecoveryKeyCommand {
    /// Write a new recovery key to the file recovery.key in the directory of 'kes init'
    #[command(
        override_usage = "kes recovery-key new [options]",
        after_help = "A former key stays in use until you confirm the new one.\n\n\
                      Examples:\n    $ kes recovery-key new"
    )]
    New(RecoveryKeyArgs),
    /// Check your stored copy of the recovery key, and delete the file recovery.key
    #[command(
        override_usage = "kes recovery-key confirm [options]",
        after_help = "Reads the key from the terminal or from standard input. Repeat it at any \
                      time to check your copy.\n\n\
                      Examples:\n    $ kes recovery-key confirm <stored.key"
    )]
    Confirm(RecoveryKeyArgs),
}

/// Flags of both commands.
#[derive(Args)]
pub(crate) struct RecoveryKeyArgs {
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
