//! Shell files that set the servers and credentials of a client, such as `admin.env`.
//!
//! [`EnvironmentFile`] generates such a file. [`with_optional_key`] and [`with_server`] edit an
//! existing one, which its user may have changed.
//!
//! To add a variable, extend `EnvironmentFile::variables`. `grant/variable_files.rs` writes all
//! three files of `kes access grant` from that list.
//!
//! The values come from `grant/credentials.rs`, and from `init/mod.rs` for `admin.env`. Also add a
//! new name to `generated_names` in `grant/variable_files.rs`, or a later grant takes its line for
//! one that the user has written.

use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::text::quoting::{powershell_string, shell_word};

use crate::DeploymentError;
use crate::assignment::Assignment;

/// Name of the file with the certificates that clients trust.
pub const SERVER_CERTIFICATES: &str = "servers.crt";

/// Start of the line that lists the servers for `kes`.
const SERVER_LINE: &str = "export KES_SERVER=";

/// End of the first line in an application's environment file. That line describes the file.
const PURPOSE_LINE_END: &str = "Load them with: . ./env";

/// Variable with the key that MinIO uses unless a bucket names another one.
pub const DEFAULT_KEY: &str = "MINIO_KMS_KES_KEY_NAME";

/// Commands that set `kes_directory` to the directory that contains the running script. bash names
/// the script in `BASH_SOURCE`, and zsh in `$0`. In another shell, `kes_directory` stays empty.
const FIND_OWN_DIRECTORY: &str = r#"kes_directory=${BASH_SOURCE:-${ZSH_VERSION:+$0}}
[ -f "$kes_directory" ] || kes_directory=
kes_directory=${kes_directory:+$(dirname "$(realpath -- "$kes_directory")")}"#;

/// Last of the generated commands. It is followed by the line for MinIO's default key, if any, and
/// by the lines that the user appends.
pub(crate) const LAST_GENERATED_LINE: &str = "unset kes_directory";

/// Variables that name the private key and the certificate of MinIO.
pub const MINIO_CERTIFICATE_FILES: [&str; 2] =
    ["MINIO_KMS_KES_KEY_FILE", "MINIO_KMS_KES_CERT_FILE"];

/// Variables that name the private key of a client certificate.
pub const KEY_FILE: [&str; 3] = [
    "MINIO_KES_KEY_FILE",
    "KES_CLIENT_KEY",
    "MINIO_KES_CLIENT_KEY",
];

/// Variables that name a client certificate.
pub const CERT_FILE: [&str; 3] = [
    "MINIO_KES_CERT_FILE",
    "KES_CLIENT_CERT",
    "MINIO_KES_CLIENT_CERT",
];

/// The variables with which one kind of program connects to the servers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum VariableSet {
    /// Variables of `kes`.
    Kes,
    /// Variables of MinIO, apart from its default key.
    Minio,
    /// Variables of a Vault client.
    Vault,
}

impl VariableSet {
    /// All sets of variables.
    pub const ALL: [Self; 3] = [Self::Kes, Self::Minio, Self::Vault];

    /// Returns the variables for the servers, the trusted certificates and the API key.
    pub fn names(self) -> [&'static str; 3] {
        match self {
            Self::Kes => ["KES_SERVER", "KES_CA_FILE", "KES_API_KEY"],
            Self::Minio => [
                "MINIO_KMS_KES_ENDPOINT",
                "MINIO_KMS_KES_CAPATH",
                "MINIO_KMS_KES_API_KEY",
            ],
            Self::Vault => ["VAULT_ADDR", "VAULT_CACERT", "VAULT_TOKEN"],
        }
    }

    /// Returns the variable for the URLs of the servers.
    pub fn servers(self) -> &'static str {
        self.names()[0]
    }

    /// Returns the variable for the path of the trusted certificates.
    pub fn trusted_certificates(self) -> &'static str {
        self.names()[1]
    }

    /// Returns the variable for the API key.
    pub fn api_key(self) -> &'static str {
        self.names()[2]
    }

    /// Returns the variables that would conflict with this set, if a shell had them. An environment
    /// file unsets them.
    pub(crate) fn conflicting_names(self) -> Vec<&'static str> {
        // `kes` prefers these variables to `KES_SERVER` and `KES_API_KEY`.
        let aliases = ["MINIO_KES_SERVER", "MINIO_KES_API_KEY"];
        match self {
            Self::Kes => [&aliases[..], &KEY_FILE, &CERT_FILE].concat(),
            Self::Minio => MINIO_CERTIFICATE_FILES.to_vec(),
            // `bao` and `vault` prefer these variables, and would send the API key to another
            // server, or ask for a namespace.
            Self::Vault => vec![
                "BAO_ADDR",
                "BAO_CACERT",
                "BAO_TOKEN",
                "BAO_AGENT_ADDR",
                "VAULT_AGENT_ADDR",
                "BAO_NAMESPACE",
                "VAULT_NAMESPACE",
            ],
        }
    }
}

