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

pub(crate) mod args;
mod erasure;
mod join_secret;
mod members;
mod migrate;
mod recover;
mod reset;
mod root_key;
mod shares;
mod site;
mod snapshot;
mod snapshot_bucket;
mod snapshot_ls;
mod snapshot_show;
mod status;

use std::path::Path;

use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_wire::cluster::JoinRequest;
use serde_json::json;

use self::members::{MemberRemovalArgs, OwnDirectory, remove, warn_about_voters};
use self::site::args::SiteCommand;
use super::args::DiagnoseArgs;
use super::args::positional::Arguments;
use super::connect;
use super::failure::{Failure, OrFailure};
use super::init::args::{AddArgs, SaveIdArgs};
use super::init::{add_node, save_id};
use super::terminal::output::{Output, print_note, report_change};
use super::terminal::progress::with_progress;
use super::terminal::watch::watch;
use super::{block_on, deploy, diagnose, loaded_directory};
use args::{
    ClusterCommand, EssentialKeyCommand, JoinArgs, JoinSecretCommand, JoinSecretNewArgs,
    MigrateCommand, RecoverArgs, RestoreArgs, RootKeyCombineArgs, RootKeyCommand, RootKeyNewArgs,
    RootKeyRotateArgs, RootKeySplitArgs, RootKeyWrapArgs, ServerCommandArgs, SnapshotCommand,
    SnapshotMergeArgs, SnapshotSaveArgs, SnapshotShowArgs, StatusArgs, UnsealArgs,
};

/// Runs `kes cluster`.
pub(crate) fn run(command: &ClusterCommand) -> Result<(), Failure> {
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
        Plan::Diagnose(args) => block_on(diagnose::run("kes cluster diagnose", args)),
        Plan::Add(args) => block_on(async {
            let client = add_node::run(args).await?;
            // There is no client with `--files-only`, which doesn't change the members.
            if let Some(client) = client {
                members::report_voters(&client, &[], || print_note(members::THIRD_VOTER)).await;
            }
            Ok(())
        }),
        Plan::DeployStep(args) => block_on(deploy::run(args)),
        Plan::SaveId(args) => block_on(save_id::run(args)),
        Plan::Server(call, request) => {
            // `with_json` makes a terminal count as a pipe, so that a command prints compact JSON.
            // These two commands check '--json' themselves, and indent their JSON at a terminal.
            let is_indented = matches!(request, Request::Status(_) | Request::Save(..));
            let output = Output::detect().with_json(call.json && !is_indented);
            let command = server_request(call, &request, output);
            match request {
                // An upload handles Ctrl-C itself, in order to remove its unfinished parts.
                Request::Save(path, _) if snapshot_bucket::is_url(path) => {
                    super::block_on_without_ctrl_c_handler(command)
                }
                _ => block_on(command),
            }
        }
    }
}

/// Names the feature that `command` needs and that Windows lacks. Returns `None` if the command
/// runs everywhere, or if its arguments are invalid, which [`run`] reports.
pub(crate) fn unix_function(command: &ClusterCommand) -> Option<&'static str> {
    match Plan::from_command(command).ok()? {
        Plan::NewRootKey(_)
        | Plan::WrapRootKeys(_)
        | Plan::SplitRootKey(_)
        | Plan::CombineShares(_) => Some("writing root keys or key shares"),
        Plan::Recover(_)
        | Plan::Site(SiteCommand::TakeOver(_) | SiteCommand::Rejoin(_))
        | Plan::Server(_, Request::Reset(..)) => Some("a node's data directory"),
        Plan::Add(_) | Plan::SaveId(_) | Plan::DeployStep(_) => Some(loaded_directory::CHANGE),
        Plan::Unseal(_)
        | Plan::NewJoinSecret(_)
        | Plan::Site(SiteCommand::Switch(_) | SiteCommand::EndTakeover(_))
        | Plan::ShowSnapshot(_)
        | Plan::ListSnapshots(_)
        | Plan::Diagnose(_)
        | Plan::Server(..) => None,
    }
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
    // A request with a confirmation has returned an empty `text`, so no output is lost.
    match request.confirmation() {
        Some((line, result)) => report_change(call.json, &line, &result),
        None => output.print(&text),
    }
}

