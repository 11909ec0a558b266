//! The records of named admins (`keswick_state_machine::AdminRecord`) and essential keys
//! (`keswick_state_machine::EssentialMark`) in a backup folder. Snapshots leave both out.
//!
//! Whenever either list or a member has changed, the backup job writes a new record: a JSON file
//! with both lists and the IDs of the nodes. After a restore, the records provide the commands that
//! bring the admins and the marks back.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use keswick_base::clock::Timestamp;
use keswick_base::name::{is_valid_key_name, is_valid_name};
use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::files;
use keswick_base::text::quoting::shell_word;
use keswick_wire::backup::UnsavedNames;

use crate::error::BackupError;
use crate::folder::{Folder, cluster_id_in, format_stem, parse_stem};

const SUFFIX: &str = ".names.json";

/// Maximum number of records that a restore reads.
const RECORDS_READ_MAX: usize = 1000;

/// Returns the Unix time and the path of each record of `cluster`, newest first.
fn records(folder: &Folder, cluster: &str) -> Vec<(i64, PathBuf)> {
    let mut records = folder
        .others
        .iter()
        .filter_map(|name| {
            let (id, time) = parse_stem(name.strip_suffix(SUFFIX)?)?;
            (id == cluster).then(|| (time, folder.path.join(name)))
        })
        .collect::<Vec<_>>();
    records.sort_unstable_by(|one, other| other.cmp(one));
    records
}

/// Returns the record at `path`, or `None` if it is unreadable or contains an invalid name. The
/// names are checked because they end up in suggested commands, and any user with write access to
/// the folder can have changed them.
fn read(path: &Path) -> Option<UnsavedNames> {
    let names: UnsavedNames = serde_json::from_slice(files::read_regular(path)?.expose()).ok()?;
    let is_valid = names.admins.iter().all(|name| is_valid_name(name))
        && names
            .essential_keys
            .iter()
            .all(|name| is_valid_key_name(name));
    is_valid.then_some(names)
}

/// Returns the file name and the content of a new record with the `current` names, or `None` if the
/// newest record already has them. `cluster` must be a valid ID.
pub(crate) fn next_record(
    folder: &Folder,
    cluster: &str,
    current: &UnsavedNames,
) -> Result<Option<(String, String)>, BackupError> {
    let last = records(folder, cluster).into_iter().next();
    let is_unchanged = last
        .as_ref()
        .and_then(|(_, path)| read(path))
        .is_some_and(|last| last == *current);
    if is_unchanged {
        return Ok(None);
    }

    // The new record must be the newest one, even if a clock was ahead.
    let now = Timestamp::now().seconds;
    let time = last.map_or(now, |(last_time, _)| now.max(last_time + 1));
    let stem = format_stem(cluster, time);
    let text = serde_json::to_string_pretty(current)?;
    Ok(Some((stem + SUFFIX, text + "\n")))
}

/// Returns a text with the commands that bring back the admins and essential keys, according to the
/// records in the folder of `snapshot`. The text is empty if there is nothing to report.
pub fn commands_after_restore(snapshot: &Path) -> String {
    let Some((cluster, folder)) =
        cluster_id_in(snapshot).zip(Folder::read(parent_of(snapshot)).ok())
    else {
        return String::new();
    };

    let mut text = String::new();
    let mut history = Vec::new();
    for (time, path) in records(&folder, &cluster).iter().take(RECORDS_READ_MAX) {
        match read(path) {
            Some(names) => history.push((*time, names)),
            // Mention a damaged record only if it is newer than all readable ones.
            None if history.is_empty() => {
                let _ = writeln!(
                    text,
                    "The record '{}' is damaged, and is left out.",
                    path.display()
                );
            }
            None => {}
        }
    }

    if let Some((time, admins)) = last_list(&history, |names| &names.admins) {
        let _ = writeln!(
            text,
            "Snapshots contain no named admins. These were recorded at {time}; grant those whom \
             you still trust:"
        );
        for name in admins {
            let _ = writeln!(
                text,
                "    kes access grant {} --preset admin",
                shell_word(name)
            );
        }
    }
    if let Some((time, keys)) = last_list(&history, |names| &names.essential_keys) {
        let _ = writeln!(
            text,
            "Snapshots contain no marks of essential keys. These were recorded at {time}:"
        );
        for name in keys {
            let _ = writeln!(
                text,
                "    kes cluster essential-key add {}",
                shell_word(name)
            );
        }
    }
    text
}

/// Returns the newest non-empty `list` in `history`, which is sorted newest first, with its time.
///
/// If newer records have an empty list, the list was emptied at some point, for one of two reasons:
///
/// * An admin has emptied it on purpose. The records on both sides of the change then share a node,
///   because they are from the same cluster. The result is `None`.
/// * A restore has dropped it. All nodes are then new, and the list is returned.
fn last_list(
    history: &[(i64, UnsavedNames)],
    list: fn(&UnsavedNames) -> &Vec<String>,
) -> Option<(Timestamp, &[String])> {
    let position = history
        .iter()
        .position(|(_, names)| !list(names).is_empty())?;
    let (time, names) = &history[position];

    if position > 0 {
        // The next newer record is the one in which the list became empty.
        let (_, emptied) = &history[position - 1];
        let is_same_cluster = emptied
            .node_ids
            .iter()
            .any(|id| names.node_ids.contains(id));
        if is_same_cluster {
            return None;
        }
    }
    Some((Timestamp::from_seconds(*time), list(names).as_slice()))
}
