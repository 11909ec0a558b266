//! Arguments of `kes server` and `kes sidecar`.

use std::path::PathBuf;

use clap::Args;

/// Forward the requests of an application on this host to a node that responds
#[derive(Args)]
#[command(
    override_usage = "kes sidecar [options] <directory>",
    after_help = "'kes access grant --sidecar' prepares the directory. The sidecar listens on \
                  127.0.0.1, admits\n\
                  only that application, and holds no keys. It waits while the cluster is down.\n\
                  'kes diagnose --sidecar DIRECTORY' examines a running sidecar.\n\n\
                  Examples:\n    $ kes sidecar minio-access"
)]
pub(crate) struct SidecarArgs {
    /// Only check the directory and the connection to each node
    #[arg(long)]
    pub(crate) check: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Start a server
#[derive(Args, Default)]
#[command(
    override_usage = "kes server [options]",
    after_help = "Examples:\n    $ kes server --config /etc/kes/config.yml --check\n    \
                  $ kes server --config /etc/kes/config.yml\n    \
                  $ kes server --dev --addr 127.0.0.1:7400"
)]
pub(crate) struct ServerArgs {
    /// Address to listen on, e.g. 127.0.0.1:7373 or :7373; overrides the configuration
    #[arg(long, value_name = "[IP]:PORT")]
    pub addr: Option<String>,
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Start a development server with in-memory keys, a new API key and no configuration file
    #[arg(long)]
    pub dev: bool,
    /// Only check the configuration and all that it refers to; exit code 0 if a server can start
    #[arg(long)]
    pub check: bool,
    /// No longer honored.
    #[arg(long, hide = true)]
    pub key: Option<String>,
    /// No longer honored.
    #[arg(long, hide = true)]
    pub cert: Option<String>,
    /// No longer honored.
    #[arg(long, hide = true)]
    pub auth: Option<String>,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
