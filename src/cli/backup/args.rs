//! Arguments of `kes backup`.

use std::path::PathBuf;

use clap::Args;
use keswick_base::text::duration::GoDuration;

use crate::args::duration;
use crate::args::flags::ConnectionFlags;

/// Copy the cluster's scheduled snapshots into a folder, or check or prune the copies
#[derive(Args)]
#[command(
    override_usage = "kes backup [options] <folder>",
    after_help = "Copies the snapshots that the folder lacks, and deletes nothing. The exit code \
                  is 0 only if a member\n\
                  confirms that the folder's newest snapshot has every change that is older than \
                  three minutes. Run it\n\
                  every minute, with the credentials of 'kes access grant NAME --preset \
                  backup'. If\n\
                  ./kes-cluster has a recovery key, the job also saves that directory.\n\n\
                  Examples:\n    $ kes backup /mnt/backup\n    \
                  $ kes backup --check /mnt/backup --recovery-key -\n    \
                  $ kes backup --prune /mnt/backup"
)]
pub(crate) struct BackupArgs {
    /// Write the time of the last success to this file, for Prometheus' textfile collector
    #[arg(long, value_name = "FILE", conflicts_with_all = ["check", "prune"])]
    pub(crate) metrics: Option<PathBuf>,
    /// Time to wait for a snapshot that a member confirms; 90s by default
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    #[arg(conflicts_with_all = ["check", "prune"])]
    pub(crate) timeout: Option<GoDuration>,
    /// Copy nothing, but open the folder's newest snapshot as a restore would; needs no server
    #[arg(long)]
    pub(crate) check: bool,
    /// Delete the superseded copies, except those that were current in the last week and each
    /// month's last; needs no server or root key
    #[arg(long, conflicts_with = "check")]
    pub(crate) prune: bool,
    /// Copy no snapshot, but save the directory of 'kes init' for its recovery key; needs no server
    #[arg(long, conflicts_with_all = ["check", "prune", "metrics", "timeout"])]
    pub(crate) only_directory: bool,
    /// With '--only-directory', save a directory even if the folder has a later one
    #[arg(short, long, requires = "only_directory")]
    pub(crate) force: bool,
    /// With '--check', use only the recovery key in this file; '-' asks for it
    #[arg(long, value_name = "FILE", requires = "check", conflicts_with = "from")]
    pub(crate) recovery_key: Option<PathBuf>,
    /// With '--check', use the root keys in this archived directory of 'kes init', and compare its
    /// settings
    #[arg(long, value_name = "DIR", requires = "check")]
    pub(crate) from: Option<PathBuf>,
    /// With '--check', use the root key in this file
    #[arg(long, value_name = "FILE", alias = "key", requires = "check")]
    pub(crate) root_key: Option<PathBuf>,
    /// With '--check', unwrap the root key with the services of this node configuration
    #[arg(long, value_name = "FILE", requires = "check")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
