//! `kes init`: writes everything that a new cluster needs into one
//! [deployment directory](crate::directory).
//!
//! With `--from` or `--snapshot`, the directory is prepared for a restore: its cluster starts
//! empty, and then gets the snapshot of a lost cluster.

mod from_backup;
mod from_directory;
mod instructions;
pub(crate) mod root_key_report;
mod snapshot;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::os::output_file::PUBLIC;
use keswick_base::os::system;
use keswick_base::secret::SecretString;
use keswick_base::text::quoting::shell_word;
use keswick_config::edit;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::at_rest::RootKey;
use keswick_crypto::tls::pem;
use keswick_node::RootKeyFile;

use self::from_directory::{Prepared, await_restore};
use self::instructions::{instructions, restore_instructions};
use self::snapshot::ChosenSnapshot;
use crate::DeploymentError;
use crate::api_key_file::api_key_line;
use crate::directory::certificates::{
    AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, encode_certificates, names_for, new_authority,
    new_key_pair,
};
use crate::directory::inventory::{self, BACKUP_GROUP, INVENTORY_FILE, STORE_GROUP};
use crate::directory::layout::{Layout, PlannedNode};
use crate::directory::node_config::NodeConfig;
use crate::directory::{ADMIN_ENVIRONMENT, ADMIN_KEY_FILE, CONFIG_FILE, ROOT_KEY_FILE, layout};
use crate::environment_file::{
    EnvironmentFile, SERVER_CERTIFICATES, VariableSet, absolute_directory, with_optional_key,
};
use crate::grant::other_apis::Api;
use crate::notice::with_warnings;
use crate::recovery::{self, RecoveryKey};
use keswick_client::unchecked::Notice;

/// End of the instructions for a directory that reuses a
/// [root key](keswick_crypto::at_rest::RootKey), but nothing else.
const NEW_CREDENTIALS_NOTE: &str = "\nThe admin and the certificates are new, so existing \
                                    clients reject this cluster. To keep them, use '--from' \
                                    instead.\n";

/// Name of the command in usage errors.
const COMMAND: &str = "kes init";

/// What the operator has specified about the new directory.
#[derive(Clone)]
pub struct Request<'a> {
    /// Path of the new directory, as the operator has written it.
    pub directory: &'a str,
    /// The nodes of the cluster.
    pub layout: Layout<'a>,
    /// Whether the nodes write an audit log. With `None`, new nodes do, and kept ones stay as they
    /// are.
    pub audit: Option<bool>,
    /// The operator's copy of a lost cluster's directory, whose secrets and settings are reused.
    /// With `recovery_key`, a backup folder or one of its directory files.
    pub from: Option<&'a Path>,
    /// The key that opens the directory files in `from`.
    pub recovery_key: Option<&'a RecoveryKey>,
    /// Whether the cluster of `from` still runs, so that its directory is only unpacked.
    pub is_running: bool,
    /// The snapshot to restore, or a backup folder. Ignored without `from` and `root_key`.
    pub snapshot: Option<&'a Path>,
    /// File with the root key that the nodes get.
    pub root_key: Option<&'a Path>,
    /// Comma-separated lists of the hosts that run the backup job.
    pub backup: &'a [String],
    /// Comma-separated lists of MinIO's hosts.
    pub store: &'a [String],
    /// The APIs that a new cluster offers beside the KES API.
    pub apis: Vec<Api>,
}

impl Request<'_> {
    /// Returns the inventory with the `nodes`, or `None` if they run on this machine. `kept` is the
    /// inventory of a former cluster, and `has_moved` says whether that had other nodes.
    fn inventory(
        &self,
        nodes: &[PlannedNode],
        kept: Option<SecretString>,
        has_moved: bool,
    ) -> Result<Option<SecretString>, DeploymentError> {
        let usage = |message| DeploymentError::usage(COMMAND, message);
        let backup =
            layout::service_hosts(self.backup, nodes, /* may_be_node */ false).map_err(usage)?;
        let store =
            layout::service_hosts(self.store, nodes, /* may_be_node */ true).map_err(usage)?;
        if nodes[0].home.is_some() {
            if backup.is_empty() {
                return Ok(None);
            }
            return Err(usage("'--backup' needs '--hosts'".to_owned()));
        }

        let text = match kept {
            Some(kept) if !has_moved => kept,
            kept => inventory::with_nodes(nodes, kept.as_ref())?,
        };
        let text = inventory::with_group(text, BACKUP_GROUP, &backup)?;
        inventory::with_group(text, STORE_GROUP, &store).map(Some)
    }
}

