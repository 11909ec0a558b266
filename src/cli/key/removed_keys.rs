//! The `kes key` subcommands that list, restore and purge
//! [removed keys](keswick_state_machine::RemovedKeyRecord).
//!
//! Several removed keys can have the same name, and their IDs tell them apart.
//!
//! `kes key restore --add` turns a removed key into an
//! [added key](keswick_state_machine::RemovedStage::Added). Such a key is still listed as removed,
//! but has no purge time.

use keswick_application_rights::default_keys::DefaultKeys;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_wire::error::{KEY_EXISTS, KEY_NOT_FOUND};
use keswick_wire::key::{DeletedKeyDescription, RestoreOrPurgeRequest};
use serde_json::json;

use super::args::{KeyPurgeArgs, KeyRestoreArgs};
use super::precautions::may_have_objects;
use super::signing::is_signing_key;
use crate::args::ListArgs;
use crate::args::positional::Arguments;
use crate::failure::{Failure, OrFailure};
use crate::purge::{IS_FINAL, report_purge};
use crate::terminal::output::{Output, print_note, print_stderr, report_change};
use crate::terminal::question::confirm;
use crate::terminal::time::{self, format_hours};
use crate::unchecked::{OrReport as _, print_notice};
use crate::{connect, listing};

/// Minimum number of digits to show when abbreviating a removed key's ID.
const SHORT_ID_DIGITS_MIN: usize = 8;

/// Advice after a key has become usable again. An object store, such as MinIO, decrypts its
/// settings with the key only when it starts.
pub(super) const RESTART_ADVICE: &str =
    "Restart the object stores that use the key, if there are any";

pub(crate) async fn restore(args: &KeyRestoreArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes key restore", &args.keys.rest);
    let name = arguments.required("key name")?;
    arguments.finish()?;

    let client = connect::connect(&args.keys.connection)?.client;
    let context = format!("failed to restore key {}: ", quote(name));
    let id = resolve_deleted_key_id(&client, name, args.id.as_deref(), args.add, &context).await?;

    let request = RestoreOrPurgeRequest {
        version: None,
        id: Some(id),
        to: args.to.clone(),
        add: args.add,
        hmac: args.hmac,
        skip_member_check: false,
    };

    send_restore_request(&client, name, &request, &context).await?;

    let new_name = args.to.as_deref().unwrap_or(name);
    let quoted_name = quote(new_name);
    let line = if args.add {
        format!("Key {quoted_name} now also decrypts the data of the removed key")
    } else {
        format!("Restored key {quoted_name}")
    };
    let result = json!({ "name": new_name, "id": request.id, "added": args.add });
    report_change(
        args.keys.json,
        &format!("{line}. {RESTART_ADVICE}"),
        &result,
    )?;

    if args.add && is_from_vault(&client, name).await {
        print_note(
            "the imported key alone decides whether 'context' is required or ignored, and only one \
             of the two keys verifies HMACs; see 'Conflicts' in deploy/from-vault.md",
        );
    }
    Ok(())
}

/// Returns whether the key `name` was imported from Vault. Reports a failed lookup, and then
/// returns `false`.
async fn is_from_vault(client: &Client, name: &str) -> bool {
    client
        .describe_key_with_versions(name)
        .await
        .or_report("whether the key is from Vault")
        .is_some_and(|key| key.imported.is_some())
}

/// Sends `request`, and adds advice to the errors that other flags would avoid. Error messages
/// start with `context`.
async fn send_restore_request(
    client: &Client,
    name: &str,
    request: &RestoreOrPurgeRequest,
    context: &str,
) -> Result<(), Failure> {
    match client.restore_key(name, request).await {
        // If the client has retried the request, an earlier attempt may have restored the key and
        // so caused one of the errors below. Their advice would then be wrong.
        Err(error) if error.is_result_unknown() => Err(error).or_failure(context),
        Err(error) if error.is_api(400, KEY_EXISTS) && request.to.is_none() => {
            let message = if is_signing_key(client, name).await {
                "there is another key of this name. Remove that one, and restore the other with \
                 --id, or use --as to restore the removed key under another name"
            } else {
                "there is another key of this name. Use --add to have that one decrypt what the \
                 removed key has encrypted, --add --hmac to also get the former HMACs back (AWS \
                 KMS clients need them), or --as to restore the removed key under another name"
            };
            Err(Failure::Refused(format!("{context}{message}")))
        }
        Err(error) if error.is_api(404, KEY_NOT_FOUND) && request.add => {
            Err(Failure::Refused(format!(
                "{context}{error}: '--add' needs a current key of this name. To bring the removed \
                 key back, leave it out"
            )))
        }
        response => response.or_failure(context),
    }
}

