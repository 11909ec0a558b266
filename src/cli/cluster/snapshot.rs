//! `kes cluster snapshot`, which saves, [restores](keswick_state_machine::RestoreId) and
//! [merges](keswick_state_machine::MergedKey) snapshot files.
//!
//! Instead of a file, each command also accepts an `s3://` URL, which [`BucketPath`] handles.

use std::io::IsTerminal as _;
use std::path::Path;
use std::time::Instant;

use keswick_backup_folder::{folder, names};
use keswick_base::os::system;
use keswick_base::stored_name::StoredName;
use keswick_base::text::printable::escape_path;
use keswick_base::text::units::size;
use keswick_client::{Client, SavedSnapshot};
use keswick_deployment::directory::deployed::Deployed;
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::restore::restored::{report_other_snapshots, warn_of_missing_keys};
use keswick_deployment::restore::settings;
use keswick_wire::cluster::{MergeSummary, SnapshotSummary, TruncatedKeyList};

use super::args::{RestoreArgs, SnapshotMergeArgs};
use super::snapshot_bucket::{BucketPath, SAVE_CONTEXT};
use super::{json_text, rows};
use crate::failure::{Failure, OrFailure};
use crate::loaded_directory;
use crate::terminal::output::{
    Output, print_labeled_error, print_note, print_stderr, with_warnings,
};
use crate::terminal::progress::with_transfer_progress;
use crate::unchecked::print_notice;

/// Saves a snapshot file and prints any warnings. Returns a summary if the output is a terminal, or
/// with `json`. `config` describes the object store if `path` is a URL. `force` allows replacing an
/// existing file.
pub(super) async fn save(
    client: &Client,
    output: &Output,
    path: &Path,
    config: Option<&Path>,
    force: bool,
    json: bool,
) -> Result<String, Failure> {
    let object = BucketPath::object(path, config)?;
    let saving = Box::pin(async {
        match &object {
            Some(object) => object.save(client, force).await,
            None => client
                .save_snapshot(path, force)
                .await
                .or_failure(SAVE_CONTEXT),
        }
    });
    let saved = with_transfer_progress("Saving the snapshot", client, saving).await?;
    print_warnings(&saved);

    let summary = saved.summary.as_ref();
    if json {
        let file = path.to_string_lossy();
        // `old` is set if the snapshot came from the local data of a single server, which may lack
        // recent changes.
        let may_be_old = saved.old.is_some();
        let report = serde_json::json!({
            "file": file,
            "bytes": saved.bytes,
            "may_be_old": may_be_old,
            "content": summary,
        });
        return json_text(output, &report);
    }
    if !output.terminal {
        return Ok(String::new());
    }

    let counts = summary.map(|summary| {
        let counts = [
            ("Keys", summary.keys.to_string()),
            ("Policies", summary.policies.to_string()),
            ("Identities", summary.identities.to_string()),
            ("Root key", summary.root_key_id.clone()),
        ];
        rows(output, &counts)
    });
    Ok(format!(
        "Saved {} to '{}'\n{}",
        size(saved.bytes),
        escape_path(path),
        counts.unwrap_or_default()
    ))
}

/// Returns whether `path` stands for standard output.
pub(super) fn is_standard_output(path: &Path) -> bool {
    ["-", "/dev/stdout"]
        .iter()
        .any(|name| path == Path::new(name))
}

/// Writes a snapshot to standard output and prints any warnings.
pub(super) async fn print(client: &Client) -> Result<(), Failure> {
    if std::io::stdout().is_terminal() {
        let problem = "a snapshot is binary data: redirect standard output to a file or a program";
        return Err(Failure::Refused(problem.to_owned()));
    }

    // Fail early if standard output can't carry binary data, as with a pipe in PowerShell.
    system::binary_output().map_err(Failure::Output)?;

    let saved = with_transfer_progress("Saving the snapshot", client, client.print_snapshot())
        .await
        .or_failure(SAVE_CONTEXT)?;
    print_warnings(&saved);
    Ok(())
}

fn print_warnings(saved: &SavedSnapshot) {
    if let Some(old) = &saved.old {
        print_labeled_error(
            "WARNING:",
            &format!(
                "the snapshot may be old: {old}; save another one when the cluster has recovered"
            ),
        );
    }

    for warning in saved.summary.as_ref().map(warnings).unwrap_or_default() {
        print_labeled_error("WARNING:", &warning);
    }
}

/// Returns warnings about using this snapshot file as a backup.
fn warnings(summary: &SnapshotSummary) -> Vec<String> {
    let mut warnings = Vec::new();
    if summary.keys == 0 {
        let reason = if summary.keys_elsewhere {
            ": they are in the external keystore; back that up as well"
        } else {
            ""
        };
        warnings.push(format!("the snapshot has no keys{reason}"));
    }

    if !summary.problem.is_empty() {
        warnings.push(format!(
            "the snapshot can be restored only with its root key, which may be lost: {}; see 'kes \
             cluster status'",
            summary.problem
        ));
    }
    warnings
}

/// Returns the ID of the lost cluster that is to be restored, or `None` if the user's directory of
/// `kes init` doesn't have it. The ID selects the snapshot in a folder that has those of several
/// clusters.
fn cluster_id_from_init_directory() -> Option<String> {
    let directory = loaded_directory::find(/* explicit_path */ None)
        .ok()
        .flatten()?;
    let configs = NodeConfig::read_all(&directory).ok()?;
    if let Some(id) = settings::cluster_id_of(&configs) {
        return Some(id);
    }

    // `kes init --snapshot` has recorded the ID together with the restore that it has planned.
    let planned_restore = Deployed::read(&directory).ok()?.restore?;
    Some(planned_restore.cluster_id)
}

