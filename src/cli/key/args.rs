//! The commands under `kes key`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keswick_client::concurrent_reads::keys::KEYSTORE_RATE;
use keswick_crypto::signing::SigningKeyType;

use super::import_vault::args::ImportVaultArgs;
use super::signing::args::{KeyPublicArgs, KeySignArgs, KeyVerifyArgs, parse_key_type};
use crate::args::duration;
use crate::args::flags::{ConnectionFlags, DescribeArgs, EnclaveFlag, ListArgs, NamesArgs};

/// The commands under `kes key`.
#[derive(Subcommand)]
pub(crate) enum KeyCommand {
    /// Create keys
    #[command(
        override_usage = "kes key create [options] <name>...",
        after_help = "Examples:\n    $ kes key create my-key\n    \
                      $ kes key create --if-missing my-key\n    \
                      $ kes key create --type ecdsa-p256 my-signing-key"
    )]
    Create(KeyCreateArgs),
    /// Import a base64-encoded 32-byte key
    #[command(
        override_usage = "kes key import [options] <name> <key>\n    \
                          kes key import [options] --in <file> <name>",
        after_help = "Other users of the machine can see arguments, so prefer '--in'. The file may \
                      also have the form\n\
                      NAME:KEY of MINIO_KMS_SECRET_KEY.\n\n\
                      Examples:\n    $ kes key import --in my-key.base64 my-key\n    \
                      $ kes key import --allow-dots --in - my.key"
    )]
    Import(KeyImportArgs),
    /// Copy transit keys from Vault or OpenBao, so that their ciphertexts decrypt here
    #[command(
        override_usage = "kes key import-vault [options] --from <url> [<pattern>...]",
        after_help = "Patterns select names: * ? [a-z]. The source is reached with VAULT_TOKEN, \
                      VAULT_CACERT, VAULT_CACERT_BYTES,\n\
                      VAULT_CAPATH, VAULT_TLS_SERVER_NAME, VAULT_NAMESPACE, VAULT_CLIENT_CERT and \
                      VAULT_CLIENT_KEY,\n\
                      or the same variables with BAO_. A repeated run compares every version.\n\
                      The exit status is 3 if a key was not copied, or differs.\n\n\
                      Examples:\n    $ kes key import-vault --from https://vault:8200 \
                      --make-exportable --dry-run\n    \
                      $ kes key import-vault --from https://vault:8200 --make-exportable 'my-*'"
    )]
    ImportVault(ImportVaultArgs),
    /// Show a key's creator, creation time and versions
    #[command(
        alias = "show",
        override_usage = "kes key info [options] <name>",
        after_help = "Examples:\n    $ kes key info my-key"
    )]
    Info(DescribeArgs),
    /// List keys
    #[command(
        alias = "list",
        override_usage = "kes key ls [options] [<pattern>]",
        after_help = "The pattern is the beginning of the names, with or without a final '*'.\n\n\
                      Examples:\n    $ kes key ls 'my-*'\n    $ kes key ls --deleted"
    )]
    Ls(KeyListArgs),
    /// Remove keys, making all data encrypted with them unreadable
    #[command(
        aliases = ["delete", "remove"],
        override_usage = "kes key rm [options] <name>...",
        after_help = "Examples:\n    $ kes key rm my-key"
    )]
    Rm(KeyRemoveArgs),
    /// Encrypt a message
    #[command(
        override_usage = "kes key encrypt [options] <name> <message>
    kes key encrypt [options] --in <file> <name>",
        after_help = "The whole message is sent to the server. For files of any size, use 'kes \
                      file encrypt'.\n\n\
                      Examples:\n    $ kes key encrypt my-key hello\n    \
                      $ kes key encrypt --in password.txt my-key >password.json"
    )]
    Encrypt(KeyCipherArgs),
    /// Decrypt a ciphertext
    #[command(
        override_usage = "kes key decrypt [options] <name> <ciphertext> [<context>]
    kes key decrypt [options] --in <file> <name>",
        after_help = "The ciphertext, the context and the printed plaintext are in base64. The \
                      file has a ciphertext, or the\n\
                      JSON that 'kes key encrypt' or 'kes key dek' has printed.\n\n\
                      Examples:\n    $ kes key decrypt --in password.json my-key\n    \
                      $ kes key decrypt --in password.json --out - my-key"
    )]
    Decrypt(KeyDecryptArgs),
    /// Generate a data key and print it in plaintext and encrypted form
    #[command(
        override_usage = "kes key dek [options] <name> [<context>]",
        after_help = "Examples:\n    $ kes key dek my-key"
    )]
    Dek(KeyDekArgs),
    /// Encrypt a ciphertext again with the latest version of its key
    #[command(
        override_usage = "kes key rewrap [options] <name> <ciphertext> [<context>]
    kes key rewrap [options] --in <file> <name>",
        after_help = "The plaintext does not leave the server. The arguments are those of 'kes key \
                      decrypt'.\n\n\
                      Examples:\n    $ kes key rewrap --in password.json my-key"
    )]
    Rewrap(KeyCipherArgs),
    /// Compute the HMAC-SHA-256 of a message
    #[command(
        override_usage = "kes key hmac [options] <name> <message>
    kes key hmac [options] --in <file> <name>",
        after_help = "Examples:\n    $ kes key hmac my-key hello"
    )]
    Hmac(KeyHmacArgs),
    /// Sign a message or a file
    #[command(
        override_usage = "kes key sign [options] <name> <message>\n    \
                          kes key sign [options] --in <file> <name>",
        after_help = "ECDSA and RSA keys sign files of any size, because only the digest is sent \
                      to the server.\n\n\
                      Examples:\n    $ kes key sign --in release.tar --out release.tar.sig \
                      my-signing-key"
    )]
    Sign(KeySignArgs),
    /// Verify a signature; the exit status is 0 only if it is valid
    #[command(
        override_usage = "kes key verify [options] --signature <file> <name> <message>\n    \
                          kes key verify [options] --signature <file> --in <file> <name>",
        after_help = "Examples:\n    $ kes key verify --in release.tar --signature release.tar.sig \
                      my-signing-key"
    )]
    Verify(KeyVerifyArgs),
    /// Print the public key of a signing key as PEM
    #[command(
        override_usage = "kes key public [options] <name>",
        after_help = "Examples:\n    $ kes key public my-signing-key >release.pub"
    )]
    Public(KeyPublicArgs),
    /// Rotate keys to a new version; existing data can still be decrypted
    #[command(
        override_usage = "kes key rotate [options] <name>...",
        after_help = "A rotated key cannot go back to MinIO KES, to an external keystore or to a \
                      static key of MinIO.\n\n\
                      Examples:\n    $ kes key rotate my-key\n    \
                      $ kes key rotate --every 90d my-key"
    )]
    Rotate(KeyRotateArgs),
    /// Disable keys until they are re-enabled; a safe step before removing them
    #[command(
        override_usage = "kes key disable [options] <name>...",
        after_help = "Examples:\n    $ kes key disable my-key"
    )]
    Disable(NamesArgs),
    /// Enable disabled keys
    #[command(
        override_usage = "kes key enable [options] <name>...",
        after_help = "Examples:\n    $ kes key enable my-key"
    )]
    Enable(NamesArgs),
    /// Protect a key against deletion, or change its description or tags
    #[command(
        override_usage = "kes key edit [options] <name>...",
        after_help = "Examples:\n    $ kes key edit --deletion-allowed false --tag team=billing \
                      my-key"
    )]
    Edit(KeyEditArgs),
    /// Manage individual versions of a key
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes key version <command>"
    )]
    Version {
        #[command(subcommand)]
        command: KeyVersionCommand,
    },
    /// Restore a removed key
    #[command(
        override_usage = "kes key restore [options] <name>",
        after_help = "Examples:\n    $ kes key restore my-key\n    \
                      $ kes key restore --as my-old-key other-key"
    )]
    Restore(KeyRestoreArgs),
    /// Permanently delete a removed key
    #[command(
        override_usage = "kes key purge [options] <name>",
        after_help = "Examples:\n    $ kes key purge my-key"
    )]
    Purge(KeyPurgeArgs),
}

