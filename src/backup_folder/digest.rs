//! The digest by which a playbook or the backup job recognizes a snapshot file.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use keswick_base::os::files::{self, FileError};
use keswick_wire::cluster::RESTORE_CHUNK_BYTES_MAX;
use sha2::{Digest as _, Sha256};

/// Reads a file in parts, and computes its SHA-256 digest.
pub struct DigestReader<'a> {
    path: &'a Path,
    file: File,
    digest: Sha256,
}

impl<'a> DigestReader<'a> {
    /// Opens the file at `path`.
    pub fn open(path: &'a Path) -> Result<Self, FileError> {
        Ok(Self {
            path,
            file: files::open_regular(path).map_err(files::failed("open", path))?,
            digest: Sha256::new(),
        })
    }

    /// Returns the next part, which is empty at the end of the file.
    pub fn next_part(&mut self) -> io::Result<Vec<u8>> {
        let mut part = Vec::new();
        (&self.file)
            .take(RESTORE_CHUNK_BYTES_MAX as u64)
            .read_to_end(&mut part)?;
        self.digest.update(&part);
        Ok(part)
    }

    /// Returns the digest of the parts so far, in hex.
    pub fn digest(&self) -> String {
        hex::encode(self.digest.clone().finalize())
    }

    /// Reads the rest of the file, and returns its digest in hex.
    pub fn finish(mut self) -> Result<String, FileError> {
        let path = self.path;
        while !self
            .next_part()
            .map_err(files::failed("read", path))?
            .is_empty()
        {}
        Ok(self.digest())
    }
}