/// Writes the files, and returns the instructions for the user. With a snapshot or a recovery key,
/// it must be called on a runtime.
pub fn run(args: &Request<'_>, notify: fn(Notice)) -> Result<String, DeploymentError> {
    let argument = args.directory;
    let (root, directory) = absolute_directory(Path::new(argument))?;
    // `root` and `directory` are the same absolute path, as a path and as text.
    let directory = directory.as_str();
    let nodes = layout::plan(&args.layout, directory)
        .map_err(|message| DeploymentError::usage(COMMAND, message))?;
    if files::has_entries(&root)? {
        return Err(DeploymentError::Refused(format!(
            "'{argument}' is not empty, and nothing was changed; for another cluster, run 'kes \
             init <directory>'"
        )));
    }

    match (args.from, args.recovery_key) {
        (Some(from), Some(key)) => return from_backup::run(args, from, key, directory, notify),
        (Some(from), None) => return restore_from(args, from, directory, None, notify),
        (None, _) => {}
    }

    let given_root_key = read_root_key(args)?;
    let quoted_directory = shell_word(argument.trim_end_matches('/'));
    // Without `--root-key`, there is no `--snapshot` either, and the cluster is entirely new.
    let Some(root_key) = given_root_key else {
        write_directory(
            args,
            &root,
            directory,
            &nodes,
            &generate_root_key()?,
            notify,
        )?;
        return Ok(instructions(args, &nodes, &quoted_directory));
    };

    let text = if let Some(snapshot_path) = args.snapshot {
        let prepared = prepare_restore(
            args,
            snapshot_path,
            &root,
            directory,
            nodes,
            &root_key,
            notify,
        )?;
        restore_instructions(&prepared, &quoted_directory, /* is_current */ true)
    } else {
        write_directory(args, &root, directory, &nodes, &root_key, notify)?;
        instructions(args, &nodes, &quoted_directory)
    };
    Ok(text + NEW_CREDENTIALS_NOTE)
}

/// Returns the content of the file in `--root-key`, or `None` without that flag.
fn read_root_key(args: &Request<'_>) -> Result<Option<SecretString>, DeploymentError> {
    let file = args
        .root_key
        .map(|path| RootKeyFile::read("--root-key", path));
    let file = file
        .transpose()
        .map_err(|error| DeploymentError::Refused(error.to_string()))?;
    Ok(file.map(|file| file.text))
}

/// Writes `directory` for the restore of the `kept` one, and returns the instructions. `new_admin`
/// replaces the configured admin.
fn restore_from(
    args: &Request<'_>,
    kept: &Path,
    directory: &str,
    new_admin: Option<&ApiKey>,
    notify: fn(Notice),
) -> Result<String, DeploymentError> {
    let root_key = read_root_key(args)?;
    let prepared =
        from_directory::prepare(args, kept, directory, root_key.as_ref(), new_admin, notify)?;
    root_key_report::report(&NodeConfig::read_all(directory.as_ref())?, notify);

    let quoted_directory = shell_word(args.directory.trim_end_matches('/'));
    let is_current = root_key.is_some() || args.recovery_key.is_some();
    Ok(restore_instructions(
        &prepared,
        &quoted_directory,
        is_current,
    ))
}

/// Returns the content of a file with a new root key.
fn generate_root_key() -> Result<SecretString, DeploymentError> {
    let key = RootKey::generate()?;
    Ok(SecretString::new([key.to_text().expose(), "\n"].concat()))
}

/// Writes a directory like [`write_directory`], and records in it that its cluster waits for the
/// restore of the snapshot at `snapshot_path`.
fn prepare_restore(
    args: &Request<'_>,
    snapshot_path: &Path,
    root: &Path,
    directory: &str,
    nodes: Vec<PlannedNode>,
    root_key: &SecretString,
    notify: fn(Notice),
) -> Result<Prepared, DeploymentError> {
    let mut snapshot = ChosenSnapshot::new(snapshot_path, /* kept_id */ None, notify)?;
    // `fit` checks that the root key opens the snapshot, and returns the key file for the nodes.
    let key_file = snapshot.fit(root_key, /* kept_directory */ None)?;
    // This is `None` if the Ansible playbook can't use the snapshot, such as one from a pipe.
    let planned_restore = snapshot.plan(notify)?;

    write_directory(args, root, directory, &nodes, &key_file, notify)?;
    let recorded_path = planned_restore.as_ref().map(|restore| restore.file.clone());
    await_restore(root, &nodes, planned_restore)?;
    Ok(Prepared {
        nodes,
        has_postponed_settings: false,
        snapshot: recorded_path,
    })
}

