//! Arguments of `kes kubernetes-kms`.

use clap::Args;

use super::flags::InsecureFlag;

/// Run a KMS plugin that encrypts Kubernetes Secrets with a key on the server
#[derive(Args)]
#[command(
    override_usage = "kes kubernetes-kms [options] --key <name> --socket <path>",
    after_help = "Run this on each control-plane node, as the user of the API server. It serves version 2 of the KMS\n\
                  interface until it is stopped. Servers and API key are those of MINIO_KES_SERVER and\n\
                  MINIO_KES_API_KEY.\n\n\
                  Examples:\n    $ kes kubernetes-kms --key kubernetes --socket /run/kes-kms/kms.sock"
)]
pub(in crate::cli) struct KubernetesKmsArgs {
    /// Key to encrypt with
    #[arg(long, value_name = "NAME")]
    pub(in crate::cli) key: String,
    /// Unix socket to listen on; a 'unix://' prefix is ignored
    #[arg(long, value_name = "PATH")]
    pub(in crate::cli) socket: String,
    #[command(flatten)]
    pub(in crate::cli) insecure: InsecureFlag,
    #[arg(hide = true, num_args = 0..)]
    pub(in crate::cli) rest: Vec<String>,
}
