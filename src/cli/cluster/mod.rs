//! `kes cluster`, which manages the members, snapshot files and root key of a cluster.
//!
//! Arguments are converted to a request before connecting, and a request returns its output as a
//! string. Both steps can therefore be tested without starting a process.
//!
//! [`run`] first checks the arguments, which yields a [`Plan`]. Most plans contain a [`Request`]
//! for one of the servers. The other plans work on local files, or connect by themselves.
//!
//! The *directory of `kes init`* has the configuration of each node, and lists of the members.
//! Commands that add or remove a member also update these lists.

mod add;
pub(crate) mod args;
mod deploy_step;
mod erasure;
mod join_secret;
mod members;
mod migrate;
mod plan;
mod recover;
mod request;
mod reset;
mod root_key;
mod save_id;
mod shares;
mod site;
mod snapshot;
mod snapshot_bucket;
mod snapshot_ls;
mod snapshot_show;
mod status;

use std::path::Path;

use self::plan::Plan;
use self::request::Request;
use self::site::args::SiteCommand;
use super::connect;
use super::diagnose::args::DiagnoseArgs;
use super::failure::Failure;
use super::loaded_directory;
use super::runtime::{block_on, block_on_without_ctrl_c_handler};
use super::terminal::output::{Output, report_change};
use super::terminal::watch::watch;
use super::terminal::width::{columns, pad};
use args::{ClusterCommand, ServerCommandArgs};

/// Runs `kes cluster`. `diagnose` runs `kes cluster diagnose`, another name of `kes diagnose`.
pub(crate) fn run(
    command: &ClusterCommand,
    diagnose: impl FnOnce(&DiagnoseArgs) -> Result<(), Failure>,
) -> Result<(), Failure> {
    match Plan::from_command(command)? {
        Plan::NewRootKey(args) => root_key::create(args),
        Plan::WrapRootKeys(args) => root_key::wrap(args),
        Plan::SplitRootKey(args) => shares::split_key(args),
        Plan::CombineShares(args) => shares::combine_shares(args),
        Plan::Unseal(args) => shares::unseal(args),
        Plan::NewJoinSecret(args) => join_secret::create(args),
        Plan::Recover(args) => recover::run(args),
        Plan::Site(command) => block_on(site::run(command)),
        Plan::ShowSnapshot(args) => snapshot_show::run(args),
        Plan::ListSnapshots(args) => block_on(snapshot_ls::run(args)),
        Plan::Diagnose(args) => diagnose(args),
        Plan::Add(args) => block_on(add::run(args)),
        Plan::DeployStep(args) => block_on(deploy_step::run(args)),
        Plan::SaveId(args) => block_on(save_id::run(args)),
        Plan::Server(call, request) => {
            // `status` and `snapshot save` handle '--json' themselves, and indent their JSON at a
            // terminal. The other commands print compact JSON, as they do for a pipe.
            let handles_json_itself = matches!(request, Request::Status(_) | Request::Save(..));
            let wants_compact_json = call.json && !handles_json_itself;
            let output = Output::detect().with_json(wants_compact_json);
            let command = server_request(call, &request, output);
            match request {
                // An upload handles Ctrl-C itself, in order to remove its unfinished parts.
                Request::Save(path, _) if snapshot_bucket::is_url(path) => {
                    block_on_without_ctrl_c_handler(command)
                }
                _ => block_on(command),
            }
        }
    }
}

/// Names the feature that `command` needs and that Windows lacks. Returns `None` if the command
/// runs everywhere, or if its arguments are invalid, which [`run`] reports.
pub(crate) fn unix_only_feature(command: &ClusterCommand) -> Option<&'static str> {
    match Plan::from_command(command).ok()? {
        Plan::NewRootKey(_)
        | Plan::WrapRootKeys(_)
        | Plan::SplitRootKey(_)
        | Plan::CombineShares(_) => Some("writing root keys or key shares"),
        Plan::Recover(_)
        | Plan::Site(SiteCommand::TakeOver(_) | SiteCommand::Rejoin(_))
        | Plan::Server(_, Request::Reset(..)) => Some("a node's data directory"),
        Plan::Add(_) | Plan::SaveId(_) | Plan::DeployStep(_) => {
            Some(loaded_directory::WRITE_FEATURE)
        }
        Plan::Unseal(_)
        | Plan::NewJoinSecret(_)
        | Plan::Site(SiteCommand::Switch(_) | SiteCommand::EndTakeover(_))
        | Plan::ShowSnapshot(_)
        | Plan::ListSnapshots(_)
        | Plan::Diagnose(_)
        | Plan::Server(..) => None,
    }
}

/// Returns whether `command` works with root keys or their shares.
pub(crate) fn handles_root_keys(command: &ClusterCommand) -> bool {
    matches!(
        Plan::from_command(command),
        Ok(Plan::NewRootKey(_)
            | Plan::WrapRootKeys(_)
            | Plan::SplitRootKey(_)
            | Plan::CombineShares(_)
            | Plan::Unseal(_)
            | Plan::Recover(_)
            | Plan::Site(SiteCommand::TakeOver(_) | SiteCommand::Rejoin(_))
            | Plan::ShowSnapshot(_))
    )
}

/// Returns the `--config` path, or a usage error that refers to `command` if the flag is missing.
fn required_config<'a>(command: &str, config: Option<&'a Path>) -> Result<&'a Path, Failure> {
    config.ok_or_else(|| Failure::Usage {
        message: "no configuration specified; use '--config'".to_owned(),
        hint: Some(command.to_owned()),
    })
}

/// Connects, sends `request`, and prints its result. With `--watch`, repeats a status request.
async fn server_request(
    call: &ServerCommandArgs,
    request: &Request<'_>,
    output: Output,
) -> Result<(), Failure> {
    let client = connect::connect(&call.connection)?.client;
    if let Request::Status(args) = request
        && let Some(interval) = args.watch.interval()
    {
        // Show the error and keep watching, because the server may respond later.
        let frame = || async {
            status::fetch(&client, &output, args)
                .await
                .unwrap_or_else(|failure| status::failure_text(args, &failure))
        };
        return watch(interval, &output, frame).await;
    }

    let text = request.perform(&client, &output).await?;
    // A simple change, such as a promotion, returns no `text`. Its success is reported with a fixed
    // line or, with '--json', a fixed JSON object.
    match request.confirmation() {
        Some((success_line, success_json)) => {
            report_change(call.json, &success_line, &success_json)
        }
        None => output.print(&text),
    }
}

/// Formats label and value pairs as aligned rows.
fn rows(output: &Output, rows: &[(&str, String)]) -> String {
    let width = rows
        .iter()
        .map(|(label, _)| columns(label))
        .max()
        .unwrap_or(0);
    let row = |(label, value): &(&str, String)| {
        let label = output.paint(super::terminal::output::Style::FAINT, &pad(label, width));
        output.wrap(&format!("  {label} "), value)
    };
    rows.iter().map(row).collect()
}

/// Formats `value` as JSON with a trailing newline. The JSON is indented on a terminal.
fn json_text<T: serde::Serialize>(output: &Output, value: &T) -> Result<String, Failure> {
    let mut text = super::terminal::output::json(value, output.terminal)?;
    text.push('\n');
    Ok(text)
}

#[cfg(test)]
mod tests;
