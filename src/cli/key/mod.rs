//! `kes key`: manages the keys of a server and runs cryptographic operations with them.

pub(crate) mod args;
pub(crate) mod attributes;
mod create;
mod enable_disable;
mod encryption;
mod import;
mod import_vault;
mod long_list;
mod precautions;
mod remove;
pub(crate) mod removed_keys;
mod rotate;
mod signing;
mod status;
mod version;

use std::io::{self, IsTerminal as _};

use keswick_base::identity::Identity;
use keswick_base::text::printable::escape_for_display;
use keswick_client::Client;
use keswick_client::rights::existing_identity;
use keswick_wire::audit_search::ADMIN_POLICY;
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::key::KeyVersionDescription;

use self::args::{KeyCommand, KeyListArgs};
use self::attributes::attributes_text;
use self::status::{last_use_text, status_text};
use super::args::DescribeArgs;
use super::args::positional::Arguments;
use super::connect;
use super::failure::{Failure, OrFailure};
use super::listing;
use super::terminal::output::Output;
use super::terminal::time;

/// Runs `kes key`.
pub(crate) async fn run(command: &KeyCommand) -> Result<(), Failure> {
    match command {
        KeyCommand::Create(args) => create::run(args).await,
        KeyCommand::Import(args) => import::run(args).await,
        KeyCommand::ImportVault(args) => import_vault::run(args).await,
        KeyCommand::Info(args) => info(args).await,
        KeyCommand::Ls(args) => list(args).await,
        KeyCommand::Rm(args) => remove::remove(args).await,
        KeyCommand::Encrypt(args) => encryption::encrypt(args).await,
        KeyCommand::Decrypt(args) => encryption::decrypt(args).await,
        KeyCommand::Dek(args) => encryption::dek(args).await,
        KeyCommand::Rewrap(args) => encryption::rewrap(args).await,
        KeyCommand::Hmac(args) => encryption::hmac(args).await,
        KeyCommand::Sign(args) => signing::sign(args).await,
        KeyCommand::Verify(args) => signing::verify(args).await,
        KeyCommand::Public(args) => signing::public(args).await,
        KeyCommand::Rotate(args) => rotate::rotate(args).await,
        KeyCommand::Disable(args) => enable_disable::set_enabled(false, args).await,
        KeyCommand::Enable(args) => enable_disable::set_enabled(true, args).await,
        KeyCommand::Edit(args) => attributes::edit(args).await,
        KeyCommand::Version { command } => version::change_version(command).await,
        KeyCommand::Restore(args) => removed_keys::restore(args).await,
        KeyCommand::Purge(args) => removed_keys::purge(args).await,
    }
}

async fn info(args: &DescribeArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes key info", &args.rest);
    let name = arguments.required("key name")?;
    arguments.finish()?;

    let client = connect::connect(&args.connection)?.client;
    let key = client.describe_key_with_versions(name).await;
    let context = "failed to describe keys: ";
    // If the key is missing because it was removed, explain how to restore it. If that lookup
    // fails, the plain error below is reported.
    if key
        .as_ref()
        .is_err_and(|error| error.is_api(404, KEY_NOT_FOUND))
        && let Ok(page) = client.deleted_keys_page(name).await
        && let Some(removal) = remove::removal_text(&page, name)
    {
        return Err(Failure::Refused(format!(
            "{context}{KEY_NOT_FOUND}\nIt {removal}"
        )));
    }
    let key = key.or_failure(context)?;

    let output = Output::detect();
    if args.json {
        return output.print_json(&key, false);
    }

    // For compatibility with MinIO KES, scripts get no newline at the end.
    let end = if io::stdout().is_terminal() { "\n" } else { "" };
    let owner = if output.terminal {
        owner_with_name(&client, &key.created_by).await
    } else {
        key.created_by.clone()
    };
    output.print(&format!(
        "{:<11} {}\n{:<11} {}\n{:<11} {}\n{:<11} {}{}{end}",
        "Name",
        escape_for_display(&key.name),
        "Algorithm",
        escape_for_display(&key.algorithm),
        "Date",
        time::format_in_server_zone(&key.created_at),
        "Owner",
        escape_for_display(&owner),
        status_text(&key) + &attributes_text(&key) + &versions_text(&key.versions),
    ))
}

/// Returns `identity`, followed by the name of its policy or admin if the user may look that up.
async fn owner_with_name(client: &Client, identity: &str) -> String {
    if !Identity::from(identity).is_key_hash() {
        return identity.to_owned();
    }
    match existing_identity(client, identity).await {
        // Only the configured admin is described without a policy name.
        Ok(Some(owner)) if owner.policy.is_empty() => format!("{identity} {ADMIN_POLICY}"),
        Ok(Some(owner)) if owner.admin => format!("{identity} {}", owner.policy),
        Ok(Some(owner)) => format!("{identity} ({})", owner.policy),
        Ok(None) => format!("{identity} (has no access now)"),
        // Ignore the error: the name is only an aid.
        Err(_) => identity.to_owned(),
    }
}

/// Formats a table of key versions, latest first. Returns an empty string if the key was never
/// rotated.
fn versions_text(versions: &[KeyVersionDescription]) -> String {
    if versions.is_empty() {
        return String::new();
    }

    let line = |version: &KeyVersionDescription| {
        let date = time::format_in_server_zone(&version.created_at);
        let number = version.version;
        let state = escape_for_display(version.state.name());
        let last_use = last_use_text(version.last_use.as_ref());
        format!("\n{number:<11} {date:<19} {state:<9} {last_use}")
    };
    let lines: String = versions.iter().rev().map(line).collect();

    let version = "Version";
    let date = "Date";
    let width = time::column_width();
    let state = "State";
    format!("\n\n{version:<11} {date:<width$} {state:<9} Last use{lines}")
}

