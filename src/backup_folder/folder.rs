//! A folder with copies of scheduled snapshots, and the choice of its newest one.
//!
//! ```text
//! kes-CLUSTER-TIME[.early].snapshot[.lost-keys|.unverified]   a snapshot
//! kes-CLUSTER-TIME.names.json                                 admins and essential keys
//! kes-CLUSTER-TIME.directory.age, .directory.json             a copy of kes-cluster
//! kes-CLUSTER.index.json                                      digests, verdicts and settings
//! ```
//!
//! The last suffix of a snapshot is its *state suffix*. `.lost-keys` means that the file has keys
//! or settings that the cluster has lost, and `.unverified` that it can't be compared with the
//! cluster. Nodes never remove a file with such a suffix, so [`SnapshotState::is_kept`] is true
//! exactly for the states that have one.
//!
//! `.early` denotes an early file. It is as complete as any other. The `.names.json` files are
//! handled by the module `names`, and the index by `index`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use jiff::civil::DateTime;
use jiff::tz::Offset;
use keswick_base::clock::Timestamp;
use keswick_base::limits::CLOCK_DIFFERENCE_MAX;
use keswick_base::os::files::{self, FileError};
use keswick_crypto::at_rest::SnapshotHeader;
use keswick_wire::diagnosis::SnapshotState;

use crate::error::BackupError;
use crate::index::Index;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// End of the name of a copy that the job has set aside.
pub(crate) const DAMAGED_SUFFIX: &str = ".damaged";

/// Maximum number of files that a refusal lists.
const CANDIDATES_MAX: usize = 20;

/// Returns the cluster ID and the Unix time in `kes-CLUSTER-TIME`, or `None` for any other text.
pub fn parse_stem(stem: &str) -> Option<(&str, i64)> {
    let (cluster, time) = stem.strip_prefix("kes-")?.split_once('-')?;
    let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
    let time = Offset::UTC.to_timestamp(time).ok()?.as_second();

    // The time parser accepts more spellings than a node writes.
    let is_canonical = format_stem(cluster, time) == stem;
    (is_cluster_id(cluster) && is_canonical).then_some((cluster, time))
}

/// Returns whether `text` has the form of a cluster's ID, and so is safe in a path.
pub fn is_cluster_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Returns `kes-CLUSTER-TIME` for a Unix `time`.
pub(crate) fn format_stem(cluster: &str, time: i64) -> String {
    let time = jiff::Timestamp::from_second(time).unwrap_or_default();
    format!("kes-{cluster}-{}", time.strftime(TIME_FORMAT))
}

/// The name of a scheduled snapshot. Names sort by their time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotName {
    /// Unix time in the name.
    pub(crate) time: i64,
    pub(crate) name: String,
    pub(crate) cluster: String,
    /// The state suffix at the end of the name, or `Verified` without one.
    pub(crate) state: SnapshotState,
}

impl Ord for SnapshotName {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.time, &self.name).cmp(&(other.time, &other.name))
    }
}

impl PartialOrd for SnapshotName {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl SnapshotName {
    /// Returns `None` unless a node could have chosen `name`, so the result is safe in a path.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (unmarked, state) = split_state_suffix(name);
        let stem = unmarked.strip_suffix(".snapshot")?;
        let (cluster, time) = parse_stem(stem.trim_suffix(".early"))?;

        Some(Self {
            time,
            name: name.to_owned(),
            cluster: cluster.to_owned(),
            state,
        })
    }

    /// Returns this name with the state suffix for `state`, unless it has one or needs none.
    pub(crate) fn marked(self, state: SnapshotState) -> Self {
        if self.state.is_kept() || !state.is_kept() {
            return self;
        }
        Self {
            name: format!("{}.{}", self.name, state.name()),
            state,
            ..self
        }
    }

    /// Returns the name without its state suffix.
    pub(crate) fn unmarked(&self) -> &str {
        split_state_suffix(&self.name).0
    }

    /// Returns whether the time in the name is ahead of this machine's clock.
    pub(crate) fn is_from_future(&self) -> bool {
        let now = Timestamp::now().seconds;
        self.time > now.saturating_add_unsigned(CLOCK_DIFFERENCE_MAX.as_secs())
    }
}

