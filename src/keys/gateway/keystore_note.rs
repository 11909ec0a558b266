//! Remembers which key directories have keys, so that a server doesn't take an unmounted volume for
//! a new keystore. Its clients would create other keys under the same names.
//!
//! Each directory with keys has a *directory note*: a file in the server's cache directory, whose
//! name is a digest of the directory's path. A note that can't be read or written never stops a
//! server.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use keswick_base::name::{dotted_name_of_entry, is_valid_name};
use keswick_base::os::files;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

/// Folder with the notes. Only a server sets it.
static NOTES: OnceLock<PathBuf> = OnceLock::new();

/// Keeps a creation and a deletion from changing a note in the wrong order.
static UPDATE: Mutex<()> = Mutex::new(());

/// A directory has had keys, and has none now.
#[derive(Debug, thiserror::Error)]
#[error(
    "'{}' has had keys, and has none now; mount its volume, or restore its files. If the keys are \
     no longer needed, set `allow_missing_keys: true` in the section `keystore` for one start",
    .0.display()
)]
pub struct KeysMissing(PathBuf);

/// Makes this process keep its notes below the directory `cache`.
pub fn remember_in(cache: &Path) {
    NOTES.get_or_init(|| cache.join("used-keystores"));
}

/// Checks that `directory` has keys, or has no note. Blocks.
///
/// # Errors
///
/// [`KeysMissing`] if the directory has a note, but is missing or has no keys.
pub fn check(directory: &Path) -> Result<(), KeysMissing> {
    let has_note = note_of(directory).is_some_and(|note| note.exists());
    if has_note && has_keys(directory) == Some(false) {
        return Err(KeysMissing(directory.to_owned()));
    }
    Ok(())
}

/// Writes the note of `directory` if it has keys, and removes the note if it has none. Blocks.
pub fn update(directory: &Path) {
    let Some(note) = note_of(directory) else {
        return;
    };

    let _order = UPDATE.lock();
    // Ignore the errors: the cache directory may be read-only.
    match has_keys(directory) {
        Some(true) if !note.exists() => {
            let _ = fs::create_dir_all(note.with_file_name(""));
            let _ = files::write_private(&note, directory.as_os_str().as_encoded_bytes(), true);
        }
        Some(false) => drop(files::remove(&note)),
        Some(true) | None => {}
    }
}

fn note_of(directory: &Path) -> Option<PathBuf> {
    let notes = NOTES.get()?;
    // The components are the same with and without a trailing slash.
    let path: PathBuf = std::path::absolute(directory).ok()?.components().collect();
    let digest = Sha256::digest(path.as_os_str().as_encoded_bytes());
    let name = u128::from_be_bytes(*digest.first_chunk()?);
    Some(notes.join(format!("{name:032x}")))
}

/// Returns whether `directory` has a key file, or `None` if it can't be listed.
fn has_keys(directory: &Path) -> Option<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Some(false),
        entries => entries.ok()?,
    };

    for entry in entries {
        let entry = entry.ok()?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let has_key_name = is_valid_name(&name) || dotted_name_of_entry(&name).is_some();
        if has_key_name && !entry.file_type().ok()?.is_dir() {
            return Some(true);
        }
    }
    Some(false)
}