async fn list(args: &KeyListArgs) -> Result<(), Failure> {
    let pattern = listing::pattern("kes key ls", &args.list.rest)?.unwrap_or("*");
    let client = connect::connect(&args.list.connection)?.client;
    if args.deleted {
        return removed_keys::list_deleted(&client, pattern, &args.list).await;
    }

    let names = listing::fetch("failed to list keys: ", client.list_keys(pattern)).await?;
    if args.long || args.unused.is_some() {
        return long_list::run(&client, names, args).await;
    }
    listing::print("Key", names, &args.list)
}

#[cfg(test)]
mod tests {
    use keswick_wire::key::{KeyLastUse, KeyState};

    use super::*;

    async fn usage_error_text(command: &str, rest: &[&str]) -> String {
        let line: Vec<_> = ["kes", "key", command]
            .iter()
            .chain(rest)
            .map(Into::into)
            .collect();
        let command = crate::command_line::usage::parse(&line)
            .expect("arguments")
            .command;
        let Some(crate::command_line::Command::Key { command }) = command else {
            panic!("not key");
        };
        run(&command).await.expect_err("a usage error").to_string()
    }

    #[tokio::test]
    async fn arguments_are_checked_before_anything_else() {
        for (command, rest, message) in [
            (
                "create",
                &[][..],
                "no key name specified. See 'kes key create --help'",
            ),
            (
                "import",
                &[],
                "no key name specified. See 'kes key import --help'",
            ),
            (
                "import",
                &["k"],
                "no crypto key specified. See 'kes key import --help'",
            ),
            (
                "import",
                &["k", "zz"],
                "invalid key: illegal base64 data at input byte 0. See 'kes key import --help'",
            ),
            (
                "import",
                &["k", "AAAA", "x"],
                "too many arguments. See 'kes key import --help'",
            ),
            (
                "info",
                &[],
                "no key name specified. See 'kes key info --help'",
            ),
            (
                "info",
                &["a", "b"],
                "too many arguments. See 'kes key info --help'",
            ),
            (
                "ls",
                &["a", "b"],
                "too many arguments. See 'kes key ls --help'",
            ),
            ("rm", &[], "no key name specified. See 'kes key rm --help'"),
            (
                "encrypt",
                &[],
                "no key name specified. See 'kes key encrypt --help'",
            ),
            (
                "encrypt",
                &["a"],
                "no message specified. See 'kes key encrypt --help'",
            ),
            (
                "encrypt",
                &["a", "b", "c"],
                "too many arguments. See 'kes key encrypt --help'",
            ),
            (
                "decrypt",
                &["a"],
                "no ciphertext specified. See 'kes key decrypt --help'",
            ),
            (
                "decrypt",
                &["a", "!!"],
                "invalid ciphertext: illegal base64 data at input byte 0. See 'kes key decrypt \
                 --help'",
            ),
            (
                "decrypt",
                &["a", "AAAA", "!!"],
                "invalid context: illegal base64 data at input byte 0. See 'kes key decrypt \
                 --help'",
            ),
            (
                "dek",
                &[],
                "no key name specified. See 'kes key dek --help'",
            ),
            (
                "encrypt",
                &["--in", "file", "a", "b"],
                "too many arguments. See 'kes key encrypt --help'",
            ),
            (
                "dek",
                &["--context", "AAAA", "a", "AAAA"],
                "too many arguments. See 'kes key dek --help'",
            ),
            (
                "hmac",
                &["a"],
                "no message specified. See 'kes key hmac --help'",
            ),
            (
                "rewrap",
                &["a"],
                "no ciphertext specified. See 'kes key rewrap --help'",
            ),
            (
                "rotate",
                &[],
                "no key name specified. See 'kes key rotate --help'",
            ),
            (
                "dek",
                &["a", "!!"],
                "invalid context: illegal base64 data at input byte 0. See 'kes key dek --help'",
            ),
            (
                "dek",
                &["a", "AAAA", "b"],
                "too many arguments. See 'kes key dek --help'",
            ),
        ] {
            assert_eq!(
                usage_error_text(command, rest).await,
                message,
                "{command} {rest:?}"
            );
        }
    }

    #[test]
    fn the_latest_version_comes_first() {
        assert_eq!(versions_text(&[]), "");
        let version = |version: u32, state| KeyVersionDescription {
            version,
            algorithm: "AES256".to_owned(),
            created_at: format!("2026-11-2{version}T01:02:03Z"),
            created_by: "amy".to_owned(),
            state,
            purge_in_hours: None,
            last_use: (version == 2).then(|| KeyLastUse {
                at: "2026-11-22T05:00:00Z".to_owned(),
                operations: vec!["encrypt".to_owned(), "decrypt".to_owned()],
            }),
        };
        let versions = [
            version(1, KeyState::Disabled),
            version(2, KeyState::Enabled),
        ];
        let expected = "\n\n\
                        Version     Date                State     Last use\n\
                        2           2026-11-22 01:02:03 enabled   2026-11-22 05:00-05:59 (encrypt, \
                        decrypt)\n\
                        1           2026-11-21 01:02:03 disabled  -";
        assert_eq!(versions_text(&versions), expected);
    }
}