pub(crate) async fn purge(args: &KeyPurgeArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes key purge", &args.keys.rest);
    let name = arguments.required("key name")?;
    arguments.finish()?;

    let client = connect::connect(&args.keys.connection)?.client;
    let context = format!("failed to purge key {}: ", quote(name));
    let id = resolve_deleted_key_id(
        &client,
        name,
        args.id.as_deref(),
        /* with_added */ false,
        &context,
    )
    .await;
    if id.is_err() {
        // The key may be past restoring, but still on the nodes' disks. Erase it from there, and
        // fail nevertheless, because the name may also be mistyped.
        erase_if_already_deleted(&client, name).await;
    }
    let id = id?;

    confirm_purge(
        &client,
        name,
        &format!("key {}", quote(name)),
        args.question.yes,
    )
    .await?;

    let request = RestoreOrPurgeRequest {
        id: Some(id),
        skip_member_check: args.members.skip_member_check,
        ..RestoreOrPurgeRequest::default()
    };
    let response = client.purge_key(name, &request).await;
    let subject = format!("key {}", quote(name));
    let result = json!({ "name": name, "id": request.id });
    report_purge(
        args.keys.json,
        &subject,
        result,
        &response.or_failure(&context)?,
    )
}

/// Confirms the purge of `subject`, which is the key `name` or one of its versions.
pub(super) async fn confirm_purge(
    client: &Client,
    name: &str,
    subject: &str,
    has_yes: bool,
) -> Result<(), Failure> {
    let default_keys = DefaultKeys::find(client, &[name]).await;
    default_keys.warn_if_store_may_need(name, print_notice);

    let reason = match default_keys.store_that_decrypts_with(name) {
        Some(store) => &format!("{}, and {IS_FINAL}", may_have_objects(store)),
        None => IS_FINAL,
    };
    confirm(&format!("purge {subject}"), reason, has_yes).await
}

/// Makes the nodes erase deleted keys from their disks now, in case the key `name` is among them.
/// Does nothing if that key is still listed as removed.
///
/// A key that is past its retention period, or never had one ("deleted at once"), is no longer
/// listed, but stays on the disks until the next scheduled erasure. Errors are ignored, because the
/// caller already has one to report.
async fn erase_if_already_deleted(client: &Client, name: &str) {
    let Ok(removed) = client.deleted_keys(name).await else {
        return;
    };
    if removed.iter().any(|key| key.name == name) {
        return;
    }

    let is_erasure_scheduled = client
        .cluster_status()
        .await
        .is_ok_and(|status| status.erasure_in_hours.is_some());
    if is_erasure_scheduled && client.erase_deleted_keys().await.is_ok() {
        print_stderr(
            "The nodes now erase all keys that have expired or were deleted at once; \
             'kes cluster status' shows what is left\n",
        );
    }
}

/// Returns the full ID of the removed key that is named `name`, and whose ID starts with `id` if
/// that is given. Fails if no key or several keys match. Error messages start with `context`.
///
/// Keys that have been merged into the current key only count if `with_added` is set and no other
/// removed key matches.
pub(super) async fn resolve_deleted_key_id(
    client: &Client,
    name: &str,
    id: Option<&str>,
    with_added: bool,
    context: &str,
) -> Result<String, Failure> {
    let deleted = client.deleted_keys(name).await.or_failure(context)?;
    let is_match = |deleted: &&DeletedKeyDescription| {
        deleted.name == name && id.is_none_or(|id| deleted.id.starts_with(id))
    };

    // A key that has been added to the current key has no purge time.
    let (restorable, added): (Vec<_>, Vec<_>) = deleted
        .iter()
        .filter(is_match)
        .partition(|key| key.purge_in_hours.is_some());
    if restorable.is_empty()
        && !with_added
        && let Some(key) = added.first()
    {
        return Err(Failure::Refused(format!(
            "{context}the removed key {} is part of the current key, and cannot be restored or \
             purged on its own",
            escape_for_display(shortest_unique_id(key, &added))
        )));
    }
    let candidates = if restorable.is_empty() {
        added
    } else {
        restorable
    };

    match candidates.as_slice() {
        [] => Err(Failure::Refused(format!(
            "{context}there is no such removed key; 'kes key ls --deleted' lists them"
        ))),
        [key] => Ok(key.id.clone()),
        several => {
            let lines: String = several
                .iter()
                .map(|deleted| {
                    let date = time::format_in_server_zone(&deleted.deleted_at);
                    format!(
                        "\n  {}  removed {date}",
                        shortest_unique_id(deleted, several)
                    )
                })
                .collect();
            Err(Failure::Refused(format!(
                "{context}several keys of this name were removed; choose one with --id:{lines}"
            )))
        }
    }
}

