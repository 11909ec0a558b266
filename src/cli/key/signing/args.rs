//! Arguments of `kes key sign`, `verify` and `public`.

use std::path::PathBuf;

use clap::Args;
use keswick_crypto::hash::HashAlgorithm;
use keswick_crypto::signing::SigningKeyType;

use crate::args::NamesArgs;
use crate::key::args::InputFlag;

/// Arguments of `kes key sign`.
#[derive(Args)]
pub(crate) struct KeySignArgs {
    /// Write the signature itself to this new file instead of printing JSON; '-' is standard output
    #[arg(short, long, value_name = "FILE", conflicts_with = "json")]
    pub(super) out: Option<PathBuf>,
    /// With --out, replace an existing file
    #[arg(short, long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) common: SignatureArgs,
}

/// Arguments of `kes key verify`.
#[derive(Args)]
pub(crate) struct KeyVerifyArgs {
    /// File with the signature: binary, base64, the JSON of 'kes key sign', or vault:v1:...
    #[arg(long, value_name = "FILE")]
    pub(super) signature: Option<PathBuf>,
    #[command(flatten)]
    pub(super) common: SignatureArgs,
}

/// Arguments that `kes key sign` and `verify` share.
#[derive(Args)]
pub(super) struct SignatureArgs {
    #[command(flatten)]
    pub(super) input: InputFlag,
    /// Use this version; by default, the latest one signs and every enabled one verifies
    #[arg(long, value_name = "NUMBER")]
    pub(super) key_version: Option<u32>,
    /// Hash function for ECDSA and RSA; the default is sha2-384 for P-384, sha2-512 for P-521, and
    /// otherwise sha2-256
    #[arg(long, value_name = "NAME", value_parser = parse_hash)]
    pub(super) hash: Option<HashAlgorithm>,
    /// Padding for RSA: pss (the default) or pkcs1v15
    #[arg(long, value_name = "NAME")]
    pub(super) padding: Option<String>,
    #[command(flatten)]
    pub(super) keys: NamesArgs,
}

/// Arguments of `kes key public`.
#[derive(Args)]
pub(crate) struct KeyPublicArgs {
    /// Print the public key of this version instead of the latest
    #[arg(long, value_name = "NUMBER")]
    pub(super) key_version: Option<u32>,
    #[command(flatten)]
    pub(super) keys: NamesArgs,
}

pub(crate) fn parse_key_type(name: &str) -> Result<SigningKeyType, String> {
    SigningKeyType::parse(name).ok_or_else(|| {
        format!(
            "must be one of {}; for an encryption key, leave out --type",
            SigningKeyType::all_names()
        )
    })
}

fn parse_hash(name: &str) -> Result<HashAlgorithm, &'static str> {
    HashAlgorithm::parse(name).ok_or("must be sha2- or sha3- with 224, 256, 384 or 512")
}
