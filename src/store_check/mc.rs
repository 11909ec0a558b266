//! Reads an alias from the settings of MinIO's client `mc`, in the same order as that program.
//!
//! An *mc alias* is the name under which `mc` keeps the URL and the credentials of an object store.
//! It is looked up in the variable `MC_HOST_<alias>`, then in the file that `MC_CONFIG_ENV_FILE`
//! names, and then in the `config.json` of each configuration directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use keswick_base::os::files::failed;
use keswick_base::os::system;
use keswick_base::secret::SecretString;
use keswick_crypto::tls::pem;
use keswick_http_client::{Roots, SecretText};
use keswick_providers::aws::StaticCredentials;
use serde::Deserialize;
use zeroize::Zeroizing;

use crate::error::{CheckError, store_flag_error};

/// The values that turn on a flag of `mc`.
const TRUE_VALUES: [&str; 6] = ["1", "t", "T", "true", "True", "TRUE"];

/// Returns the value of an environment variable, or `None` if it is unset.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The URL of a store, and its credentials.
type Login = (String, StaticCredentials);

#[derive(Deserialize)]
struct McConfig {
    aliases: Option<BTreeMap<String, McAlias>>,
    /// The aliases in versions 8 and 9 of the file.
    hosts: Option<BTreeMap<String, McAlias>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct McAlias {
    url: Option<String>,
    access_key: Option<SecretText>,
    secret_key: Option<SecretText>,
    session_token: Option<SecretText>,
}

/// Returns the URL and the credentials of `alias`, and the CA certificates that verify its store.
pub(crate) fn resolve(alias: &str, variable: Variables<'_>) -> Result<(Login, Roots), CheckError> {
    let directories = directories(variable);
    let (login, mut authorities) = match from_variables(alias, variable)? {
        Some(login) => {
            // An alias from a variable belongs to no directory, so use the first directory that has
            // CA certificates.
            let authorities = directories
                .iter()
                .map(|directory| authorities_of(directory))
                .find(|files| !files.is_empty());
            (login, authorities.unwrap_or_default())
        }
        None => {
            let (login, directory) = from_directories(alias, &directories)?;
            (login, authorities_of(directory))
        }
    };
    let (_, credentials) = &login;
    if !is_complete(credentials) {
        return Err(store_flag_error(&format!(
            "the alias '{alias}' has no credentials; see 'mc alias set'"
        )));
    }

    if let Some(bundle) = variable("AWS_CA_BUNDLE") {
        authorities.extend(certificate_files(Path::new(&bundle)));
    }
    let roots = match variable("MC_INSECURE") {
        Some(value) if TRUE_VALUES.contains(&&*value) => Roots::Unverified,
        _ => Roots::SystemAndFiles(authorities),
    };
    Ok((login, roots))
}

/// Returns the possible configuration directories, with the preferred one first.
fn directories(variable: Variables<'_>) -> Vec<PathBuf> {
    if let Some(directory) = variable("MC_CONFIG_DIR") {
        return vec![directory.into()];
    }
    let home = PathBuf::from(variable(system::HOME_VARIABLE).unwrap_or_default());
    system::MC_DIRECTORIES.map(|name| home.join(name)).into()
}

fn authorities_of(directory: &Path) -> Vec<PathBuf> {
    certificate_files(&directory.join("certs/CAs"))
}

/// Returns the files at or in `path` that contain certificates. `mc` ignores all other files.
fn certificate_files(path: &Path) -> Vec<PathBuf> {
    let mut files = match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
        // `path` is not a readable directory, so try it as a single file.
        Err(_) => vec![path.to_owned()],
    };
    let has_certificates = |content: Vec<u8>| pem::certificates(&content).is_ok();
    files.retain(|file| file.is_file() && fs::read(file).is_ok_and(has_certificates));
    files
}

/// Reads `MC_HOST_<alias>` from the environment, or else from the file in `MC_CONFIG_ENV_FILE`. In
/// that file, the prefix `MC_HOST_` is optional, and the last matching line counts. Returns `None`
/// if neither has the alias.
fn from_variables(alias: &str, variable: Variables<'_>) -> Result<Option<Login>, CheckError> {
    let name = format!("MC_HOST_{alias}");
    let mut url = variable(&name).map(Zeroizing::new);

    if let (None, Some(file)) = (&url, variable("MC_CONFIG_ENV_FILE")) {
        let content = fs::read_to_string(&file).map_err(failed("read", Path::new(&file)))?;
        url = Zeroizing::new(content)
            .lines()
            .filter_map(|line| line.split_once('='))
            .rfind(|(key, _)| *key == name || *key == alias)
            .map(|(_, value)| Zeroizing::new(value.to_owned()));
    }

    let invalid = || {
        store_flag_error(&format!(
            "{name} must have the form https://ACCESS:SECRET@HOST"
        ))
    };
    url.map(|url| split_credentials(&url).ok_or_else(invalid))
        .transpose()
}

