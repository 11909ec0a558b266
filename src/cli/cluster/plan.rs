//! Checks the arguments of `kes cluster`, and converts them to a [`Plan`].

use std::path::Path;

use keswick_wire::cluster::JoinRequest;

use super::args::{
    AddArgs, ClusterCommand, DeployStepArgs, EssentialKeyCommand, JoinArgs, JoinSecretCommand,
    JoinSecretNewArgs, MigrateCommand, RecoverArgs, RootKeyCombineArgs, RootKeyCommand,
    RootKeyNewArgs, RootKeySplitArgs, RootKeyWrapArgs, SaveIdArgs, ServerCommandArgs,
    SnapshotCommand, SnapshotShowArgs, UnsealArgs,
};
use super::members::MemberRemovalArgs;
use super::request::Request;
use super::site::args::SiteCommand;
use super::{snapshot, snapshot_ls};
use crate::args::positional::Arguments;
use crate::diagnose::args::DiagnoseArgs;
use crate::failure::Failure;

/// A `kes cluster` command whose arguments have been checked.
pub(super) enum Plan<'a> {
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
    DeployStep(&'a DeployStepArgs),
    /// Sends a request to a server.
    Server(&'a ServerCommandArgs, Request<'a>),
}

impl<'a> Plan<'a> {
    pub(super) fn from_command(command: &'a ClusterCommand) -> Result<Self, Failure> {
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
            MigrateCommand::RollBack(args) => {
                let step = match (args.force, args.write_back) {
                    (false, false) => "roll-back",
                    (false, true) => "write-back",
                    (true, false) => "force-roll-back",
                    (true, true) => "force-write-back",
                };
                ("roll-back", step, &args.call)
            }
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

pub(super) fn file<'a>(rest: &mut Arguments<'a>) -> Result<&'a Path, Failure> {
    rest.required("file").map(Path::new)
}