/// Value of a generated variable.
#[derive(PartialEq, Eq)]
pub enum Value<'a> {
    /// Literal text.
    Text(String),
    /// Path of the file with this name in the directory of the credentials.
    File(&'a str),
    /// The client's API key.
    ApiKey,
    /// Name of MinIO's default key. A shell that has the variable already keeps its value.
    DefaultKey(&'a str),
    /// The variable must have no value.
    Unset,
}

/// Content of an environment file. In bash and zsh, it finds the credentials beside itself, so its
/// directory can move.
#[derive(Clone, Copy)]
pub struct EnvironmentFile<'a> {
    /// Text of the first line, which describes the file. It is an argument of the no-op command `:`
    /// instead of a comment, because zsh accepts no comments at its prompt.
    pub purpose: &'a str,
    /// Absolute path of the file's directory. The script uses it if it can't find its own location.
    pub directory: &'a str,
    /// The variables that the client reads.
    pub sets: &'a [VariableSet],
    /// URLs of the servers.
    pub servers: &'a [String],
    /// URL for a client of Vault, which knows only one. With `None`, it gets `servers`.
    pub vault_server: Option<&'a str>,
    /// Name of the API key file in the directory.
    pub api_key_file: &'a str,
    /// Trusted certificates: a name in the directory, or an absolute path. With `None`, those of
    /// the system are trusted.
    pub ca_file: Option<&'a str>,
    /// MinIO's default key, or `None` if the file sets none.
    pub default_key: Option<&'a str>,
}

impl<'a> EnvironmentFile<'a> {
    /// Returns all variables with their values. Every file of a client is written from this list.
    pub fn variables(&self) -> Vec<(&'static str, Value<'a>)> {
        let trust = || match self.ca_file {
            Some(path) if Path::new(path).has_root() => Value::Text(path.to_owned()),
            Some(name) => Value::File(name),
            None => Value::Unset,
        };
        let values = |set| {
            let servers = match (set, self.vault_server) {
                (VariableSet::Vault, Some(url)) => url.to_owned(),
                _ => self.servers.join(","),
            };
            [Value::Text(servers), trust(), Value::ApiKey]
        };

        let connection = self
            .sets
            .iter()
            .flat_map(|set| set.names().into_iter().zip(values(*set)));
        let default_key = self
            .default_key
            .map(|key| (DEFAULT_KEY, Value::DefaultKey(key)));
        connection.chain(default_key).collect()
    }

    /// Returns the shell commands that set the variables.
    pub fn for_shell(&self) -> String {
        let Self {
            purpose,
            api_key_file,
            ..
        } = self;
        let directory = shell_word(self.directory);
        let conflicts = self
            .sets
            .iter()
            .flat_map(|set| set.conflicting_names())
            .collect::<Vec<_>>()
            .join(" ");

        let exports = self.export_lines();
        // This line follows the generated commands, because users may edit it.
        let default_key = match self.default_key {
            Some(key) => format!("export {DEFAULT_KEY}=\"${{{DEFAULT_KEY}:-{key}}}\"\n"),
            None => String::new(),
        };

        // If the API key file is not in the directory that was found, the script falls back to the
        // original path of the directory.
        format!(
            r#": "{purpose}"
{FIND_OWN_DIRECTORY}
[ -f "$kes_directory/{api_key_file}" ] || kes_directory={directory}
unset {conflicts}
{exports}{LAST_GENERATED_LINE}
{default_key}"#
        )
    }

    /// Returns a line of shell commands for each variable except MinIO's default key.
    fn export_lines(&self) -> String {
        let api_key_file = self.api_key_file;
        let variables = self.variables();

        let mut lines = String::new();
        for (index, (name, value)) in variables.iter().enumerate() {
            // A value is written only once. Later variables refer to the first one that has it.
            let earlier_variable = variables[..index].iter().find(|(_, other)| other == value);
            let export = |word: String| format!("export {name}={word}\n");
            let line = match (value, earlier_variable) {
                (Value::DefaultKey(_), _) => continue,
                (Value::Unset, _) => format!("unset {name}\n"),
                (_, Some((earlier_name, _))) => export(format!("\"${earlier_name}\"")),
                (Value::Text(text), None) => export(shell_word(text)),
                (Value::File(file), None) => export(format!("\"$kes_directory/{file}\"")),
                (Value::ApiKey, None) => {
                    export(format!("\"$(cat \"$kes_directory/{api_key_file}\")\""))
                }
            };
            lines.push_str(&line);
        }
        lines
    }

