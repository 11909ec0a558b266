//! Digest of the `.proto` files and their generated code. It detects a change to one without the other.

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

/// Directory of the generated code.
pub(crate) const GENERATED: &str = "proto/generated";

/// File that stores the digest.
pub(crate) const FILE: &str = "proto/generated/sha256";

/// Returns the digest for the checkout `root`, as a line of hexadecimal digits.
pub(crate) fn of_files(root: &Path) -> io::Result<String> {
    let mut files = Vec::new();
    add_files(&root.join("proto"), &mut files)?;
    files.sort();
    let mut digest = Sha256::new();
    for file in files {
        let relative = file.trim_prefix(root);
        digest.update(relative.as_os_str().as_encoded_bytes());
        digest.update(Sha256::digest(std::fs::read(&file)?));
    }
    let mut line = String::new();
    for byte in digest.finalize() {
        let _ = write!(line, "{byte:02x}");
    }
    Ok(line + "\n")
}

/// Adds the paths of the `.proto` files and the generated code below `folder` to `files`.
fn add_files(folder: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            add_files(&path, files)?;
        } else if path.extension().is_some_and(|ending| ending == "proto")
            || folder.ends_with(GENERATED) && path.extension().is_some_and(|ending| ending == "rs")
        {
            files.push(path);
        }
    }
    Ok(())
}