/// Splits `name` into the part before its state suffix, and the state that the suffix stands for.
fn split_state_suffix(name: &str) -> (&str, SnapshotState) {
    for state in [SnapshotState::LostKeys, SnapshotState::Unverified] {
        if let Some(with_dot) = name.strip_suffix(state.name())
            && let Some(unmarked) = with_dot.strip_suffix('.')
        {
            return (unmarked, state);
        }
    }
    (name, SnapshotState::Verified)
}

/// Why the user must choose the snapshot to restore.
struct UnclearChoice<'a> {
    reason: String,
    /// The files to choose from.
    candidates: Vec<&'a SnapshotName>,
}

/// The names of the files in a folder.
pub(crate) struct Folder {
    pub(crate) path: PathBuf,
    snapshots: BTreeSet<SnapshotName>,
    /// All other names.
    pub(crate) others: Vec<String>,
}

impl Folder {
    pub(crate) fn read(path: &Path) -> Result<Self, FileError> {
        let mut folder = Self {
            path: path.to_owned(),
            snapshots: BTreeSet::new(),
            others: Vec::new(),
        };

        for entry in fs::read_dir(path).map_err(files::failed("read", path))? {
            let name = entry.map_err(files::failed("read", path))?.file_name();
            let name = name.to_string_lossy();
            if let Some(snapshot) = SnapshotName::parse(&name) {
                folder.snapshots.insert(snapshot);
            } else {
                folder.others.push(name.into_owned());
            }
        }
        Ok(folder)
    }

    /// Iterates over the snapshots of `cluster`, newest first.
    pub(crate) fn snapshots_of(&self, cluster: &str) -> impl Iterator<Item = &SnapshotName> {
        self.snapshots
            .iter()
            .rev()
            .filter(move |file| file.cluster == cluster)
    }

    /// Returns the newest snapshot of `cluster` that has no state suffix, if there is one.
    fn newest(&self, cluster: &str) -> Option<&SnapshotName> {
        self.snapshots_of(cluster)
            .find(|file| !file.state.is_kept())
    }

    /// Returns the newest snapshot of each cluster, whether it has a state suffix or not.
    pub(crate) fn newest_of_each_cluster(&self) -> Vec<&SnapshotName> {
        let mut seen_clusters = BTreeSet::new();
        self.snapshots
            .iter()
            .rev()
            .filter(|file| seen_clusters.insert(&file.cluster))
            .collect()
    }

    /// Returns the snapshot to restore: the newest one without a state suffix. `expected_cluster`
    /// is the ID of the cluster to restore, if it is known. Fails if there is no such snapshot, or
    /// if another file may be the better choice.
    fn choose(&self, expected_cluster: Option<&str>) -> Result<&SnapshotName, UnclearChoice<'_>> {
        let newest_of_each = self.newest_of_each_cluster();
        let cluster = match (expected_cluster, &newest_of_each[..]) {
            (_, []) => {
                return Err(UnclearChoice {
                    reason: "it has no scheduled snapshot".to_owned(),
                    candidates: Vec::new(),
                });
            }
            (Some(expected_cluster), _) => expected_cluster,
            (None, [only]) => &only.cluster,
            (None, _) => {
                return Err(UnclearChoice {
                    reason: "it has snapshots of several clusters".to_owned(),
                    candidates: newest_of_each,
                });
            }
        };
        let Some(newest) = self.newest(cluster) else {
            return Err(UnclearChoice {
                reason: format!("it has no unmarked snapshot of the cluster {cluster}"),
                candidates: newest_of_each,
            });
        };

        // After a merge into a new cluster, the kept directory may still have the former ID.
        let root_key =
            |file: &SnapshotName| Some(header_of(&self.path.join(&file.name))?.root_key_id);
        let is_successor = |file: &&SnapshotName| {
            file.cluster != cluster
                && file.time > newest.time
                && root_key(file).is_some_and(|key| Some(key) == root_key(newest))
        };
        if let Some(successor) = newest_of_each.into_iter().find(is_successor) {
            return Err(UnclearChoice {
                reason: format!(
                    "another cluster with the same root key has a newer snapshot, so the ID \
                     {cluster} may be outdated"
                ),
                candidates: vec![successor, newest],
            });
        }

