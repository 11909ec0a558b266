//! The requests that `kes cluster` sends to a server, and the text that reports their results.

use std::path::Path;

use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_wire::cluster::JoinRequest;
use serde_json::json;

use super::args::{
    self, RestoreArgs, RootKeyRotateArgs, SnapshotMergeArgs, SnapshotSaveArgs, StatusArgs,
};
use super::members::{self, MemberRemovalArgs, OwnDirectory, remove, warn_about_voters};
use super::{erasure, json_text, migrate, reset, root_key, rows, snapshot, status};
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::Output;
use crate::terminal::progress::with_progress;

/// A request that `kes cluster` sends to a server.
pub(super) enum Request<'a> {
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
    /// Marks a key as essential. A node that is configured to serve without a quorum then normally
    /// only decrypts. With an essential key, it also encrypts.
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
    /// Raises the cluster's [feature level](keswick_state_machine::Level).
    Upgrade,
    /// Performs one step of a migration of the keys to or from an external keystore.
    Migrate {
        step: &'static str,
        json: bool,
    },
}

impl Request<'_> {
    /// Returns the line and the JSON that confirm the change, or `None` if [`Self::perform`]
    /// reports the result.
    pub(super) fn confirmation(&self) -> Option<(String, serde_json::Value)> {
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
    /// After a change of the members, warns on standard error if the voters are now at risk.
    pub(super) async fn perform(
        &self,
        client: &Client,
        output: &Output,
    ) -> Result<String, Failure> {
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
                warn_about_voters(client, /* removed */ &[]).await;
                Ok(String::new())
            }
            Self::Promote { name, force } => {
                let context = format!("failed to promote member {}: ", quote(name));
                client
                    .promote_member(name, *force)
                    .await
                    .or_failure(&context)?;
                warn_about_voters(client, /* removed */ &[]).await;
                Ok(String::new())
            }
            Self::Demote(name) => {
                let context = format!("failed to demote member {}: ", quote(name));
                client.demote_member(name).await.or_failure(&context)?;
                warn_about_voters(client, /* removed */ &[]).await;
                Ok(String::new())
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
                warn_about_voters(client, &removal.names).await;
                Ok(String::new())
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
