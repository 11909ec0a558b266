//! `kes cluster snapshot ls`: lists the scheduled snapshots of all members, and counts the keys
//! that are in none. Also lists a bucket without a server.
//!
//! With `cluster.snapshots`, the members take turns saving scheduled snapshots. The command finds
//! them in the reports that the members provide for `kes diagnose`.

use std::collections::BTreeSet;
use std::path::Path;

use clap::Args;
use keswick_base::clock::Timestamp;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::units::size;
use keswick_client::ClientError;
use keswick_client::survey_failure;
use keswick_diagnosis::{KeyBackup, Observations, SurveyFailure};
use keswick_wire::diagnosis::{FolderFacts, NodeReport, SnapshotState, Survey};
use serde::Serialize;

use super::args::{ObjectStoreFlag, ServerCommandArgs};
use super::snapshot_bucket::BucketPath;
use crate::args::positional::Arguments;
use crate::connect::{self, Connection};
use crate::failure::{Failure, NO_PREFIX, OrFailure as _};
use crate::terminal::output::{Output, print_stderr};
use crate::terminal::time::format_in_local_zone;

/// List the scheduled snapshots, and count the keys that are in none
#[derive(Args)]
#[command(
    override_usage = "kes cluster snapshot ls [options] [s3://<bucket>/<folder>]",
    after_help = "The members take turns, so the files are on several hosts. A key has no backup \
                  if its newest version is\n\
                  not in the latest scheduled snapshot. After 'snapshot save' the number is \
                  unknown, because the cluster\n\
                  cannot see that file. The exit code is 1 if the files of a member are unknown. \
                  Needs a policy that\n\
                  allows /v1/diagnose. With a URL, the command lists that folder instead, and \
                  needs no server.\n\n\
                  Examples:\n    $ kes cluster snapshot ls\n    \
                  $ kes cluster snapshot ls --json | jq .keys_without_backup\n    \
                  $ kes cluster snapshot ls --config /etc/kes/config.yml s3://backups/kes"
)]
pub(crate) struct SnapshotListArgs {
    #[command(flatten)]
    store: ObjectStoreFlag,
    #[command(flatten)]
    call: ServerCommandArgs,
}

/// Result of the command, in the form of the JSON output.
#[derive(Serialize)]
struct Listing {
    keys: u64,
    /// Number of keys that are not complete in any backup. `None` if that is unknown, as after
    /// `kes cluster snapshot save`, whose file the cluster cannot see.
    keys_without_backup: Option<u64>,
    /// Number of keys that are not known to be complete in a scheduled snapshot. This upper
    /// bound of `keys_without_backup` is always known.
    keys_without_verified_backup: u64,
    nodes: Vec<NodeFiles>,
}

/// The scheduled snapshots of one member. Unknown texts are empty.
#[derive(Default, Serialize)]
struct NodeFiles {
    node: String,
    host: String,
    /// Value of `cluster.snapshots.directory`, or the URL of the folder in the bucket. Empty
    /// without a schedule.
    directory: String,
    /// The files, newest first. `None` if they are unknown.
    files: Option<Vec<File>>,
    /// Number of older files that are not listed.
    more_files: usize,
    /// Why the files are unknown, or why the member fails to read or write them.
    error: String,
}

#[derive(Serialize)]
struct File {
    path: String,
    /// Time of the snapshot, in the format of RFC 3339.
    time: String,
    bytes: u64,
    state: SnapshotState,
}

impl File {
    /// Describes the file in one line. With `shows_folder`, the line has the whole path. Otherwise
    /// it has only the name.
    fn line(&self, shows_folder: bool) -> String {
        let time = format_in_local_zone(&self.time);
        let size = size(self.bytes);
        let name = match self.path.rsplit_once('/') {
            Some((_, name)) if !shows_folder => name,
            _ => &self.path,
        };
        let start = if shows_folder {
            format!("{time}  {size:>10}  {name}")
        } else {
            format!("{time} {size:>9} {name}")
        };

        // Append the state, unless it is the usual one or the file's name ends with it.
        let state = self.state.name();
        if self.state == SnapshotState::Verified || name.ends_with(state) {
            start
        } else {
            format!("{start}  ({state})")
        }
    }
}

