//! The directory with the credentials of an application.

use std::path::{Path, PathBuf};

use keswick_base::os::files::{self, replace_or_create};
use keswick_base::secret::SecretString;
use keswick_base::text::user_input;
use keswick_crypto::api_key::ApiKey;
use keswick_deployment::api_key_file::read_api_key;
use keswick_deployment::directory::certificates::LONG_LIFETIME;
use keswick_deployment::environment_file::{
    DEFAULT_KEY, EnvironmentFile, SERVER_CERTIFICATES, WrittenEnvironment, absolute_directory,
    default_key_line,
};

use super::args::GrantArgs;
use super::service_file::{self, ENDPOINTS_VARIABLE, SERVICE_FILE, ServiceFile, TENANT_FILE};
use super::sidecar::{self, Sidecar};
use super::trust::Servers;
use crate::failure::Failure;
use crate::identity::{IdentityError, api_key_line, key_pair};
use crate::server::args::SIDECAR_CONFIG;
use crate::terminal::output::print_labeled_error;

const API_KEY_FILE: &str = "apikey";

const TRUST_ORIGIN: &str = "they are those of KES_CA_FILE, or else those of the system";

/// An application's API key, and the directory for its files.
pub(super) struct Credentials {
    pub(super) key: ApiKey,
    /// Whether the API key was generated, and is in no file yet.
    pub(super) is_new: bool,
    /// Whether `--default-key` overrides the name in the existing files.
    replaces_default_key: bool,
    /// The environment file that an earlier command has written, if there is one.
    pub(super) environment: Option<WrittenEnvironment>,
    /// The sidecar that the application gets or keeps, if any.
    pub(super) sidecar: Option<Sidecar>,
    /// Path of the directory on the application's hosts, or `None` if it is not copied.
    service_directory: Option<String>,
    /// URLs at which the application reaches the servers. Empty if it uses those of the admin.
    endpoints: Vec<String>,
    /// The settings of MinIO that the user has added to `service.env` of the first identity, if
    /// this is a further one.
    inherited_settings: Option<WrittenEnvironment>,
    directory: PathBuf,
    /// `directory` as text.
    directory_text: String,
}

impl Credentials {
    /// Reads the API key in `directory`, or generates one if the directory is missing or empty.
    /// Writes nothing.
    pub(super) fn read_or_generate(given: &Path, args: &GrantArgs) -> Result<Self, Failure> {
        let (directory, directory_text) = absolute_directory(given)?;
        let is_new = !files::has_entries(&directory)?;
        let key = match is_new {
            true => ApiKey::generate().map_err(IdentityError::from)?,
            false if files::exists(&directory.join(API_KEY_FILE))? => {
                read_api_key(&directory.join(API_KEY_FILE))?
            }
            false => {
                return Err(Failure::Refused(format!(
                    "'{}' has other files, and nothing was changed; choose another directory with \
                     '--out'",
                    given.display()
                )));
            }
        };

        Ok(Self {
            key,
            is_new,
            replaces_default_key: args.default_key.is_some(),
            environment: read_environment(&directory)?,
            sidecar: Sidecar::wanted(&directory, args)?,
            service_directory: service_directory(&directory, args)?,
            endpoints: endpoints(&directory, args)?,
            inherited_settings: None,
            directory,
            directory_text,
        })
    }

    /// Gives a new identity the settings of the identity in `first`.
    pub(super) fn inherit_from(&mut self, first: &Path, args: &GrantArgs) -> Result<(), Failure> {
        self.sidecar = Sidecar::wanted(first, args)?;
        self.service_directory = service_directory(first, args)?;
        self.endpoints = endpoints(first, args)?;
        self.inherited_settings = read_variables(&first.join(SERVICE_FILE))?
            .as_ref()
            .map(service_file::other_minio_settings);
        Ok(())
    }

