//! Arguments of `kes diagnose` and `kes cluster diagnose`.

use std::path::PathBuf;

use clap::Args;

use crate::args::flags::{ColorFlag, ConnectionFlags, DirectoryFlag};

/// Find out what is wrong with a server or cluster, and what to do
#[derive(Args)]
#[command(
    after_help = "Prints findings, most urgent first: critical, warning or note. The exit code is \
                  0 if there are\n\
                  only notes, and 1 otherwise. Needs a policy that allows /v1/diagnose; --bundle \
                  needs the admin.\n\
                  Give the addresses of all nodes, so that sealed and cut-off nodes can report, \
                  too.\n\n\
                  Examples:\n    $ kes diagnose\n    \
                  $ kes cluster diagnose --server node1:7373,node2:7373,node3:7373 --bundle \
                  support.tar\n    \
                  $ kes diagnose --store myminio\n    \
                  $ kes diagnose --store myminio --add-rules\n    \
                  $ kes diagnose --store myminio/invoices --all-objects --out problems.jsonl\n    \
                  $ kes diagnose --store myminio --all-objects --resume scan.progress"
)]
pub(crate) struct DiagnoseArgs {
    /// Also print the notes that need no action
    #[arg(long)]
    pub(crate) notes: bool,
    /// Also write a new tar archive for a support request, without secrets
    #[arg(long, value_name = "FILE")]
    pub(crate) bundle: Option<PathBuf>,
    /// Examine the sidecar that runs on this host with this directory
    #[arg(long, value_name = "DIR", conflicts_with_all = ["bundle", "server", "path"])]
    pub(crate) sidecar: Option<PathBuf>,
    /// Examine an object store instead: an alias of mc or a URL, optionally with /BUCKET/PREFIX
    #[arg(long, value_name = "STORE", conflicts_with_all = ["bundle", "sidecar", "path"])]
    pub(crate) store: Option<String>,
    /// With '--store', give each bucket without an encryption rule one with the default key
    #[arg(long, requires = "store", conflicts_with = "all_objects")]
    pub(crate) add_rules: bool,
    /// With '--add-rules', confirm that the other sites of replicated buckets have the key too
    #[arg(short, long, requires = "add_rules")]
    pub(crate) yes: bool,
    /// With '--add-rules', the kind of rule; sse-s3 keeps MD5 sums as ETags
    #[arg(long, value_name = "KIND", requires = "add_rules", value_parser = ["sse-kms", "sse-s3"])]
    pub(crate) rule: Option<String>,
    /// With '--store', read one byte of every version of every object, instead of a sample
    #[arg(long, requires = "store")]
    pub(crate) all_objects: bool,
    /// With '--store', the number of parallel requests, from 1 to 256
    #[arg(
        long,
        value_name = "N",
        default_value = "16",
        requires = "store",
        value_parser = clap::value_parser!(u16).range(1..=256)
    )]
    pub(crate) parallel: u16,
    /// With '--all-objects', write each object that has a problem to this new file, as JSON lines
    #[arg(short, long, value_name = "FILE", requires = "all_objects")]
    pub(crate) out: Option<PathBuf>,
    /// With '--all-objects', keep the progress in this file, and continue from it if it exists
    #[arg(long, value_name = "FILE", requires = "all_objects")]
    pub(crate) resume: Option<PathBuf>,
    /// With '--store', also read the objects in remote tiers, which may charge for that
    #[arg(long, requires = "store")]
    pub(crate) read_tiers: bool,
    /// With '--store', leave out MinIO's log, which is otherwise read once after each of its starts
    #[arg(long, requires = "store")]
    pub(crate) skip_log: bool,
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
