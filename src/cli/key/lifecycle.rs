//! The `kes key` subcommands that rotate, disable and remove keys, and that change their versions.
//! Also formats a key's state and last use for `kes key info`.
//!
//! A rotation adds a *version* to a key. A *removed* key or version can be restored until it is
//! *purged*. The *default key* of an object store such as MinIO also encrypts its users and
//! settings, so these commands warn before they make it unusable.

use std::collections::BTreeSet;

use keswick_base::clock::Timestamp;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_wire::diagnosis::NodeReport;
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::key::{DeletedKeyDescription, KeyDescription, KeyLastUse, RestoreOrPurgeRequest};
use keswick_wire::routes;
use serde_json::json;

use super::args::{KeyVersionChangeArgs, KeyVersionPurgeArgs, KeyVersionRestoreArgs};
use super::removed_keys::{
    RESTART_ADVICE, confirm_or_keep, confirm_purge, format_hours, report_purge,
    resolve_deleted_key_id,
};
use super::signing::{is_signing_key, note_rotations};
use crate::access::default_keys::DefaultKeys;
use crate::args::positional::Arguments;
use crate::args::{KeyRemoveArgs, KeyRotateArgs, KeyVersionCommand, NamesArgs};
use crate::connect;
use crate::connect::rights::Rights;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{
    Output, is_interactive_session, print_labeled_error, print_note, print_stderr, report_change,
};
use crate::terminal::progress::each_with_progress;
use crate::terminal::question::prompt_yes_no;
use crate::terminal::time;
use crate::unchecked::{OrReport as _, Unchecked};
use crate::unconfirmed::{self, change_each};

/// Number of days for which a key counts as recently used. Removing such a key interactively
/// requires confirmation.
const RECENT_DAYS: i64 = 7;

pub(crate) async fn rotate(args: &KeyRotateArgs) -> Result<(), Failure> {
    let names = &args.keys.rest;
    Arguments::new("kes key rotate", names).required("key name")?;
    let client = connect::connect(&args.keys.connection)?.client;

    let mut rotated_names = Vec::new();
    let result = each_with_progress("Rotating", names, async |name| {
        rotate_one(&client, name, args).await?;
        rotated_names.push(name.clone());
        Ok(())
    })
    .await;

    // Explain what a new version means for signing keys. Skip that for `--every never`, which is
    // parsed as 0 hours and leads to no new version.
    if args.every != Some(0) {
        note_rotations(&client, &rotated_names).await;
    }
    result
}

/// Rotates the key `name` or changes its schedule, and prints the result.
async fn rotate_one(client: &Client, name: &str, args: &KeyRotateArgs) -> Result<(), Failure> {
    let output = Output::detect();
    let quoted = quote(name);
    let context = format!("failed to rotate key {quoted}: ");

    let Some(hours) = args.every else {
        let version = client.rotate_key(name).await.or_failure(&context)?;
        return if args.keys.json {
            output.print_json(
                &json!({ "name": name, "version": version }),
                /* may_indent */ false,
            )
        } else {
            output.print(&format!("Key {quoted} has version {version} now\n"))
        };
    };

    client
        .schedule_rotation(name, hours)
        .await
        .or_failure(&context)?;
    if args.keys.json {
        output.print_json(
            &json!({ "name": name, "every_hours": hours }),
            /* may_indent */ false,
        )
    } else if hours == 0 {
        output.print(&format!("Key {quoted} is not rotated by itself any more\n"))
    } else {
        let every = format_hours(u64::from(hours));
        output.print(&format!(
            "Key {quoted} is rotated every {every}, for the first time in {every}\n"
        ))
    }
}

/// Runs `kes key enable` or `kes key disable`.
pub(crate) async fn set_enabled(is_enabled: bool, args: &NamesArgs) -> Result<(), Failure> {
    let verb = if is_enabled { "enable" } else { "disable" };
    Arguments::new(&format!("kes key {verb}"), &args.rest).required("key name")?;
    let client = connect::connect(&args.connection)?.client;

    let change = async |name: &String| {
        let result = if is_enabled {
            client.enable_key(name, None).await
        } else {
            client.disable_key(name, None).await
        };
        result.or_failure(&format!("failed to {verb} key {}: ", quote(name)))?;

        let line = if is_enabled {
            format!("Enabled key {}. {RESTART_ADVICE}", quote(name))
        } else {
            format!("Disabled key {}", quote(name))
        };
        report_change(
            args.json,
            &line,
            &json!({ "name": name, "state": format!("{verb}d") }),
        )
    };

    if is_enabled {
        return each_with_progress("Enabling", &args.rest, change).await;
    }

    // Unlike enabling, disabling withdraws access. `change_each` therefore also warns of members
    // that have not confirmed the change, and may still serve the key.
    let mut disabled = Vec::new();
    let result = change_each(&client, &args.rest, async |name| {
        change(name).await?;
        disabled.push(name.clone());
        Ok(())
    })
    .await;

    // Search for the default keys last, so that the search doesn't delay the disabling of a leaked
    // key. Also search after a failure, because the keys before the failed one were disabled.
    if !disabled.is_empty() {
        let default_keys = DefaultKeys::find(&client, &disabled).await;
        for name in &disabled {
            default_keys.warn_if_store_may_need(name);
        }
    }
    result
}

