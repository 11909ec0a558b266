//! Definitions of the commands and flags of `kes cluster site`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::args::ConnectionFlags;

/// The commands under `kes cluster site`.
#[derive(Subcommand)]
pub(crate) enum SiteCommand {
    Switch(SwitchArgs),
    TakeOver(TakeOverArgs),
    Rejoin(RejoinArgs),
    EndTakeover(EndTakeoverArgs),
}

/// The flags that decide whether a plan is carried out.
#[derive(Args)]
pub(crate) struct PlanFlags {
    /// Only show the plan
    #[arg(long, conflicts_with = "yes")]
    pub(super) dry_run: bool,
    /// Carry out the plan without asking; required without a terminal
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Print JSON at the end, and the plan and the progress on standard error
    #[arg(long)]
    pub(super) json: bool,
    // Positional arguments, such as the site of `switch`. Each command reports missing or extra
    // ones itself.
    #[arg(hide = true, num_args = 0..)]
    pub(super) rest: Vec<String>,
}

/// Move the voters to another site while both sites are running
#[derive(Args)]
#[command(
    override_usage = "kes cluster site switch [options] <site>",
    after_help = "The members of SITE become the voters, and all other members learners. No key is \
                  lost, and clients\n\
                  can keep using every node.\n\n\
                  Examples:\n    $ kes cluster site switch west"
)]
pub(crate) struct SwitchArgs {
    #[command(flatten)]
    pub(super) plan: PlanFlags,
    #[command(flatten)]
    pub(super) connection: ConnectionFlags,
}

/// Continue at this site after the site with the voters was lost
#[derive(Args)]
#[command(
    override_usage = "kes cluster site take-over [options] --config <file>",
    after_help = "Make sure that all nodes of the lost site are stopped. Then stop one node of \
                  this site, run this command\n\
                  on its host, and start the node, which repeats the checks before it leads. The \
                  other nodes of this site\n\
                  keep running. Changes that have not reached this site are missing until you \
                  merge them.\n\n\
                  Examples:\n    $ kes cluster site take-over --config /etc/kes/config.yml"
)]
pub(crate) struct TakeOverArgs {
    /// Configuration file of the stopped node
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// Take over even if the other site responds, or a member cannot be asked or has newer data
    #[arg(short, long)]
    pub(super) force: bool,
    /// Cancel a takeover whose node has not been started yet
    #[arg(long, conflicts_with_all = ["force", "dry_run"])]
    pub(super) cancel: bool,
    #[command(flatten)]
    pub(super) plan: PlanFlags,
}

/// Add a node that a takeover has left behind to the cluster again
#[derive(Args)]
#[command(
    override_usage = "kes cluster site rejoin [options] --config <file>",
    after_help = "Run this on the host of the stopped node, with a server of the site that has \
                  taken over. It moves the\n\
                  old data aside, saves it as a snapshot, waits for you to start the node, and \
                  adds it as a learner.\n\
                  Then it lists the keys, policies and identities that differ, but merges \
                  nothing.\n\n\
                  Examples:\n    $ kes cluster site rejoin --server node4.example.org:7373 \
                  --config /etc/kes/config.yml"
)]
pub(crate) struct RejoinArgs {
    /// Configuration file of the stopped node
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    #[command(flatten)]
    pub(super) plan: PlanFlags,
    #[command(flatten)]
    pub(super) connection: ConnectionFlags,
}

/// Allow new keys again after a takeover
#[derive(Args)]
#[command(
    override_usage = "kes cluster site end-takeover [options]",
    after_help = "Run this when you have merged the keys of the lost site, or accept their loss. \
                  Until then, unknown\n\
                  keys, creates and rotations get 503, so that no name or version number is used \
                  twice.\n\n\
                  Examples:\n    $ kes cluster site end-takeover"
)]
pub(crate) struct EndTakeoverArgs {
    /// End the takeover even if old data has keys that the cluster lacks, or was not compared
    #[arg(short, long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) plan: PlanFlags,
    #[command(flatten)]
    pub(super) connection: ConnectionFlags,
}
