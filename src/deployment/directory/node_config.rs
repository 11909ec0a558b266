//! Reads and edits the configuration of a node in a directory of `kes init`. The environment
//! variables and the files that the configuration refers to need not exist on this machine.

use std::path::{Path, PathBuf};

use keswick_base::identity::Identity;
use keswick_base::name::is_valid_name;
use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_base::text::quoting::quote;
use keswick_config::{edit, env, parse_switch};
use keswick_wire::cluster::MemberStatus;

use super::certificates::{CERTIFICATE_FILE, KEY_FILE};
use super::layout::PlannedNode;
use super::{CONFIG_FILE, REMOVAL_FILE, check_not_encrypted, node_directories, node_folders};
use crate::DeploymentError;

/// The text of a node's configuration. Settings are named by their path, such as `cluster.name`.
#[derive(Clone)]
pub struct NodeConfig {
    /// Directory from which the configuration was read.
    pub directory: PathBuf,
    /// Content of the file, including unsaved changes.
    pub text: SecretString,
}

/// Splits the path of a setting into its sections and its key.
fn split_setting(setting: &str) -> (Vec<&str>, &str) {
    let mut section = setting.split('.').collect::<Vec<_>>();
    let key = section.pop().unwrap_or_default();
    (section, key)
}

/// Splits `HOST:PORT`, and removes the brackets of an IPv6 host. Returns `None` without a port.
fn split_host_port(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok()?;
    Some((host.trim_matches(['[', ']']).to_owned(), port))
}

impl NodeConfig {
    /// Reads the configurations of all nodes in `directory`, of which there is at least one.
    pub fn read_all(directory: &Path) -> Result<Vec<Self>, DeploymentError> {
        node_directories(directory)?
            .into_iter()
            .map(Self::read)
            .collect()
    }

    /// Reads the configurations of the nodes that `directory` marks as removed. Skips unreadable
    /// ones.
    pub fn read_removed(directory: &Path) -> Vec<Self> {
        node_folders(directory, true)
            .unwrap_or_default()
            .into_iter()
            .flat_map(Self::read)
            .collect()
    }

    /// Returns whether the directory lists the node as a former member.
    pub fn is_marked_as_removed(&self) -> bool {
        self.directory.join(REMOVAL_FILE).exists()
    }

    /// Reads the configuration of the node `name` in `directory`, even of a removed member. Returns
    /// `None` if there is none.
    pub fn find(directory: &Path, name: &str) -> Result<Option<Self>, DeploymentError> {
        let folder = directory.join(name);
        let exists = is_valid_name(name) && folder.join(CONFIG_FILE).is_file();
        if !exists {
            return Ok(None);
        }
        Self::read(folder).map(Some)
    }

    /// Reads the configuration in the `directory` of one node.
    pub fn read(directory: PathBuf) -> Result<Self, DeploymentError> {
        let path = directory.join(CONFIG_FILE);
        let text = files::read_text(&path)?;
        check_not_encrypted(&path, text.expose().as_bytes())?;

        let config = Self { directory, text };
        // Parse the text only to reject a malformed file.
        edit::settings(config.text.expose(), &[]).map_err(|error| config.refused(&error))?;
        Ok(config)
    }

    /// Writes the configuration back, unless it is unchanged.
    pub fn save(&self) -> Result<(), DeploymentError> {
        let path = self.directory.join(CONFIG_FILE);
        if files::read_text(&path)?.expose() != self.text.expose() {
            files::rewrite(&path, self.text.expose())?;
        }
        Ok(())
    }

    /// Returns the node's name in the cluster.
    pub fn name(&self) -> String {
        let folder = self.directory.file_name().unwrap_or_default();
        self.get("cluster.name")
            .unwrap_or_else(|| folder.to_string_lossy().into_owned())
    }

    /// Returns the address at which other nodes reach the node, or `None` if it is unknown.
    pub fn cluster_address(&self) -> Option<String> {
        self.get("cluster.advertise")
            .or_else(|| self.get(&format!("cluster.members.{}", self.name())))
            .or_else(|| self.get("cluster.address"))
    }