        // Look for files that may make `newest` the wrong choice. A file with a later time has a
        // state suffix, because `newest` is the newest file without one.
        let is_doubtful = |file: &&SnapshotName| {
            file.state == SnapshotState::LostKeys
                || file.is_from_future()
                || file.time > newest.time
        };
        let doubtful_files = self
            .snapshots_of(cluster)
            .filter(is_doubtful)
            .collect::<Vec<_>>();
        // The newest doubtful file provides the reason.
        let reason = match doubtful_files.first() {
            None => return Ok(newest),
            Some(file) if file.is_from_future() => {
                "by this machine's clock, a name has a time in the future, so a file with an \
                 earlier name may be newer"
            }
            Some(file) if file.state == SnapshotState::LostKeys => {
                "a '.lost-keys' file has keys that newer files may lack. Restore the newest file, \
                 and then merge the marked one"
            }
            Some(_) => "its newest file is marked as '.unverified'",
        };

        // Offer the newest file without doubts first, followed by the doubtful ones.
        let regular_file = self.snapshots_of(cluster).find(|file| !is_doubtful(file));
        Err(UnclearChoice {
            reason: reason.to_owned(),
            candidates: regular_file.into_iter().chain(doubtful_files).collect(),
        })
    }

    /// Fails if the job has confirmed a later file than `newest`.
    fn check_is_complete(
        &self,
        newest: &SnapshotName,
        warnings: &mut Vec<String>,
    ) -> Result<(), BackupError> {
        let index = Index::read(&self.path, &newest.cluster, |text| warnings.push(text))?;
        match index.confirmed.as_deref().and_then(SnapshotName::parse) {
            Some(confirmed) if confirmed.time > newest.time => Err(BackupError::Refused(format!(
                "'{}' lacks its newest snapshot, {}. Copy the folder again. To do without that \
                 snapshot, name the file '{}'",
                self.path.display(),
                confirmed.name,
                self.path.join(&newest.name).display()
            ))),
            _ => Ok(()),
        }
    }

    /// Warns of the files of the cluster of `newest` that may have keys which it lacks.
    fn warn_of_marked_files(&self, newest: &SnapshotName, warnings: &mut Vec<String>) {
        let marked = self
            .snapshots_of(&newest.cluster)
            .filter(|file| file.state.is_kept());
        for file in marked.take(CANDIDATES_MAX) {
            warnings.push(format!(
                "'{}' may have keys that the newest snapshot lacks; see 'Scheduled snapshots' in \
                 operate/backup.md",
                self.path.join(&file.name).display()
            ));
        }
    }

    /// Warns of each manually saved snapshot that may be newer than `newest`.
    fn warn_of_saved_files(&self, newest: &SnapshotName, warnings: &mut Vec<String>) {
        let may_be_newer = |path: &PathBuf| {
            let Ok(modified) = path.metadata().and_then(|file| file.modified()) else {
                return false;
            };
            Timestamp::from(modified).seconds > newest.time
                && cluster_id_in(path).is_some_and(|cluster| cluster == newest.cluster)
        };

        let visible = self
            .others
            .iter()
            .filter(|name| !name.starts_with('.') && !name.ends_with(DAMAGED_SUFFIX));
        let paths = visible.map(|name| self.path.join(name));
        for path in paths.filter(may_be_newer) {
            warnings.push(format!(
                "'{}' is not a scheduled snapshot, but may be newer; to use it, name it",
                path.display()
            ));
        }
    }
}

/// Returns the cluster ID in the snapshot at `path`, or `None` unless that is a regular file with
/// the header of a snapshot.
pub fn cluster_id_in(path: &Path) -> Option<String> {
    Some(header_of(path)?.cluster_id.to_string())
}

/// Returns the header of the snapshot at `path`, or `None` unless that is a regular file with one.
pub fn header_of(path: &Path) -> Option<SnapshotHeader> {
    SnapshotHeader::read(&mut files::open_regular(path).ok()?).ok()
}