/// Abbreviates the ID of `deleted` to the shortest prefix that is unique among `others`, which
/// includes `deleted` itself. Keeps at least `SHORT_ID_DIGITS_MIN` digits.
fn shortest_unique_id<'a>(
    deleted: &'a DeletedKeyDescription,
    others: &[&DeletedKeyDescription],
) -> &'a str {
    let prefix = |length: usize| deleted.id.get(..length).unwrap_or(&deleted.id);
    let is_unique = |length: &usize| {
        let keys_with_prefix = others
            .iter()
            .filter(|other| other.id.starts_with(prefix(*length)));
        keys_with_prefix.count() <= 1
    };
    (SHORT_ID_DIGITS_MIN..deleted.id.len())
        .find(is_unique)
        .map_or(&deleted.id, prefix)
}

/// Runs `kes key ls --deleted` for the names that match `pattern`.
pub(crate) async fn list_deleted(
    client: &Client,
    pattern: &str,
    args: &ListArgs,
) -> Result<(), Failure> {
    let deleted = client
        .deleted_keys(pattern)
        .await
        .or_failure("failed to list removed keys: ")?;

    let output = Output::detect();
    if args.json {
        return output.print_json(&deleted, /* may_indent */ false);
    }

    if args.quiet {
        let mut names = deleted.into_iter().map(|key| key.name).collect::<Vec<_>>();
        // Removed keys with the same name are adjacent in the listing.
        names.dedup();
        return listing::print(/* header */ "", names, args);
    }

    let time_width = time::column_width();
    let keys: Vec<&DeletedKeyDescription> = deleted.iter().collect();
    let width = keys
        .iter()
        .map(|key| key.name.len())
        .max()
        .unwrap_or(0)
        .max(4);
    // Build both the aligned `text` and its `rows`. `fit_table` prints the rows in another layout
    // if the text is too wide for the terminal.
    let mut text = format!(
        "{:<width$}  {:<9} {:<time_width$} Restorable for\n",
        "Key", "ID", "Removed"
    );

    // A shortened ID only has to be unique among the keys with the same name.
    let mut rows = Vec::new();
    for keys_of_name in keys.chunk_by(|key, next| key.name == next.name) {
        for key in keys_of_name {
            let time_left = match key.purge_in_hours {
                Some(hours) => format_hours(hours),
                None => added_key_text(key),
            };
            let name = escape_for_display(&key.name).into_owned();
            let id = escape_for_display(shortest_unique_id(key, keys_of_name)).into_owned();
            let removed = time::format_in_server_zone(&key.deleted_at);
            text.push_str(&format!(
                "{name:<width$}  {id:<9} {removed:<19} {time_left}\n"
            ));
            rows.push([name, id, removed, time_left]);
        }
    }

    output.print(&output.fit_table(text, ["Key", "ID", "Removed", "Restorable for"], &rows))
}

/// Describes a removed key that is part of the current key, with the versions that can be restored
/// in it.
fn added_key_text(key: &DeletedKeyDescription) -> String {
    let versions = key
        .restorable_versions
        .iter()
        .map(|version| match version.purge_in_hours {
            Some(hours) => format!(
                "; version {} can be restored for {}",
                version.version,
                format_hours(hours)
            ),
            None => format!("; version {} is disabled", version.version),
        });
    format!("is part of the current key{}", versions.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_shortened_to_a_unique_prefix() {
        let deleted = |id: &str| DeletedKeyDescription {
            name: "k".to_owned(),
            id: id.to_owned(),
            deleted_at: String::new(),
            purge_in_hours: None,
            restorable_versions: Vec::new(),
        };
        let (a, b, c) = (
            deleted("0123456789abcdef"),
            deleted("012345678fabcdef"),
            deleted("1123456789abcdef"),
        );
        let all = [&a, &b, &c];
        assert_eq!(shortest_unique_id(&a, &all), "0123456789");
        assert_eq!(shortest_unique_id(&c, &all), "11234567");
        assert_eq!(shortest_unique_id(&a, &[&a]), "01234567");
    }
}
