//! `kes key rm`: removes keys, and prints how to restore them.
//!
//! The removal of an object store's
//! [default key](keswick_deployment::access::default_keys::DefaultKeys) needs a confirmation.

use keswick_base::clock::Timestamp;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_deployment::access::default_keys::DefaultKeys;
use keswick_deployment::concurrent_reads::keys::KeyLocation;
use keswick_deployment::unchecked::Unchecked;
use keswick_wire::key::{DeletedKeyDescription, KeyDescription};

use super::args::KeyRemoveArgs;
use super::status::last_use_text;
use crate::args::positional::Arguments;
use crate::connect;
use crate::default_keys::guard;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{Output, is_interactive_session, print_labeled_error, print_stderr};
use crate::terminal::progress::each_with_progress;
use crate::terminal::question::prompt_yes_no;
use crate::terminal::time;
use crate::terminal::time::format_hours;
use crate::unchecked::OrReport as _;

/// Number of days for which a key counts as recently used. Removing such a key interactively
/// requires confirmation.
const RECENT_DAYS: i64 = 7;

pub(crate) async fn remove(args: &KeyRemoveArgs) -> Result<(), Failure> {
    let names = &args.keys.rest;
    Arguments::new("kes key rm", names).required("key name")?;
    let client = connect::connect(&args.keys.connection)?.client;

    // For compatibility, scripts get neither a hint nor, for an ordinary key, a prompt.
    let is_interactive = is_interactive_session();
    let default_keys = DefaultKeys::find(&client, names).await;

    each_with_progress("Removing", names, async |name| {
        let context = format!("failed to remove key {}: ", quote(name));
        let may_be_default_key = guard(&default_keys, name, args.question.yes, &context)?;
        if (is_interactive || may_be_default_key)
            && !args.question.yes
            && !confirm_removal(&client, name, may_be_default_key).await?
        {
            print_stderr(&format!("Kept key {}\n", quote(name)));
            return Ok(());
        }

        // List the keys of this name that were removed before, so that the hint below can
        // distinguish them from this removal.
        let earlier_removals = if is_interactive {
            deleted_keys(&client, name).await
        } else {
            None
        };
        let warning = client.delete_key(name).await.or_failure(&context)?;
        if !warning.is_empty() {
            print_labeled_error("WARNING:", &warning);
        }
        if args.keys.json {
            Output::detect().print_fields(&[("name", name), ("state", "removed")])?;
        } else if let Some(earlier_removals) = earlier_removals {
            print_restore_hint(&client, name, &earlier_removals).await;
        }
        Ok(())
    })
    .await
}

/// Returns whether the key `name` may be removed. Prompts the user if the key was used recently or
/// may be the default key of an object store, if the removal may be final, or if a check failed
/// that may succeed when repeated.
async fn confirm_removal(
    client: &Client,
    name: &str,
    may_be_default_key: bool,
) -> Result<bool, Failure> {
    let description = match client.describe_key_with_versions(name).await {
        // The server will reject the removal, so a question would be pointless.
        Ok(key) if key.deletion_protected => return Ok(true),
        // An external keystore also reports a key as missing if it can still undelete it. The
        // removal would destroy that key.
        Err(error)
            if error.status() == Some(404)
                && KeyLocation::of(client).await != KeyLocation::Local =>
        {
            let question = format!(
                "Key {} does not exist, but the keystore may still be able to undelete it. \
                 Remove it for good?",
                quote(name)
            );
            return prompt_yes_no(&question).await;
        }
        // The removal will report the same error.
        Err(error) if matches!(error.status(), Some(400 | 404)) => return Ok(true),
        description => description.map_err(Unchecked::from),
    };
    // This is true after a failure or a timeout, but not if this identity or server can never
    // describe the key.
    let has_check_failed = description.as_ref().is_err_and(Unchecked::is_unfinished);

    let usage = description
        .or_report("when the key was last used")
        .and_then(usage_reason);
    let finality = finality_reason(client, name).await;
    let reasons = [usage.as_deref(), finality]
        .into_iter()
        .flatten()
        .collect::<Vec<_>>();

    let question = if !reasons.is_empty() {
        format!("Key {} {}. Remove it?", quote(name), reasons.join(", and "))
    } else if may_be_default_key || has_check_failed {
        format!("Remove key {}?", quote(name))
    } else {
        return Ok(true);
    };
    prompt_yes_no(&question).await
}

