//! Compares the files on one host with those of its node in the
//! [deployment directory](crate::directory). Also encodes the input of the Ansible role's script
//! `write.sh`.
//!
//! Three states of each file are compared: *installed* on the host, *wanted* by the directory, and
//! *recorded* when this directory last deployed it.
//!
//! The record has a set of acceptable digests for each file, in which `None` means that the file is
//! absent. During a deployment, the set has the old and the new digest. An installed file that
//! matches none was changed by hand or from another copy of the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keswick_base::os::files;
use keswick_base::secret::SecretBytes;
use keswick_config::edit;
use keswick_crypto::tls::pem;
use serde::{Deserialize, Serialize};
use zeroize::Zeroize as _;

use super::report::Report;
use crate::DeploymentError;
use crate::directory::certificates::{CERTIFICATE_FILE, KEY_FILE};
use crate::directory::deployed::DeployedNode;
use crate::directory::node_config::NodeConfig;
use crate::directory::{CONFIG_FILE, SERVICE_HOME, check_not_encrypted, refused};

/// The setting with the path of the root key file.
pub(super) const ROOT_KEY_FILE: &str = "cluster.root_key.file";

const PEM_START: &[u8] = b"-----BEGIN ";

/// Contents by file name.
pub(super) type Files = BTreeMap<String, SecretBytes>;

/// Input or output of a script. It contains files, so it wipes itself.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SecretText(pub(super) String);

impl Drop for SecretText {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

/// One host of the inventory.
pub(super) struct Host<'a> {
    /// Name of its node.
    pub(super) name: String,
    pub(super) config: &'a NodeConfig,
    /// What this directory has deployed to the host.
    pub(super) record: DeployedNode,
    pub(super) has_package: bool,
    pub(super) is_running: bool,
    /// Whether the running node has reported that no client depends on it.
    pub(super) serves_nothing: bool,
    /// Whether `/var/lib/kes` has any file.
    pub(super) has_data: bool,
    /// The files in `/etc/kes`, without the package's sample configuration.
    pub(super) installed: Files,
    /// The files that the host should have.
    pub(super) wanted: Files,
}

impl<'a> Host<'a> {
    /// Parses the `report` of the script `inspect.sh`, and reads the node's folder.
    pub(super) fn new(
        config: &'a NodeConfig,
        record: DeployedNode,
        report: &str,
    ) -> Result<Self, DeploymentError> {
        let name = config.name();
        let report = Report::parse(report).ok_or_else(|| {
            refused(&format!(
                "{name} was not inspected; name a failed host in 'kes_dead_hosts', and don't use \
                 '--limit'"
            ))
        })?;

        Ok(Self {
            wanted: read_folder(config)?,
            has_package: report.has("package"),
            is_running: report.has("running"),
            // The script can't tell. The planner queries the node later, if that matters.
            serves_nothing: false,
            has_data: report.has("data"),
            installed: report.files,
            name,
            config,
            record,
        })
    }

    /// Returns whether no node has ever been set up on the host.
    fn is_unused(&self) -> bool {
        !self.is_running && !self.has_data && self.is_blank()
    }

    /// Returns whether the host has none of the node's files.
    pub(super) fn is_blank(&self) -> bool {
        self.wanted
            .keys()
            .all(|file| !self.installed.contains_key(file))
    }

    /// Returns the names of the files that the directory has, or has deployed.
    fn managed_files(&self) -> BTreeSet<&str> {
        self.wanted
            .keys()
            .chain(self.record.files.keys())
            .map(String::as_str)
            .collect()
    }

    /// Returns the names of the files that have to be written or removed.
    pub(super) fn changes(&self) -> Vec<&str> {
        self.managed_files()
            .into_iter()
            .filter(|file| digest(&self.installed, file) != digest(&self.wanted, file))
            .collect()
    }

    /// Returns the names of the files whose change would destroy content that this directory has
    /// not deployed. A host that has none of the node's files has no conflicts.
    pub(super) fn conflicts(&self) -> Vec<&str> {
        if self.is_blank() {
            return Vec::new();
        }

        let is_as_recorded = |file: &str| match self.record.files.get(file) {
            Some(digests) => digests.contains(&digest(&self.installed, file)),
            None => !self.installed.contains_key(file),
        };

        let mut files = self.changes();
        files.retain(|file| !is_as_recorded(file));
        files
    }

    /// Notes in `record` that each file may now be the installed or the wanted one, so that an
    /// interrupted deployment causes no conflict. Also marks a change as unfinished, and deletes
    /// the removal file of a former member. The caller saves the record.
    pub(super) fn begin_changes(&mut self) {
        self.record.is_unfinished |= !self.changes().is_empty();
        self.record.was_removed = false;

        let entries = self.managed_files().into_iter().map(|file| {
            let digests = [&self.installed, &self.wanted].map(|files| digest(files, file));
            (file.to_owned(), BTreeSet::from(digests))
        });
        self.record.files = entries
            .filter(|(_, digests)| digests.iter().any(Option::is_some))
            .collect();
    }

    /// Returns the input of the script `write.sh` that changes the files `from` one state `to`
    /// another. Each line has the old and the new digest, the new content, and the name. The digest
    /// and the content of a missing file are empty.
    pub(super) fn script_input(&self, from: &Files, to: &Files) -> SecretText {
        let mut input = String::new();
        for file in self.changes() {
            let [old, new] = [from, to].map(|files| digest(files, file).unwrap_or_default());
            input.push_str(&format!("{old}:{new}:"));
            if let Some(content) = to.get(file) {
                STANDARD.encode_string(content.expose(), &mut input);
            }
            input.push_str(&format!(":{file}\n"));
        }
        SecretText(input)
    }

