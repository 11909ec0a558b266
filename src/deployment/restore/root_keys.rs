//! Finds the root keys that decrypt a snapshot. `kes backup --check` and `kes init --from` share
//! this code, so that the check predicts the restore.
//!
//! The keys come from the kept directory (`init::from_directory`). It has a folder with the files
//! of each node, and an archive of former root keys. A root key file has one key per line. A
//! [wrapped](keswick_crypto::at_rest::WrappedRootKey) key must be unwrapped before use.

use std::error::Error;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use keswick_base::os::{files, input_file};
use keswick_base::secret::SecretString;
use keswick_cluster::{OpenSnapshotError, SealError, read_snapshot};
use keswick_crypto::at_rest::{Keyring, RootKey, SnapshotHeader};
use keswick_node::{KeyProtection, RootKeyFile, RootKeySettings};
use keswick_state_machine::State;

use crate::DeploymentError;
use crate::directory::node_config::NodeConfig;
use crate::directory::refused;
use crate::notice::warn_all;
use keswick_client::unchecked::Notice;

/// A root key file with the keys that a snapshot needs.
pub(crate) struct FittedKeys {
    pub(crate) text: SecretString,
    /// Decrypted content of the snapshot. `None` if a key is wrapped, or the snapshot comes from a
    /// pipe.
    pub(crate) state: Option<State>,
}

/// Returns the name and the content of the root key file in the kept folder of the node `config`.
/// Returns `None` if the configuration names no file, but has the key itself or names an
/// environment variable.
pub(crate) fn of_node(
    config: &NodeConfig,
) -> Result<Option<(String, SecretString)>, DeploymentError> {
    let Some(path) = config.get("cluster.root_key.file") else {
        return Ok(None);
    };

    // The configured path is the one on the node's host. The kept folder has the file under the
    // same name.
    let file = Path::new(&path).file_name().unwrap_or_default();
    let content = RootKeyFile::read("--from", &config.directory.join(file)).map_err(|error| {
        DeploymentError::Refused(format!(
            "{error}; give the root key of the snapshot with '--root-key'"
        ))
    })?;
    Ok(Some((file.to_string_lossy().into_owned(), content.text)))
}

/// Adds the former keys that `snapshot` needs to the end of the root key file `text`. They come
/// from the files in `archive`. If all keys are plain and the snapshot is a regular file,
/// also decrypts it, which proves that the keys suffice.
pub(crate) fn fit(
    text: SecretString,
    archive: &[RootKeyFile],
    snapshot: &Path,
) -> Result<FittedKeys, DeploymentError> {
    let mut input = input_file::open(snapshot).map_err(files::failed("open", snapshot))?;
    let header = SnapshotHeader::read(&mut input)
        .map_err(|error| refused(&format!("{}: {error}", snapshot.display())))?;
    let mut text = with_key(text, &header.root_key_id.to_string(), archive, snapshot)?;

    // A pipe can't be read a second time.
    let is_file = !input_file::is_standard_input(snapshot) && snapshot.is_file();
    if !is_file {
        return Ok(FittedKeys { text, state: None });
    }

    // Open the snapshot, and start again each time that it turns out to need a further key.
    while let Some(keyring) = plain_keyring(&text) {
        let input = File::open(snapshot).map_err(files::failed("open", snapshot))?;
        let has_key = |id: &str| keyring.keys().iter().any(|key| key.id().to_string() == id);
        match read_snapshot(BufReader::new(input), keyring.clone()) {
            Ok(state) => {
                let state = Some(state);
                return Ok(FittedKeys { text, state });
            }
            // A snapshot that was written during a rotation of the root key also has records that
            // are encrypted with another key than the one in its header.
            Err(OpenSnapshotError::Seal(SealError::UnknownRootKey { key_id, .. }))
                if !has_key(&key_id) =>
            {
                text = with_key(text, &key_id, archive, snapshot)?;
            }
            Err(error) => return Err(not_opened(snapshot, &error.to_string())),
        }
    }

    // A key is wrapped, so the snapshot can't be decrypted here.
    Ok(FittedKeys { text, state: None })
}

/// Returns the root key file `text` with the key whose ID is `key_id`. If the file lacks that key,
/// appends it from the `archive`.
fn with_key(
    text: SecretString,
    key_id: &str,
    archive: &[RootKeyFile],
    snapshot: &Path,
) -> Result<SecretString, DeploymentError> {
    let keys = RootKeyFile::parse("the root key file", text.expose().as_bytes())
        .map_err(|error| refused(&error.to_string()))?
        .protections();
    if keys.iter().any(|key| key.id().to_string() == key_id) {
        return Ok(text);
    }

    // Take the key in the same form as the first key of the file: both plain, or both wrapped.
    // `keys[0]` exists, because a file without a key fails to parse.
    let is_wrapped = |key: &KeyProtection| key.wrapped().is_some();
    let fits = |key: &KeyProtection| {
        key.id().to_string() == key_id && is_wrapped(key) == is_wrapped(&keys[0])
    };
    let archived_key = archive
        .iter()
        .flat_map(RootKeyFile::keys)
        .find(|(key, _)| fits(key));
    match archived_key {
        Some((_, line)) => Ok(SecretString::new([text.expose(), line, "\n"].concat())),
        None => Err(refused(&format!(
            "'{}' needs root key {key_id}, but the nodes would get {}; use the latest copy of the \
             directory, or name a file with that key in '--root-key'",
            snapshot.display(),
            keys[0].id()
        ))),
    }
}

/// Returns the keys of the root key file `text`, or `None` if one of them is not plain.
fn plain_keyring(text: &SecretString) -> Option<Keyring> {
    let keys = text
        .expose()
        .lines()
        .map(|line| RootKey::parse(line).ok())
        .collect::<Option<_>>()?;
    Keyring::new(keys).ok()
}

/// Loads and unwraps the root keys in `file`, or else those that the node configuration file
/// `config` names.
///
/// Fails if no key is usable. If only some keys are unusable, warns of each and
/// continues, because the snapshot may not need them.
pub async fn open(
    config: Option<&Path>,
    file: Option<RootKeyFile>,
    notify: fn(Notice),
) -> Result<Keyring, Box<dyn Error>> {
    let results = RootKeySettings::load(config)?.open(file).await?;

    let problems = results
        .iter()
        .filter_map(|key| Some(key.as_ref().err()?.to_string()))
        .collect::<Vec<_>>();
    let keys = results
        .iter()
        .flatten()
        .map(|root_key| root_key.key.clone())
        .collect();
    let keyring = Keyring::new(keys).map_err(|_| problems.join("; "))?;

    warn_all(notify, problems);
    Ok(keyring)
}

/// Returns the error for a `snapshot` that can't be read or decrypted.
pub fn not_opened(snapshot: &Path, reason: &str) -> DeploymentError {
    DeploymentError::Refused(format!(
        "failed to open snapshot '{}': {reason}",
        snapshot.display()
    ))
}