/// Lists the snapshots of all clusters in a `folder` of a bucket.
async fn list_folder(folder: BucketPath, json: bool) -> Result<(), Failure> {
    let objects = folder.list().await.or_failure(NO_PREFIX)?;
    let files = objects
        .into_iter()
        .map(|(object, state)| File {
            path: format!("{}{}", folder.folder_url(), object.name),
            time: Timestamp::from_seconds(object.modified).to_string(),
            bytes: object.bytes,
            state,
        })
        .collect::<Vec<_>>();

    let output = Output::detect();
    if json {
        return output.print_json(&serde_json::json!({ "files": files }), output.terminal);
    }

    if files.is_empty() {
        print_stderr(&format!("no snapshot in {}\n", folder.folder_url()));
    }
    let text = files
        .iter()
        .map(|file| file.line(!output.terminal))
        .map(|line| wrapped(&output, &line))
        .collect::<String>();
    output.print(&text)
}

/// Returns `line` for display. Words that don't fit into the terminal continue on the next line.
fn wrapped(output: &Output, line: &str) -> String {
    let line = escape_for_display(line);
    let text = line.trim_start();
    output.wrap(&line[..line.len() - text.len()], text)
}

/// Runs `kes cluster snapshot ls`.
pub(super) async fn run(args: &SnapshotListArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes cluster snapshot ls", &args.call.rest);
    let url = arguments.optional();
    arguments.finish()?;

    if let Some(url) = url {
        let folder = BucketPath::folder(url, args.store.config.as_deref())?;
        return list_folder(folder, args.call.json).await;
    }

    let connection = connect::connect(&args.call.connection)?;
    let responses = survey_servers(&connection).await?;
    let observations = Observations::new(&responses, Timestamp::now().seconds);
    check_single_cluster(&observations)?;

    let backup = KeyBackup::of(&observations);
    let reporting_nodes = observations
        .nodes
        .iter()
        .map(|(name, report)| NodeFiles::of(name, report));
    let silent_nodes = observations
        .silent_members()
        .into_iter()
        .map(|name| NodeFiles::unknown(name, "the member does not respond"));
    let listing = Listing {
        keys: backup.keys,
        keys_without_backup: backup.without_backup(),
        keys_without_verified_backup: backup.without_verified_backup,
        nodes: reporting_nodes.chain(silent_nodes).collect(),
    };

    let output = Output::detect();
    if args.call.json {
        output.print_json(&listing, output.terminal)?;
    } else {
        let text = listing
            .nodes
            .iter()
            .flat_map(|node| node.lines(output.terminal))
            .chain([String::new(), backup.to_string()])
            .map(|line| wrapped(&output, &line))
            .collect::<String>();
        output.print(&text)?;
    }

    if listing.nodes.iter().any(|node| node.files.is_none()) {
        return Err(Failure::Refused(
            "the snapshots of some members are unknown".to_owned(),
        ));
    }
    Ok(())
}

/// Requests the members' reports from each server, and returns each server's address with its
/// response. If all requests fail, returns the error of the first server.
async fn survey_servers(
    connection: &Connection,
) -> Result<Vec<(String, Result<Survey, SurveyFailure>)>, Failure> {
    let results = connection.client.survey_all(/* with_files */ false).await;
    if results.iter().all(Result::is_err) {
        let error = match results.into_iter().find_map(Result::err) {
            // A server without the route is not a cluster node.
            Some(ClientError::Api { status: 404, .. }) | None => ClientError::NotClustered,
            Some(error) => error,
        };
        return Err(error).or_failure(NO_PREFIX);
    }

    let results = results
        .into_iter()
        .map(|result| result.map_err(survey_failure));
    Ok(connection.endpoints.iter().cloned().zip(results).collect())
}

/// Fails unless the reporting nodes belong to exactly one cluster.
fn check_single_cluster(observations: &Observations<'_>) -> Result<(), Failure> {
    // Only the nodes of a cluster have names, so a report without one comes from a single server.
    if observations
        .nodes
        .values()
        .any(|report| report.name.is_empty())
    {
        return Err(ClientError::NotClustered).or_failure(NO_PREFIX);
    }

    let cluster_ids = observations
        .nodes
        .values()
        .filter_map(|report| Some(&report.cluster.as_ref()?.cluster_id))
        .filter(|id| !id.is_empty())
        .collect::<BTreeSet<_>>();
    if cluster_ids.len() > 1 {
        return Err(Failure::Refused(
            "the servers belong to different clusters".to_owned(),
        ));
    }
    if cluster_ids.is_empty() {
        return Err(Failure::Refused(
            "the servers are still starting; 'kes diagnose' has the reason".to_owned(),
        ));
    }
    Ok(())
}