    /// Creates the files of the identity that are missing, and replaces the files that describe the
    /// `servers`. Only an object store has a `default_key`. Returns what has changed in an existing
    /// directory.
    pub(super) fn write(
        &self,
        application: &str,
        default_key: Option<&str>,
        servers: &Servers,
        args: &GrantArgs,
    ) -> Result<Vec<String>, Failure> {
        let Servers {
            urls,
            ca_file,
            certificates,
        } = servers;
        let servers = match self.endpoints.is_empty() {
            true => urls,
            false => &self.endpoints,
        };

        let mut changes = self.server_changes(servers, args);
        if self.create_identity_files()? || self.environment.is_none() {
            changes.push("created the missing files".to_owned());
        }

        if let Some(certificates) = certificates {
            let path = self.directory.join(SERVER_CERTIFICATES);
            if !files::read(&path).is_ok_and(|old| old.expose() == certificates.as_bytes()) {
                changes.push(format!("updated {SERVER_CERTIFICATES}"));
            }
            replace_or_create(&path, certificates)?;
        }

        let sidecar_urls = Vec::from_iter(self.sidecar.as_ref().map(Sidecar::url));
        let mut file = EnvironmentFile {
            purpose: &format!("Servers and credentials of {application}. Load them with: . ./env"),
            directory: &self.directory_text,
            servers,
            api_key_file: API_KEY_FILE,
            ca_file: ca_file.as_deref(),
        };
        if let Some(sidecar) = &self.sidecar {
            changes.extend(self.write_sidecar(sidecar, &file, default_key.is_none())?);
            // MinIO must know only the sidecar, or one error would make it avoid the sidecar.
            file.servers = &sidecar_urls;
            file.ca_file = Some(sidecar::CERTIFICATE_FILE);
        }

        changes.extend(self.write_environment(&file, default_key)?);
        changes.extend(self.write_service_file(&ServiceFile {
            environment: &file,
            api_key: &self.key,
            default_key,
            directory: self.service_directory.as_deref(),
            endpoints: &self.endpoints,
            has_vault_variables: self.sidecar.is_some() && default_key.is_none(),
        })?);

        if args.no_sidecar && sidecar::remove(&self.directory)? {
            changes.push("removed the sidecar; stop it after the application's restart".to_owned());
        }
        changes.retain(|_| !self.is_new);
        Ok(changes)
    }

    /// Creates the directory and the missing files of the identity. Returns whether any was
    /// missing.
    fn create_identity_files(&self) -> Result<bool, Failure> {
        let (private_key, certificate) = key_pair::for_client(&self.key, LONG_LIFETIME)?;
        let mut missing = Vec::new();
        // Write the API key first, so that a repeated command can complete the directory after a
        // crash.
        for (name, content) in [
            (API_KEY_FILE, api_key_line(&self.key)),
            ("client.key", private_key),
            ("client.crt", SecretString::new(certificate)),
        ] {
            let path = self.directory.join(name);
            if self.is_new || !files::exists(&path)? {
                missing.push((path, content));
            }
        }

        let directories =
            Vec::from_iter((!self.directory.is_dir()).then(|| self.directory.clone()));
        files::create_tree(&directories, &missing)?;
        Ok(!missing.is_empty())
    }

    /// Describes how `servers` differ from those that the application or its sidecar has used.
    /// Warns of each dropped one.
    fn server_changes(&self, servers: &[String], args: &GrantArgs) -> Vec<String> {
        let direct = self.environment.as_ref().filter(|_| !args.no_sidecar);
        let direct = direct.map(|old| old.generated_part().servers());
        let Some(before) = self
            .sidecar
            .as_ref()
            .and_then(Sidecar::old_servers)
            .or(direct)
        else {
            return Vec::new();
        };

        let added = servers.iter().filter(|server| !before.contains(server));
        let mut changes = Vec::from_iter(added.map(|server| format!("added the server {server}")));
        let source = match self.endpoints.is_empty() {
            true => "KES_SERVER",
            false => "'--endpoints'",
        };
        for server in before.iter().filter(|server| !servers.contains(server)) {
            changes.push(warn_of(
                &format!("dropped the server {server}"),
                &format!("to keep it, repeat the command with all servers in {source}"),
            ));
        }
        changes
    }