    /// Returns whether the node has a home, and so is not a service on its own host.
    pub(crate) fn runs_on_this_machine(&self) -> Result<bool, DeploymentError> {
        Ok(self.node()?.home.is_some())
    }

    /// Returns whether the node's home is this very directory, and not another copy of it. The
    /// files here are then the ones that the node uses.
    pub fn runs_from_this_directory(&self) -> bool {
        let Some(home) = self.node().ok().and_then(|node| node.home) else {
            return false;
        };
        let Ok(home) = Path::new(&home).canonicalize() else {
            return false;
        };
        self.directory
            .canonicalize()
            .is_ok_and(|directory| directory == home)
    }

    /// Returns whether `tls.key` and `tls.cert` name the usual files in the node's directory.
    pub fn reads_own_key_pair(&self) -> bool {
        let reads = |setting, file| {
            self.get(setting)
                .is_some_and(|path| files::is_same_file(path.as_ref(), &self.directory.join(file)))
        };
        reads("tls.cert", CERTIFICATE_FILE) && reads("tls.key", KEY_FILE)
    }

    /// Returns the name and the value of each setting that is an absolute path, except for the
    /// audit log and the rules of policies.
    pub fn named_files(&self) -> Result<Vec<(String, PathBuf)>, DeploymentError> {
        let mut paths =
            edit::absolute_paths(self.text.expose()).map_err(|error| self.refused(&error))?;
        paths
            .retain(|(setting, _)| setting != "audit.file.path" && !setting.starts_with("policy."));
        Ok(paths
            .into_iter()
            .map(|(setting, path)| (setting, path.into()))
            .collect())
    }

    /// Replaces each occurrence of the path `old`.
    pub fn replace_path(&mut self, old: &str, new: &str) {
        // The file has its paths in quotes, so escape both in the same way. Drop the quotes
        // themselves, because `old` may be only a part of a path.
        let [old, new] = [old, new].map(|path| quote(path).trim_matches('"').to_owned());
        self.text = SecretString::new(self.text.expose().replace(&old, &new));
    }

    /// Turns the entries of `cluster.members` that `is_member` rejects into comments. Otherwise
    /// nodes that form a new cluster with this configuration would wait for those former members.
    pub fn retain_members(
        &mut self,
        is_member: impl Fn(&str) -> bool,
    ) -> Result<(), DeploymentError> {
        let listed_names = edit::keys(self.text.expose(), &["cluster", "members"]);
        for name in listed_names.map_err(|error| self.refused(&error))? {
            if !is_member(&name) {
                self.comment_out(&format!("cluster.members.{name}"), "# ")?;
            }
        }
        Ok(())
    }

    /// Adds the `members` that `cluster.members` lacks. Without them, the node could form a second
    /// cluster after the loss of its disk. A configuration that lists no members is left unchanged.
    pub fn add_missing_members(&mut self, members: &[MemberStatus]) -> Result<(), DeploymentError> {
        let listed_names = edit::keys(self.text.expose(), &["cluster", "members"])
            .map_err(|error| self.refused(&error))?;
        if listed_names.is_empty() {
            return Ok(());
        }

        for member in members {
            if !listed_names.contains(&member.name) && is_valid_name(&member.name) {
                self.set(&format!("cluster.members.{}", member.name), &member.address)?;
            }
        }
        Ok(())
    }

    /// Returns the value of `setting`. A reference to an environment variable is resolved in this
    /// process. Returns `None` if the setting is missing, or its variable is not set.
    pub fn get(&self, setting: &str) -> Option<String> {
        let (section, key) = split_setting(setting);
        let settings = edit::settings(self.text.expose(), &section).ok()?;
        let (_, value) = settings.into_iter().find(|(name, _)| name == key)?;
        match env::reference(&value) {
            Some(variable) => env::process_variable(variable),
            None => Some(value),
        }
    }