/// Runs `kes key version`.
pub(crate) async fn change_version(command: &KeyVersionCommand) -> Result<(), Failure> {
    match command {
        KeyVersionCommand::Disable(args) => disable_version(args).await,
        KeyVersionCommand::Enable(args) => enable_version(args).await,
        KeyVersionCommand::Rm(args) => remove_version(args).await,
        KeyVersionCommand::Restore(args) => restore_version(args).await,
        KeyVersionCommand::Purge(args) => purge_version(args).await,
    }
}

async fn disable_version(args: &KeyVersionChangeArgs) -> Result<(), Failure> {
    let version = SelectedVersion::parse("kes key version disable", "disable", &args.keys)?;
    let (name, number, subject) = (version.name, version.number, &version.subject);
    let client = connect::connect(&args.keys.connection)?.client;

    let may_be_default_key = warn_if_default_key(&client, name).await;
    let must_ask = may_be_default_key && !args.question.yes && is_interactive_session();
    if must_ask && !confirm_or_keep(&format!("Disable {subject}?"), subject).await? {
        return Ok(());
    }

    let result = client.disable_key(name, Some(number)).await;
    if result.is_ok() {
        // A member that has not confirmed the change may still use the version.
        unconfirmed::warn_of_members(&client).await;
        if number == FIRST_VERSION && is_signing_key(&client, name).await {
            print_note(
                "clients of the AWS KMS API can no longer use this signing key, because they need \
                 version 1",
            );
        }
    }
    version.report(result, "disabled", &format!("Disabled {subject}"))
}

async fn enable_version(args: &NamesArgs) -> Result<(), Failure> {
    let version = SelectedVersion::parse("kes key version enable", "enable", args)?;
    let client = connect::connect(&args.connection)?.client;

    let result = client.enable_key(version.name, Some(version.number)).await;
    let line = format!("Enabled {}. {RESTART_ADVICE}", version.subject);
    version.report(result, "enabled", &line)
}

async fn remove_version(args: &KeyVersionChangeArgs) -> Result<(), Failure> {
    let version = SelectedVersion::parse("kes key version rm", "remove", &args.keys)?;
    let (name, subject) = (version.name, &version.subject);
    let client = connect::connect(&args.keys.connection)?.client;

    let may_be_default_key = warn_if_default_key(&client, name).await;
    if !args.question.yes
        && !confirm_version_removal(&client, name, subject, may_be_default_key).await?
    {
        return Ok(());
    }

    let result = client.remove_version(name, version.number).await;
    version.report(result, "removed", &format!("Removed {subject}"))
}

async fn restore_version(args: &KeyVersionRestoreArgs) -> Result<(), Failure> {
    let version = SelectedVersion::parse("kes key version restore", "restore", &args.keys)?;
    let client = connect::connect(&args.keys.connection)?.client;

    let request = version.request(&client, args.id.as_deref()).await?;
    let result = client.restore_key(version.name, &request).await;
    let line = format!("Restored {}, which is still disabled", version.subject);
    version.report(result, "disabled", &line)
}

async fn purge_version(args: &KeyVersionPurgeArgs) -> Result<(), Failure> {
    let version = SelectedVersion::parse("kes key version purge", "purge", &args.keys)?;
    let (name, number, subject) = (version.name, version.number, &version.subject);
    let client = connect::connect(&args.keys.connection)?.client;
    let mut request = version.request(&client, args.id.as_deref()).await?;
    request.skip_member_check = args.members.skip_member_check;

    warn_if_default_key(&client, name).await;
    warn_of_recent_requests(&client, name, number).await;
    if !args.question.yes && !confirm_purge(subject).await? {
        return Ok(());
    }

    let pending_nodes = client
        .purge_key(name, &request)
        .await
        .or_failure(&version.context)?;
    let result = json!({ "name": name, "version": number });
    report_purge(args.keys.json, subject, result, &pending_nodes)
}

