//! Selects the files that a directory file contains.
//!
//! These are the files that a restore or a colleague needs. The admin's API key, a node's data and
//! the credentials of applications other than MinIO and the backup job are never among them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::decoding;
use keswick_config::{edit, env};
use keswick_node::{KeyProtection, RootKeyFile};

use super::{KEY_FILE, RECORD_FILE};
use crate::DeploymentError;
use crate::directory::certificates::{AUTHORITY_FILE, NEXT_AUTHORITY_FILE};
use crate::directory::inventory::INVENTORY_FILE;
use crate::directory::node_config::NodeConfig;
use crate::directory::{
    ADMIN_KEY_FILE, CONFIG_FILE, DEFAULT_DIRECTORY, REMOVAL_FILE, SERVICE_HOME,
    check_not_encrypted, deployed, read_visible_files, refused, root_key_archive,
};
use crate::environment_file::SERVER_CERTIFICATES;

/// The folders beside the directory that the playbook installs.
pub(crate) const ACCESS_FOLDERS: [&str; 2] = ["backup-access", "minio-access"];

/// Settings whose absolute paths are not files that a node needs.
const DATA_SETTINGS: [&str; 3] = ["cluster.path", "cluster.snapshots.directory", "keystore."];

/// The packed files by path. Each path begins with `kes-cluster` or one of the [`ACCESS_FOLDERS`].
#[derive(Default)]
pub(crate) struct Contents(pub(crate) BTreeMap<PathBuf, SecretBytes>);

impl Contents {
    /// Reads the files of `directory`. Also returns the IDs of the root keys whose plain text was
    /// left out.
    pub(crate) fn read(directory: &Path) -> Result<(Self, BTreeSet<String>), DeploymentError> {
        let directory = &directory
            .canonicalize()
            .map_err(files::failed("open", directory))?;
        let mut paths = Vec::from(
            [
                AUTHORITY_FILE,
                NEXT_AUTHORITY_FILE,
                SERVER_CERTIFICATES,
                INVENTORY_FILE,
                deployed::RECORD_FILE,
            ]
            .map(PathBuf::from),
        );
        let mut nodes = NodeConfig::read_all(directory)?;
        nodes.extend(NodeConfig::read_removed(directory));
        for node in &nodes {
            let folder = Path::new(node.directory.file_name().unwrap_or_default());
            paths.extend([CONFIG_FILE, REMOVAL_FILE].map(|name| folder.join(name)));
            for (_, path) in node.named_files()? {
                let name = Path::new(path.file_name().unwrap_or_default());
                paths.push(folder.join(name));
                // Nodes on one machine may share files beside their folders.
                paths.extend(node.runs_on_this_machine()?.then(|| name.to_owned()));
            }
        }

        let mut contents = Self::default();
        let top = Path::new(DEFAULT_DIRECTORY);
        let is_excluded = |path: &Path| {
            let mut names = [ADMIN_KEY_FILE, KEY_FILE, RECORD_FILE].into_iter();
            names.any(|name| path.ends_with(name))
        };
        for path in paths.iter().filter(|path| !is_excluded(path)) {
            let source = directory.join(path);
            if source.is_file() {
                contents.0.insert(top.join(path), files::read(&source)?);
            }
        }

        let archive = root_key_archive::FOLDER;
        let folders = ACCESS_FOLDERS.map(|name| (directory.with_file_name(name), name.into()));
        for (source, target) in [(directory.join(archive), top.join(archive))]
            .into_iter()
            .chain(folders)
            .filter(|(source, _)| source.is_dir())
        {
            for (name, content) in read_visible_files(&source)? {
                contents.0.insert(target.join(name), content);
            }
        }

        for (path, content) in &contents.0 {
            check_not_encrypted(path, content.expose())?;
        }
        let left_out = contents.protect_root_keys();
        Ok((contents, left_out))
    }

    /// Replaces each plain root key that is also wrapped or split with that form, in all files.
    /// Returns the IDs of these keys.
    fn protect_root_keys(&mut self) -> BTreeSet<String> {
        let (current_files, all_files) = (self.current_key_files(), self.key_files());
        let mut left_out = BTreeSet::new();
        for (plain, plain_line) in all_files.iter().flat_map(RootKeyFile::keys) {
            // If the nodes have the key, only their form counts: the operator may have given up
            // the service or the shares of an archived form.
            let is_same = |(key, _): &(KeyProtection, &str)| key.id() == plain.id();
            let mut current_keys = current_files.iter().flat_map(RootKeyFile::keys);
            let files = if current_keys.any(|key| is_same(&key)) {
                &current_files
            } else {
                &all_files
            };
            let mut forms = files.iter().flat_map(RootKeyFile::keys).filter(is_same);
            let protected = forms.find(|(key, _)| key.wrapped().is_some());
            let (None, Some((_, protected_line))) = (plain.wrapped(), protected) else {
                continue;
            };

            let archived_name = format!("/{}.plain.", plain.id());
            self.0
                .retain(|path, _| !path.to_string_lossy().contains(&archived_name));
            for content in self.0.values_mut() {
                let decoded = decoding::utf8(content.expose());
                let text = str::from_utf8(&decoded).unwrap_or_default();
                if text.contains(plain_line) {
                    let replaced = text.replace(plain_line, protected_line).into_bytes();
                    drop(decoded);
                    *content = replaced.into();
                }
            }
            left_out.insert(plain.id().to_string());
        }
        left_out
    }