    /// Writes the files of a sidecar for the servers of `direct`, and returns the changes.
    fn write_sidecar(
        &self,
        sidecar: &Sidecar,
        direct: &EnvironmentFile<'_>,
        serves_transit: bool,
    ) -> Result<Vec<String>, Failure> {
        let mut changes = Vec::new();
        if sidecar.has_other_ca_file(direct.ca_file) {
            changes.push(warn_of(
                "changed which certificates the sidecar trusts",
                TRUST_ORIGIN,
            ));
        }

        let has_new_certificate = sidecar::create_certificate(&self.directory)?;
        if has_new_certificate {
            changes.push(format!("created {}", sidecar::CERTIFICATE_FILE));
        }

        let config = sidecar.config(&self.key.identity(), direct, serves_transit);
        if !sidecar.has_config(&config) {
            replace_or_create(&self.directory.join(SIDECAR_CONFIG), config.expose())?;
            let step = match sidecar.can_reload() && !has_new_certificate {
                true => "reload the sidecar",
                false => "restart sidecar and application together",
            };
            changes.push(format!("updated {SIDECAR_CONFIG}; {step}"));
        }
        Ok(changes)
    }

    /// Writes the variables for a shell, and returns the changes.
    fn write_environment(
        &self,
        file: &EnvironmentFile<'_>,
        default_key: Option<&str>,
    ) -> Result<Vec<String>, Failure> {
        let new = self.complete_environment(file, default_key);
        let sets_vault_address = new.last_lines().any(|line| line.contains("VAULT_ADDR="));
        if new.servers() != file.servers || (self.sidecar.is_some() && sets_vault_address) {
            let warning = format!(
                "a line that you have appended to 'env' overrides its servers, but not those of \
                 '{SERVICE_FILE}'"
            );
            print_labeled_error("WARNING:", &warning);
        }

        replace_or_create(&self.directory.join("env"), new.0.expose())?;
        Ok(self
            .environment
            .as_ref()
            .map(|old| compare(old, &new))
            .unwrap_or_default())
    }

    /// Writes the variables for a service. Returns the change, or `None` if there is none.
    fn write_service_file(&self, file: &ServiceFile<'_>) -> Result<Option<String>, Failure> {
        let path = self.directory.join(SERVICE_FILE);
        let old = read_variables(&path)?;
        let former = old.as_ref().and_then(WrittenEnvironment::default_key);

        // If `env` computes the name, only this file says which key MinIO uses.
        let is_computed = self
            .environment
            .as_ref()
            .is_some_and(WrittenEnvironment::computes_default_key);
        let kept = former.filter(|_| is_computed && !self.replaces_default_key);
        let file = ServiceFile {
            default_key: file.default_key.map(|key| kept.unwrap_or(key)),
            ..*file
        };

        if let Some(former) = former
            && let Some(key) = file.default_key.filter(|key| *key != former)
        {
            let warning = format!(
                "changed the default key in '{SERVICE_FILE}' from '{former}' to '{key}', as in \
                 'env'. If MinIO has ever run with '{former}', keep that key and the access to it, \
                 or MinIO may store new objects unencrypted"
            );
            print_labeled_error("WARNING:", &warning);
        }

        let new = file.text(old.as_ref().or(self.inherited_settings.as_ref()));
        let old = old.as_ref().map_or("", |old| old.0.expose());
        replace_or_create(&path, new.expose())?;

        let tenant = self.directory.join(TENANT_FILE);
        if file.default_key.is_some() {
            replace_or_create(&tenant, service_file::for_tenant(&new).expose())?;
        } else if files::exists(&tenant)? {
            std::fs::remove_file(&tenant).map_err(files::failed("remove", &tenant))?;
        }

        Ok(match file.default_key {
            Some(key) if old.is_empty() => Some(format!(
                "created {SERVICE_FILE}; check that MinIO has used the default key {key} so far"
            )),
            _ => (old != new.expose()).then(|| format!("updated {SERVICE_FILE}")),
        })
    }