/// The key version that the arguments of a `kes key version` command name.
struct SelectedVersion<'a> {
    /// Name of the key.
    name: &'a str,
    number: u32,
    /// Name of the version in messages: "version 2 of key …".
    subject: String,
    /// Start of each error message.
    context: String,
    /// Whether to print the result as JSON.
    json: bool,
}

impl<'a> SelectedVersion<'a> {
    /// Parses the arguments of `command`. `verb` names the change in error messages.
    fn parse(command: &str, verb: &str, args: &'a NamesArgs) -> Result<Self, Failure> {
        let mut arguments = Arguments::new(command, &args.rest);
        let name = arguments.required("key name")?;
        let number = arguments.required("version")?;
        arguments.finish()?;
        let Ok(number) = number.trim_start_matches('v').parse::<u32>() else {
            let problem = format!("invalid version {}: not a number", quote(number));
            return Err(Failure::usage(command, problem));
        };

        let subject = format!("version {number} of key {}", quote(name));
        let context = format!("failed to {verb} {subject}: ");
        Ok(Self {
            name,
            number,
            subject,
            context,
            json: args.json,
        })
    }

    /// Builds the request to restore or purge this version. With `id_prefix`, the version belongs
    /// to the removed key that has this name and such an ID.
    async fn request(
        &self,
        client: &Client,
        id_prefix: Option<&str>,
    ) -> Result<RestoreOrPurgeRequest, Failure> {
        let mut request = RestoreOrPurgeRequest {
            version: Some(self.number),
            ..RestoreOrPurgeRequest::default()
        };
        if id_prefix.is_some() {
            // Also accept a key that `kes key restore --add` has merged into the current key.
            let with_added = true;
            let id =
                resolve_deleted_key_id(client, self.name, id_prefix, with_added, &self.context)
                    .await?;
            request.id = Some(id);
        }
        Ok(request)
    }

    /// Reports the `result` of a change. On success, prints `line`, or the new `state` as JSON.
    fn report(
        &self,
        result: Result<(), ClientError>,
        state: &str,
        line: &str,
    ) -> Result<(), Failure> {
        // The server reports a missing version like a missing key. Keep its own message if the
        // change may have been made anyway.
        if let Err(error) = &result
            && error.is_api(404, KEY_NOT_FOUND)
            && !error.is_result_unknown()
        {
            return Err(Failure::Refused(format!(
                "{}there is no such key, or it has no such version",
                self.context
            )));
        }

        result.or_failure(&self.context)?;
        report_change(
            self.json,
            line,
            &json!({ "name": self.name, "version": self.number, "state": state }),
        )
    }
}

/// Prints a warning if `name` is the default key of an object store. Returns whether it may be one.
async fn warn_if_default_key(client: &Client, name: &str) -> bool {
    DefaultKeys::find(client, &[name])
        .await
        .warn_if_store_may_need(name)
}

/// The diagnostic reports that the nodes have provided.
struct NodeReports {
    reports: Vec<NodeReport>,
    /// Why some reports are missing, or `None` if none is.
    why_incomplete: Option<Unchecked>,
}

/// Requests a *survey* from each server: its own diagnostic report, and those of the other members.
/// Fails if the client lacks the right to do so, or if its rights are unknown. [`Unchecked`] is the
/// reason why a check has no complete result.
async fn node_reports(client: &Client) -> Result<NodeReports, Unchecked> {
    Rights::of(client).await?.require(routes::DIAGNOSE, "")?;

    let mut reports = Vec::new();
    // Starts with all members. Those that have a report are removed after the loop.
    let mut silent_members = BTreeSet::new();
    let mut error = None;
    for survey in client.survey_all(/* with_files */ false).await {
        match survey {
            Ok(survey) => {
                reports.push(survey.server);
                for member in survey.members {
                    silent_members.insert(member.name);
                    // A partial report has only basic facts, so its member counts as silent.
                    reports.extend(member.report.filter(|report| !report.is_partial()));
                }
            }
            Err(failure) => error = Some(failure.into()),
        }
    }

    silent_members.retain(|name| reports.iter().all(|report| report.name != *name));
    let why_incomplete = silent_members
        .first()
        .map(|name| Unchecked::Unfinished(format!("{name} has not responded")))
        .or(error);
    Ok(NodeReports {
        reports,
        why_incomplete,
    })
}

