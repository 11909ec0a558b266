//! Arguments of `kes completion`.

use clap::{Args, ValueEnum};

/// Print a shell completion script
#[derive(Args)]
#[command(
    override_usage = "kes completion <bash|zsh|fish>",
    after_help = "Examples:\n    $ source <(kes completion bash)\n    \
                  $ kes completion fish | source"
)]
pub(crate) struct CompletionArgs {
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Shells for which a completion script is available.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}