/// Splits `SCHEME://ACCESS:SECRET[:TOKEN]@HOST` as `mc` does, without percent-decoding. A missing
/// session token becomes an empty string. Returns `None` if `url` has another form.
fn split_credentials(url: &str) -> Option<Login> {
    let (scheme, rest) = url.split_once("://")?;
    let (secrets, host) = rest.rsplit_once('@')?;
    let mut parts = secrets
        .splitn(3, ':')
        .map(|part| SecretString::new(part.to_owned()));

    let credentials = StaticCredentials {
        access_key: parts.next()?,
        secret_key: parts.next()?,
        session_token: parts
            .next()
            .unwrap_or_else(|| SecretString::new(String::new())),
    };
    Some((format!("{scheme}://{host}"), credentials))
}

/// Returns `alias` from the first of the `directories` that has it, with that directory.
fn from_directories<'a>(
    alias: &str,
    directories: &'a [PathBuf],
) -> Result<(Login, &'a Path), CheckError> {
    let file_in = |directory: &PathBuf| directory.join("config.json");
    for directory in directories {
        if let Some(login) = from_file(alias, &file_in(directory))? {
            return Ok((login, directory));
        }
    }

    let files: Vec<_> = directories
        .iter()
        .map(file_in)
        .map(|file| file.display().to_string())
        .collect();
    Err(store_flag_error(&format!(
        "'{alias}' is no alias in {}, and MC_HOST_{alias} is not set",
        files.join(" or ")
    )))
}

/// Reads `alias` from the configuration `file`. Returns `None` if the file or the alias doesn't
/// exist. Missing fields become empty strings.
fn from_file(alias: &str, file: &Path) -> Result<Option<Login>, CheckError> {
    use io::ErrorKind::{NotADirectory, NotFound};

    let content = match fs::read(file) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(None),
        content => Zeroizing::new(content.map_err(failed("read", file))?),
    };

    // Don't print the parser's message, which may quote a secret.
    let config: McConfig = serde_json::from_slice(&content).map_err(|error| {
        store_flag_error(&format!(
            "{} is invalid in line {}",
            file.display(),
            error.line()
        ))
    })?;
    let mut aliases = config.aliases.or(config.hosts).unwrap_or_default();

    let secret = |text: Option<SecretText>| {
        text.map_or_else(|| SecretString::new(String::new()), |text| text.0)
    };
    Ok(aliases.remove(alias).map(|entry| {
        let credentials = StaticCredentials {
            access_key: secret(entry.access_key),
            secret_key: secret(entry.secret_key),
            session_token: secret(entry.session_token),
        };
        (entry.url.unwrap_or_default(), credentials)
    }))
}

/// Returns whether both the access key and the secret key are set. The session token is optional.
pub(crate) fn is_complete(credentials: &StaticCredentials) -> bool {
    !credentials.access_key.expose().is_empty() && !credentials.secret_key.expose().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_comes_from_the_first_source_that_has_it() {
        let home = tempfile::tempdir().expect("a folder");
        let path = |name: &str| home.path().join(name);
        let config = |field: &str, url: &str, names: &[&str]| {
            let login = format!(r#"{{"url": "{url}", "accessKey": "a", "secretKey": "b"}}"#);
            let aliases: Vec<_> = names
                .iter()
                .map(|name| format!(r#""{name}": {login}"#))
                .collect();
            format!(
                r#"{{"{field}": {{"public": {{}}, {}}}}}"#,
                aliases.join(",")
            )
        };

        // The aliases "a" to "e" overlap between the sources. Each URL names its source.
        for (file, content) in [
            (
                "env",
                "MC_HOST_a=x://a:b@file\nMC_HOST_b=x://a:b@file\n".to_owned(),
            ),
            (".mc/config.json", config("aliases", "mc", &["a", "b", "c"])),
            (".mc/certs/CAs/.DS_Store", "stray".to_owned()),
            (".mcli/config.json", config("hosts", "mcli", &["c", "d"])),
            (
                ".minio-client/config.json",
                config("aliases", "long", &["d", "e"]),
            ),
        ] {
            fs::create_dir_all(path(file).parent().expect("a parent")).expect("created");
            fs::write(path(file), content).expect("written");
        }

        let variables = |name: &str| match name {
            "HOME" => Some(home.path().display().to_string()),
            "MC_CONFIG_ENV_FILE" => Some(path("env").display().to_string()),
            "AWS_CA_BUNDLE" => Some(path("missing").display().to_string()),
            "MC_HOST_a" => Some("x://a:b@variable".to_owned()),
            "MC_INSECURE" => Some("false".to_owned()),
            _ => None,
        };

        for (alias, expected) in [
            ("a", "x://variable"),
            ("b", "x://file"),
            ("c", "mc"),
            ("d", "mcli"),
            ("e", "long"),
        ] {
            let ((url, _), roots) = resolve(alias, &variables).expect("an alias");
            assert_eq!(
                (&*url, roots),
                (expected, Roots::SystemAndFiles(Vec::new()))
            );
        }
    }
}