/// Describes the last use of `key`, or returns `None` if it was not used recently.
fn usage_reason(key: KeyDescription) -> Option<String> {
    let last_use = key.last_use.filter(|last| is_recent(&last.at))?;
    Some(format!("was last used {}", last_use_text(Some(&last_use))))
}

/// Says that the removal of the key `name` may be final, or returns `None` if it can be undone.
async fn finality_reason(client: &Client, name: &str) -> Option<&'static str> {
    match client.deleted_keys_page(name).await {
        // `keep_hours` is the time for which the server keeps removed keys.
        Ok(page) => (page.keep_hours == Some(0)).then_some("cannot be restored afterwards"),
        // The keystore or this server version doesn't keep removed keys.
        Err(error) if matches!(error.status(), Some(404 | 501)) => {
            Some("cannot be restored afterwards")
        }
        Err(_) => Some("may not be restorable afterwards"),
    }
}

fn is_recent(at: &str) -> bool {
    let at = Timestamp::parse_rfc3339(at);
    at.is_some_and(|at| Timestamp::now().seconds - at.seconds < RECENT_DAYS * 24 * 3600)
}

/// Lists the removed (deleted but restorable) keys named `name`. Returns `None` if the request
/// fails.
async fn deleted_keys(client: &Client, name: &str) -> Option<Vec<DeletedKeyDescription>> {
    match client.deleted_keys(name).await {
        Ok(deleted) => Some(deleted),
        // The keystore or this server version doesn't support restoring deleted keys.
        Err(error) if matches!(error.status(), Some(404 | 501)) => Some(Vec::new()),
        Err(_) => None,
    }
}

/// Describes when the key `name` was removed and how to restore it. Returns `None` if it is not
/// restorable.
pub(crate) async fn removal_text(
    client: &Client,
    name: &str,
) -> Result<Option<String>, ClientError> {
    let page = match client.deleted_keys_page(name).await {
        // The keystore or this server version doesn't keep removed keys.
        Err(error) if matches!(error.status(), Some(404 | 501)) => return Ok(None),
        page => page?,
    };

    let mut removed_keys = page.keys.iter().filter(|key| key.name == name);
    let Some((removal_time, hours)) =
        removed_keys.find_map(|key| Some((&key.deleted_at, key.purge_in_hours?)))
    else {
        return Ok(None);
    };

    let removal_time = time::format_in_server_zone(removal_time);
    let time_left = format_hours(hours);
    Ok(Some(format!(
        "It was removed at {removal_time}, and can be restored for {time_left}: \
         kes key restore {name}"
    )))
}

/// Prints whether and how a just-removed key can be restored. `before` lists previously
/// [removed keys](keswick_state_machine::RemovedKeyRecord) with the same name.
async fn print_restore_hint(client: &Client, name: &str, before: &[DeletedKeyDescription]) {
    let Some(deleted) = deleted_keys(client, name).await else {
        return;
    };

    match restorable_hours(name, before, &deleted) {
        Some(hours) => print_stderr(&format!(
            "Key {} can be restored for {}: kes key restore {name}\n",
            quote(name),
            format_hours(hours)
        )),
        None => print_stderr(&format!("Key {} is removed for good\n", quote(name))),
    }
}

/// Returns how many hours remain to restore a just-removed key, or `None` if it can't be restored.
///
/// `before` and `after` list the restorable keys before and after the removal.
fn restorable_hours(
    name: &str,
    before: &[DeletedKeyDescription],
    after: &[DeletedKeyDescription],
) -> Option<u64> {
    let is_new = |deleted: &&DeletedKeyDescription| {
        deleted.name == name && before.iter().all(|known| known.id != deleted.id)
    };
    after
        .iter()
        .filter(is_new)
        .filter_map(|deleted| deleted.purge_in_hours)
        .max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_removal_does_not_make_a_key_restorable() {
        let deleted = |id: &str| DeletedKeyDescription {
            name: "k".to_owned(),
            id: id.to_owned(),
            deleted_at: String::new(),
            purge_in_hours: Some(720),
            restorable_versions: Vec::new(),
        };
        let (old, new) = (deleted("1"), deleted("2"));
        let before = [old.clone()];
        assert_eq!(restorable_hours("k", &before, &before), None);
        assert_eq!(restorable_hours("k", &before, &[old, new]), Some(720));
    }

    #[test]
    fn an_old_last_use_needs_no_confirmation() {
        assert!(is_recent(&Timestamp::now().to_rfc3339()));
        assert!(!is_recent("2020-01-02T03:00:00Z") && !is_recent("yesterday"));
    }
}
