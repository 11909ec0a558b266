//! The file `service.env`, which has the variables of an application as literal values. systemd
//! and `MINIO_CONFIG_ENV_FILE` can read it.

use std::path::Path;

use keswick_base::secret::SecretString;
use keswick_crypto::api_key::ApiKey;

use crate::environment_file::{DEFAULT_KEY, EnvironmentFile, KES_VARIABLES, MINIO_VARIABLES};
use crate::terminal::output::shell_word;

pub(super) const SERVICE_FILE: &str = "service.env";

/// Start of the line that keeps the value of `--service-dir` for a repeated command.
const DIRECTORY_LINE: &str = "KES_SERVICE_DIR=";

/// Parses the value of `--service-dir`.
pub(super) fn parse_directory(text: &str) -> Result<String, &'static str> {
    match text.starts_with('/') && shell_word(text) == text {
        true => Ok(text.to_owned()),
        false => Err("must be an absolute path of letters, digits and '/._-'"),
    }
}

/// Returns the value of `--service-dir` with which the file `text` was written, if it was given.
pub(super) fn kept_directory(text: &str) -> Option<String> {
    text.lines()
        .find_map(|line| line.strip_prefix(DIRECTORY_LINE))
        .map(str::to_owned)
}

/// Content of the file.
pub(super) struct ServiceFile<'a> {
    /// The shell file with the same values.
    pub(super) environment: &'a EnvironmentFile<'a>,
    pub(super) api_key: &'a ApiKey,
    /// MinIO's default key, or `None` if the application is no object store.
    pub(super) default_key: Option<&'a str>,
    /// Value of `--service-dir`, if this or an earlier command has given it.
    pub(super) directory: Option<&'a str>,
}

impl ServiceFile<'_> {
    /// Returns the text of the file, with the lines that the user has added to the `old` text.
    pub(super) fn text(&self, old: &str) -> SecretString {
        let [server, ca, api_key] = self.default_key.map_or(KES_VARIABLES, |_| MINIO_VARIABLES);
        let directory = self.directory;

        let mut start = assignment(server, &self.environment.servers.join(","));
        if let Some(file) = self.environment.ca_file {
            let path = Path::new(directory.unwrap_or(self.environment.directory)).join(file);
            start += &assignment(ca, &path.to_string_lossy());
        }
        start.extend(self.default_key.map(|key| assignment(DEFAULT_KEY, key)));
        start.extend(directory.map(|directory| format!("{DIRECTORY_LINE}{directory}\n")));

        let secret = self.api_key.to_text();
        let mut parts = vec![&start, api_key, "=", secret.expose(), "\n"];
        let added = old.lines().filter(|line| !is_generated(line));
        parts.extend(added.flat_map(|line| [line, "\n"]));
        SecretString::new(parts.concat())
    }
}

fn assignment(variable: &str, value: &str) -> String {
    format!("{variable}={}\n", shell_word(value))
}

fn is_generated(line: &str) -> bool {
    let variable = line.split('=').next().unwrap_or_default();
    line.starts_with(DIRECTORY_LINE)
        || variable == DEFAULT_KEY
        || KES_VARIABLES.contains(&variable)
        || MINIO_VARIABLES.contains(&variable)
}