impl NodeFiles {
    fn unknown(name: &str, reason: &str) -> Self {
        Self {
            node: name.to_owned(),
            error: reason.to_owned(),
            ..Self::default()
        }
    }

    fn of(name: &str, report: &NodeReport) -> Self {
        let facts = match &report.cluster {
            None => return Self::unknown(name, "the node is still starting"),
            Some(facts) if facts.keys_with_backup.is_none() => {
                return Self::unknown(name, "the member has just started");
            }
            Some(facts) => facts,
        };

        // A node follows its schedule only once it has a cluster.
        let is_for_snapshots = |folder: &&FolderFacts| folder.kind == FolderFacts::SNAPSHOTS;
        match (
            &facts.snapshots,
            report.folders.iter().find(is_for_snapshots),
        ) {
            (None, Some(FolderFacts { path, .. })) => {
                let reason = format!("the node has not listed '{path}', which it does as a member");
                return Self::unknown(name, &reason);
            }
            (None, None) if facts.cluster_id.is_empty() => {
                return Self::unknown(name, "the node has no cluster yet");
            }
            _ => {}
        }

        // A member without a schedule gets the default, which has no files and an empty directory.
        let schedule = facts.snapshots.clone().unwrap_or_default();
        let files = schedule.files.iter().map(|file| File {
            path: Path::new(&schedule.directory)
                .join(&file.name)
                .display()
                .to_string(),
            time: Timestamp::from_seconds(file.time).to_string(),
            bytes: file.bytes,
            state: file.state,
        });

        Self {
            node: name.to_owned(),
            host: report.host.clone(),
            files: (!schedule.files_are_unknown).then(|| files.collect()),
            directory: schedule.directory,
            more_files: schedule.more_files,
            error: schedule
                .error
                .or(schedule.cleanup_error)
                .unwrap_or_default(),
        }
    }

    /// Describes the files. A terminal gets their folder only once.
    fn lines(&self, is_terminal: bool) -> Vec<String> {
        let mut lines = vec![match &*self.host {
            "" => self.node.clone(),
            host => format!("{} on host {host}", self.node),
        }];
        match self.files.as_deref() {
            None => {}
            Some([]) if self.directory.is_empty() => {
                lines.push("    `cluster.snapshots` is not set".to_owned());
            }
            Some([]) => lines.push(format!("    no snapshot in {}", self.directory)),
            Some(files) if is_terminal => {
                lines[0] += &format!(", in {}", self.directory);
                lines.extend(
                    files
                        .iter()
                        .map(|file| format!("  {}", file.line(/* shows_folder */ false))),
                );
            }
            Some(files) => {
                lines.extend(
                    files
                        .iter()
                        .map(|file| format!("    {}", file.line(/* shows_folder */ true))),
                );
            }
        }

        if self.more_files > 0 {
            lines.push(format!("    and {} older files", self.more_files));
        }
        if !self.error.is_empty() {
            lines.push(format!("    error: {}", self.error));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use keswick_wire::diagnosis::MemberFacts;

    use super::*;

    #[test]
    fn the_files_of_a_node_that_has_not_listed_them_are_unknown() {
        let files_of = |cluster_id: &str, folders: &[&str]| {
            let folder = |path: &&str| FolderFacts {
                kind: FolderFacts::SNAPSHOTS.to_owned(),
                path: (*path).to_owned(),
                ..FolderFacts::default()
            };
            let report = NodeReport {
                folders: folders.iter().map(folder).collect(),
                cluster: Some(MemberFacts {
                    cluster_id: cluster_id.to_owned(),
                    keys_with_backup: Some(0),
                    ..MemberFacts::default()
                }),
                ..NodeReport::default()
            };
            NodeFiles::of("node1", &report)
        };

        let with_folder = files_of("id", &["/backups"]);
        assert!(with_folder.files.is_none() && with_folder.error.contains("'/backups'"));
        assert!(files_of("", &[]).files.is_none());
        assert!(files_of("id", &[]).lines(false)[1].ends_with("is not set"));
    }
}
