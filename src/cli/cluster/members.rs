//! Removes and replaces members, and records changes of the members in the
//! [deployment directory](keswick_deployment::directory).

use std::path::{Path, PathBuf};

use keswick_base::os::support::require_unix;
use keswick_base::text::quoting::quote;
use keswick_client::unchecked::Unchecked;
use keswick_client::{Client, ClientError};
use keswick_deployment::DeploymentError;
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::running_cluster::{RunningCluster, UnknownCluster};
use keswick_deployment::directory::{ADMIN_ENVIRONMENT, members};
use keswick_diagnosis::risk_of_voter_sites;
use keswick_wire::cluster::{ClusterStatus, MemberStatus};
use serde_json::json;

use super::site;
use crate::failure::{Failure, OrFailure};
use crate::loaded_directory;
use crate::terminal::output::{
    self, print_labeled_error, print_note, report_change, with_warnings,
};
use crate::terminal::progress::with_progress;
use crate::unchecked::print_notice;

/// The next step for a cluster that grows from one node to three.
const THIRD_VOTER: &str =
    "add a third node next, because a cluster with two voters needs both of them";

/// Arguments of `kes cluster remove`.
pub(super) struct MemberRemovalArgs<'a> {
    pub(super) names: Vec<&'a str>,
    pub(super) force: bool,
    pub(super) if_exists: bool,
    pub(super) json: bool,
    pub(super) directory: Option<&'a Path>,
}

/// A directory of `kes init` that belongs to the contacted cluster. It has the configuration of
/// each node, and lists of the members.
pub(super) struct OwnDirectory {
    path: PathBuf,
    /// Status of the cluster, without the members that this command has removed.
    pub(super) status: ClusterStatus,
}

impl OwnDirectory {
    /// Returns the directory in `--directory` (`flag_path`), or else the default one, if it is
    /// known to belong to the cluster of `client`.
    ///
    /// Otherwise, the result depends on the directory:
    ///
    /// * The directory in `--directory` causes an error.
    /// * A default directory of another cluster yields `None`.
    /// * A default directory whose cluster is unknown yields `None` and a warning.
    pub(super) async fn find(
        flag_path: Option<&Path>,
        client: &Client,
    ) -> Result<Option<Self>, Failure> {
        let Some(path) = loaded_directory::find(flag_path)? else {
            return Ok(None);
        };

        // An unreadable directory counts as one without nodes, so it matches no cluster.
        let nodes = NodeConfig::read_all(&path).unwrap_or_default();
        let mut cluster = RunningCluster::query(client, &nodes).await;
        // The query is not retried while the servers are busy, but a status request is. If that
        // succeeds, the servers are available again, so repeat the query.
        if matches!(cluster, Err(UnknownCluster::Unreachable(_)))
            && client.cluster_status().await.is_ok()
        {
            cluster = RunningCluster::query(client, &nodes).await;
        }

        match cluster {
            Ok(RunningCluster { status, .. }) => {
                // Windows can't update the directory, so fail before the cluster is changed.
                require_unix(loaded_directory::WRITE_FEATURE)?;
                Ok(Some(Self { path, status }))
            }
            Err(reason) if flag_path.is_some() => Err(Failure::UnknownCluster(reason)),
            Err(UnknownCluster::Other) => Ok(None),
            Err(reason) => {
                let warning = format!(
                    "'{}' will not be updated: {reason}. If it belongs to this cluster, 'kes \
                     diagnose' names the command that updates it",
                    path.display()
                );
                print_labeled_error("WARNING:", &warning);
                Ok(None)
            }
        }
    }

    /// Adds the new member `name` to the lists. Does nothing unless the directory has the
    /// configuration of a node with this name and `address`.
    pub(super) fn record_join(&self, name: &str, address: &str) {
        let node = NodeConfig::find(&self.path, name).ok().flatten();
        if let Some(node) = node.filter(|node| node.cluster_address().as_deref() == Some(address)) {
            self.report(with_warnings(|warnings| {
                members::add_to_lists(&self.path, &node, warnings)
            }));
        }
    }

    /// Removes the member `name` from `self.status`, and from the lists if the directory has its
    /// configuration.
    pub(super) fn record_removal(&mut self, name: &str) {
        self.status.members.retain(|member| member.name != name);

        let nodes = NodeConfig::read_all(&self.path).unwrap_or_default();
        if let Some(node) = nodes.iter().find(|node| node.name() == name) {
            self.report(with_warnings(|warnings| {
                members::remove_from_lists(&self.path, node, &self.status.members, warnings)
            }));
        }
    }

    /// Prints the result of an update of the lists. A failure is only a warning, because the change
    /// of the cluster, which the user has asked for, has succeeded.
    fn report(&self, result: Result<(), DeploymentError>) {
        let path = self.path.display();
        match result {
            Ok(()) => print_note(&format!(
                "updated the members in '{path}'; load its {ADMIN_ENVIRONMENT} again"
            )),
            Err(error) => print_labeled_error(
                "WARNING:",
                &format!("failed to update the members in '{path}': {error}"),
            ),
        }
    }
}