    /// Returns the name of the root key file, or `None` if the directory doesn't deploy one.
    pub(super) fn root_key_file(&self) -> Option<String> {
        configured_file(self.config, ROOT_KEY_FILE).filter(|file| self.wanted.contains_key(file))
    }

    /// Fails if the directory lacks a file that the node needs, as a clone without secrets does.
    pub(super) fn check_complete(&self) -> Result<(), DeploymentError> {
        let root_key = configured_file(self.config, ROOT_KEY_FILE);
        for file in named_files(self.config)? {
            if self.wanted.contains_key(&file) {
                continue;
            }

            let is_installed = self.installed.contains_key(&file);
            let host_has_deployed_copy = is_installed && self.record.files.contains_key(&file);
            let host_lacks_root_key_too = !is_installed && root_key.as_ref() == Some(&file);
            let remedy = if host_has_deployed_copy {
                "add '-e kes_keep=hosts' to take the files from the hosts"
            } else if host_lacks_root_key_too {
                "copy it from another node"
            } else {
                // The operator may provide any other file on the host.
                continue;
            };
            return Err(refused(&format!(
                "the directory has lost {}/{file}; {remedy}",
                self.name
            )));
        }
        Ok(())
    }

    /// Returns whether a new node may be installed on the host: it is unused, or this directory has
    /// set it up.
    pub(super) fn is_free_for_new_node(&self) -> bool {
        // Without changes, the host already has exactly this node's files.
        if self.is_unused() || self.changes().is_empty() {
            return true;
        }

        let was_deployed_from_here = !self.record.files.is_empty();
        if !self.record.was_removed {
            return was_deployed_from_here;
        }

        // The host of a removed member may have another use by now, so it must still have exactly
        // the files that were deployed.
        let is_unchanged = self
            .record
            .files
            .iter()
            .all(|(file, digests)| digests.contains(&digest(&self.installed, file)));
        was_deployed_from_here && is_unchanged && !self.is_blank()
    }

    /// Returns whether `file` may change while it is unknown whether the node is a member. The
    /// repair of a cluster may need the node's configuration, its TLS key pair, and CA
    /// certificates. Any other file may hold a secret of the cluster, which only members may get.
    pub(super) fn is_repair_file(&self, file: &str) -> bool {
        let content = self.wanted.get(file).or(self.installed.get(file));
        let has_only_certificates = content.is_some_and(|content| {
            // Count all PEM blocks, because `pem::certificates` skips a private key.
            let pem_starts = content
                .expose()
                .windows(PEM_START.len())
                .filter(|text| *text == PEM_START);
            pem::certificates(content.expose())
                .is_ok_and(|certificates| certificates.len() == pem_starts.count())
        });
        has_only_certificates || [CONFIG_FILE, KEY_FILE, CERTIFICATE_FILE].contains(&file)
    }

    /// Returns whether the root keys or the join secrets of an installed node would change.
    pub(super) fn changes_shared_secrets(&self) -> bool {
        let Some(installed) = self.installed.get(CONFIG_FILE) else {
            return false;
        };

        ["root_key", "join_secret"].into_iter().any(|section| {
            let settings = |config: &SecretBytes| {
                let text = str::from_utf8(config.expose()).unwrap_or_default();
                edit::settings(text, &["cluster", section]).unwrap_or_default()
            };
            let file = configured_file(self.config, &format!("cluster.{section}.file"));
            settings(installed) != settings(&self.wanted[CONFIG_FILE])
                || file.is_some_and(|file| self.changes().contains(&&*file))
        })
    }
}

/// Returns the name of the file that `setting` names in `/etc/kes`, or `None` if it names none
/// there.
pub(super) fn configured_file(config: &NodeConfig, setting: &str) -> Option<String> {
    let path = config.get(setting)?;
    let file = Path::new(&path).strip_prefix(SERVICE_HOME).ok()?.to_str()?;
    Some(file.to_owned())
}

/// Returns the digest of `file`, or `None` if it is missing.
pub(super) fn digest(files: &Files, file: &str) -> Option<String> {
    Some(files::digest(files.get(file)?.expose()))
}

/// Reads the configuration of a node, and the files in its folder that it names. Other files, such
/// as an editor's backup of a plain root key, must not reach a host.
pub(super) fn read_folder(config: &NodeConfig) -> Result<Files, DeploymentError> {
    let mut contents = Files::new();
    for file in named_files(config)? {
        let path = config.directory.join(&file);
        if path.is_file() {
            let content = files::read(&path)?;
            check_not_encrypted(&path, content.expose())?;
            contents.insert(file, content);
        }
    }
    Ok(contents)
}

/// Returns the names of the files in `/etc/kes` that a node with `config` reads.
pub(super) fn named_files(config: &NodeConfig) -> Result<BTreeSet<String>, DeploymentError> {
    let names = config.named_files()?.into_iter().filter_map(|(_, path)| {
        let file = path.strip_prefix(SERVICE_HOME).ok()?.to_str()?;
        // Only visible files directly in `/etc/kes` are deployed. A line break would split a line
        // of the scripts' input.
        (!file.contains(['/', '\n']) && !file.starts_with('.')).then(|| file.to_owned())
    });
    Ok(names.chain([CONFIG_FILE.to_owned()]).collect())
}
