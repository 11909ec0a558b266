//! `kes key create`.

use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_crypto::signing::SigningKeyType;
use keswick_wire::error::KEY_EXISTS;
use keswick_wire::routes;
use serde_json::json;

use super::args::KeyCreateArgs;
use super::precautions::{OwnRights, removed_keys};
use super::remove::removal_text;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::report_change;
use crate::terminal::progress::each_with_progress;
use crate::terminal::question::{confirm, confirm_if_typed};
use crate::unchecked::print_notice;

pub(super) async fn run(args: &KeyCreateArgs) -> Result<(), Failure> {
    Arguments::new("kes key create", &args.keys.rest).required("key name")?;
    let client = connect::connect(&args.keys.connection)?.client;
    let context = |name: &str| format!("failed to create key {}: ", quote(name));
    let rights =
        OwnRights::unless_confirmed(&client, &args.question, &context(&args.keys.rest[0])).await?;

    each_with_progress("Creating", &args.keys.rest, async |name| {
        if let Some(rights) = &rights {
            confirm_name(&client, rights, name, args.if_missing).await?;
        }
        let is_created = create(&client, name, args, &context(name)).await?;

        let line = if is_created {
            format!("Created key {}", quote(name))
        } else {
            format!("Key {} exists already", quote(name))
        };
        let result = if args.if_missing {
            json!({ "name": name, "created": is_created })
        } else {
            json!({ "name": name })
        };

        // Like MinIO KES, print nothing unless a flag is given that only this program has.
        if args.keys.json || args.if_missing || args.signing_type.is_some() {
            report_change(args.keys.json, &line, &result)?;
        }
        Ok(())
    })
    .await
}

/// Creates the key `name`. Returns `false` if it exists already, and `--if-missing` allows that.
async fn create(
    client: &Client,
    name: &str,
    args: &KeyCreateArgs,
    context: &str,
) -> Result<bool, Failure> {
    let result = match args.signing_type {
        Some(key_type) => client.create_signing_key(name, key_type.as_str()).await,
        None => client.create_key(name).await,
    };
    match result {
        Err(error) if args.if_missing && error.is_api(400, KEY_EXISTS) => {
            check_type(client, name, args.signing_type, context).await?;
            return Ok(false);
        }
        result => result.or_failure(context)?,
    }

    Ok(true)
}

/// Confirms that a new key takes `name`, if a removed key that can still be restored has it. Only
/// with `if_missing` does a script need `--yes`, because MinIO KES lacks that flag.
pub(super) async fn confirm_name(
    client: &Client,
    rights: &OwnRights,
    name: &str,
    if_missing: bool,
) -> Result<(), Failure> {
    // The server itself refuses the name to an identity that may not delete it.
    if rights.require(routes::KEY_DELETE, name).is_err() {
        return Ok(());
    }

    let action = format!("create key {}", quote(name));
    let reason = match removed_keys(client, rights, name).await {
        Ok(page) => match page.and_then(|page| removal_text(&page, name)) {
            Some(removal) => format!("another key of this name {removal}"),
            None => return Ok(()),
        },
        Err(unchecked) if unchecked.is_unfinished() => {
            format!("it is unknown whether a key of this name was removed ({unchecked})")
        }
        Err(unchecked) => {
            if if_missing {
                print_notice(unchecked.notice("whether a key of this name was removed"));
            }
            return Ok(());
        }
    };

    // If the key exists, no new key will be created, so earlier removals don't matter.
    if client.describe_key_with_versions(name).await.is_ok() {
        Ok(())
    } else if if_missing {
        confirm(&action, &reason, /* has_yes */ false).await
    } else {
        confirm_if_typed(&action, &reason).await
    }
}

/// Checks that the existing key `name` has the `wanted` type. `None` is an encryption key.
async fn check_type(
    client: &Client,
    name: &str,
    wanted: Option<SigningKeyType>,
    context: &str,
) -> Result<(), Failure> {
    match client.describe_key_with_versions(name).await {
        Ok(key) if SigningKeyType::parse(&key.algorithm) != wanted => {
            let actual_type = escape_for_display(&key.algorithm);
            Err(Failure::Refused(format!(
                "{context}it exists with the type {actual_type}"
            )))
        }
        // A client may create an encryption key without the right to describe it, so accept the
        // existing key unchecked.
        Err(_) if wanted.is_none() => Ok(()),
        key => key
            .map(drop)
            .or_failure(&format!("{context}it exists, and its type is unknown: ")),
    }
}