/// Runs `kes cluster replace`, which puts a node with an empty data directory in the place of the
/// member `name`. Returns the text to print.
pub(super) async fn replace(client: &Client, name: &str, json: bool) -> Result<String, Failure> {
    let context = format!("failed to replace member {}: ", quote(name));
    // Send the request to one current member. The empty replacement node is usually among the
    // client's servers too, and its error would hide the error of a member.
    let (member, before) = client.find_member().await.or_failure(&context)?;

    let result = with_progress("Replacing the member", member.replace_member(name)).await;
    or_advice_to_repeat(result, &context, "repeat this command")?;

    let after = member.cluster_status().await.or_failure(&context)?;
    // If the node was no member before this command, an earlier `kes cluster remove` has also taken
    // it off the lists in the directory of `kes init`. Add it there again.
    if let (None, Some(new)) = (before.member(name), after.member(name))
        && require_unix(loaded_directory::WRITE_FEATURE).is_ok()
        && let Some(directory) = OwnDirectory::find(None, &member).await?
    {
        directory.record_join(name, &new.address);
    }

    // A replaced member has a new ID. Compare the roles too: if an earlier run was interrupted
    // after it had added the new node, this run has only promoted that node to a voter.
    let [old_id_and_role, new_id_and_role] = [&before, &after]
        .map(|status| status.member(name).map(|member| (&member.id, member.voter)));
    let is_replaced = old_id_and_role != new_id_and_role;
    let is_voter = after.member(name).is_some_and(|member| member.voter);
    let role = if is_voter { "voter" } else { "learner" };

    warn_about_voters(&member, /* removed */ &[]).await;
    if json {
        let result = json!({ "name": name, "role": role, "replaced": is_replaced });
        return Ok(output::json(&result, /* indent */ false)? + "\n");
    }

    if !is_replaced {
        return Ok(format!(
            "{} is a {role} with its data, so nothing was changed\n",
            quote(name)
        ));
    }
    Ok(format!("Replaced {}, which is a {role}\n", quote(name)))
}

/// Converts an error like [`OrFailure::or_failure`]. If the change may be half done, adds the
/// `advice` on how to finish it.
fn or_advice_to_repeat<T>(
    result: Result<T, ClientError>,
    context: &str,
    advice: &str,
) -> Result<T, Failure> {
    let is_unknown = result.as_ref().is_err_and(ClientError::is_result_unknown);
    match result.or_failure(context) {
        Err(failure) if is_unknown => {
            Err(failure.explained(|failure| format!("{failure}. To finish, {advice}")))
        }
        result => result,
    }
}

/// Removes members one at a time, because each removal needs a majority of the remaining voters.
pub(super) async fn remove(
    client: &Client,
    removal: &MemberRemovalArgs<'_>,
) -> Result<(), Failure> {
    let mut directory = OwnDirectory::find(removal.directory, client).await?;
    // The status only serves for the order and for warnings, so continue if it is unavailable.
    let (status, status_failure) = match client.cluster_status().await {
        Ok(status) => (status, None),
        Err(error) => (ClusterStatus::default(), Some(Unchecked::from(error))),
    };

    // Remove the responding node last, because it accepts no further request afterwards.
    let mut names = removal.names.clone();
    names.sort_by_key(|name| *name == status.node);

    for name in names {
        let is_removed = match client.remove_member(name, removal.force).await {
            Err(ClientError::Api { status: 404, .. }) if removal.if_exists => false,
            result => {
                let context = format!("failed to remove member {}: ", quote(name));
                or_advice_to_repeat(result, &context, "repeat this command with --if-exists")?;
                true
            }
        };

        if let Some(directory) = &mut directory {
            directory.record_removal(name);
        }
        if let Some(member) = status.member(name) {
            warn_if_still_serving(member);
        } else if let Some(failure) = &status_failure {
            print_notice(failure.notice(&format!("whether {} stops serving", quote(name))));
        }

        let line = if is_removed {
            format!("Removed member {}", quote(name))
        } else {
            format!("{} is not a member", quote(name))
        };
        report_change(
            removal.json,
            &line,
            &json!({ "name": name, "removed": is_removed }),
        )?;
    }

    Ok(())
}

/// Warns if a removed member may not have learned of its removal. `member` is its status before the
/// removal.
fn warn_if_still_serving(member: &MemberStatus) {
    if member.reachable {
        return;
    }

    let name = quote(&member.name);
    print_labeled_error(
        "WARNING:",
        &format!(
            "member {name} was removed, but it did not respond. If it is running, stop it: it \
             may still serve keys"
        ),
    );
}

/// Warns on standard error if the cluster now has two voters, or voters at two sites. `removed`
/// names the members that the command has just removed.
pub(super) async fn warn_about_voters(client: &Client, removed: &[&str]) {
    let warn = || {
        print_labeled_error(
            "WARNING:",
            "the cluster has two voters now: while one of them is unreachable, nothing can be \
             changed, and one that is lost cannot be removed; add a third with 'kes cluster add' \
             or 'join', or remove one with 'kes cluster remove' while both are running",
        );
    };

    report_voters(client, removed, warn).await;
}

/// Like [`warn_about_voters`], but for `kes cluster add`. Two voters are then a normal step on the
/// way to three, and only get a note.
pub(super) async fn advise_after_addition(client: &Client) {
    report_voters(
        client,
        /* removed_names */ &[],
        || print_note(THIRD_VOTER),
    )
    .await;
}

/// Warns if the cluster has voters at two sites, and calls `on_two_voters` if it has two voters.
async fn report_voters(client: &Client, removed_names: &[&str], on_two_voters: impl FnOnce()) {
    // The responding node may still list the members that the command has just removed.
    let mut members = site::members_with_sites(client).await;
    members.retain(|member| !removed_names.contains(&member.name.as_str()));

    let voters = members.iter().filter(|member| member.voter);
    if let Some(risk) = risk_of_voter_sites(voters.clone().map(|member| member.site.as_str())) {
        print_labeled_error(
            "WARNING:",
            &format!("{risk}; 'kes cluster site switch SITE' leaves the voters at one site"),
        );
    }

    if voters.count() == 2 {
        on_two_voters();
    }
}
