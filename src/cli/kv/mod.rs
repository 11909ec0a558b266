//! `kes kv`: the admin's commands for the [KV secrets](keswick_base::secret_path::SecretPath) of
//! storage systems. None prints a value.
//!
//! These commands restore or purge a removed secret, which is gone as a whole, or a single
//! destroyed version.

pub(crate) mod args;
mod import_vault;

use keswick_base::secret_path::SecretPath;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_wire::kv::{ListedSecret, ListingKind, SecretList, SecretTargetRequest};
use serde_json::{Value, json};

use self::args::{KvCommand, KvListArgs, KvPurgeArgs, KvTargetArgs};
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure as _};
use crate::purge::{IS_FINAL, report_purge};
use crate::terminal::output::{Output, print_labeled_error, print_note, report_change};
use crate::terminal::question::confirm;
use crate::terminal::time::format_hours;
use crate::terminal::time::format_in_server_zone;

/// Runs a command under `kes kv`.
pub(crate) async fn run(command: &KvCommand) -> Result<(), Failure> {
    match command {
        KvCommand::Ls(args) => list(args).await,
        KvCommand::Restore(args) => restore(args).await,
        KvCommand::Purge(args) => purge(args).await,
        KvCommand::ImportVault(args) => import_vault::run(args).await,
    }
}

/// Returns the path prefix in `text`, or an empty prefix for `None`. Drops a leading `/` and a
/// final `*`, so that users can paste a secret's stored name or the pattern of a policy rule.
fn parse_prefix(text: Option<&str>) -> &str {
    let text = text.unwrap_or_default();
    text.trim_start_matches('/').trim_end_matches('*')
}

async fn list(args: &KvListArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes kv ls", &args.common.rest);
    let prefix = parse_prefix(arguments.optional());
    arguments.finish()?;

    let client = connect::connect(&args.common.connection)?.client;
    let kinds: &[_] = if args.deleted {
        &[ListingKind::Removed, ListingKind::Destroyed]
    } else {
        &[ListingKind::Current]
    };
    let mut secrets = Vec::new();
    for kind in kinds {
        let listing = client
            .list_secrets(*kind, prefix)
            .await
            .or_failure("failed to list secrets: ")?;
        warn_if_unserved(&listing);
        secrets.extend(listing.secrets);
    }
    secrets.sort_by_cached_key(|secret| (secret.path.clone(), secret.written_at.clone()));

    let output = Output::detect();
    if args.common.json {
        output.print_json(&secrets, false)
    } else if secrets.is_empty() {
        Ok(())
    } else if args.deleted {
        output.print(&restorable_table(&output, &secrets))
    } else {
        let header = ["Secret", "Version", "State", "Written"];
        output.print(&output.table(header, secrets.iter().map(columns)))
    }
}

/// Warns of the first listed secret whose mount the responding node doesn't serve.
fn warn_if_unserved(listing: &SecretList) {
    let folders = listing
        .mounts
        .iter()
        .map(|mount| format!("{mount}/"))
        .collect::<Vec<_>>();
    let is_served = |path: &str| folders.iter().any(|folder| path.starts_with(folder));

    if let Some(secret) = listing
        .secrets
        .iter()
        .find(|secret| !is_served(&secret.path))
    {
        let path = quote(&secret.path);
        let warning = format!("clients cannot read {path}: its mount is not in 'transit.kv_mount'");
        print_labeled_error("WARNING:", &warning);
    }
}

fn columns(secret: &ListedSecret) -> [String; 4] {
    [
        secret.path.clone(),
        secret.version.to_string(),
        secret.state.clone(),
        format_in_server_zone(&secret.written_at),
    ]
}

fn restorable_table(output: &Output, secrets: &[ListedSecret]) -> String {
    let rows = secrets.iter().map(|secret| {
        let [path, version, state, written] = columns(secret);
        let time_left = secret.purge_in_hours.map(format_hours).unwrap_or_default();
        let id = secret.id.clone().unwrap_or_default();
        [path, version, state, written, time_left, id]
    });

    let header = ["Secret", "Version", "State", "Written", "Kept for", "ID"];
    output.table(header, rows)
}

