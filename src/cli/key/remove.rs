//! `kes key rm`: removes keys, and prints how to restore them.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use keswick_application_rights::default_keys::DefaultKeys;
use keswick_base::clock::Timestamp;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_client::concurrent_reads::keys::KeyLocation;
use keswick_client::unchecked::Unchecked;
use keswick_wire::key::{DeletedKeyDescription, DeletedKeyList};
use keswick_wire::routes;
use tokio::time::{Instant, sleep_until};

use super::args::KeyRemoveArgs;
use super::precautions::{OwnRights, Retention, STORE_MAY_NEED, may_have_objects};
use super::status::last_use_text;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::purge::IS_FINAL;
use crate::terminal::output::{Output, is_interactive_session, print_labeled_error, print_stderr};
use crate::terminal::progress::each_with_progress;
use crate::terminal::question::{confirm, confirm_if_typed};
use crate::terminal::time;
use crate::terminal::time::format_hours;
use crate::unchecked::print_notice;

/// Number of days for which a key counts as recently used.
const RECENT_DAYS: i64 = 7;

/// Time after which the cluster has recorded the first use of a key at any node.
const FIRST_USE_DELAY: Duration = Duration::from_millis(1500);

pub(crate) async fn remove(args: &KeyRemoveArgs) -> Result<(), Failure> {
    let names = &args.keys.rest;
    Arguments::new("kes key rm", names).required("key name")?;
    let client = connect::connect(&args.keys.connection)?.client;

    let uses_known_at = Instant::now() + FIRST_USE_DELAY;
    // For compatibility, scripts get no hint.
    let is_interactive = is_interactive_session();
    let context = |name: &str| format!("failed to remove key {}: ", quote(name));
    let rights = OwnRights::unless_confirmed(&client, &args.question, &context(&names[0])).await?;
    let default_keys = DefaultKeys::find(&client, names).await;

    each_with_progress("Removing", names, async |name| {
        let may_be_default_key = default_keys.warn_if_store_may_need(name, print_notice);
        if let Some(rights) = &rights {
            let store = default_keys.store_that_decrypts_with(name);
            Box::pin(confirm_removal(
                &client,
                rights,
                name,
                may_be_default_key,
                store,
                uses_known_at,
            ))
            .await?;
        }

        // List the keys of this name that were removed before, so that the hint below can
        // distinguish them from this removal.
        let earlier_removals = if is_interactive {
            deleted_keys(&client, name).await
        } else {
            None
        };
        let warning = client.delete_key(name).await.or_failure(&context(name))?;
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

/// Confirms the removal of the key `name`, unless it is unused and can be restored. `store` is an
/// object store that may decrypt with the key. From `uses_known_at` on, the cluster knows of all
/// uses before this command.
async fn confirm_removal(
    client: &Client,
    rights: &OwnRights,
    name: &str,
    may_be_default_key: bool,
    store: Option<&str>,
    uses_known_at: Instant,
) -> Result<(), Failure> {
    let action = format!("remove key {}", quote(name));
    let describe = async || {
        rights.require(routes::KEY_DESCRIBE, name)?;
        match client.describe_key_with_versions(name).await {
            Err(error) if matches!(error.status(), Some(400 | 404)) => Ok(None),
            key => Ok::<_, Unchecked>(Some(key?)),
        }
    };
    let (mut description, retention) =
        tokio::join!(describe(), Retention::of(client, rights, name));

    let seems_unused = matches!(&description, Ok(Some(key)) if key.last_use.is_none());
    let depends_on_use = store.is_some() || retention == Retention::TurnedOff;
    if seems_unused && depends_on_use && Instant::now() < uses_known_at {
        sleep_until(uses_known_at).await;
        description = describe().await;
    }

    let last_use = match description {
        // The server will reject the removal, so a question would be pointless.
        Ok(Some(key)) if key.deletion_protected => return Ok(()),
        Ok(Some(key)) => Ok(key.last_use),
        // An external keystore also reports a key as missing if it can still undelete it.
        Ok(None) if KeyLocation::of(client).await != KeyLocation::Local => {
            let reason = "it does not exist, and the keystore may no longer be able to undelete it";
            return if may_be_default_key || store.is_some() {
                confirm(&action, reason, /* has_yes */ false).await
            } else {
                confirm_if_typed(&action, reason).await
            };
        }
        // The removal will report that the key is missing.
        Ok(None) => return Ok(()),
        Err(unchecked) => Err(unchecked),
    };

    let may_be_used = !matches!(last_use, Ok(None));
    // An external keystore keeps no removed keys, and records no uses either.
    let store = store.filter(|_| may_be_used || retention != Retention::Kept);
    let usage = match last_use {
        Ok(last) => last
            .filter(|last| is_recent(&last.at))
            .map(|last| format!("it was last used {}", last_use_text(Some(&last)))),
        Err(unchecked) if unchecked.is_unfinished() => {
            Some(format!("its last use is unknown ({unchecked})"))
        }
        Err(_) => None,
    };
    let reasons = [
        may_be_default_key.then(|| STORE_MAY_NEED.to_owned()),
        store.filter(|_| !may_be_default_key).map(may_have_objects),
        usage,
        retention.reason().map(str::to_owned),
    ];
    let reason = reasons
        .into_iter()
        .flatten()
        .collect::<Vec<_>>()
        .join(", and ");

    // These cases exist only with Keswick, so no script for MinIO KES meets them.
    if may_be_default_key || store.is_some() || (may_be_used && retention == Retention::TurnedOff) {
        confirm(&action, &reason, /* has_yes */ false).await
    } else if reason.is_empty() {
        Ok(())
    } else if reason == IS_FINAL
        && retention == Retention::Unsupported
        && !io::stderr().is_terminal()
        && KeyLocation::of(client).await == KeyLocation::Local
    {
        // Like MinIO KES, print nothing when a script removes a key file.
        Ok(())
    } else {
        confirm_if_typed(&action, &reason).await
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

/// Describes when the key `name` was removed and how to restore it. Returns `None` if `page` has no
/// such key that can be restored.
pub(super) fn removal_text(page: &DeletedKeyList, name: &str) -> Option<String> {
    let mut removed_keys = page.keys.iter().filter(|key| key.name == name);
    let (removal_time, hours) =
        removed_keys.find_map(|key| Some((&key.deleted_at, key.purge_in_hours?)))?;

    let removal_time = time::format_in_server_zone(removal_time);
    let time_left = format_hours(hours);
    Some(format!(
        "was removed at {removal_time}, and can be restored for {time_left}: kes key restore {name}"
    ))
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