/// A `kes cluster` command whose arguments have been checked.
enum Plan<'a> {
    /// Creates a root key locally.
    NewRootKey(&'a RootKeyNewArgs),
    /// Wraps root keys with the configured unseal services.
    WrapRootKeys(&'a RootKeyWrapArgs),
    /// Splits a root key into shares locally.
    SplitRootKey(&'a RootKeySplitArgs),
    /// Combines key shares into a root key locally.
    CombineShares(&'a RootKeyCombineArgs),
    /// Sends key shares to all given servers.
    Unseal(&'a UnsealArgs),
    /// Creates a join secret locally.
    NewJoinSecret(&'a JoinSecretNewArgs),
    /// Inspects or recovers the data of a stopped node on this host.
    Recover(&'a RecoverArgs),
    /// Moves the voters to another site, or handles the loss and the return of a site.
    Site(&'a SiteCommand),
    /// Lists the content of a snapshot file on this host.
    ShowSnapshot(&'a SnapshotShowArgs),
    /// Lists the scheduled snapshots of all members.
    ListSnapshots(&'a snapshot_ls::SnapshotListArgs),
    /// Collects facts from all given servers, and prints the findings.
    Diagnose(&'a DiagnoseArgs),
    /// Writes the files of another node, and adds it when it runs.
    Add(&'a AddArgs),
    /// Writes the ID of the cluster into configuration files.
    SaveId(&'a SaveIdArgs),
    /// Runs one step of an Ansible playbook, and prints the result by which the playbook continues.
    DeployStep(&'a deploy::args::DeployStepArgs),
    /// Sends a request to a server.
    Server(&'a ServerCommandArgs, Request<'a>),
}

/// A request that `kes cluster` sends to a server.
enum Request<'a> {
    Status(&'a StatusArgs),
    /// Creates an empty cluster.
    Bootstrap,
    /// Makes the members erase deleted keys from their disks.
    Erase {
        json: bool,
    },
    /// Adds a member. The path is the value of `--directory`.
    Join(JoinRequest, Option<&'a Path>),
    Replace {
        name: &'a str,
        json: bool,
    },
    Promote {
        name: &'a str,
        force: bool,
    },
    Demote(&'a str),
    TransferLeadership(&'a str),
    /// Marks a key as essential: it also encrypts on a node that decrypts without a quorum.
    AddEssentialKey(&'a str),
    RemoveEssentialKey {
        name: &'a str,
        skip_member_check: bool,
    },
    Remove(MemberRemovalArgs<'a>),
    Leave {
        force: bool,
        directory: Option<&'a Path>,
    },
    /// Moves the data directory at this path aside, once a server has confirmed its node's removal.
    Reset(&'a Path, &'a args::ResetArgs),
    Save(&'a Path, &'a SnapshotSaveArgs),
    Restore(&'a Path, &'a RestoreArgs),
    Merge(&'a Path, &'a SnapshotMergeArgs),
    RotateRootKey(&'a RootKeyRotateArgs),
    /// Raises the cluster's feature level, which decides the formats that the nodes may write.
    Upgrade,
    /// Performs one step of a migration of the keys to or from an external keystore.
    Migrate {
        step: &'static str,
        json: bool,
    },
}

impl<'a> Plan<'a> {
    fn from_command(command: &'a ClusterCommand) -> Result<Self, Failure> {
        match command {
            ClusterCommand::Status(args) => {
                Self::server_request("status", &args.call, |_| Ok(Request::Status(args)))
            }
            ClusterCommand::Bootstrap(args) => {
                Self::server_request("bootstrap", &args.call, |_| Ok(Request::Bootstrap))
            }
            ClusterCommand::Erase(args) => Self::server_request("erase", &args.call, |_| {
                Ok(Request::Erase {
                    json: args.call.json,
                })
            }),
            ClusterCommand::Join(args) => {
                Self::server_request("join", &args.call, |rest| join_request(args, rest))
            }
            ClusterCommand::Promote(args) => Self::server_request("promote", &args.call, |rest| {
                Ok(Request::Promote {
                    name: name(rest)?,
                    force: args.force,
                })
            }),
            ClusterCommand::DeployStep(args) => Ok(Self::DeployStep(args)),
            ClusterCommand::Replace(call) => Self::server_request("replace", call, |rest| {
                Ok(Request::Replace {
                    name: name(rest)?,
                    json: call.json,
                })
            }),
            ClusterCommand::Demote(call) => {
                Self::server_request("demote", call, |rest| Ok(Request::Demote(name(rest)?)))
            }
            ClusterCommand::TransferLeadership(call) => {
                Self::server_request("transfer-leadership", call, |rest| {
                    Ok(Request::TransferLeadership(name(rest)?))
                })
            }
            ClusterCommand::EssentialKey {
                command: EssentialKeyCommand::Add(call),
            } => Self::server_request("essential-key add", call, |rest| {
                Ok(Request::AddEssentialKey(rest.required("key name")?))
            }),
            ClusterCommand::EssentialKey {
                command: EssentialKeyCommand::Rm(args),
            } => Self::server_request("essential-key rm", &args.call, |rest| {
                Ok(Request::RemoveEssentialKey {
                    name: rest.required("key name")?,
                    skip_member_check: args.skip_member_check,
                })
            }),
            ClusterCommand::Site { command } => Ok(Self::Site(command)),
            ClusterCommand::Remove(args) => Self::server_request("remove", &args.call, |rest| {
                let mut names = vec![name(rest)?];
                names.extend(std::iter::from_fn(|| rest.optional()));
                Ok(Request::Remove(MemberRemovalArgs {
                    names,
                    force: args.force,
                    if_exists: args.if_exists,
                    json: args.call.json,
                    directory: args.directory.path.as_deref(),
                }))
            }),
            ClusterCommand::Leave(args) => Self::server_request("leave", &args.call, |_| {
                Ok(Request::Leave {
                    force: args.force,
                    directory: args.directory.path.as_deref(),
                })
            }),
            ClusterCommand::Reset(args) => Self::server_request("reset", &args.call, |rest| {
                let directory = rest.required("directory")?;
                Ok(Request::Reset(Path::new(directory), args))
            }),
            ClusterCommand::Upgrade(args) => {
                Self::server_request("upgrade", &args.call, |_| Ok(Request::Upgrade))
            }
            ClusterCommand::Add(args) => Ok(Self::Add(args)),
            ClusterCommand::SaveId(args) => Ok(Self::SaveId(args)),
            ClusterCommand::Recover(args) => Ok(Self::Recover(args)),
            ClusterCommand::Diagnose(args) => Ok(Self::Diagnose(args)),
            ClusterCommand::Unseal(args) => Ok(Self::Unseal(args)),
            ClusterCommand::Snapshot { command } => Self::from_snapshot_command(command),
            ClusterCommand::Migrate { command } => Self::from_migrate_command(command),
            ClusterCommand::JoinSecret {
                command: JoinSecretCommand::New(args),
            } => Ok(Self::NewJoinSecret(args)),
            ClusterCommand::RootKey {
                command: RootKeyCommand::New(args),
            } => {
                Arguments::new("kes cluster root-key new", &args.rest).finish()?;
                Ok(Self::NewRootKey(args))
            }
            ClusterCommand::RootKey {
                command: RootKeyCommand::Wrap(args),
            } => Ok(Self::WrapRootKeys(args)),
            ClusterCommand::RootKey {
                command: RootKeyCommand::Split(args),
            } => Ok(Self::SplitRootKey(args)),
            ClusterCommand::RootKey {
                command: RootKeyCommand::Combine(args),
            } => Ok(Self::CombineShares(args)),
            ClusterCommand::RootKey {
                command: RootKeyCommand::Rotate(args),
            } => Self::server_request("root-key rotate", &args.call, |_| {
                Ok(Request::RotateRootKey(args))
            }),
        }
    }

    fn from_migrate_command(command: &'a MigrateCommand) -> Result<Self, Failure> {
        // `command` is what the user has typed, and `step` the action that the server gets.
        let (command, step, args) = match command {
            MigrateCommand::IntoCluster(args) => ("into-cluster", "into-cluster", args),
            MigrateCommand::ToKeystore(args) => ("to-keystore", "to-keystore", args),
            MigrateCommand::CutOver(args) if args.force => {
                ("cut-over", "force-cut-over", &args.call)
            }
            MigrateCommand::CutOver(args) => ("cut-over", "cut-over", &args.call),
            MigrateCommand::RollBack(args) if args.force => {
                ("roll-back", "force-roll-back", &args.call)
            }
            MigrateCommand::RollBack(args) => ("roll-back", "roll-back", &args.call),
        };

        Self::server_request(&format!("migrate {command}"), args, |_| {
            Ok(Request::Migrate {
                step,
                json: args.json,
            })
        })
    }

    fn from_snapshot_command(command: &'a SnapshotCommand) -> Result<Self, Failure> {
        match command {
            SnapshotCommand::Save(args) => {
                Self::server_request("snapshot save", &args.call, |rest| {
                    let path = file(rest)?;
                    if args.call.json && snapshot::is_standard_output(path) {
                        return Err(rest
                            .usage("'--json' needs standard output; save the snapshot to a file"));
                    }
                    Ok(Request::Save(path, args))
                })
            }
            SnapshotCommand::Ls(args) => Ok(Self::ListSnapshots(args)),
            SnapshotCommand::Show(args) => Ok(Self::ShowSnapshot(args)),
            SnapshotCommand::Restore(args) => {
                Self::server_request("snapshot restore", &args.call, |rest| {
                    Ok(Request::Restore(file(rest)?, args))
                })
            }
            SnapshotCommand::Merge(args) => {
                Self::server_request("snapshot merge", &args.call, |rest| {
                    Ok(Request::Merge(file(rest)?, args))
                })
            }
        }
    }

    /// Builds the plan for a subcommand that contacts a server. The `request` callback consumes the
    /// positional arguments. Leftover arguments cause a usage error.
    fn server_request(
        command: &str,
        call: &'a ServerCommandArgs,
        request: impl FnOnce(&mut Arguments<'a>) -> Result<Request<'a>, Failure>,
    ) -> Result<Self, Failure> {
        let mut arguments = Arguments::new(&format!("kes cluster {command}"), &call.rest);
        let request = request(&mut arguments)?;
        arguments.finish()?;
        Ok(Self::Server(call, request))
    }
}

fn join_request<'a>(args: &'a JoinArgs, rest: &mut Arguments<'a>) -> Result<Request<'a>, Failure> {
    let name = name(rest)?;
    let address = rest.required("address")?;
    if address.contains("://") {
        return Err(rest.usage(
            "the address must be HOST:PORT, with the port for other nodes (7374 by default)",
        ));
    }

    let request = JoinRequest {
        name: name.to_owned(),
        address: address.to_owned(),
        learner: args.learner,
    };
    Ok(Request::Join(request, args.directory.path.as_deref()))
}

fn name<'a>(rest: &mut Arguments<'a>) -> Result<&'a str, Failure> {
    rest.required("member name")
}

fn file<'a>(rest: &mut Arguments<'a>) -> Result<&'a Path, Failure> {
    rest.required("file").map(Path::new)
}

impl Request<'_> {
    /// Returns the line and the JSON that confirm the change, or `None` if [`Self::perform`]
    /// reports the result.
    fn confirmation(&self) -> Option<(String, serde_json::Value)> {
        let role = |name: &str, role: &str| {
            (
                format!("Member {} is a {role} now", quote(name)),
                json!({ "name": name, "role": role }),
            )
        };

        Some(match self {
            Self::Join(request, _) => (
                format!("Added member {}", quote(&request.name)),
                json!({ "name": request.name, "address": request.address }),
            ),
            Self::Promote { name, .. } => role(name, "voter"),
            Self::Demote(name) => role(name, "learner"),
            Self::TransferLeadership(name) => (
                format!("Member {} is the leader now", quote(name)),
                json!({ "leader": name }),
            ),
            Self::AddEssentialKey(name) => (
                format!("Key {} is essential", quote(name)),
                json!({ "name": name, "essential": true }),
            ),
            Self::RemoveEssentialKey { name, .. } => (
                format!("Key {} is not essential", quote(name)),
                json!({ "name": name, "essential": false }),
            ),
            Self::Bootstrap => (
                "Created an empty cluster".to_owned(),
                json!({ "bootstrapped": true }),
            ),
            Self::Leave { .. } => (
                "The server has left its cluster".to_owned(),
                json!({ "removed": true }),
            ),
            Self::Status(_)
            | Self::Erase { .. }
            | Self::Replace { .. }
            | Self::Remove(_)
            | Self::Reset(..)
            | Self::Save(..)
            | Self::Restore(..)
            | Self::Merge(..)
            | Self::RotateRootKey(_)
            | Self::Migrate { .. }
            | Self::Upgrade => return None,
        })
    }

    /// Sends the request and returns the text to print. The text is empty if the request has a
    /// [`Self::confirmation`], or has printed its result already.
    ///
    /// After a change of the members, `warn_about_voters` warns on standard error if the voters are
    /// now at risk, and returns that empty text.
    async fn perform(&self, client: &Client, output: &Output) -> Result<String, Failure> {
        match self {
            Self::Status(args) => status::fetch(client, output, args).await,
            Self::Erase { json } => erasure::erase(client, output, *json).await,
            Self::Replace { name, json } => members::replace(client, name, *json).await,
            Self::Join(request, directory) => {
                let directory = OwnDirectory::find(*directory, client).await?;
                let context = format!("failed to add member {}: ", quote(&request.name));
                with_progress("Adding the member", client.join_member(request))
                    .await
                    .or_failure(&context)?;

                if let Some(directory) = directory {
                    directory.record_join(&request.name, &request.address);
                }
                Ok(warn_about_voters(client, &[]).await)
            }
            Self::Promote { name, force } => {
                let context = format!("failed to promote member {}: ", quote(name));
                client
                    .promote_member(name, *force)
                    .await
                    .or_failure(&context)?;
                Ok(warn_about_voters(client, &[]).await)
            }
            Self::Demote(name) => {
                let context = format!("failed to demote member {}: ", quote(name));
                client.demote_member(name).await.or_failure(&context)?;
                Ok(warn_about_voters(client, &[]).await)
            }
            Self::TransferLeadership(name) => {
                let context = format!("failed to transfer leadership to {}: ", quote(name));
                without_output(client.transfer_leadership(name).await.or_failure(&context))
            }
            Self::AddEssentialKey(name) => {
                let context = format!("failed to make key {} essential: ", quote(name));
                client.add_essential_key(name).await.or_failure(&context)?;
                Ok(String::new())
            }
            Self::RemoveEssentialKey {
                name,
                skip_member_check,
            } => {
                let context = format!("failed to make key {} an ordinary key: ", quote(name));
                client
                    .remove_essential_key(name, *skip_member_check)
                    .await
                    .or_failure(&context)?;
                Ok(String::new())
            }
            Self::Remove(removal) => {
                remove(client, removal).await?;
                Ok(warn_about_voters(client, &removal.names).await)
            }
            Self::Bootstrap => {
                let bootstrapped = client.bootstrap_cluster().await;
                without_output(bootstrapped.or_failure("failed to bootstrap the cluster: "))
            }
            Self::Leave { force, directory } => {
                // Find the directory first, because that needs a server that is still a member.
                let directory = OwnDirectory::find(*directory, client).await?;
                let text = leave(client, *force).await?;
                if let Some(mut directory) = directory {
                    directory.record_removal(&directory.status.node.clone());
                }
                Ok(text)
            }
            Self::Reset(directory, args) => {
                let moved_to = reset::run(client, directory, args.if_removed).await?;
                let result = json!({ "moved_to": moved_to.as_deref().map(Path::to_string_lossy) });
                if args.call.json {
                    json_text(output, &result)
                } else {
                    Ok(String::new())
                }
            }
            Self::Save(path, _) if snapshot::is_standard_output(path) => {
                without_output(snapshot::print(client).await)
            }
            Self::Save(path, args) => {
                let config = args.store.config.as_deref();
                snapshot::save(client, output, path, config, args.force, args.call.json).await
            }
            Self::Restore(path, args) => snapshot::restore(client, output, path, args).await,
            Self::Merge(path, args) => snapshot::merge(client, output, path, args).await,
            Self::RotateRootKey(args) => root_key::rotate(client, output, args).await,
            Self::Upgrade => upgrade(client, output).await,
            Self::Migrate { step, json } => without_output(migrate::run(client, step, *json).await),
        }
    }
}

async fn upgrade(client: &Client, output: &Output) -> Result<String, Failure> {
    let summary = client
        .upgrade()
        .await
        .or_failure("failed to raise the feature level: ")?;
    if output.terminal {
        Ok(rows(
            output,
            &[("Feature level", summary.level.to_string())],
        ))
    } else {
        json_text(output, &summary)
    }
}

/// Makes the contacted server leave its cluster. Fails if several servers are configured, because
/// it is then unclear which one should leave.
async fn leave(client: &Client, force: bool) -> Result<String, Failure> {
    match client.endpoints() {
        [_] => without_output(
            client
                .leave_cluster(force)
                .await
                .or_failure("failed to leave the cluster: "),
        ),
        endpoints => Err(Failure::Refused(format!(
            "{} servers are configured; specify the one to remove with '--server'",
            endpoints.len()
        ))),
    }
}

/// Turns a success into the empty text, for a request that has nothing to print.
fn without_output(result: Result<(), Failure>) -> Result<String, Failure> {
    result.map(|()| String::new())
}

/// Formats label and value pairs as aligned rows.
fn rows(output: &Output, rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    let row = |(label, value): &(&str, String)| {
        let label = output.paint(
            super::terminal::output::Style::FAINT,
            &format!("{label:<width$}"),
        );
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
