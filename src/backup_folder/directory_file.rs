//! The *directory files*: copies of `kes-cluster` that only the recovery key opens.
//!
//! `keswick_deployment::recovery` writes and opens them. The job has no key, so it judges the
//! newest one by the plain [`Summary`] beside it. Neither file is ever replaced or pruned.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keswick_base::clock::Timestamp;
use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::files::{self, FileError};
use keswick_base::secret::SecretBytes;
use serde::{Deserialize, Serialize};

use crate::error::BackupError;
use crate::folder::{Folder, format_stem, header_of, parse_stem};
use crate::index::Index;

/// End of the name of a directory file. The start, `kes-CLUSTER-TIME`, is its *stem*.
pub const ENCRYPTED_SUFFIX: &str = ".directory.age";

/// End of the name of a [`Summary`].
pub const SUMMARY_SUFFIX: &str = ".directory.json";

/// What a reader without the recovery key may know about a directory file.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// Digest of the encrypted file.
    pub sha256: String,
    /// Digest of the packed files and of the recovery key's recipient.
    pub content: String,
    /// Whether the operator has proved that the recovery key is stored.
    pub is_confirmed: bool,
    /// IDs of the packed root keys. Empty if the directory has never had one.
    pub root_keys: BTreeSet<String>,
    /// Digests of the settings on which the nodes agree, as in the [`Index`].
    pub settings: BTreeMap<String, String>,
    /// Digests of the certificates that clients trust, as in the [`Index`].
    pub trusted: BTreeSet<String>,
}

/// The newest directory file of a cluster that a folder has, or has had.
pub struct Newest {
    /// Start of the names of the file and of its summary.
    pub stem: String,
    /// The summary, or `None` if either file is missing or damaged.
    pub summary: Option<Summary>,
}

impl Newest {
    /// Finds the file among the `names` in a folder. `read` returns the content of a readable file.
    pub fn among<'a>(
        names: impl Iterator<Item = &'a str>,
        cluster: &str,
        read: impl Fn(&str) -> Option<SecretBytes>,
    ) -> Option<Self> {
        let recorded = read(&Index::name(cluster)).and_then(|index| {
            serde_json::from_slice::<Index>(index.expose())
                .ok()?
                .directory
        });
        let stem = names
            .filter_map(stem_of)
            .map(str::to_owned)
            .chain(recorded)
            .filter(|stem| parse_stem(stem).is_some_and(|(id, _)| id == cluster))
            .max()?;

        let digest = read(&format!("{stem}{ENCRYPTED_SUFFIX}"));
        let digest = digest.map(|file| files::digest(file.expose()));
        let summary = read(&format!("{stem}{SUMMARY_SUFFIX}"))
            .and_then(|file| serde_json::from_slice::<Summary>(file.expose()).ok())
            .filter(|summary| Some(&summary.sha256) == digest.as_ref());
        Some(Self { stem, summary })
    }

    /// Finds the file in a local `folder`.
    pub fn in_folder(folder: &Path, cluster: &str) -> Result<Option<Self>, FileError> {
        let names = Folder::read(folder)?.others;
        let read = |name: &str| files::read_regular(&folder.join(name));
        Ok(Self::among(names.iter().map(String::as_str), cluster, read))
    }
}

/// Returns the stem in the `name` of a directory file or summary, or `None` for any other name.
pub fn stem_of(name: &str) -> Option<&str> {
    name.strip_suffix(ENCRYPTED_SUFFIX)
        .or(name.strip_suffix(SUMMARY_SUFFIX))
        .filter(|stem| parse_stem(stem).is_some())
}

/// Returns the stems of the directory files of all clusters in `folder`, newest first.
pub fn stems_in(folder: &Path) -> Result<Vec<String>, FileError> {
    let mut stems = Folder::read(folder)?
        .others
        .iter()
        .filter(|name| name.ends_with(ENCRYPTED_SUFFIX))
        .filter_map(|name| stem_of(name).map(str::to_owned))
        .collect::<Vec<_>>();
    stems.sort_by_key(|stem| parse_stem(stem).map(|(_, time)| -time));
    Ok(stems)
}

/// Returns the stem of a new file that is later than the `former` ones, even if a clock was ahead.
pub fn next_stem<'a>(cluster: &str, former: impl Iterator<Item = &'a str>) -> String {
    let times = former.filter_map(parse_stem).map(|(_, time)| time + 1);
    format_stem(cluster, times.fold(Timestamp::now().seconds, i64::max))
}

/// Checks that the newest directory file beside `snapshot` fits that snapshot, and the settings in
/// the index. A folder that has never had such a file passes, unless `is_expected` is set.
pub fn check(snapshot: &Path, is_expected: bool) -> Result<(), BackupError> {
    let folder = parent_of(snapshot);
    let Some(header) = header_of(snapshot) else {
        return Ok(());
    };
    let (cluster, root_key) = (
        header.cluster_id.to_string(),
        header.root_key_id.to_string(),
    );
    // The caller's own read of the index has reported a damaged one.
    let index = Index::read(folder, &cluster, drop)?;

    let problem = match Newest::in_folder(folder, &cluster)? {
        None if !is_expected => return Ok(()),
        None => "the folder has no copy of kes-cluster".to_owned(),
        Some(Newest { stem, summary }) => {
            let problem = match summary {
                None => "is missing or damaged".to_owned(),
                Some(summary) if !summary.is_confirmed => {
                    "is for a key that was not confirmed; run 'kes recovery-key confirm'".to_owned()
                }
                Some(Summary { root_keys, .. })
                    if !root_keys.is_empty() && !root_keys.contains(&root_key) =>
                {
                    format!("lacks the root key {root_key}; add it to the nodes' folders there")
                }
                Some(summary) => match index.differences(&summary.settings, &summary.trusted) {
                    Some(names) => format!("has another {names} than the cluster"),
                    None => return Ok(()),
                },
            };
            format!("its copy of kes-cluster, {stem}{ENCRYPTED_SUFFIX}, {problem}")
        }
    };
    Err(BackupError::Refused(format!(
        "the recovery key cannot restore this backup: {problem}. The next deployment of the \
         current kes-cluster writes a new copy, as does the job of one machine; see 'The recovery \
         key' in operate/backup.md"
    )))
}
