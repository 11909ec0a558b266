//! The records of named admins and essential keys in a backup folder. Snapshots leave both out.

use std::path::{Path, PathBuf};

use keswick_base::clock::Timestamp;
use keswick_base::os::files;
use keswick_wire::backup::UnsavedNames;

use super::folder::{Folder, format_stem, parse_stem};
use crate::failure::Failure;

const SUFFIX: &str = ".names.json";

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

fn read(path: &Path) -> Option<UnsavedNames> {
    serde_json::from_slice(files::read(path).ok()?.expose()).ok()
}

/// Returns the name and the content of a new record with the `current` names, or `None` if the
/// newest record has them.
pub(crate) fn next_record(
    folder: &Folder,
    cluster: &str,
    current: &UnsavedNames,
) -> Result<Option<(String, String)>, Failure> {
    let last = records(folder, cluster).into_iter().next();
    let is_unchanged = last
        .as_ref()
        .and_then(|(_, path)| read(path))
        .is_some_and(|last| {
            last.admins == current.admins && last.essential_keys == current.essential_keys
        });
    if is_unchanged {
        return Ok(None);
    }

    // The new record must be the newest one, even if a clock was ahead.
    let now = Timestamp::now().seconds;
    let stem = format_stem(cluster, last.map_or(now, |(time, _)| now.max(time + 1)));
    if parse_stem(&stem).is_none() {
        return Err(Failure::Refused(
            "the server has sent an invalid cluster ID".to_owned(),
        ));
    }

    let text = serde_json::to_string_pretty(current).map_err(Failure::Json)?;
    Ok(Some((stem + SUFFIX, text + "\n")))
}
