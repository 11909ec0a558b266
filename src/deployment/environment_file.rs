//! Shell files that set the servers and credentials of a client, such as `admin.env`.

use std::path::{Path, PathBuf};

use keswick_base::name::is_valid_key_name;
use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_base::text::quoting::shell_word;

use crate::DeploymentError;

/// Name of the file with the certificates that clients trust.
pub const SERVER_CERTIFICATES: &str = "servers.crt";

/// Start of the line that lists the servers for `kes`.
const SERVER_LINE: &str = "export KES_SERVER=";

/// Variable with the key that MinIO uses unless a bucket names another one.
pub const DEFAULT_KEY: &str = "MINIO_KMS_KES_KEY_NAME";

/// Variables of `kes` for the servers, the trusted certificates and the API key.
pub const KES_VARIABLES: [&str; 3] = ["KES_SERVER", "KES_CA_FILE", "KES_API_KEY"];

/// Variables of MinIO for the servers, the trusted certificates and the API key.
pub const MINIO_VARIABLES: [&str; 3] = [
    "MINIO_KMS_KES_ENDPOINT",
    "MINIO_KMS_KES_CAPATH",
    "MINIO_KMS_KES_API_KEY",
];

/// Variables of a Vault client for the server, the trusted certificates and the API key.
pub const VAULT_VARIABLES: [&str; 3] = ["VAULT_ADDR", "VAULT_CACERT", "VAULT_TOKEN"];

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

/// Content of an environment file. In bash and zsh, it finds the credentials beside itself, so its
/// directory can move.
pub struct EnvironmentFile<'a> {
    /// Text of the first line. It is an argument of `:`, because zsh has no comments at its prompt.
    pub purpose: &'a str,
    /// Absolute path of the directory, for shells that don't name the file that they read.
    pub directory: &'a str,
    /// URLs of the servers.
    pub servers: &'a [String],
    /// Name of the API key file in the directory.
    pub api_key_file: &'a str,
    /// Trusted certificates: a name in the directory, or an absolute path. With `None`, those of
    /// the system are trusted.
    pub ca_file: Option<&'a str>,
}

impl EnvironmentFile<'_> {
    /// Returns the shell commands that set the variables of `kes`.
    pub fn for_kes(&self) -> String {
        let overridden = format!(
            "MINIO_KES_SERVER MINIO_KES_API_KEY {}",
            [KEY_FILE, CERT_FILE].concat().join(" ")
        );
        self.text(&overridden, KES_VARIABLES)
    }

    /// Returns the shell commands that set the variables of `kes` and of a Vault client.
    pub fn for_kes_and_vault(&self) -> String {
        const END: &str = "\nunset kes_directory\n";

        let pairs = VAULT_VARIABLES.into_iter().zip(KES_VARIABLES);
        let copies = pairs.map(|(variable, source)| format!("\nexport {variable}=\"${source}\""));
        self.for_kes()
            .replace(END, &(String::from_iter(copies) + END))
    }

    /// Returns the shell commands that set the variables of MinIO, apart from its default key.
    pub fn for_object_store(&self) -> String {
        self.text(
            "MINIO_KMS_KES_KEY_FILE MINIO_KMS_KES_CERT_FILE",
            MINIO_VARIABLES,
        )
    }

    /// Returns commands that unset the `overridden` variables, which would conflict, and set the
    /// other three.
    fn text(&self, overridden: &str, [server, ca, api_key]: [&str; 3]) -> String {
        let Self {
            purpose,
            api_key_file,
            ..
        } = self;
        let directory = shell_word(self.directory);
        let servers = shell_word(&self.servers.join(","));
        let trust = match self.ca_file {
            Some(path) if path.starts_with('/') => format!("export {ca}={}", shell_word(path)),
            Some(name) => format!("export {ca}=\"$kes_directory/{name}\""),
            None => format!("unset {ca}"),
        };

        format!(
            r#": "{purpose}"
kes_directory=${{BASH_SOURCE:-${{ZSH_VERSION:+$0}}}}
[ -f "$kes_directory" ] || kes_directory=
kes_directory=${{kes_directory:+$(dirname "$(realpath -- "$kes_directory")")}}
[ -f "$kes_directory/{api_key_file}" ] || kes_directory={directory}
unset {overridden}
export {server}={servers}
{trust}
export {api_key}="$(cat "$kes_directory/{api_key_file}")"
unset kes_directory
"#
        )
    }
}

/// Changes the environment file `text`, so that it keeps the API key of the shell if its own
/// `key_file` has been locked away. Returns an edited or already changed file as it is.
pub fn with_optional_key(text: &str, key_file: &str) -> String {
    let has_key = format!("[ -f \"$kes_directory/{key_file}\" ]");
    let has_certificates = format!("[ -f \"$kes_directory/{SERVER_CERTIFICATES}\" ]");
    let export = format!("export KES_API_KEY=\"$(cat \"$kes_directory/{key_file}\")\"");

    let text = text.replace(
        &format!("\n{has_key} || kes_directory="),
        &format!("\n{has_key} || {has_certificates} || kes_directory="),
    );
    text.replace(
        &format!("\n{export}"),
        &format!("\n! {has_key} && [ -n \"${{KES_API_KEY-}}\" ] || {export}"),
    )
}