    /// Returns the configurations of the nodes, without removed members.
    pub(crate) fn configs(&self) -> Vec<NodeConfig> {
        let configs = self.0.iter().filter(|(path, _)| {
            path.starts_with(DEFAULT_DIRECTORY)
                && path.ends_with(CONFIG_FILE)
                && !self.0.contains_key(&path.with_file_name(REMOVAL_FILE))
        });
        configs
            .map(|(path, content)| NodeConfig {
                directory: path.parent().unwrap_or(path).to_owned(),
                text: SecretString::new(
                    String::from_utf8_lossy(&decoding::utf8(content.expose())).into_owned(),
                ),
            })
            .collect()
    }

    /// Returns the packed file that the setting `path` of `node` names, if there is one.
    fn named_file(&self, node: &NodeConfig, path: &Path) -> Option<&SecretBytes> {
        let name = path.file_name()?;
        let shared_file = || self.0.get(&node.directory.with_file_name(name));
        self.0.get(&node.directory.join(name)).or_else(shared_file)
    }

    /// Returns the root key file of each node that has one.
    pub(crate) fn current_key_files(&self) -> Vec<RootKeyFile> {
        let key_file = |node: &NodeConfig| {
            let path = node.get("cluster.root_key.file")?;
            RootKeyFile::parse("", self.named_file(node, path.as_ref())?.expose()).ok()
        };
        self.configs().iter().filter_map(key_file).collect()
    }

    /// Fails if a node's folder should have a root key file, but has lost it.
    pub(crate) fn check_has_root_keys(&self) -> Result<(), DeploymentError> {
        for node in self.configs() {
            let Some(path) = node.get("cluster.root_key.file").map(PathBuf::from) else {
                continue;
            };
            let home = node.node()?.home.unwrap_or_else(|| SERVICE_HOME.to_owned());
            let content = self.named_file(&node, &path).map(SecretBytes::expose);
            if path.starts_with(home) && RootKeyFile::parse("", content.unwrap_or(&[])).is_err() {
                return Err(refused(&format!(
                    "the root key in '{}' is missing or damaged. Put it back; '{}' beside that \
                     folder has a copy",
                    node.directory.display(),
                    root_key_archive::FOLDER
                )));
            }
        }
        Ok(())
    }

    /// Returns all files with root keys, including former keys.
    pub(crate) fn key_files(&self) -> Vec<RootKeyFile> {
        self.0
            .values()
            .filter_map(|content| RootKeyFile::parse("", content.expose()).ok())
            .collect()
    }

    pub(crate) fn root_key_ids(&self) -> BTreeSet<String> {
        let keys = self
            .key_files()
            .into_iter()
            .flat_map(|file| file.protections());
        keys.map(|key| key.id().to_string()).collect()
    }

    /// Names what a restore needs besides these files and a snapshot. Returns `None` if nothing.
    pub(crate) fn reminder(&self) -> Option<String> {
        let mut needs = BTreeSet::new();
        for key in self
            .current_key_files()
            .iter()
            .flat_map(RootKeyFile::protections)
        {
            let shares = key.shares().map(|_| "its key shares".to_owned());
            let services = key.services().map(|name| format!("the service '{name}'"));
            let ways = shares.into_iter().chain(services).collect::<Vec<_>>();
            if !ways.is_empty() {
                needs.insert(format!("for root key {}, {}", key.id(), ways.join(" or ")));
            }
        }

        for node in self.configs() {
            if node.has("keystore") {
                needs.insert("the keys in the external keystore".to_owned());
            }
            for (setting, path) in node.named_files().unwrap_or_default() {
                let is_data = DATA_SETTINGS.iter().any(|data| setting.starts_with(data));
                if !is_data && self.named_file(&node, &path).is_none() {
                    needs.insert(format!("the file {}", path.display()));
                }
            }
            let values = edit::values(node.text.expose()).unwrap_or_default();
            let variables = values.iter().filter_map(|(_, value)| env::reference(value));
            needs.extend(variables.map(|name| format!("the variable {name}")));
        }

        (!needs.is_empty()).then(|| {
            format!(
                "a restore also needs what the recovery key cannot bring back: {}",
                Vec::from_iter(needs).join("; ")
            )
        })
    }
}

/// Fails if two of the `nodes` have one address. A restore would take the copy for a member.
pub(super) fn check_no_copies(nodes: &[NodeConfig]) -> Result<(), DeploymentError> {
    let mut folders = BTreeMap::new();
    for node in nodes {
        let address = node.cluster_address();
        if let Some(first) = address.and_then(|address| folders.insert(address, &node.directory)) {
            return Err(refused(&format!(
                "'{}' and '{}' configure the same node. Move the copy elsewhere",
                first.display(),
                node.directory.display()
            )));
        }
    }
    Ok(())
}
