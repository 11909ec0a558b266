//! Arguments of `kes status`.

use std::str::FromStr;

use clap::Args;

use crate::args::flags::{ColorFlag, ConnectionFlags, WaitFlag, WatchFlag};

/// Show the status of one or more servers
#[derive(Args)]
#[command(
    override_usage = "kes status [options]",
    after_help = "For health checks, use --check: the exit code is 0 or 1, and only errors are \
                  printed. 'live' checks\n\
                  whether the server responds, which needs no permission; 'ready' checks whether \
                  it can serve\n\
                  requests, which needs a policy that allows /v1/ready. Without an API key or a \
                  certificate in the\n\
                  environment, the request is sent with an identity that is unknown to the \
                  server.\n\n\
                  For several servers, one line each is printed after 8 seconds at most; the exit \
                  code is 1\n\
                  unless all of them are ready. With --watch --json, each line is one JSON \
                  document.\n\
                  --wait waits until all servers are ready, or until all of them pass the \
                  --check.\n\n\
                  Examples:\n    $ kes status\n    $ kes status --check ready --wait\n    \
                  $ kes status --server node1:7373,node2:7373,node3:7373 --watch"
)]
pub(crate) struct StatusArgs {
    /// Server or comma-separated servers; overrides KES_SERVER
    #[arg(long, value_name = "HOST[:PORT]")]
    server: Option<String>,
    #[command(flatten)]
    pub(crate) watch: WatchFlag,
    #[command(flatten)]
    pub(crate) wait: WaitFlag,
    /// Run a health check instead of printing the status: live or ready
    #[arg(long, value_name = "WHAT")]
    pub(crate) check: Option<Check>,
    /// Print a one-line summary, or compact JSON with --json
    #[arg(short = 's', long)]
    pub(crate) short: bool,
    /// Also list the API routes of the server
    #[arg(long)]
    pub(crate) api: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) color: ColorFlag,
    /// Do not verify the certificate of the server
    #[arg(short = 'k', long)]
    insecure: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

impl StatusArgs {
    /// Returns the connection flags. This command declares them itself, because its `-s` means
    /// `--short`.
    pub(crate) fn connection(&self) -> ConnectionFlags {
        ConnectionFlags {
            server: self.server.clone(),
            insecure: self.insecure,
        }
    }
}

/// The values of `--check`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Check {
    /// The server responds.
    Live,
    /// The server can serve requests.
    Ready,
}

impl FromStr for Check {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "live" => Ok(Self::Live),
            "ready" => Ok(Self::Ready),
            _ => Err("must be 'live' or 'ready'"),
        }
    }
}
