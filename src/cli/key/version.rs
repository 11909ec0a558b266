//! `kes key version`: disables, enables, removes, restores and purges one version of a key.
//!
//! A rotation adds a version to a key. These commands need a confirmation to make a version of an
//! object store's [default key](keswick_application_rights::default_keys::DefaultKeys) unusable.

use std::collections::BTreeSet;

use keswick_application_rights::default_keys::DefaultKeys;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_client::rights::Rights;
use keswick_client::unchecked::Unchecked;
use keswick_client::{Client, ClientError};
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_wire::diagnosis::NodeReport;
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::key::RestoreOrPurgeRequest;
use keswick_wire::routes;
use serde_json::json;

use super::args::KeyVersionCommand;
use super::args::{KeyVersionChangeArgs, KeyVersionPurgeArgs, KeyVersionRestoreArgs};
use super::precautions::{OwnRights, Retention, STORE_MAY_NEED};
use super::removed_keys::{RESTART_ADVICE, confirm_purge, resolve_deleted_key_id};
use super::signing::is_signing_key;
use crate::args::NamesArgs;
use crate::args::positional::Arguments;
use crate::failure::{Failure, OrFailure};
use crate::purge::report_purge;
use crate::terminal::output::{print_labeled_error, print_note, report_change};
use crate::terminal::question::confirm;
use crate::unchecked::OrReport as _;
use crate::unchecked::print_notice;
use crate::{connect, unconfirmed};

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

    if version.may_be_default_key(&client).await {
        confirm(
            &format!("disable {subject}"),
            STORE_MAY_NEED,
            args.question.yes,
        )
        .await?;
    }

    let result = client.disable_key(name, Some(number)).await;
    version.report(result, "disabled", &format!("Disabled {subject}"))?;

    if number == FIRST_VERSION && is_signing_key(&client, name).await {
        print_note(
            "clients of the AWS KMS API can no longer use this signing key, because they need \
             version 1",
        );
    }
    // A member that has not confirmed the change may still use the version.
    unconfirmed::warn_of_members(&client).await.result()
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

    let reason = if version.may_be_default_key(&client).await {
        Some(STORE_MAY_NEED)
    } else if let Some(rights) =
        OwnRights::unless_confirmed(&client, &args.question, &version.context).await?
    {
        match Retention::of(&client, &rights, name).await {
            // The server has no versions either. The removal will report that.
            Retention::Unsupported => None,
            retention => retention.reason(),
        }
    } else {
        None
    };
    if let Some(reason) = reason {
        confirm(&format!("remove {subject}"), reason, args.question.yes).await?;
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

    warn_of_recent_requests(&client, name, number).await;
    confirm_purge(&client, name, subject, args.question.yes).await?;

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

    /// Returns whether an object store may need the key of this version, and warns if so.
    async fn may_be_default_key(&self, client: &Client) -> bool {
        let default_keys = DefaultKeys::find(client, &[self.name]).await;
        default_keys.warn_if_store_may_need(self.name, print_notice)
    }

    /// Builds the request to restore or purge this version. With `id_prefix`, the version belongs
    /// to the [removed key](keswick_state_machine::RemovedKeyRecord) that has this name and such an
    /// ID.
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

/// The diagnostic reports that the nodes have provided.
struct NodeReports {
    reports: Vec<NodeReport>,
    /// Why some reports are missing, or `None` if none is.
    why_incomplete: Option<Unchecked>,
}

/// Requests a [survey](keswick_wire::diagnosis::Survey) from each server. Fails if the client lacks
/// the right to do so, or if its rights are unknown. [`Unchecked`] is the reason why a check has no
/// complete result.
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
        print_notice(reason.notice(QUESTION));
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
