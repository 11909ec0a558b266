//! Finds the files of a server's [`KeystoreNote`], which remembers that its keystore has had keys.
//!
//! A cluster node keeps the note in its data directory. A single server keeps it in its cache
//! directory, or else in `/var/tmp`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf, absolute};

use keswick_base::os::{cache, files, system};
use keswick_config::{Config, KeystoreConfig};
use keswick_keys::gateway::{KeysMissing, KeystoreNote};

use crate::error::NodeError;
use crate::writable::check_created_directory;

/// Folder of the notes in the cache directory.
const FOLDER: &str = "used-keystores";

const NO_CACHE_WARNING: &str = "this user has no writable cache directory, so the server may \
    forget that its keystore has had keys, and serve an empty one. Set `CacheDirectory=kes` in its \
    systemd unit, or XDG_CACHE_HOME. Also give MinIO the rule `deny: /v1/key/create/DEFAULT-KEY`";

/// Returns the keystore from which the server serves keys. The target of a migration starts empty.
fn keystore_in_use(config: &Config) -> &KeystoreConfig {
    config
        .migrate
        .as_ref()
        .map_or(&config.keystore, |migration| &migration.from)
}

/// Loads the note for the `config` in the file `path`, and adds a warning to `warnings` if the note
/// may not last. With `may_write`, also creates its folder.
pub(crate) fn load_note(
    config: &Config,
    path: &Path,
    may_write: bool,
    warnings: &mut Vec<String>,
) -> KeystoreNote {
    let Some(location) = keystore_in_use(config).location() else {
        return KeystoreNote::default();
    };
    let name_of = |text: &[u8]| files::digest(text)[..32].to_owned();
    let cache = cache::directory().map(|cache| cache.join(FOLDER));

    let mut note_files = Vec::new();
    if let Some(cluster) = &config.cluster {
        let name = format!("used-keystore-{}", name_of(location.as_bytes()));
        note_files.push(cluster.path.join(name));
    } else {
        let path = absolute(path).unwrap_or_default();
        let name = name_of(format!("{}\n{location}", path.display()).as_bytes());
        let folders = folders_of_single_server(cache.clone(), may_write, warnings);
        note_files.extend(folders.map(|folder| folder.join(&name)));
    }

    // Release 0.11.0 named the note of a key directory after that directory alone.
    if let Some((cache, directory)) = cache.zip(awaited_directory(config)) {
        let directory = absolute(directory).unwrap_or_default();
        let directory = directory.components().collect::<PathBuf>();
        note_files.push(cache.join(name_of(directory.as_os_str().as_encoded_bytes())));
    }
    KeystoreNote::load(note_files, config.allow_missing_keys)
}

/// Returns the folders that may have the note of a single server, beginning with the one to write.
fn folders_of_single_server(
    cache: Option<PathBuf>,
    may_write: bool,
    warnings: &mut Vec<String>,
) -> impl Iterator<Item = PathBuf> {
    let is_writable = |folder: &PathBuf| {
        !check_created_directory(folder).is_err_and(|error| error.kind() != ErrorKind::Unsupported)
    };
    let has_cache = cache.as_ref().is_some_and(is_writable);
    if !has_cache {
        warnings.push(NO_CACHE_WARNING.to_owned());
    }

    let name = system::user_directory().file_name().map(PathBuf::from);
    let fallback = Path::new("/var/tmp").join(name.unwrap_or_default());
    if may_write {
        let folder = cache.as_ref().filter(|_| has_cache).unwrap_or(&fallback);
        // Ignore the error: writing the note reports it.
        let _ = system::create_private_directories(folder);
    }

    // Another user may have created that folder, to plant or to remove a note.
    let is_private = system::is_private_directory(&fallback).unwrap_or(false);
    let mut folders = [cache, is_private.then_some(fallback)];
    if !has_cache {
        folders.reverse();
    }
    folders.into_iter().flatten()
}

/// Returns the key directory that a start must not create or open before its volume is mounted.
///
/// Returns `None` for other keystores, and for a node with other members, which need its vote. Also
/// returns `None` while a cluster migrates, because the keys may then be in the cluster.
pub(crate) fn awaited_directory(config: &Config) -> Option<&Path> {
    let must_start = config
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.migrate || cluster.members.len() > 1);
    keystore_in_use(config).directory().filter(|_| !must_start)
}

/// Checks that `directory` has files, if its `note` requires keys.
pub(crate) fn check_mounted(directory: &Path, note: &KeystoreNote) -> Result<(), NodeError> {
    if note.requires_keys() && matches!(files::has_entries(directory), Ok(false)) {
        let missing = KeysMissing(format!("'{}'", directory.display()));
        return Err(NodeError::KeystoreUnavailable(missing.to_string()));
    }
    Ok(())
}
