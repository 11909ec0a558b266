//! `kes backup --check`, which opens the newest copy with the root keys that a restore would have.
//! It never uses the keys of a node on this machine, which would be lost with that node.

use std::path::Path;

use keswick_backup_folder::folder;
use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretString;
use keswick_base::text::printable::escape_path;
use keswick_base::text::units::uptime;
use keswick_cluster::scheduled_snapshot_time;
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_node::{RootKeyFile, open_snapshot_file};
use keswick_state_machine::State;
use serde_json::json;

use super::args::BackupArgs;
use crate::failure::Failure;
use crate::snapshot_files::{root_keys, settings};
use crate::terminal::output::{Output, with_warnings};

/// Opens the newest snapshot in `path`, or the file at `path`. Returns whether its cluster has an
/// external keystore.
pub(super) async fn run(args: &BackupArgs, path: &Path) -> Result<bool, Failure> {
    let configs = match &args.from {
        Some(directory) => NodeConfig::read_all(directory)?,
        None => Vec::new(),
    };
    let key_files = key_files(args, &configs)?;
    let snapshot = with_warnings(|warnings| {
        folder::choose(path, settings::cluster_id_of(&configs).as_deref(), warnings)
    })?;

    // Open the snapshot with each key file, because a restore needs the key on every node. All
    // files yield the same state, and there is at least one, so the default is always replaced.
    let mut state = State::default();
    for file in key_files {
        state = open(args, file, &snapshot).await?;
    }

    report(args, &snapshot, &state)?;
    if let Some(kept) = &args.from
        && let Some(difference) =
            with_warnings(|warnings| settings::differences(&snapshot, kept, &configs, warnings))?
    {
        return Err(Failure::Refused(format!(
            "{difference}. Copy the current kes-cluster"
        )));
    }
    Ok(state.keys_elsewhere())
}

/// Returns the distinct contents of the root key files to check. There is at least one.
fn key_files(args: &BackupArgs, configs: &[NodeConfig]) -> Result<Vec<SecretString>, Failure> {
    if let Some(path) = &args.root_key {
        let file = RootKeyFile::read("--root-key", path);
        return Ok(vec![
            file.map_err(|error| Failure::Refused(error.to_string()))?
                .text,
        ]);
    }

    let mut files = Vec::<SecretString>::new();
    for config in configs {
        if let Some((_, text)) = root_keys::of_node(config)?
            && files.iter().all(|known| known.expose() != text.expose())
        {
            files.push(text);
        }
    }
    if files.is_empty() {
        return Err(Failure::usage(
            "kes backup",
            "'--check' needs a root key file: name your archived kes-cluster in '--from', or the \
             file in '--root-key'",
        ));
    }
    Ok(files)
}

/// Returns the content of `snapshot`, decrypted with the root key file whose text is `keys`.
async fn open(args: &BackupArgs, keys: SecretString, snapshot: &Path) -> Result<State, Failure> {
    // `fit` adds the former root keys that the snapshot needs, from the archive in '--from'. If all
    // keys are in plain text, it also opens the snapshot.
    let fitted_keys = root_keys::fit(keys, args.from.as_deref(), snapshot)?;
    if let Some(state) = fitted_keys.state {
        return Ok(state);
    }

    // `fit` has not opened the snapshot, usually because a root key is wrapped (encrypted), and
    // must be unwrapped first.
    let unwrapping = async {
        let file = RootKeyFile::parse(
            "the archived root key",
            fitted_keys.text.expose().as_bytes(),
        )?;
        root_keys::open(args.config.as_deref(), Some(file)).await
    };
    let keyring = unwrapping.await.map_err(|error| error.to_string());
    keyring
        .and_then(|keyring| open_snapshot_file(snapshot, keyring))
        .map_err(|reason| root_keys::not_opened(snapshot, &reason))
}

/// Prints what the snapshot contains, and its age if the file name has a time.
fn report(args: &BackupArgs, snapshot: &Path, state: &State) -> Result<(), Failure> {
    let counts = state.counts();
    let name = snapshot.file_name().unwrap_or_default().to_string_lossy();
    let age = scheduled_snapshot_time(&name)
        .and_then(|time| u64::try_from(Timestamp::now().seconds - time).ok());

    let output = Output::detect();
    if args.json {
        let report = json!({
            "file": snapshot.to_string_lossy(),
            "age_seconds": age,
            "keys": counts.keys,
            "policies": counts.policies,
            "identities": counts.identities,
            "keys_elsewhere": state.keys_elsewhere(),
        });
        return output.print_json(&report, true);
    }

    output.print(&format!(
        "Opened '{}'\n  Age        {}\n  Keys       {}\n  Policies   {}\n  Identities {}\n",
        escape_path(snapshot),
        age.map_or_else(|| "unknown".to_owned(), uptime),
        counts.keys,
        counts.policies,
        counts.identities
    ))
}