    /// Returns the text of `file`, followed by the last lines of the existing environment file.
    fn complete_environment(
        &self,
        file: &EnvironmentFile<'_>,
        default_key: Option<&str>,
    ) -> WrittenEnvironment {
        let mut kept = Vec::from_iter(
            self.environment
                .iter()
                .flat_map(WrittenEnvironment::last_lines),
        );
        let sets_default_key = |line: &&str| line.contains(DEFAULT_KEY) && !line.starts_with('#');
        let keeps_default_key = default_key.is_some() && !self.replaces_default_key;
        kept.retain(|line| keeps_default_key || !sets_default_key(line));

        let start = match default_key {
            None if self.sidecar.is_some() => file.for_kes_and_vault(),
            None => file.for_kes(),
            Some(_) if kept.iter().any(sets_default_key) => file.for_object_store(),
            Some(key) => file.for_object_store() + &default_key_line(key),
        };
        let parts = [start.as_str()]
            .into_iter()
            .chain(kept.into_iter().flat_map(|line| [line, "\n"]));
        WrittenEnvironment(SecretString::new(Vec::from_iter(parts).concat()))
    }
}

/// Reads the environment file in `directory`. Returns `None` if there is none.
pub(super) fn read_environment(directory: &Path) -> Result<Option<WrittenEnvironment>, Failure> {
    read_variables(&directory.join("env"))
}

/// Returns the value of `--service-dir` in `args`, or else in an earlier command for `directory`.
fn service_directory(directory: &Path, args: &GrantArgs) -> Result<Option<String>, Failure> {
    let path = directory.join(SERVICE_FILE);
    match (&args.service_dir, read_variables(&path)?) {
        (None, Some(old)) => service_file::kept_directory(&old)
            .map_err(|problem| Failure::Refused(format!("'{}': {problem}", path.display()))),
        (given, _) => Ok(given.clone()),
    }
}

/// Returns the URLs of `--endpoints` in `args`, or else in an earlier command for `directory`.
fn endpoints(directory: &Path, args: &GrantArgs) -> Result<Vec<String>, Failure> {
    let path = directory.join(SERVICE_FILE);
    let (list, source) = match (&args.endpoints[..], read_variables(&path)?) {
        ([], Some(old)) => {
            let kept = old.value(ENDPOINTS_VARIABLE).unwrap_or_default();
            (
                kept.to_owned(),
                format!("{ENDPOINTS_VARIABLE} in '{}'", path.display()),
            )
        }
        (given, _) => (given.join(","), "'--endpoints'".to_owned()),
    };

    let invalid =
        |problem: &str| Failure::usage("kes access grant", format!("{source}: {problem}"));
    if list.contains(['{', '}']) {
        return Err(invalid(
            "the shell has not expanded the braces; write out each address",
        ));
    }

    let urls = user_input::split_list(&list).map(keswick_client::server_url);
    Result::from_iter(urls).map_err(|error| invalid(&error.to_string()))
}

/// Reads a file with variables. Returns `None` if it doesn't exist.
pub(super) fn read_variables(path: &Path) -> Result<Option<WrittenEnvironment>, Failure> {
    let content = files::exists(path)?
        .then(|| files::read(path))
        .transpose()?;
    Ok(content.map(|content| {
        WrittenEnvironment(SecretString::new(
            String::from_utf8_lossy(content.expose()).into_owned(),
        ))
    }))
}

/// Describes the differences between two environment files, and warns of those that can stop the
/// application.
fn compare(old: &WrittenEnvironment, new: &WrittenEnvironment) -> Vec<String> {
    let mut changes = Vec::new();
    let mut ca_files = [old, new]
        .into_iter()
        .filter_map(WrittenEnvironment::ca_file);
    let has_sidecar = ca_files.any(|path| path.ends_with(sidecar::CERTIFICATE_FILE));
    if old.ca_file() != new.ca_file() && !has_sidecar {
        changes.push(warn_of(
            "changed which certificates 'env' trusts",
            TRUST_ORIGIN,
        ));
    }

    match (old.is_for_object_store(), new.is_for_object_store()) {
        (true, false) => changes.push(warn_of(
            "removed the variables of MinIO",
            "a MinIO that loads 'env' will store new objects unencrypted",
        )),
        (false, true) => {
            changes.push("replaced the variables of 'kes' with those of MinIO".to_owned());
        }
        _ => {}
    }
    changes
}

/// Prints a warning about `change`, and returns `change`.
fn warn_of(change: &str, effect: &str) -> String {
    print_labeled_error("WARNING:", &format!("{change}: {effect}"));
    change.to_owned()
}
