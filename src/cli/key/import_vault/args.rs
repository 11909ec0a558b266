//! Arguments of `kes key import-vault`.

use clap::Args;

use crate::args::flags::ConnectionFlags;
use crate::vault_source::SourceFlags;

/// Arguments of `kes key import-vault`.
#[derive(Args)]
pub(crate) struct ImportVaultArgs {
    #[command(flatten)]
    pub(super) source: SourceFlags,
    /// Path of the transit engine; may be repeated
    #[arg(long, value_name = "PATH", default_value = "transit")]
    pub(super) mount: Vec<String>,
    /// Allow exports and plaintext backups of the keys at the source; this cannot be undone
    #[arg(long)]
    pub(super) make_exportable: bool,
    /// Also copy convergent keys, although their new ciphertexts will not be convergent
    #[arg(long)]
    pub(super) allow_convergent: bool,
    /// Also copy RSA keys, although they will only sign and verify, and no longer decrypt
    #[arg(long)]
    pub(super) allow_sign_only: bool,
    /// Show what would be copied and what cannot, without changing any key
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Print one line of JSON for each key
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(super) rest: Vec<String>,
}
