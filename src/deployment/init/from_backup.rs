//! `kes init --from FOLDER --recovery-key`: unpacks the directory that a backup folder has. For a
//! restore, that directory then is the kept directory of [`super::from_directory`].

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use keswick_backup_folder::folder::{self, header_of};
use keswick_base::os::output_file::PUBLIC;
use keswick_base::os::{files, system};
use keswick_base::text::quoting::shell_word;
use keswick_crypto::api_key::ApiKey;

use super::{Request, admin_environment, restore_from};
use crate::DeploymentError;
use crate::directory::node_config::NodeConfig;
use crate::directory::{ADMIN_ENVIRONMENT, ADMIN_KEY_FILE, DEFAULT_DIRECTORY, refused};
use crate::recovery::RecoveryKey;
use crate::recovery::contents::ACCESS_FOLDERS;
use crate::recovery::open::Opened;
use crate::recovery::save::{Current, add_known_file};
use keswick_client::unchecked::Notice;

/// Folder in the new directory that has the kept directory while a restore is prepared.
const UNPACKED_FOLDER: &str = ".unpacked";

/// Writes the new `directory`, which is absolute, and missing or empty. Returns the instructions.
pub(super) fn run(
    args: &Request<'_>,
    source: &Path,
    key: &RecoveryKey,
    directory: &str,
    notify: fn(Notice),
) -> Result<String, DeploymentError> {
    let opened = Opened::find(source, key)?;
    let root = Path::new(directory);
    let kept = if args.is_running {
        root.to_owned()
    } else {
        root.join(UNPACKED_FOLDER)
    };
    let created = unpack(&opened, root, &kept)?;

    let result = opened.write_record(&kept, key).and_then(|()| {
        if args.is_running {
            hand_over(args, &opened, directory)
        } else {
            prepare_restore(args, &opened, key, &kept, directory, notify)
        }
    });

    // Ignore the errors: the folders have only copies, and are private.
    if !args.is_running {
        let _ = fs::remove_dir_all(&kept);
    }
    let instructions = result.inspect_err(|_| {
        for folder in created {
            let _ = fs::remove_dir_all(folder);
        }
    })?;

    if let Some(warning) = opened.later_file_warning() {
        notify(Notice::Warning(format!(
            "{warning}. Look for that file and its key. Otherwise correct the settings, and run \
             'kes recovery-key new', because the new directory has no recovery key"
        )));
    }
    opened.contents.reminder().map(Notice::Note).map(notify);
    Ok(format!(
        "Opened the copy of kes-cluster from {}.\n{instructions}",
        opened.time
    ))
}

/// Writes the packed directory to `kept`, and the credentials beside `root`. Overwrites nothing.
/// Returns the folders that it has created.
fn unpack(opened: &Opened, root: &Path, kept: &Path) -> Result<BTreeSet<PathBuf>, DeploymentError> {
    let mut contents = Vec::new();
    for (path, content) in &opened.contents.0 {
        let target = match path.strip_prefix(DEFAULT_DIRECTORY) {
            Ok(rest) => kept.join(rest),
            Err(_) => root.with_file_name(path),
        };
        contents.push((target, content.expose()));
    }

    let mut folders = BTreeSet::from([root.to_owned()]);
    folders.extend(
        contents
            .iter()
            .filter_map(|(path, _)| path.parent().map(Path::to_owned)),
    );
    for folder in ACCESS_FOLDERS.map(|name| root.with_file_name(name)) {
        if folders.contains(&folder) && files::has_entries(&folder)? {
            return Err(refused(&format!(
                "'{}' exists already. Move it away, or work in an empty folder. If you still have \
                 the current {DEFAULT_DIRECTORY}, you don't need this command",
                folder.display()
            )));
        }
    }

    let ignored = folders
        .iter()
        .filter(|folder| folder.parent() == root.parent());
    let git_ignores = ignored.filter_map(|folder| files::missing_git_ignore(folder));
    let git_ignores = git_ignores.collect::<Vec<_>>();
    let all_files = contents
        .iter()
        .map(|(path, content)| (&**path, *content))
        .chain(
            git_ignores
                .iter()
                .map(|(path, text)| (&**path, text.expose().as_bytes())),
        );
    folders.retain(|folder| !folder.is_dir());
    let new_folders = folders.iter().cloned().collect::<Vec<_>>();
    files::create_tree_of_bytes(&new_folders, &all_files.collect::<Vec<_>>())?;

    for (path, _) in &contents {
        let is_outside_nodes = path.parent().and_then(Path::parent) == root.parent();
        if is_outside_nodes && path.extension().is_some_and(|kind| kind == "crt") {
            // Ignore the error: some file systems have no modes.
            let _ = system::set_mode(path, PUBLIC);
        }
    }
    Ok(folders)
}

/// Completes the unpacked directory of a cluster that still runs.
fn hand_over(
    args: &Request<'_>,
    opened: &Opened,
    directory: &str,
) -> Result<String, DeploymentError> {
    let root = Path::new(directory);
    let configs = NodeConfig::read_all(root)?;
    let nodes = configs.iter().map(NodeConfig::node);
    let environment = admin_environment(&nodes.collect::<Result<Vec<_>, _>>()?, directory);
    files::replace_or_create(&root.join(ADMIN_ENVIRONMENT), &environment)?;
    if let Some(current) = Current::read(root)? {
        current.record_saved(&opened.stem)?;
    }

    let directory = shell_word(args.directory.trim_end_matches('/'));
    Ok(format!(
        "Created {directory} for the running cluster. It has no {ADMIN_KEY_FILE}, so load your own \
         API key first,\nor see 'A lost admin key' in use/access.md. Then:\n\n    \
         . {directory}/{ADMIN_ENVIRONMENT} && kes overview\n"
    ))
}

fn prepare_restore(
    args: &Request<'_>,
    opened: &Opened,
    key: &RecoveryKey,
    kept: &Path,
    directory: &str,
    notify: fn(Notice),
) -> Result<String, DeploymentError> {
    // The operator is warned of a later file, and it must not stop the restore.
    if let Some(stem) = &opened.later_file {
        add_known_file(kept, stem)?;
    }

    // Ignore the error and the warnings: the restore repeats this choice, and reports them.
    let snapshot = args.snapshot.unwrap_or(&opened.folder);
    if let Ok(file) = folder::choose(snapshot, Some(&opened.cluster), &mut Vec::new())
        && let Some(header) = header_of(&file)
    {
        opened.add_root_key(&header.root_key_id.to_string(), kept, key)?;
    }

    let args = Request {
        snapshot: Some(snapshot),
        ..args.clone()
    };
    let instructions = restore_from(&args, kept, directory, Some(&ApiKey::generate()?), notify)?;
    Ok(format!(
        "{instructions}\n{ADMIN_KEY_FILE} is new, and the former one is void. With Compose, \
         continue in guide/one-machine.md instead.\n"
    ))
}