/// Returns the command that sets MinIO's default key, unless it is set already.
pub fn default_key_line(key: &str) -> String {
    format!("export {DEFAULT_KEY}=\"${{{DEFAULT_KEY}:-{key}}}\"\n")
}

/// An existing environment file, which its user may have edited.
pub struct WrittenEnvironment(pub SecretString);

impl WrittenEnvironment {
    /// Returns the last value that the file assigns to `variable`, without quotes.
    pub fn value(&self, variable: &str) -> Option<&str> {
        let mut lines = self.0.expose().lines().rev();
        let value = lines.find_map(|line| {
            line.trim_start()
                .trim_start_matches("export ")
                .trim_start()
                .strip_prefix(variable)?
                .trim_start()
                .strip_prefix('=')
        })?;
        Some(value.trim().trim_matches(['\'', '"']))
    }

    /// Returns whether the file sets the variables of MinIO.
    pub fn is_for_object_store(&self) -> bool {
        self.value("MINIO_KMS_KES_ENDPOINT").is_some()
    }

    /// Returns the file without its [last lines](Self::last_lines).
    pub fn generated_part(&self) -> Self {
        let generated = self.0.expose().split("unset kes_directory").next();
        Self(SecretString::new(generated.unwrap_or_default().to_owned()))
    }

    /// Returns the URLs of the servers.
    pub fn servers(&self) -> Vec<String> {
        let list = self
            .value("MINIO_KMS_KES_ENDPOINT")
            .or_else(|| self.value("KES_SERVER"));
        list.into_iter()
            .flat_map(|list| list.split(','))
            .map(str::to_owned)
            .collect()
    }

    /// Returns the path of the trusted certificates as it is written, or `None` if those of the
    /// system are trusted.
    pub fn ca_file(&self) -> Option<&str> {
        self.value("MINIO_KMS_KES_CAPATH")
            .or_else(|| self.value("KES_CA_FILE"))
    }

    /// Returns MinIO's default key, or `None` if the file has no plain name for it.
    pub fn default_key(&self) -> Option<&str> {
        let name = self
            .value(DEFAULT_KEY)?
            // A comment or another command may follow.
            .split([' ', '\t', ';'])
            .next()?
            .rsplit(":-")
            .next()?
            .trim_end_matches(['}', '\'', '"']);
        is_valid_key_name(name).then_some(name)
    }

    /// Returns whether the file sets MinIO's default key to something else than a plain name.
    pub fn computes_default_key(&self) -> bool {
        self.value(DEFAULT_KEY).is_some() && self.default_key().is_none()
    }

    /// Returns the lines after those of [`EnvironmentFile`]: the default key, and what the user has
    /// appended.
    pub fn last_lines(&self) -> impl Iterator<Item = &str> {
        self.0
            .expose()
            .lines()
            .skip_while(|line| line.trim_end() != "unset kes_directory")
            .skip(1)
    }
}

/// Returns the environment file `text` with or without `url` among its servers, or `None` if the
/// file has no plain list of servers.
pub(crate) fn with_server(text: &str, url: &str, is_listed: bool) -> Option<String> {
    let line = text.lines().rfind(|line| line.starts_with(SERVER_LINE))?;
    let servers = line[SERVER_LINE.len()..]
        .trim_end()
        .trim_matches(['\'', '"']);
    if servers.contains(['\'', '"', '$', '`', ' ', '\\']) {
        return None;
    }

    let mut list = Vec::from_iter(servers.split(',').filter(|server| !server.is_empty()));
    match (list.contains(&url), is_listed) {
        (false, true) => list.push(url),
        (true, false) => list.retain(|server| *server != url),
        _ => return Some(text.to_owned()),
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
        .filter(|text| !text.contains(char::is_control));
    let text = text.ok_or_else(|| {
        DeploymentError::Refused("the path of the directory is not printable text".to_owned())
    })?;
    let text = text.trim_end_matches('/').to_owned();
    Ok((path, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_key_is_found_in_an_edited_line() {
        for line in [
            format!("{} # was :-other", default_key_line("old").trim_end()),
            format!("  export  {DEFAULT_KEY}='old'\t# keep"),
            format!("{DEFAULT_KEY}=old; export {DEFAULT_KEY}\r"),
        ] {
            let file = WrittenEnvironment(SecretString::new(line.clone()));
            assert_eq!(file.default_key(), Some("old"), "{line}");
        }

        let computed = SecretString::new(format!("{DEFAULT_KEY}=$(cat name)"));
        assert!(WrittenEnvironment(computed).computes_default_key());
    }

    #[test]
    fn a_server_is_added_once() {
        let added = with_server(
            "# a\nexport KES_SERVER=https://a:1\nb\n",
            "https://[::1]:2",
            true,
        )
        .expect("a list");
        assert_eq!(
            added,
            "# a\nexport KES_SERVER='https://a:1,https://[::1]:2'\nb\n"
        );
        assert_eq!(with_server(&added, "https://[::1]:2", true), Some(added));
        assert_eq!(
            with_server("export KES_SERVER=$OTHER\n", "https://a:1", true),
            None
        );
    }
}