/// Prints a warning if clients have requested version `number` of the key `name` in the last hour.
/// A version that can be purged is unusable already, so each such request has failed, and the nodes
/// report it as a problem of its client.
async fn warn_of_recent_requests(client: &Client, name: &str, number: u32) {
    const QUESTION: &str = "whether clients still request this version";

    let Some(nodes) = node_reports(client).await.or_report(QUESTION) else {
        return;
    };
    if let Some(reason) = &nodes.why_incomplete {
        reason.report(QUESTION);
    }

    let problems = nodes.reports.iter().flat_map(|report| &report.clients);
    let clients = problems
        .filter(|problem| problem.version == Some(number) && problem.keys.contains(name))
        .map(|problem| escape_for_display(&problem.client))
        .collect::<BTreeSet<_>>();
    if clients.is_empty() {
        return;
    }

    let warning = format!(
        "these clients have requested version {number} of key {} in the last hour, so their data \
         may still need it: {}. See 'kes diagnose'",
        quote(name),
        clients.into_iter().collect::<Vec<_>>().join(", ")
    );
    print_labeled_error("WARNING:", &warning);
}

pub(crate) async fn remove(args: &KeyRemoveArgs) -> Result<(), Failure> {
    let names = &args.keys.rest;
    Arguments::new("kes key rm", names).required("key name")?;
    let client = connect::connect(&args.keys.connection)?.client;

    // For compatibility, scripts get neither a prompt nor a hint.
    let is_interactive = is_interactive_session();
    let default_keys = DefaultKeys::find(&client, names).await;

    each_with_progress("Removing", names, async |name| {
        let context = format!("failed to remove key {}: ", quote(name));
        let may_be_default_key = default_keys.warn_if_store_may_need(name);
        if is_interactive
            && !args.question.yes
            && !confirm_removal(&client, name, may_be_default_key).await?
        {
            print_stderr(&format!("Kept key {}\n", quote(name)));
            return Ok(());
        }

        // List the keys of this name that were removed before, so that the hint below can tell them
        // from this removal.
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

/// Returns whether a version of the key `name` may be removed. Prompts the user if the removal may
/// be final, or if the key may be the default key of an object store.
async fn confirm_version_removal(
    client: &Client,
    name: &str,
    subject: &str,
    may_be_default_key: bool,
) -> Result<bool, Failure> {
    if !is_interactive_session() {
        return Ok(true);
    }

    match client.deleted_keys_page(name).await {
        Ok(page) if page.keep_hours == Some(0) => confirm_purge(subject).await,
        Ok(_) if may_be_default_key => {
            confirm_or_keep(&format!("Remove {subject}?"), subject).await
        }
        Ok(_) => Ok(true),
        // The name is invalid, or the server has no key versions. The removal will report that.
        Err(error) if matches!(error.status(), Some(400 | 404 | 501)) => Ok(true),
        Err(_) => {
            let question = format!("Remove {subject}? It may not be restorable afterwards.");
            confirm_or_keep(&question, subject).await
        }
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

/// Tells the user whether and how a just-removed key can be restored. `before` lists previously
/// removed keys with the same name.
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

/// Formats the state, rotation schedule and last use of a key, one line each. Omits values that are
/// not set.
pub(crate) fn status_text(key: &KeyDescription) -> String {
    let mut text = String::new();
    let mut line = |label: &str, value: &str| text.push_str(&format!("\n{label:<11} {value}"));
    if !key.state.is_enabled() {
        line("State", &escape_for_display(key.state.name()));
    }
    if let (Some(every), Some(next)) = (key.rotate_every_hours, key.rotate_in_hours) {
        let every = format_hours(u64::from(every));
        let next = format_hours(next);
        line("Rotation", &format!("every {every}, next in {next}"));
    }
    if key.last_use.is_some() {
        line("Last use", &last_use_text(key.last_use.as_ref()));
    }
    text
}

/// Formats the hour in which a key was last used, and for which operations.
pub(crate) fn last_use_text(last: Option<&KeyLastUse>) -> String {
    let Some(last) = last else {
        return "-".to_owned();
    };

    let at = time::format_in_server_zone(&last.at);
    // The time has the form `2026-11-22 05:00:00`, and becomes `2026-11-22 05:00-05:59`. Cut off
    // the seconds, and extract the hour.
    let at = at.get(..16).unwrap_or(&at);
    let operations = last.operations.join(", ");
    let hour = at.get(11..13).unwrap_or_default();

    // A use in the future was recorded with a wrong clock, so its real time is unknown.
    let is_ahead = Timestamp::parse_rfc3339(&last.at)
        .is_some_and(|at| at.seconds > Timestamp::now().seconds + 3600);
    let clock_warning = if is_ahead {
        ", by a wrong clock: it may be in use"
    } else {
        ""
    };

    format!(
        "{at}-{hour}:59{} ({}){clock_warning}",
        time::zone_suffix(),
        escape_for_display(&operations)
    )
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
