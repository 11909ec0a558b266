//! The file `service.env`, which has the variables of an application as literal values. systemd
//! and `MINIO_CONFIG_ENV_FILE` can read it. `tenant.env` has the same variables for MinIO's
//! Operator, which ignores lines without `export`, whereas systemd ignores lines with it.

use std::path::Path;

use keswick_base::secret::SecretString;
use keswick_base::text::quoting::shell_word;
use keswick_crypto::api_key::ApiKey;
use keswick_deployment::environment_file::{
    DEFAULT_KEY, EnvironmentFile, KES_VARIABLES, MINIO_VARIABLES, VAULT_VARIABLES,
    WrittenEnvironment,
};

use super::sidecar;

pub(super) const SERVICE_FILE: &str = "service.env";
pub(super) const TENANT_FILE: &str = "tenant.env";

/// Variable that keeps the value of `--service-dir` for a repeated command.
const DIRECTORY_VARIABLE: &str = "KES_SERVICE_DIR";

/// Variable that keeps the value of `--endpoints` for a repeated command.
pub(super) const ENDPOINTS_VARIABLE: &str = "KES_SERVICE_ENDPOINTS";

/// Parses the value of `--service-dir`.
pub(super) fn parse_directory(text: &str) -> Result<String, &'static str> {
    match text.starts_with('/') && shell_word(text) == text {
        true => Ok(text.to_owned()),
        false => Err("must be an absolute path of letters, digits and '/._-'"),
    }
}

/// Returns the value of `--service-dir` with which `file` was written, if it was given.
pub(super) fn kept_directory(file: &WrittenEnvironment) -> Result<Option<String>, String> {
    let Some(value) = file
        .value(DIRECTORY_VARIABLE)
        .filter(|value| !value.is_empty())
    else {
        return Ok(None);
    };

    let without_comment = value.split(" #").next().unwrap_or_default();
    let path = without_comment.trim().trim_matches(['\'', '"']);
    match path.starts_with('/') {
        true => Ok(Some(path.to_owned())),
        false => Err(format!(
            "{DIRECTORY_VARIABLE} is no absolute path; use '--service-dir'"
        )),
    }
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
    /// Value of `--endpoints`. Empty unless this or an earlier command has given it.
    pub(super) endpoints: &'a [String],
    /// Whether the file also sets the variables of a Vault client.
    pub(super) has_vault_variables: bool,
}

impl ServiceFile<'_> {
    /// Returns the text of the file, with the lines that the user has added to the `old` file.
    pub(super) fn text(&self, old: Option<&WrittenEnvironment>) -> SecretString {
        let [server, ca, api_key] = self.default_key.map_or(KES_VARIABLES, |_| MINIO_VARIABLES);
        let mut start = self.connection(server, ca);
        start.extend(self.default_key.map(|key| assignment(DEFAULT_KEY, key)));
        start.extend(
            self.directory
                .map(|path| assignment(DIRECTORY_VARIABLE, path)),
        );
        if !self.endpoints.is_empty() {
            start += &assignment(ENDPOINTS_VARIABLE, &self.endpoints.join(","));
        }

        let secret = self.api_key.to_text();
        let mut parts = vec![&start, api_key, "=", secret.expose(), "\n"];

        let [server, ca, token] = VAULT_VARIABLES;
        let for_vault = self.connection(server, ca);
        if self.has_vault_variables {
            parts.extend([&for_vault, token, "=", secret.expose(), "\n"]);
        }

        let added = old.into_iter().flat_map(|old| self.added_lines(old));
        parts.extend(added.flat_map(|line| [line, "\n"]));
        SecretString::new(parts.concat())
    }

    /// Returns the lines that set the variables `server` and `ca`.
    fn connection(&self, server: &str, ca: &str) -> String {
        let mut lines = assignment(server, &self.environment.servers.join(","));
        if let Some(file) = self.environment.ca_file {
            let path = Path::new(self.directory.unwrap_or(self.environment.directory)).join(file);
            lines += &assignment(ca, &path.to_string_lossy());
        }
        lines
    }

    /// Returns the lines of `old` that the user has added.
    fn added_lines<'a>(&self, old: &'a WrittenEnvironment) -> impl Iterator<Item = &'a str> {
        let mut generated = [KES_VARIABLES, MINIO_VARIABLES].concat();
        generated.extend([DEFAULT_KEY, DIRECTORY_VARIABLE, ENDPOINTS_VARIABLE]);

        // Without a sidecar for Vault transit, the variables of Vault belong to the user.
        let had_sidecar = old
            .ca_file()
            .is_some_and(|path| path.ends_with(sidecar::CERTIFICATE_FILE));
        if self.has_vault_variables || (had_sidecar && !old.is_for_object_store()) {
            generated.extend(VAULT_VARIABLES);
        }

        let lines = old.0.expose().lines();
        lines.filter(move |line| {
            !generated.contains(&line.split('=').next().unwrap_or_default().trim())
        })
    }
}

/// Returns the text of `tenant.env`: MinIO's variables in `service`, the text of `service.env`.
pub(super) fn for_tenant(service: &SecretString) -> SecretString {
    let lines = service
        .expose()
        .lines()
        .filter(|line| line.starts_with("MINIO_"));
    let exports = lines.flat_map(|line| ["export ", line, "\n"]);
    // The file is appended to another one, whose last line may lack its end.
    SecretString::new(Vec::from_iter(["\n"].into_iter().chain(exports)).concat())
}

/// Returns the variables of MinIO in `service` that don't depend on its identity.
pub(super) fn other_minio_settings(service: &WrittenEnvironment) -> WrittenEnvironment {
    let lines = service.0.expose().lines().filter(|line| {
        let line = line.trim_start_matches("export ");
        line.starts_with("MINIO_") && !line.starts_with("MINIO_KMS_KES_")
    });
    WrittenEnvironment(SecretString::new(Vec::from_iter(lines).join("\n")))
}

fn assignment(variable: &str, value: &str) -> String {
    format!("{variable}={}\n", shell_word(value))
}
