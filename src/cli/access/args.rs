//! The commands under `kes access`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keswick_application_rights::preset::{self, Preset};
use keswick_application_rights::users::{Target, parse_key, parse_secret};
use keswick_deployment::grant::credentials::parse_service_directory;

use crate::args::flags::ConnectionFlags;

/// The commands under `kes access`.
#[derive(Subcommand)]
pub(crate) enum AccessCommand {
    Grant(GrantArgs),
    #[command(alias = "list")]
    Ls(AccessListArgs),
    Revoke(RevokeArgs),
}

/// Create a policy and credentials for an application
#[derive(Args)]
#[command(
    override_usage = "kes access grant [options] [--keys <pattern>] <application>",
    after_help = "The policy gets the name of the application. The directory gets an API key \
                  (apikey), the same identity\n\
                  for curl (client.key, client.crt), the certificates of KES_CA_FILE \
                  (servers.crt), and the variables of\n\
                  'kes' or of MinIO, for a shell (env), for a service (service.env) and for \
                  MinIO's Operator (tenant.env).\n\
                  Repeating the command updates the servers and 'servers.crt'. It keeps the API \
                  key, and all options that\n\
                  are not given. For a server without a cluster, it prints the section for the \
                  configuration.\n\n\
                  Examples:\n    $ kes access grant --keys 'my-app-*' my-app\n    \
                  $ kes access grant --keys 'billing-*' --api vault billing\n    \
                  $ kes key create minio-default\n    \
                  $ kes access grant --keys 'minio-*' --preset object-store --sidecar minio\n    \
                  $ kes access grant --kv 'mariadb/*' mariadb\n    \
                  $ kes access grant --preset monitor on-call\n    \
                  $ kes access grant --preset admin alice"
)]
pub(crate) struct GrantArgs {
    /// Key name, or the start of key names followed by '*'; can be repeated
    #[arg(long, value_name = "PATTERN")]
    pub(crate) keys: Vec<String>,
    /// KV secret as MOUNT/PATH, or the start of such paths followed by '*'; can be repeated
    #[arg(long, value_name = "PATTERN")]
    pub(crate) kv: Vec<String>,
    /// What the application may do: encrypt (the default), sign, object-store (what MinIO needs),
    /// rustfs, monitor (see the status), auditor (also list keys and rights, and search the audit
    /// log), backup (for 'kes backup') or admin
    #[arg(long, value_name = "NAME")]
    pub(crate) preset: Option<Preset>,
    /// Add the variables for clients of Vault transit (vault) or AWS KMS (aws), and turn that API
    /// on in the cluster's directory; can be repeated. 'kes' removes the variables
    #[arg(long, value_name = "NAME", value_parser = ["vault", "aws", "kes"])]
    pub(crate) api: Vec<String>,
    /// Directory for the credentials; APPLICATION-access by default. A further API key of an
    /// existing application needs this option
    #[arg(short, long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Replace the rules of an existing policy, for all identities that have it, or share keys or
    /// secrets with another application
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Grant the policy to the directory's API key even if that key has no access now, for example
    /// because it was revoked
    #[arg(long)]
    pub(crate) reuse: bool,
    /// Connect MinIO or a client of Vault transit through 'kes sidecar' on its own host, so that it
    /// doesn't wait for a failed machine
    #[arg(long)]
    pub(crate) sidecar: bool,
    /// Port of the sidecar on 127.0.0.1; 7370 by default
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) sidecar_port: Option<u16>,
    /// Remove the sidecar, and connect the application to the servers directly
    #[arg(long, conflicts_with_all = ["sidecar", "sidecar_port"])]
    pub(crate) no_sidecar: bool,
    /// MinIO's default key; an existing MinIO must keep its MINIO_KMS_KES_KEY_NAME
    #[arg(long, value_name = "NAME", value_parser = preset::parse_key_name)]
    pub(crate) default_key: Option<String>,
    /// Require MinIO's default key, protect it against removal, and deny creating it again. If
    /// 'cluster.without_quorum' is set, also mark it as essential. This is the default
    #[arg(long)]
    pub(crate) protect: bool,
    /// Leave MinIO's default key as it is. If the key is lost, MinIO may store plain text
    #[arg(long, conflicts_with = "protect")]
    pub(crate) no_protect: bool,
    /// Absolute path to which you copy the directory on the application's hosts, for 'service.env'
    #[arg(long, value_name = "DIR", value_parser = parse_service_directory)]
    pub(crate) service_dir: Option<String>,
    /// Addresses at which the application reaches the servers, if they differ from KES_SERVER; ''
    /// returns to KES_SERVER
    #[arg(long, value_name = "URLS")]
    pub(crate) endpoints: Vec<String>,
    /// Print JSON, without secrets
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// List the applications with their rights, identities and login roles
#[derive(Args)]
#[command(
    override_usage = "kes access ls [options]",
    after_help = "Lists every policy. One whose rules are not those of a preset is shown as \
                  'custom'.\n\n\
                  Examples:\n    $ kes access ls\n    $ kes access ls --key my-key"
)]
pub(crate) struct AccessListArgs {
    /// Show who can use this key, or the key of alias/NAME, and for what
    #[arg(long, value_name = "NAME", value_parser = parse_key)]
    pub(super) key: Option<Target>,
    /// Show who can use this KV secret, and for what
    #[arg(long, value_name = "MOUNT/PATH", value_parser = parse_secret, conflicts_with = "key")]
    pub(super) kv: Option<Target>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// End the access of an application or of a named admin
#[derive(Args)]
#[command(
    override_usage = "kes access revoke [options] <application>",
    after_help = "Deletes the policy of this name, and removes it from all identities. Keys and \
                  credential files stay.\n\
                  For an admin, lists the policies and identities that this admin has created.\n\
                  The exit code is 3 if a member has not confirmed the change, and may still serve \
                  the client.\n\n\
                  Examples:\n    $ kes access revoke my-app"
)]
pub(crate) struct RevokeArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
