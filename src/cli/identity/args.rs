//! The commands under `kes identity`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};
use keswick_base::text::duration::GoDuration;
use keswick_base::text::user_input;

use crate::args::duration;
use crate::args::flags::{ConnectionFlags, DescribeArgs, ListArgs, NamesArgs};

/// Create API keys, and compute and inspect identities
#[derive(Args)]
#[command(
    args_conflicts_with_subcommands = true,
    override_usage = "kes identity <command>\n    kes identity [--json] [KEY | FILE]",
    after_help = "Without an argument, an API key is created. For an API key or a certificate its \
                  identity is\n\
                  printed, for an Ed25519 private key its API key.\n\n\
                  Examples:\n    $ kes identity\n    $ kes identity client.crt"
)]
pub(crate) struct IdentityArgs {
    #[command(subcommand)]
    pub(crate) command: Option<IdentityCommand>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// The commands under `kes identity`.
#[derive(Subcommand)]
pub(crate) enum IdentityCommand {
    New(IdentityNewArgs),
    Cert(IdentityCertArgs),
    /// Compute the identity of an API key or a certificate
    #[command(
        override_usage = "kes identity of [options] <api-key> | <certificate>",
        after_help = "Examples:\n    $ kes identity of my-app.apikey"
    )]
    Of(IdentityOfArgs),
    /// Show the policy and creator of an identity, by default your own
    #[command(
        alias = "show",
        override_usage = "kes identity info [options] [<identity>]",
        after_help = "Examples:\n    $ kes identity info"
    )]
    Info(DescribeArgs),
    /// List identities
    #[command(
        alias = "list",
        override_usage = "kes identity ls [options] [<pattern>]",
        after_help = "Examples:\n    $ kes identity ls --long"
    )]
    Ls(IdentityListArgs),
    /// Print an identity's credentials for the AWS KMS API, or replace all secrets
    #[command(
        override_usage = "kes identity aws [options] <identity>\n    \
                          kes identity aws --replace [--keep-old DURATION]\n    \
                          kes identity aws --keep-old DURATION",
        after_help = "Only the admin can do this. The argument is an identity, an API key or a \
                      certificate.\n\n\
                      Examples:\n    $ kes identity aws my-app.apikey\n    \
                      $ kes identity aws --replace --keep-old 7d"
    )]
    Aws(IdentityAwsArgs),
    /// Remove identities from their policies (cluster only)
    #[command(
        aliases = ["delete", "remove"],
        override_usage = "kes identity rm [options] <identity>...",
        after_help = "Examples:\n    $ kes identity rm \"$(kes identity of my-app.apikey)\""
    )]
    Rm(NamesArgs),
}

/// Create an API key, and optionally a private key and a certificate
#[derive(Args)]
#[command(
    override_usage = "kes identity new [options] [<subject>]",
    after_help = "A certificate expires after 30 days, unless you add '--expiry'. Clients then \
                  reject a server that uses it.\n\n\
                  Examples:\n    $ kes identity new --out my-app.apikey\n    \
                  $ kes identity new --key client.key --cert client.crt --expiry 365d my-app\n    \
                  $ kes identity new --p256 --key kes.key --cert kes.crt --dns kms.example.org \
                  --expiry 3650d"
)]
pub(crate) struct IdentityNewArgs {
    /// Write the API key to this new file instead of printing it; only the identity is printed
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["key", "cert", "force"])]
    pub(crate) out: Option<PathBuf>,
    /// File to write the private key to
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// File to write the certificate to
    #[arg(long, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Add IP addresses to the certificate; may be repeated
    #[arg(long, value_name = "IP,...")]
    pub(crate) ip: Vec<IpList>,
    /// Add DNS names to the certificate; may be repeated
    #[arg(long, value_name = "NAME,...")]
    pub(crate) dns: Vec<String>,
    /// Validity period of the certificate, e.g. 365d; 30d by default
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) expiry: Option<GoDuration>,
    /// Use a P-256 key, which every TLS client accepts from a server; it has no API key
    #[arg(long)]
    pub(crate) p256: bool,
    /// Encrypt the private key with a password
    #[arg(long)]
    pub(crate) encrypt: bool,
    /// Replace existing files
    #[arg(short = 'f', long)]
    pub(crate) force: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Turn an API key into a private key and a certificate, for clients such as curl
#[derive(Args)]
#[command(
    override_usage = "kes identity cert [options] --key <file> --cert <file> [<api-key-file>]",
    after_help = "The certificate has the same identity as the API key, which is that of \
                  KES_API_KEY by default. The file\n\
                  '-' is standard input.\n\n\
                  Examples:\n    $ kes identity cert --key client.key --cert client.crt \
                  my-app.apikey"
)]
pub(crate) struct IdentityCertArgs {
    /// File to write the private key to
    #[arg(long, value_name = "FILE")]
    pub(crate) key: PathBuf,
    /// File to write the certificate to
    #[arg(long, value_name = "FILE")]
    pub(crate) cert: PathBuf,
    /// Validity period of the certificate
    #[arg(long, value_name = "DURATION", default_value = "3650d", value_parser = duration::parse)]
    pub(crate) expiry: GoDuration,
    /// Replace existing files
    #[arg(short, long)]
    pub(crate) force: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Arguments of `kes identity ls`.
#[derive(Args)]
pub(crate) struct IdentityListArgs {
    /// Show the policy of each identity, which names its application
    #[arg(short, long, conflicts_with = "quiet")]
    pub(crate) long: bool,
    #[command(flatten)]
    pub(crate) list: ListArgs,
}

/// One value of `--ip`: a comma-separated list of IP addresses.
#[derive(Clone)]
pub(crate) struct IpList(pub(crate) Vec<IpAddr>);

impl FromStr for IpList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = |ip: &str| format!("invalid string being converted to IP address: {ip}");
        let parse = |ip: &str| ip.parse().map_err(|_| invalid(ip));
        let ips: Vec<_> = user_input::split_list(text)
            .map(parse)
            .collect::<Result<_, _>>()?;
        if ips.is_empty() {
            Err(invalid(text))
        } else {
            Ok(Self(ips))
        }
    }
}

/// Arguments of `kes identity aws`.
#[derive(Args)]
pub(crate) struct IdentityAwsArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    /// Name of the key set as 'aws_kms.clients_key' in the server configuration; aws-kms-clients by
    /// default
    #[arg(long, value_name = "NAME")]
    pub(crate) clients_key: Option<String>,
    /// Replace the secrets of all clients
    #[arg(long)]
    pub(crate) replace: bool,
    /// Time from now for which the replaced secrets still work, e.g. 0s or 7d; 24h by default
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) keep_old: Option<GoDuration>,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Arguments of `kes identity of`.
#[derive(Args)]
pub(crate) struct IdentityOfArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