/// Returns `path`, or the newest snapshot in it if it is a folder. `-` means standard input.
/// `expected_cluster` is the ID of the cluster to restore, if it is known. If the choice is
/// unclear, fails and lists the candidates.
pub fn choose(
    path: &Path,
    expected_cluster: Option<&str>,
    warnings: &mut Vec<String>,
) -> Result<PathBuf, BackupError> {
    if path == Path::new("-") || !path.is_dir() {
        return Ok(path.to_owned());
    }

    let folder = Folder::read(path)?;
    let newest = folder.choose(expected_cluster).map_err(
        |UnclearChoice { reason, candidates }| {
            let mut message = format!(
                "failed to choose a snapshot in '{}': {reason}. Name a file instead of the folder",
                path.display()
            );
            if !candidates.is_empty() {
                message += "; 'kes cluster snapshot show' lists the keys of each:";
            }
            for file in candidates.iter().take(CANDIDATES_MAX) {
                let _ = write!(message, "\n    {}", path.join(&file.name).display());
            }
            BackupError::Refused(message)
        },
    )?;

    folder.check_is_complete(newest, warnings)?;
    folder.warn_of_marked_files(newest, warnings);
    folder.warn_of_saved_files(newest, warnings);
    Ok(path.join(&newest.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills a folder with `files`, and returns the chosen file, or else the candidates.
    ///
    /// Lists of files are separated by spaces. A name is shortened to a letter for the cluster, the
    /// year and the suffixes: `A2020.snapshot` is `kes-aaa…a-20200101T000000Z.snapshot`.
    fn choice(files: &str, expected_cluster: Option<char>) -> Result<String, String> {
        let id = |letter: char| letter.to_ascii_lowercase().to_string().repeat(32);
        let expand = |short: &str| {
            let (cluster, rest) = short.split_at(1);
            let (year, suffix) = rest.split_at(4);
            let cluster = id(cluster.parse().expect("a letter"));
            format!("kes-{cluster}-{year}0101T000000Z{suffix}")
        };
        let shorten = |file: &SnapshotName| {
            files
                .split(' ')
                .find(|short| expand(short) == file.name)
                .expect("a file")
        };

        let directory = tempfile::tempdir().expect("a folder");
        for short in files.split(' ') {
            fs::write(directory.path().join(expand(short)), "").expect("written");
        }
        let folder = Folder::read(directory.path()).expect("a listing");
        match folder.choose(expected_cluster.map(id).as_deref()) {
            Ok(file) => Ok(shorten(file).to_owned()),
            Err(unclear) => Err(unclear
                .candidates
                .into_iter()
                .map(shorten)
                .collect::<Vec<_>>()
                .join(" ")),
        }
    }

    #[test]
    fn the_newest_file_is_chosen_unless_there_is_a_doubt() {
        let two_clusters = "A2020.snapshot B2021.snapshot B2019.snapshot.lost-keys";
        for (files, expected_cluster, expected) in [
            (
                "A2020.snapshot A2021.early.snapshot A2022.names.json",
                None,
                Ok("A2021.early.snapshot"),
            ),
            (
                "A2020.snapshot.unverified A2021.snapshot",
                None,
                Ok("A2021.snapshot"),
            ),
            (
                "A2020.snapshot A2021.snapshot.unverified",
                None,
                Err("A2020.snapshot A2021.snapshot.unverified"),
            ),
            (
                "A2020.snapshot.lost-keys A2021.snapshot",
                None,
                Err("A2021.snapshot A2020.snapshot.lost-keys"),
            ),
            (
                "A2020.snapshot A2999.snapshot",
                None,
                Err("A2020.snapshot A2999.snapshot"),
            ),
            (two_clusters, None, Err("B2021.snapshot A2020.snapshot")),
            (two_clusters, Some('A'), Ok("A2020.snapshot")),
            ("A2020.snapshot", Some('B'), Err("A2020.snapshot")),
            ("A2020.snapshot.tmp", None, Err("")),
        ] {
            let expected = expected.map(str::to_owned).map_err(str::to_owned);
            assert_eq!(choice(files, expected_cluster), expected, "{files}");
        }
    }

    #[test]
    fn a_listed_name_cannot_leave_the_folder() {
        let valid = format!("kes-{}-20270101T000000Z.snapshot", "a".repeat(32));
        assert!(SnapshotName::parse(&valid).is_some());
        for name in [
            format!("../{valid}"),
            format!("{valid}/../x"),
            valid.replace("aaaa-", "/../-"),
            valid.replace("-2027", "- 2027"),
        ] {
            assert_eq!(SnapshotName::parse(&name), None, "{name}");
        }
    }
}
