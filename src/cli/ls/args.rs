//! Arguments of `kes ls`.

use clap::Args;

use crate::args::flags::ConnectionFlags;

/// List keys, identities or policies
#[derive(Args)]
#[command(
    override_usage = "kes ls [-a KEY] [-k] [--json] [-i] [-p] [-s HOST[:PORT]] [PREFIX]",
    after_help = "Examples:\n    $ kes ls my-key\n    $ kes ls -s 192.0.2.7:7373 --policy"
)]
pub(crate) struct LsArgs {
    /// API key; overrides KES_API_KEY
    #[arg(short = 'a', long, value_name = "KEY")]
    pub(crate) api_key: Option<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    /// Print a JSON array
    #[arg(long)]
    pub(crate) json: bool,
    /// List identities
    #[arg(short = 'i', long)]
    pub(crate) identity: bool,
    /// List policies
    #[arg(short = 'p', long)]
    pub(crate) policy: bool,
    #[arg(value_name = "PREFIX", hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