async fn restore(args: &KvTargetArgs) -> Result<(), Failure> {
    let target = Target::find("restore", args).await?;
    target
        .client
        .restore_secret(&target.path, &target.request)
        .await
        .or_failure(&target.context)?;

    let mut result = target.fields();
    // A restore turns a destroyed version into a deleted one, which clients must still undelete.
    result["state"] = args.version.map_or("restored", |_| "deleted").into();
    let line = format!("Restored {}", target.description);
    report_change(args.common.json, &line, &result)?;

    if let Some(number) = args.version {
        print_note(&format!(
            "the version is deleted now; clients can read it after 'bao kv undelete \
             -versions={number} {}'",
            target.path
        ));
    }
    Ok(())
}

async fn purge(args: &KvPurgeArgs) -> Result<(), Failure> {
    let target = Target::find("purge", &args.target).await?;
    let action = format!("purge {}", target.description);
    confirm(&action, IS_FINAL, args.question.yes).await?;

    let pending = target
        .client
        .purge_secret(&target.path, &target.request)
        .await
        .or_failure(&target.context)?;

    let json = args.target.common.json;
    report_purge(json, &target.description, target.fields(), &pending)
}

/// A removed secret or a destroyed version that a command is about to change.
struct Target {
    client: Client,
    path: SecretPath,
    request: SecretTargetRequest,
    description: String,
    /// Start of all error messages.
    context: String,
}

impl Target {
    /// Finds the target of the command `kes kv <verb>`.
    async fn find(verb: &str, args: &KvTargetArgs) -> Result<Self, Failure> {
        let mut arguments = Arguments::new(&format!("kes kv {verb}"), &args.common.rest);
        let text = arguments.required("secret")?.trim_start_matches('/');
        let path = SecretPath::parse(text).map_err(|error| arguments.usage(error.to_string()))?;
        arguments.finish()?;

        let description = match args.version {
            Some(number) => format!("version {number} of secret {}", quote(text)),
            None => format!("the removed secret {}", quote(text)),
        };
        let context = format!("failed to {verb} {description}: ");

        let client = connect::connect(&args.common.connection)?.client;
        // Only a removed secret needs an ID, because several of them can have the same path.
        let id = match args.version {
            Some(_) => None,
            None => Some(removed_id(&client, text, args.id.as_deref(), &context).await?),
        };

        let version = args.version;
        Ok(Self {
            client,
            path,
            request: SecretTargetRequest { id, version },
            description,
            context,
        })
    }

    /// Returns the fields by which the JSON output names the target.
    fn fields(&self) -> Value {
        let SecretTargetRequest { id, version } = &self.request;
        json!({ "path": self.path.to_string(), "id": id, "version": version })
    }
}

/// Returns the ID of the only removed secret that has `path`, and whose ID starts with `start`.
async fn removed_id(
    client: &Client,
    path: &str,
    start: Option<&str>,
    context: &str,
) -> Result<String, Failure> {
    let mut matches = client
        .list_secrets(ListingKind::Removed, path)
        .await
        .or_failure(context)?
        .secrets;
    let has_id = |id: &String| id.starts_with(start.unwrap_or_default());
    matches.retain(|secret| secret.path == path && secret.id.as_ref().is_some_and(has_id));
    matches.sort_by_cached_key(|secret| secret.written_at.clone());

    let problem = match &matches[..] {
        [ListedSecret { id: Some(id), .. }] => return Ok(id.clone()),
        [] => "there is none; see 'kes kv ls --deleted', and use --version for a destroyed version",
        several => &format!(
            "several have this path; choose one with --id:\n{}",
            restorable_table(&Output::detect(), several).trim_end()
        ),
    };
    Err(Failure::Refused(format!("{context}{problem}")))
}
