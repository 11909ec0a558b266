//! Deletes the superseded copies that were last current over a week ago, except each month's last.
//!
//! `docs/operate/backup.md` and the help in `cli/backup/args.rs` describe this rule. The nodes' own
//! retention is in `cluster/snapshot/schedule/retention.rs`.

use std::fs;
use std::path::Path;

use jiff::tz::Offset;
use keswick_base::os::files;

use crate::error::BackupError;
use crate::event::{Event, Report};
use crate::folder::{Folder, SnapshotName};
use crate::index::Index;

/// Time before the newest confirmed file from which each state is kept.
const RECENT_SECONDS: i64 = 7 * 24 * 3600;

/// Prunes the files of each cluster in `path`. Returns the names of the deleted files.
pub fn run(path: &Path, report: Report<'_>) -> Result<Vec<String>, BackupError> {
    let folder = Folder::read(path)?;
    let mut deleted = Vec::new();
    for newest in folder.newest_of_each_cluster() {
        let index = Index::read(path, &newest.cluster, |text| report(Event::Warning(text)))?;
        for name in obsolete_files(path, folder.snapshots_of(&newest.cluster), &index, report)? {
            let file = path.join(name);
            fs::remove_file(&file).map_err(files::failed("delete", &file))?;
            report(Event::Deleted(name.to_owned()));
            deleted.push(name.to_owned());
        }
    }
    Ok(deleted)
}

/// Returns which of one cluster's `names`, newest first, may be deleted.
fn obsolete_files<'a>(
    folder: &Path,
    names: impl Iterator<Item = &'a SnapshotName>,
    index: &Index,
    report: Report<'_>,
) -> Result<Vec<&'a str>, BackupError> {
    let Some(confirmed) = index.confirmed.as_deref().and_then(SnapshotName::parse) else {
        return Ok(Vec::new());
    };

    let mut obsolete = Vec::new();
    // The next later file without a state suffix.
    let mut successor: Option<&SnapshotName> = None;
    // The next later file that stays, and whether it is known to be intact.
    let mut next_kept = None;
    for name in names {
        // A file is current until its successor is written, which takes weeks in a quiet cluster.
        let is_expired = !name.state.is_kept()
            && successor.replace(name).is_some_and(|successor| {
                successor.time < confirmed.time - RECENT_SECONDS
                    && month_of(successor) == month_of(name)
            });
        let Some(file) = index.files.get(&name.name) else {
            continue;
        };

        if is_expired
            && file.is_superseded
            && let Some((next, is_checked)) = &mut next_kept
        {
            let path = folder.join(*next);
            if *is_checked || index.files[*next].is_intact(&path)? {
                *is_checked = true;
                obsolete.push(&*name.name);
                continue;
            }
            report(Event::Warning(format!(
                "'{}' is damaged, so the copy before it stays",
                path.display()
            )));
        }
        next_kept = Some((&*name.name, false));
    }
    Ok(obsolete)
}

/// Returns the year and the month in `name`.
fn month_of(name: &SnapshotName) -> (i16, i8) {
    let time = Offset::UTC.to_datetime(jiff::Timestamp::from_second(name.time).unwrap_or_default());
    (time.year(), time.month())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::DigestReader;
    use crate::index::IndexedFile;

    /// Prunes a folder, and returns the deleted files. A file is given by its month and day, and by
    /// flags: `s` is superseded, `d` is damaged, `m` is marked, `c` is confirmed, `u` has no entry.
    fn pruned(files: &str) -> String {
        let folder = tempfile::tempdir().expect("a folder");
        let cluster = "a".repeat(32);
        let mut index = Index::default();
        for file in files.split(' ') {
            let (day, flags) = file.split_at(4);
            let mark = if flags.contains('m') {
                ".unverified"
            } else {
                ""
            };
            let name = format!("kes-{cluster}-2026{day}T000000Z.snapshot{mark}");
            let path = folder.path().join(&name);
            fs::write(&path, day).expect("written");

            let sha256 = DigestReader::open(&path)
                .and_then(DigestReader::finish)
                .expect("read");
            if flags.contains('d') {
                fs::write(&path, "junk").expect("written");
            }
            if flags.contains('c') {
                index.confirmed = Some(name.clone());
            }
            if !flags.contains('u') {
                index.files.insert(
                    name,
                    IndexedFile {
                        sha256,
                        content: None,
                        is_superseded: flags.contains('s'),
                    },
                );
            }
        }
        let text = serde_json::to_vec(&index).expect("JSON");
        fs::write(folder.path().join(Index::name(&cluster)), text).expect("written");

        let deleted = run(folder.path(), &drop).expect("pruned");
        let left = fs::read_dir(folder.path()).expect("a folder").count();
        assert_eq!(left + deleted.len(), files.split(' ').count() + 1);
        deleted
            .iter()
            .rev()
            .map(|name| &name[41..45])
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn only_a_file_that_an_intact_one_has_superseded_a_week_ago_is_deleted() {
        for (files, deleted) in [
            ("0301s 0312s 0313s 0320c", "0301"),
            ("0301s 0320c", ""),
            ("0301s 0302m 0320c", ""),
            ("0101s 0102s 0201s 0202m 0301s 0302s 0320c", "0101 0301"),
            ("0301 0302u 0303sm 0304s 0305s 0320c", "0304"),
            ("0301s 0302s 0303d 0320c", "0301"),
            ("0301s 0302d 0320c", ""),
            ("0301s 0302u 0320cd", ""),
            ("0301s 0302u 0320cu", ""),
            ("0301s 0302c 0320", ""),
            ("0301s 0302s 0320", ""),
        ] {
            assert_eq!(pruned(files), deleted, "{files}");
        }
    }
}