    /// Returns the commands that set the variables in PowerShell. They are printed, because Windows
    /// forbids script files by default.
    pub fn for_powershell(&self) -> Vec<String> {
        let path =
            |name| powershell_string(&Path::new(self.directory).join(name).to_string_lossy());
        // Clear all conflicting variables in one chained assignment: `$env:A = $env:B = $null`.
        let conflicts = self
            .sets
            .iter()
            .flat_map(|set| set.conflicting_names())
            .map(|name| format!("$env:{name} = "))
            .collect::<String>();

        let assignments = self.variables().into_iter().map(|(name, value)| {
            let value = match value {
                Value::Text(text) => powershell_string(&text),
                Value::DefaultKey(key) => powershell_string(key),
                Value::File(file) => path(file),
                Value::ApiKey => format!("Get-Content -LiteralPath {}", path(self.api_key_file)),
                Value::Unset => "$null".to_owned(),
            };
            format!("$env:{name} = {value}")
        });
        let removal = (!conflicts.is_empty()).then(|| format!("{conflicts}$null"));
        removal.into_iter().chain(assignments).collect()
    }

    /// Returns whether this or an earlier release may have written `line` among the generated
    /// commands of a file that sets `variables`.
    pub fn is_generated_line(line: &str, variables: &[&str]) -> bool {
        let conflicts = VariableSet::ALL
            .map(VariableSet::conflicting_names)
            .concat();
        let is_generated_variable =
            |name: &str| variables.contains(&name) || conflicts.contains(&name);

        if line.contains("kes_directory") || line.contains(PURPOSE_LINE_END) {
            return true;
        }
        if let Some(assignment) = Assignment::parse(line) {
            return variables.contains(&assignment.name);
        }
        line.strip_prefix("unset ")
            .is_some_and(|names| names.split_whitespace().all(is_generated_variable))
    }

    /// Returns whether the generated commands use the variable `name` only for themselves.
    pub fn is_local_variable(name: &str) -> bool {
        name == "kes_directory"
    }
}

/// Changes the environment file `text`, so that it keeps the API key that the shell already has if
/// `key_file` is missing. Returns the text unchanged if the user has edited those lines, or if the
/// change was made before.
pub fn with_optional_key(text: &str, key_file: &str) -> String {
    let has_key = format!("[ -f \"$kes_directory/{key_file}\" ]");
    let has_certificates = format!("[ -f \"$kes_directory/{SERVER_CERTIFICATES}\" ]");
    let export = format!("export KES_API_KEY=\"$(cat \"$kes_directory/{key_file}\")\"");

    // Without the key file, let the script recognize its directory by the trusted certificates.
    let text = text.replace(
        &format!("\n{has_key} || kes_directory="),
        &format!("\n{has_key} || {has_certificates} || kes_directory="),
    );
    // Skip the export if the key file is missing and the shell already has a key.
    text.replace(
        &format!("\n{export}"),
        &format!("\n! {has_key} && [ -n \"${{KES_API_KEY-}}\" ] || {export}"),
    )
}

/// Returns the environment file `text` with `url` added to its servers if `should_be_listed`, and
/// otherwise with `url` removed. Returns `None` if the file has no plain list of servers.
pub(crate) fn with_server(text: &str, url: &str, should_be_listed: bool) -> Option<String> {
    let line = text.lines().rfind(|line| line.starts_with(SERVER_LINE))?;
    let servers = line[SERVER_LINE.len()..]
        .trim_end()
        .trim_matches(['\'', '"']);
    if servers.contains(['\'', '"', '$', '`', ' ', '\\']) {
        return None;
    }

    let mut list = servers
        .split(',')
        .filter(|server| !server.is_empty())
        .collect::<Vec<_>>();
    if list.contains(&url) == should_be_listed {
        return Some(text.to_owned());
    }

    if should_be_listed {
        list.push(url);
    } else {
        list.retain(|server| *server != url);
    }
    Some(text.replace(
        line,
        &format!("{SERVER_LINE}{}", shell_word(&list.join(","))),
    ))
}

/// Returns the absolute path of `directory`, also as text for configuration and environment files.
///
/// # Errors
///
/// Fails if the path is not printable text.
pub fn absolute_directory(directory: &Path) -> Result<(PathBuf, String), DeploymentError> {
    let path = std::path::absolute(directory).map_err(files::failed("open", directory))?;
    let text = path
        .to_str()
        .filter(|text| !text.contains(char::is_control))
        .ok_or_else(|| {
            DeploymentError::Refused("the path of the directory is not printable text".to_owned())
        })?;
    let text = text.trim_end_matches('/').to_owned();
    Ok((path, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_added_once() {
        let add = |text: &str, url: &str| with_server(text, url, /* should_be_listed */ true);

        let added =
            add("# a\nexport KES_SERVER=https://a:1\nb\n", "https://[::1]:2").expect("a list");
        assert_eq!(
            added,
            "# a\nexport KES_SERVER='https://a:1,https://[::1]:2'\nb\n"
        );
        assert_eq!(add(&added, "https://[::1]:2"), Some(added));
        assert_eq!(add("export KES_SERVER=$OTHER\n", "https://a:1"), None);
    }
}