/// Restores a snapshot file, or the newest one in a folder, and returns a summary of its content.
pub(super) async fn restore(
    client: &Client,
    output: &Output,
    argument: &Path,
    args: &RestoreArgs,
) -> Result<String, Failure> {
    let object = BucketPath::object(argument, args.store.config.as_deref())?;
    let path = &*with_warnings(|warnings| {
        folder::choose(
            argument,
            cluster_id_from_init_directory().as_deref(),
            warnings,
        )
    })?;
    // On a terminal, the summary at the end names the chosen file.
    if path != argument && !output.terminal {
        print_note(&format!("the newest snapshot is '{}'", path.display()));
    }

    // A snapshot lacks the admins that `kes access grant` has created, and the list of the
    // essential keys. `kes backup` records both beside its snapshots. Read that record now, before
    // a running backup job writes a newer one for the restored cluster.
    let follow_up_advice = names::commands_after_restore(path);

    let start = Instant::now();
    let restoring = Box::pin(async {
        match &object {
            Some(object) => object.restore(client).await,
            None => client.restore_snapshot(path).await,
        }
    });
    let summary = with_transfer_progress("Restoring the snapshot", client, restoring)
        .await
        .or_failure("failed to restore snapshot: ")?;

    let modified = match &object {
        Some(object) => object.modified().await,
        None => None,
    };
    // Point out other snapshots that the operator must know of, and keys that are missing.
    report_other_snapshots(client, path, modified, start, print_notice).await;
    warn_of_missing_keys(client, &summary, print_notice).await;

    if !output.terminal {
        print_stderr(&follow_up_advice);
        return json_text(output, &summary);
    }

    let counts = [
        ("Keys", summary.keys.to_string()),
        ("Policies", summary.policies.to_string()),
        ("Identities", summary.identities.to_string()),
    ];
    Ok(format!(
        "Restored '{}'\n{}{follow_up_advice}Restart the object stores that use this cluster, if \
         there are any.\n",
        escape_path(path),
        rows(output, &counts)
    ))
}

/// Maximum number of key names per category that are shown on a terminal. The JSON output has more.
const NAMES_SHOWN: usize = 20;

/// Imports the keys from a snapshot file that the cluster doesn't have. With `--dry-run`, only
/// lists them.
///
/// Returns the summary to print. If keys conflict with those of the cluster, prints the summary
/// itself, and fails with `Failure::LeftOut`, which has its own exit code.
pub(super) async fn merge(
    client: &Client,
    output: &Output,
    path: &Path,
    args: &SnapshotMergeArgs,
) -> Result<String, Failure> {
    let object = BucketPath::object(path, args.store.config.as_deref())?;

    let is_dry_run = args.dry_run;
    let merging = Box::pin(async {
        match &object {
            Some(object) => object.merge(client, is_dry_run).await,
            None => client.merge_snapshot(path, is_dry_run).await,
        }
    });
    let summary = with_transfer_progress("Comparing the keys", client, merging)
        .await
        .or_failure("failed to merge snapshot: ")?;

    let text = if output.terminal {
        merge_text(output, path, &summary, is_dry_run)
    } else {
        json_text(output, &summary)?
    };
    if summary.conflicts.count == 0 {
        return Ok(text);
    }

    output.print(&text)?;
    for reason in &summary.reasons {
        print_labeled_error("WARNING:", reason);
    }
    Err(Failure::LeftOut)
}

/// Describes the result of a merge of the file at `path`, or of a dry run, for people.
pub(super) fn merge_text(
    output: &Output,
    path: &Path,
    summary: &MergeSummary,
    is_dry_run: bool,
) -> String {
    let (verb, missing_label) = if is_dry_run {
        ("Compared", "Missing")
    } else {
        ("Merged", "Added")
    };

    let counts = [
        (missing_label, format_key_names(&summary.missing)),
        ("Restorable", format_key_names(&summary.removed)),
        ("Deleted", format_key_names(&summary.deleted)),
        ("Conflicts", format_key_names(&summary.conflicts)),
        ("Same", summary.same.to_string()),
    ];
    format!("{verb} '{}'\n{}", escape_path(path), rows(output, &counts))
}

/// Formats a stored `name` for display. Keys and the secrets of the key-value API (KV) share one
/// namespace, so this returns either the name of a key, or `KV secret` and the secret's path.
pub(super) fn label(name: &str) -> String {
    match StoredName::decode(name) {
        StoredName::Key(name) => name.to_owned(),
        StoredName::Secret(path) => format!("KV secret {path}"),
    }
}

/// Formats the number of keys, followed by the first few key names.
fn format_key_names(keys: &TruncatedKeyList) -> String {
    if keys.count == 0 {
        return "0".to_owned();
    }

    let names = keys
        .names
        .iter()
        .take(NAMES_SHOWN)
        .map(|name| label(name))
        .collect::<Vec<_>>();
    let more = if keys.count > names.len() as u64 {
        ", …"
    } else {
        ""
    };
    format!("{} ({}{more})", keys.count, names.join(", "))
}
