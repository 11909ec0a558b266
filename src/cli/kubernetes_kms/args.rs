//! Arguments of `kes kubernetes-kms`.

use clap::Args;

use crate::args::flags::ConnectionFlags;

/// Run a KMS plugin that encrypts Kubernetes Secrets with a key on the server
#[derive(Args)]
#[command(
    override_usage = "kes kubernetes-kms [options] --key <name> --socket <path>",
    after_help = "Run this on each control-plane node, as the user of the API server. It serves \
                  version 2 of the KMS\n\
                  interface until it is stopped. Servers and API key are those of KES_SERVER and\n\
                  KES_API_KEY.\n\n\
                  Examples:\n    $ kes kubernetes-kms --key kubernetes --socket \
                  /run/kes-kms/kms.sock"
)]
pub(crate) struct KubernetesKmsArgs {
    /// Key to encrypt with
    #[arg(long, value_name = "NAME")]
    pub(crate) key: String,
    /// Unix socket to listen on; a 'unix://' prefix is ignored
    #[arg(long, value_name = "PATH")]
    pub(crate) socket: String,
    /// Numeric ID of a group that may also open the socket
    #[arg(long, value_name = "GID", value_parser = parse_group)]
    pub(crate) socket_group: Option<u32>,
    /// Octal permissions of the socket (default 600, or 660 with a group)
    #[arg(long, value_name = "MODE", value_parser = parse_socket_mode)]
    pub(crate) socket_mode: Option<u32>,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

fn parse_group(text: &str) -> Result<u32, &'static str> {
    text.parse()
        .map_err(|_| "expected the number of the group, which 'getent group NAME' prints")
}

fn parse_socket_mode(text: &str) -> Result<u32, &'static str> {
    match u32::from_str_radix(text, 8) {
        Ok(mode) if mode & !0o770 == 0 => Ok(mode),
        _ => Err(
            "expected an octal mode such as 660, without permissions for other users, who could \
             decrypt",
        ),
    }
}
