//! `kes key create`.

use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_crypto::signing::SigningKeyType;
use keswick_wire::error::{KEY_EXISTS, KEY_NOT_FOUND};
use serde_json::json;

use super::args::KeyCreateArgs;
use super::remove::removal_text;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{print_labeled_error, report_change};
use crate::terminal::progress::each_with_progress;

pub(super) async fn run(args: &KeyCreateArgs) -> Result<(), Failure> {
    Arguments::new("kes key create", &args.keys.rest).required("key name")?;
    let client = connect::connect(&args.keys.connection)?.client;

    each_with_progress("Creating", &args.keys.rest, async |name| {
        let is_created = create(&client, name, args).await?;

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
async fn create(client: &Client, name: &str, args: &KeyCreateArgs) -> Result<bool, Failure> {
    let context = format!("failed to create key {}: ", quote(name));
    let removal_check = if args.if_missing {
        Some(check_not_removed(client, name, &context).await?)
    } else {
        None
    };

    let result = match args.signing_type {
        Some(key_type) => client.create_signing_key(name, key_type.as_str()).await,
        None => client.create_key(name).await,
    };
    match result {
        Err(error) if args.if_missing && error.is_api(400, KEY_EXISTS) => {
            check_type(client, name, args.signing_type, &context).await?;
            return Ok(false);
        }
        result => result.or_failure(&context)?,
    }

    if removal_check == Some(RemovalCheck::Denied) {
        let warning = format!(
            "created key {}, but this identity may not check whether a key of this name was \
             removed; the admin sees that with 'kes key ls --deleted'",
            quote(name)
        );
        print_labeled_error("WARNING:", &warning);
    }
    Ok(true)
}

/// Result of [`check_not_removed`] that allows creating the key.
#[derive(PartialEq)]
enum RemovalCheck {
    Passed,
    /// The client lacks the rights for the check.
    Denied,
}

/// Fails if a new key would take the name of a removed key that can still be restored. Otherwise, a
/// script with `--if-missing` would silently replace a key that was removed by accident.
async fn check_not_removed(
    client: &Client,
    name: &str,
    context: &str,
) -> Result<RemovalCheck, Failure> {
    let removal = match client.describe_key_with_versions(name).await {
        Err(error) if error.is_api(404, KEY_NOT_FOUND) => removal_text(client, name).await,
        // If the key exists, no new key will be created, so earlier removals don't matter.
        result => result.map(|_| None),
    };

    match removal {
        Ok(None) => Ok(RemovalCheck::Passed),
        Ok(Some(removal)) => Err(Failure::Refused(format!(
            "{context}for another key of this name, leave out '--if-missing'\n{removal}"
        ))),
        Err(error) if error.status() == Some(403) => Ok(RemovalCheck::Denied),
        Err(error) => Err(error).or_failure(context),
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
