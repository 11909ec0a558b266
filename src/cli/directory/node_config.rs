//! Reads and edits the configuration of a node in a directory of `kes init`. The environment
//! variables and the files that the configuration refers to need not exist on this machine.

use std::path::{Path, PathBuf};

use keswick_base::secret::SecretString;
use keswick_config::{edit, env};

use super::layout::PlannedNode;
use super::{CONFIG_FILE, node_directories};
use crate::failure::Failure;
use crate::files;

/// The text of a node's configuration. Settings are named by their path, such as `cluster.name`.
#[derive(Clone)]
pub(super) struct NodeConfig {
    /// Directory from which the configuration was read.
    pub(super) directory: PathBuf,
    pub(super) text: SecretString,
}

/// Splits the path of a setting into its sections and its key.
fn split(setting: &str) -> (Vec<&str>, &str) {
    let mut section = Vec::from_iter(setting.split('.'));
    let key = section.pop().unwrap_or_default();
    (section, key)
}

impl NodeConfig {
    /// Reads the configurations of all nodes in `directory`, of which there is at least one.
    pub(super) fn read_all(directory: &Path) -> Result<Vec<Self>, Failure> {
        let read = |directory: PathBuf| {
            let config = Self {
                text: files::read_text(&directory.join(CONFIG_FILE))?,
                directory,
            };
            edit::settings(config.text.expose(), &[]).map_err(|error| config.refused(&error))?;
            Ok(config)
        };
        node_directories(directory)?.into_iter().map(read).collect()
    }

    /// Returns the value of `setting`, or `None` if it is missing or names a variable that is not
    /// set.
    pub(super) fn get(&self, setting: &str) -> Option<String> {
        let (section, key) = split(setting);
        let settings = edit::settings(self.text.expose(), &section).ok()?;
        let (_, value) = settings.into_iter().find(|(name, _)| name == key)?;
        match env::reference(&value) {
            Some(variable) => env::process_variable(variable),
            None => Some(value),
        }
    }

    pub(super) fn set(&mut self, setting: &str, value: &str) -> Result<(), Failure> {
        let (section, key) = split(setting);
        self.text = edit::set(self.text.expose(), &section, key, value)
            .map_err(|error| self.refused(&error))?;
        Ok(())
    }

    /// Turns `setting` into comments that start with `marker`.
    pub(super) fn comment_out(&mut self, setting: &str, marker: &str) -> Result<(), Failure> {
        let (section, key) = split(setting);
        self.text = edit::comment_out(self.text.expose(), &section, key, marker)
            .map_err(|error| self.refused(&error))?;
        Ok(())
    }

    /// Sets the name and the addresses of `node`.
    pub(super) fn set_addresses(&mut self, node: &PlannedNode) -> Result<(), Failure> {
        let interface = node.home.as_ref().map_or("", |_| &node.host);
        self.set("address", &format!("{interface}:{}", node.port))?;
        self.set("cluster.name", &node.name)?;
        self.set("cluster.address", &format!("{interface}:{}", node.port + 1))?;
        self.set("cluster.advertise", &node.address(node.port + 1))?;
        self.get("cluster.api")
            .map_or(Ok(()), |_| self.set("cluster.api", &node.url()))
    }

    /// Returns where the node runs. Its `home` is spelled as in the configuration, even if the
    /// directory has moved since.
    pub(super) fn node(&self) -> Result<PlannedNode, Failure> {
        let host_and_port = |setting| {
            let address = self.get(setting).unwrap_or_default();
            let parts = address.rsplit_once(':').and_then(|(host, port)| {
                Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
            });
            parts.ok_or_else(|| self.refused(&format!("'{setting}' has no usable port")))
        };

        let name = self.directory.file_name().unwrap_or_default();
        let folders = ["cluster.path", "tls.cert"]
            .map(|setting| Some(Path::new(&self.get(setting)?).parent()?.to_owned()));
        let home = folders
            .into_iter()
            .flatten()
            .find(|folder| folder.ends_with(name));

        Ok(PlannedNode {
            name: name.to_string_lossy().into_owned(),
            host: host_and_port("cluster.advertise")?.0,
            port: host_and_port("address")?.1,
            home: home.map(|home| home.to_string_lossy().into_owned()),
        })
    }

    /// Returns an error that names the file.
    pub(super) fn refused(&self, problem: &dyn std::fmt::Display) -> Failure {
        Failure::Refused(format!(
            "{}: {problem}",
            self.directory.join(CONFIG_FILE).display()
        ))
    }
}