/// Writes the files of a cluster with a new admin and new certificates into `root`. `directory` is
/// the same path as text.
fn write_directory(
    args: &Request<'_>,
    root: &Path,
    directory: &str,
    nodes: &[PlannedNode],
    root_key: &SecretString,
    notify: fn(Notice),
) -> Result<(), DeploymentError> {
    files::create_tree(
        &directories(root, nodes),
        &generate(args, nodes, directory, root_key, notify)?,
    )?;
    make_certificates_public(root);
    if !args.backup.is_empty() {
        recovery::create_key(root)?;
    }

    root_key_report::report(&NodeConfig::read_all(root)?, notify);
    Ok(())
}

/// Returns the directories that have to be created for the `nodes` in `root`, parents first.
fn directories(root: &Path, nodes: &[PlannedNode]) -> Vec<PathBuf> {
    let mut directories = Vec::new();
    if !root.is_dir() {
        directories.push(root.to_owned());
    }
    for node in nodes {
        directories.push(root.join(&node.name));
        if let Some(home) = &node.home {
            directories.push(Path::new(home).join("snapshots"));
        }
    }
    directories
}

/// Lets every user read `servers.crt` in `root`, whatever the umask is. A container that mounts
/// this file may run as another user.
fn make_certificates_public(root: &Path) {
    // Ignore the error: Windows and some file systems have no modes.
    let _ = system::set_mode(&root.join(SERVER_CERTIFICATES), PUBLIC);
}

/// Returns the path and content of each file.
fn generate(
    args: &Request<'_>,
    nodes: &[PlannedNode],
    directory: &str,
    root_key: &SecretString,
    notify: fn(Notice),
) -> Result<Vec<(PathBuf, SecretString)>, DeploymentError> {
    let admin = ApiKey::generate()?;
    let authority = new_authority()?;

    let mut files = Vec::from_iter(files::missing_git_ignore(Path::new(directory)));
    let mut add = |name: &str, text: &str| {
        files.push((
            Path::new(directory).join(name),
            SecretString::new(text.to_owned()),
        ));
    };

    for node in nodes {
        let name = &node.name;
        let (key, chain) = with_warnings(notify, |warnings| {
            new_key_pair(Some(&authority), &names_for(&node.host), warnings)
        })?;
        let has_audit = args.audit.unwrap_or(true);
        let mut config = SecretString::new(node.config(nodes, &admin.identity(), has_audit));
        for api in &args.apis {
            config = edit::enable(config.expose(), api.section())
                .map_err(|error| DeploymentError::Refused(error.to_string()))?;
        }
        add(&format!("{name}/{CONFIG_FILE}"), config.expose());
        add(&format!("{name}/{ROOT_KEY_FILE}"), root_key.expose());
        add(&format!("{name}/{KEY_FILE}"), key.expose());
        add(
            &format!("{name}/{CERTIFICATE_FILE}"),
            &encode_certificates(&chain),
        );
    }

    add(AUTHORITY_FILE, authority.to_pem().expose());
    add(
        SERVER_CERTIFICATES,
        &pem::encode_certificate(authority.certificate()),
    );
    add(ADMIN_KEY_FILE, api_key_line(&admin).expose());
    add(ADMIN_ENVIRONMENT, &admin_environment(nodes, directory));
    if let Some(inventory) = args.inventory(nodes, None, /* has_moved */ true)? {
        add(INVENTORY_FILE, inventory.expose());
    }
    Ok(files)
}

/// Returns the content of `admin.env`: the shell commands that let `kes` act as the admin. If the
/// admin's key file is missing, they keep the API key that the shell already has.
fn admin_environment(nodes: &[PlannedNode], directory: &str) -> String {
    let file = EnvironmentFile {
        purpose: "Lets 'kes' act as the admin of this cluster. Load it with: . ./admin.env",
        directory,
        sets: &[VariableSet::Kes],
        servers: &nodes.iter().map(PlannedNode::url).collect::<Vec<_>>(),
        vault_server: None,
        api_key_file: ADMIN_KEY_FILE,
        ca_file: Some(SERVER_CERTIFICATES),
        default_key: None,
    };
    with_optional_key(&file.for_shell(), ADMIN_KEY_FILE)
}