    /// Returns whether `setting` is turned on, in any spelling that a server accepts.
    pub fn is_on(&self, setting: &str) -> bool {
        self.get(setting).as_deref().and_then(parse_switch) == Some(true)
    }

    /// Returns the setting `cluster.id` as a cluster reports it, or `None` if it is not set.
    pub fn cluster_id(&self) -> Option<String> {
        Some(self.get("cluster.id")?.to_ascii_lowercase())
    }

    /// Returns the setting `admin.identity` as a server reads it, or `None` if it is not set.
    pub fn admin(&self) -> Option<String> {
        Some(Identity::from_user_input(&self.get("admin.identity")?).to_string())
    }

    /// Returns whether the configuration has `setting`, which may be a section.
    pub fn has(&self, setting: &str) -> bool {
        let (section, key) = split_setting(setting);
        edit::keys(self.text.expose(), &section)
            .is_ok_and(|keys| keys.iter().any(|other| other == key))
    }

    /// Changes or adds a `setting` such as `cluster.id`, without saving the file.
    pub fn set(&mut self, setting: &str, value: &str) -> Result<(), DeploymentError> {
        let (section, key) = split_setting(setting);
        self.text = edit::set(self.text.expose(), &section, key, value)
            .map_err(|error| self.refused(&error))?;
        Ok(())
    }

    /// Turns `setting` into comments that start with `marker`.
    pub fn comment_out(&mut self, setting: &str, marker: &str) -> Result<(), DeploymentError> {
        let (section, key) = split_setting(setting);
        self.text = edit::comment_out(self.text.expose(), &section, key, marker)
            .map_err(|error| self.refused(&error))?;
        Ok(())
    }

    /// Sets the name and the addresses of `node`. The port for other nodes is the one after the
    /// port for clients.
    pub fn set_addresses(&mut self, node: &PlannedNode) -> Result<(), DeploymentError> {
        // A node on this machine listens only at its host address, and a service on all interfaces.
        let interface = if node.home.is_some() {
            node.host.as_str()
        } else {
            ""
        };
        self.set("address", &format!("{interface}:{}", node.port))?;
        self.set("cluster.name", &node.name)?;
        self.set("cluster.address", &format!("{interface}:{}", node.port + 1))?;
        self.set("cluster.advertise", &node.address(node.port + 1))?;
        if self.get("cluster.api").is_some() {
            self.set("cluster.api", &node.url())?;
        }
        Ok(())
    }

    /// Returns where the node runs: its host, its port for clients, and its home, if it has one.
    pub fn node(&self) -> Result<PlannedNode, DeploymentError> {
        let host_and_port = |setting: &str, address: Option<String>| {
            address
                .as_deref()
                .and_then(split_host_port)
                .ok_or_else(|| self.refused(&format!("'{setting}' has no usable port")))
        };
        let (host, _) = host_and_port("cluster.advertise", self.cluster_address())?;
        let (_, port) = host_and_port("address", self.get("address"))?;

        let name = self.directory.file_name().unwrap_or_default();
        Ok(PlannedNode {
            name: name.to_string_lossy().into_owned(),
            host,
            port,
            home: self.home(),
        })
    }

    /// Returns the node's home, or `None` for a service on its own host. The path is spelled as in
    /// the configuration, even if the directory has moved since.
    fn home(&self) -> Option<String> {
        // A home has the node's name, and contains the node's data or its certificate.
        let name = self.directory.file_name().unwrap_or_default();
        ["cluster.path", "tls.cert"]
            .into_iter()
            .find_map(|setting| {
                let path = self.get(setting)?;
                let folder = Path::new(&path).parent()?;
                folder
                    .ends_with(name)
                    .then(|| folder.to_string_lossy().into_owned())
            })
    }

    /// Returns an error that names the file.
    pub fn refused(&self, problem: &dyn std::fmt::Display) -> DeploymentError {
        DeploymentError::Refused(format!(
            "{}: {problem}",
            self.directory.join(CONFIG_FILE).display()
        ))
    }
}