/// The commands under `kes key version`.
#[derive(Subcommand)]
pub(crate) enum KeyVersionCommand {
    /// Disable a key version, blocking decryption until it is re-enabled
    #[command(
        override_usage = "kes key version disable [options] <name> <version>",
        after_help = "Examples:\n    $ kes key version disable my-key 1"
    )]
    Disable(KeyVersionChangeArgs),
    /// Enable a disabled key version
    #[command(
        override_usage = "kes key version enable [options] <name> <version>",
        after_help = "Examples:\n    $ kes key version enable my-key 1"
    )]
    Enable(NamesArgs),
    /// Remove a disabled key version, making all data encrypted with it unreadable
    #[command(
        aliases = ["delete", "remove"],
        override_usage = "kes key version rm [options] <name> <version>",
        after_help = "Examples:\n    $ kes key version rm my-key 1"
    )]
    Rm(KeyVersionChangeArgs),
    /// Restore a removed key version in the disabled state
    #[command(
        override_usage = "kes key version restore [options] <name> <version>",
        after_help = "Examples:\n    $ kes key version restore my-key 1"
    )]
    Restore(KeyVersionRestoreArgs),
    /// Permanently delete a removed key version
    #[command(
        override_usage = "kes key version purge [options] <name> <version>",
        after_help = "Examples:\n    $ kes key version purge my-key 1"
    )]
    Purge(KeyVersionPurgeArgs),
}

