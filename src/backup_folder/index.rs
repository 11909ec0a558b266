//! The index of a cluster's files in a backup folder, `kes-CLUSTER.index.json`.
//!
//! It is the only file that the job replaces. No restore needs it, and without it nothing is
//! pruned.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader, ErrorKind};
use std::path::Path;

use keswick_base::os::files::{self, FileError};
use keswick_crypto::tls::authority::has_keswick_issuer;
use keswick_crypto::tls::pem;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::digest::DigestReader;

/// Size of the largest index, which has space for about a million files.
const INDEX_BYTES_MAX: u64 = 256 << 20;

/// What the job has recorded about the files of one cluster.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Index {
    /// Name of the newest file that a member has confirmed.
    pub(crate) confirmed: Option<String>,
    /// Unix time of the start of the hour of the last confirmation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirmed_hour: Option<i64>,
    /// Digests of the settings on which the members must agree, at the last confirmation.
    pub(crate) settings: BTreeMap<String, String>,
    /// Digests of the authorities and certificates from `kes` that the job has trusted then.
    pub(crate) trusted: BTreeSet<String>,
    /// Start of the name of the newest directory file that the job has seen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) directory: Option<String>,
    /// The files by their names.
    pub(crate) files: BTreeMap<String, IndexedFile>,
}

/// What is known about one copy.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct IndexedFile {
    /// Digest of the bytes that the job has received.
    pub(crate) sha256: String,
    /// Digest of what a restore loads, if the member has reported it.
    pub(crate) content: Option<String>,
    /// Whether a member has found that a later snapshot lacks only keys that were deleted on
    /// purpose.
    pub(crate) is_superseded: bool,
}

impl IndexedFile {
    /// Returns whether the file at `path` still has the received bytes.
    pub(crate) fn is_intact(&self, path: &Path) -> Result<bool, FileError> {
        Ok(DigestReader::open(path)?.finish()? == self.sha256)
    }
}

impl Index {
    pub(crate) fn name(cluster: &str) -> String {
        format!("kes-{cluster}.index.json")
    }

    /// Names what differs from the digests of a directory's `settings` and `trusted` certificates.
    /// Returns `None` if no difference is known.
    pub fn differences<'a>(
        &self,
        settings: impl IntoIterator<Item = (&'a String, &'a String)>,
        trusted: &BTreeSet<String>,
    ) -> Option<String> {
        let mut differing = settings
            .into_iter()
            .filter(|(name, digest)| self.settings.get(*name).is_some_and(|own| own != *digest))
            .map(|(name, _)| format!("`{name}`"))
            .collect::<BTreeSet<_>>();

        // Clients such as the job would reject a cluster that is restored from that directory.
        if !trusted.is_empty() && !self.trusted.is_empty() && trusted.is_disjoint(&self.trusted) {
            differing.insert("certificate authority".to_owned());
        }
        (!differing.is_empty()).then(|| Vec::from_iter(differing).join(", "))
    }

    /// Reads the index of `cluster`. A missing or damaged one counts as empty. A damaged one is
    /// reported to `warn`.
    pub fn read(
        folder: &Path,
        cluster: &str,
        warn: impl FnOnce(String),
    ) -> Result<Self, FileError> {
        let path = folder.join(Self::name(cluster));
        match Self::parse(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof
                ) =>
            {
                warn(format!(
                    "'{}' is damaged, and is ignored: {error}",
                    path.display()
                ));
                Ok(Self::default())
            }
            result => result.map_err(files::failed("read", &path)),
        }
    }

    fn parse(path: &Path) -> io::Result<Self> {
        let file = files::open_regular(path)?;
        if file.metadata()?.len() > INDEX_BYTES_MAX {
            return Err(io::Error::new(ErrorKind::InvalidData, "file is too large"));
        }
        Ok(serde_json::from_reader(BufReader::new(file))?)
    }
}

/// Returns the digests of the certificates in `file` that `kes` has issued. An unreadable file has
/// none.
pub fn certificate_digests(file: &Path) -> BTreeSet<String> {
    files::read(file)
        .ok()
        .and_then(|content| pem::certificates(content.expose()).ok())
        .into_iter()
        .flatten()
        .filter(|certificate| has_keswick_issuer(certificate))
        .map(|certificate| hex::encode(Sha256::digest(&certificate)))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    /// Reads the index that `create` has put at its path, and returns the warning.
    fn warning_for(create: impl FnOnce(&Path)) -> String {
        let folder = tempfile::tempdir().expect("a folder");
        create(&folder.path().join(Index::name("a")));

        let mut warning = String::new();
        let index = Index::read(folder.path(), "a", |text| warning = text).expect("an index");
        assert!(index == Index::default());
        warning
    }

    #[test]
    fn an_index_is_damaged_unless_it_is_a_regular_file_of_a_bounded_size() {
        assert_eq!(warning_for(|_| ()), "");
        let cut_off = warning_for(|path| fs::write(path, "{").expect("written"));
        assert!(
            cut_off.contains("is damaged, and is ignored: EOF"),
            "{cut_off}"
        );

        let folder = warning_for(|path| fs::create_dir(path).expect("created"));
        assert!(
            folder.ends_with("is ignored: not a regular file"),
            "{folder}"
        );

        let large = warning_for(|path| {
            let file = File::create(path).expect("created");
            file.set_len(INDEX_BYTES_MAX + 1).expect("extended");
        });
        assert!(large.ends_with("is ignored: file is too large"), "{large}");
    }
}
