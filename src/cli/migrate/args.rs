//! Arguments of `kes migrate`.

use std::path::PathBuf;

use clap::Args;

/// Copy keys from one keystore to another
#[derive(Args)]
#[command(
    override_usage = "kes migrate [-f] [--merge] [--dry-run] [--wait] [--json] --from FILE --to \
                      FILE [PATTERN]",
    after_help = "The keystores are taken from two server configurations; no server needs to run. \
                  Keys are copied\n\
                  as they are stored, and each copy is read back. PATTERN selects names: * ? \
                  [a-z]. To resume after\n\
                  an interruption, use --merge. The exit status is 3 if entries were left out, \
                  which are named.\n\
                  To migrate keys while servers use them, and into or out of a cluster, see\n\
                  'kes cluster migrate --help'.\n\n\
                  Examples:\n    $ kes migrate --from vault.yml --to fs.yml\n    \
                  $ kes migrate --from vault.yml --to fs.yml --merge 'my-app-*'"
)]
pub(crate) struct MigrateArgs {
    /// Server configuration file that defines the source keystore
    #[arg(long, value_name = "FILE")]
    pub(crate) from: Option<PathBuf>,
    /// Server configuration file that defines the target keystore
    #[arg(long, value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
    /// Skip keys that already exist in the target
    #[arg(long)]
    pub(crate) merge: bool,
    /// Replace keys that already exist in the target; back it up first
    #[arg(short = 'f', long)]
    pub(crate) force: bool,
    /// Show what would be copied, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Wait for recently created keys and copy them too; AWS and GCP can take minutes to list them
    #[arg(long)]
    pub(crate) wait: bool,
    /// Print only the result, as JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// MinIO KMS endpoint. MinIO KMS is not supported as a migration target.
    #[arg(
        short = 's',
        long,
        hide = true,
        env = "MINIO_KMS_SERVER",
        hide_env = true
    )]
    pub(crate) server: Option<String>,
    /// MinIO KMS enclave.
    #[arg(
        short = 'e',
        long,
        hide = true,
        env = "MINIO_KMS_ENCLAVE",
        hide_env = true
    )]
    pub(crate) enclave: Option<String>,
    /// MinIO KMS API key.
    #[arg(
        short = 'a',
        long,
        hide = true,
        env = "MINIO_KMS_API_KEY",
        hide_env_values = true
    )]
    pub(crate) api_key: Option<String>,
    /// Skip certificate verification for MinIO KMS.
    #[arg(short = 'k', long, hide = true)]
    pub(crate) insecure: bool,
    #[arg(value_name = "PATTERN", hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