/// Arguments of `kes key create`.
#[derive(Args)]
pub(crate) struct KeyCreateArgs {
    /// Succeed if the key exists already, and fail if it was removed and can be restored
    #[arg(long)]
    pub(crate) if_missing: bool,
    /// Create a signing key: ecdsa-p256, -p384, -p521, -p256k1; ed25519; rsa-2048, -3072, -4096;
    /// mldsa-44, -65, -87
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_key_type)]
    pub(crate) signing_type: Option<SigningKeyType>,
    #[command(flatten)]
    pub(crate) question: YesFlag,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Arguments of `kes key decrypt`.
#[derive(Args)]
pub(crate) struct KeyDecryptArgs {
    /// Write the plaintext itself to this new file instead of printing base64; '-' is standard
    /// output
    #[arg(short, long, value_name = "FILE", conflicts_with = "json")]
    pub(crate) out: Option<PathBuf>,
    /// With --out, replace an existing file
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) cipher: KeyCipherArgs,
}

/// The `--in` flag, which replaces an argument that may be secret or long.
#[derive(Args)]
pub(crate) struct InputFlag {
    /// Read the input from this file instead of an argument; '-' is standard input
    #[arg(long = "in", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

/// Arguments of `kes key dek`.
#[derive(Args)]
pub(crate) struct KeyDekArgs {
    /// Base64-encoded data that the ciphertext is bound to; decryption needs the same context
    #[arg(long, value_name = "BASE64")]
    pub(crate) context: Option<String>,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Arguments of `kes key encrypt`, `decrypt` and `rewrap`.
#[derive(Args)]
pub(crate) struct KeyCipherArgs {
    #[command(flatten)]
    pub(crate) input: InputFlag,
    /// Base64-encoded data that the ciphertext is bound to; decryption needs the same context
    #[arg(long, value_name = "BASE64")]
    pub(crate) context: Option<String>,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Arguments of `kes key hmac`.
#[derive(Args)]
pub(crate) struct KeyHmacArgs {
    #[command(flatten)]
    pub(crate) input: InputFlag,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Arguments of `kes key rotate`.
#[derive(Args)]
pub(crate) struct KeyRotateArgs {
    /// Schedule automatic rotation at this interval instead of rotating now: e.g. 90d, 2160h or
    /// never
    #[arg(long, value_name = "TIME", value_parser = parse_hours)]
    pub(crate) every: Option<u32>,

    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Arguments of `kes key edit`.
#[derive(Args)]
pub(crate) struct KeyEditArgs {
    /// With false, reject all requests to delete the key or a version; with true, allow them again
    #[arg(long, value_name = "BOOL")]
    pub(crate) deletion_allowed: Option<bool>,
    /// Replace the description
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    /// Add or replace a tag; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_tag)]
    pub(crate) tag: Vec<(String, String)>,
    /// Remove a tag; can be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) remove_tag: Vec<String>,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("use NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Arguments of `kes key restore`.
#[derive(Args)]
pub(crate) struct KeyRestoreArgs {
    /// Select the removed key by ID if several have the same name; see 'kes key ls --deleted'
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
    /// Restore the key under another name
    #[arg(long = "as", value_name = "NAME", conflicts_with = "add")]
    pub(crate) to: Option<String>,
    /// Add the removed key to the current key of the same name, which can then decrypt data from
    /// both
    #[arg(long)]
    pub(crate) add: bool,
    /// With --add, compute HMACs with the removed key instead of the current one
    #[arg(long, requires = "add")]
    pub(crate) hmac: bool,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Arguments of `kes key purge`.
#[derive(Args)]
pub(crate) struct KeyPurgeArgs {
    #[command(flatten)]
    pub(crate) question: YesFlag,
    /// Select the removed key by ID if several have the same name; see 'kes key ls --deleted'
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
    #[command(flatten)]
    pub(crate) members: MemberCheckFlag,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Arguments of `kes key version disable` and `kes key version rm`.
#[derive(Args)]
pub(crate) struct KeyVersionChangeArgs {
    #[command(flatten)]
    pub(crate) question: YesFlag,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Arguments of `kes key version restore`.
#[derive(Args)]
pub(crate) struct KeyVersionRestoreArgs {
    /// ID of the removed key that has the version, if 'kes key restore --add' has added that key to
    /// this one; see 'kes key ls --deleted'
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Arguments of `kes key version purge`.
#[derive(Args)]
pub(crate) struct KeyVersionPurgeArgs {
    #[command(flatten)]
    pub(crate) question: YesFlag,
    /// ID of the removed key that has the version, if 'kes key restore --add' has added that key to
    /// this one; see 'kes key ls --deleted'
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
    #[command(flatten)]
    pub(crate) members: MemberCheckFlag,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// The `--yes` flag of the commands that may ask for a confirmation.
#[derive(Args)]
pub(crate) struct YesFlag {
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force", visible_short_alias = 'f')]
    pub(crate) yes: bool,
}

/// The `--skip-member-check` flag, shared by the purge commands.
#[derive(Args)]
pub(crate) struct MemberCheckFlag {
    /// Purge even if a member has not confirmed the removal. Any data that this member has
    /// encrypted with the key since the removal is lost
    #[arg(long)]
    pub(crate) skip_member_check: bool,
}

/// Arguments of `kes key rm`.
#[derive(Args)]
pub(crate) struct KeyRemoveArgs {
    #[command(flatten)]
    pub(crate) question: YesFlag,
    #[command(flatten)]
    pub(crate) keys: NamesArgs,
}

/// Parses a duration of whole hours. Returns 0 for `never`.
fn parse_hours(text: &str) -> Result<u32, String> {
    const HOURS_MAX: u32 = 10 * 365 * 24;

    if text == "never" {
        return Ok(0);
    }
    let time = duration::parse(text).ok().and_then(|time| time.to_std());
    let hours = time
        .filter(|time| time.as_secs() % 3600 == 0 && time.subsec_nanos() == 0)
        .and_then(|time| u32::try_from(time.as_secs() / 3600).ok());
    match hours {
        Some(hours @ 1..=HOURS_MAX) => Ok(hours),
        _ => Err(
            "use days or whole hours up to ten years, such as 90d or 2160h, or never".to_owned(),
        ),
    }
}

fn parse_unused(text: &str) -> Result<u32, &'static str> {
    parse_hours(text)
        .ok()
        .filter(|hours| *hours > 0 && text.ends_with(['d', 'h']))
        .ok_or("use days or whole hours, such as 90d")
}

fn parse_rate(text: &str) -> Result<u32, &'static str> {
    text.parse()
        .ok()
        .filter(|rate| (1..=10_000).contains(rate))
        .ok_or("must be a number from 1 to 10000")
}

/// Arguments of `kes key import`.
#[derive(Args)]
pub(crate) struct KeyImportArgs {
    #[command(flatten)]
    pub(crate) input: InputFlag,
    /// Accept a name with dots, such as my.key, which MinIO KES cannot use
    #[arg(long)]
    pub(crate) allow_dots: bool,
    #[command(flatten)]
    pub(crate) question: YesFlag,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Arguments of `kes key ls`.
#[derive(Args)]
pub(crate) struct KeyListArgs {
    #[command(flatten)]
    pub(crate) list: ListArgs,
    /// List removed keys that can be restored
    #[arg(long)]
    pub(crate) deleted: bool,
    /// Show the version, schedule, protection and last use of each key
    #[arg(short, long, conflicts_with_all = ["deleted", "quiet"])]
    pub(crate) long: bool,
    /// List the keys that were not used for this time, such as 90d; exit with 1 if that is unknown
    /// for a key
    #[arg(long, value_name = "TIME", value_parser = parse_unused, conflicts_with = "deleted")]
    pub(crate) unused: Option<u32>,
    /// With '--long' or '--unused', read at most this many keys a second from an external
    /// keystore; 25 by default
    #[arg(long, value_name = "COUNT", value_parser = parse_rate, default_value_t = KEYSTORE_RATE)]
    #[arg(hide_default_value = true)]
    pub(crate) rate: u32,
    #[command(flatten)]
    pub(crate) enclave: EnclaveFlag,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_interval_is_never_rounded() {
        for (text, hours) in [("90d", 2160), ("2h", 2), ("120m", 2), ("never", 0)] {
            assert_eq!(parse_hours(text), Ok(hours), "{text}");
        }
        for text in ["90m", "1.5h", "30m", "0h"] {
            assert!(parse_hours(text).is_err(), "{text}");
        }
    }
}
