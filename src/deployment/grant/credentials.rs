//! Reads and writes the directory with the credentials of an application: its API key, its
//! certificates, the files with its variables, and the configuration of its
//! [sidecar](keswick_keystore::kes::KesStore).
//!
//! Each directory belongs to one identity. If an application gets a further identity, the new
//! directory *inherits* the settings of the first one, but none of its credentials.
//!
//! Functions that write files return their changes: one sentence for each, for the report of
//! `kes access grant`.
//!
//! The variables are in `env` for a shell, and in `service.env` for a service.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use keswick_base::os::files::{self, replace_or_create};
use keswick_base::os::output_file::PUBLIC;
use keswick_base::os::system;
use keswick_base::secret::SecretString;
use keswick_base::text::quoting::{Shell, shell_word};
use keswick_base::text::user_input;
use keswick_crypto::api_key::ApiKey;

use super::FileOptions;
use super::aws_file::AwsFile;
use super::client_kind::ClientKind;
use super::other_apis::{Api, ApiSettings};
use super::sidecar::{self, SIDECAR_CONFIG, Sidecar};
use super::trust::Servers;
use super::variable_files::{
    DIRECTORY_VARIABLE, ENDPOINTS_VARIABLE, SERVICE_FILE, SHELL_FILE, Settings, VariableFiles,
};
use crate::DeploymentError;
use crate::api_key_file::{api_key_line, client_key_pair, read_api_key};
use crate::directory::certificates::LONG_LIFETIME;
use crate::environment_file::{
    EnvironmentFile, SERVER_CERTIFICATES, VariableSet, absolute_directory,
};
use crate::written_environment::WrittenEnvironment;
use keswick_client::unchecked::Notice;

/// Name of the file with the API key.
pub const API_KEY_FILE: &str = "apikey";

/// End of a warning about changed trusted certificates, which says where they come from.
const TRUST_ORIGIN: &str = "they are those of KES_CA_FILE, or else those of the system";

/// The result of writing the files of an identity.
#[derive(Default)]
pub struct Written {
    /// How the files differ from the former or inherited ones.
    pub changes: Vec<String>,
    /// Commands that load the credentials into the user's shell.
    pub load_commands: Vec<String>,
    /// The one URL of each API whose variables were written, and that has no sidecar.
    pub api_urls: Vec<(Api, String)>,
}

/// What the variables of a client depend on.
#[derive(Clone, Copy)]
pub struct ClientSettings<'a> {
    /// The kind of client.
    pub kind: ClientKind,
    /// Set only for a client that may be MinIO.
    pub default_key: Option<&'a str>,
    /// Whether to add the variable with which MinIO encrypts every upload.
    pub auto_encrypts: bool,
    /// The settings for the APIs in [`Credentials::apis`].
    pub apis: &'a ApiSettings,
}

/// An application's API key, and the directory for its files.
pub struct Credentials {
    /// The identity's API key.
    pub key: ApiKey,
    /// Whether the API key was generated, and is in no file yet.
    pub is_new: bool,
    /// The variables that an earlier command has written for this identity, or for the first
    /// identity of the application.
    pub variables: VariableFiles,
    /// The sidecar that the application gets or keeps, if any.
    pub sidecar: Option<Sidecar>,
    /// The APIs of `--api`, from this or an earlier command.
    pub apis: BTreeSet<Api>,
    /// Empty unless the application has or had [`Api::Aws`].
    aws_file: AwsFile,
    /// Path of the directory on the application's hosts, from `--service-dir`. `None` if the
    /// application uses the directory where it is.
    pub service_directory: Option<String>,
    /// URLs at which the application reaches the servers. Empty if it uses those of the admin.
    endpoints: Vec<String>,
    /// Directory of the application's first identity, if this identity inherits its settings.
    inherited_from: Option<PathBuf>,
    /// The inherited files from which the AWS credentials of the first identity were dropped.
    files_without_aws_credentials: Vec<&'static str>,
    directory: PathBuf,
    /// `directory` as text.
    directory_text: String,
    options: FileOptions,
}

impl Credentials {
    /// Reads the API key in the directory `path`, or generates one if the directory is missing or
    /// empty. Writes nothing.
    pub fn read_or_generate(path: &Path, options: FileOptions) -> Result<Self, DeploymentError> {
        let (directory, directory_text) = absolute_directory(path)?;
        let is_new = !files::has_entries(&directory)?;
        let key = if is_new {
            ApiKey::generate()?
        } else if files::exists(&directory.join(API_KEY_FILE))? {
            read_api_key(&directory.join(API_KEY_FILE))?
        } else {
            return Err(DeploymentError::Refused(format!(
                "'{}' has other files, and nothing was changed; choose another directory with \
                 '--out'",
                path.display()
            )));
        };

        let variables = VariableFiles::read(&directory)?;
        let (apis, aws_file) = apis(&directory, &variables, &options)?;
        let credentials = Self {
            apis,
            aws_file,
            key,
            is_new,
            sidecar: Sidecar::wanted(&directory, &options)?,
            service_directory: service_directory(&directory, &variables.service, &options)?,
            endpoints: endpoints(&directory, &variables.service, &options)?,
            variables,
            inherited_from: None,
            files_without_aws_credentials: Vec::new(),
            directory,
            directory_text,
            options,
        };
        credentials.check_service_paths()?;
        Ok(credentials)
    }

    /// Returns whether `service.env` would get paths that only Windows understands: this command
    /// runs on Windows, and no `--service-dir` replaces the local path.
    fn has_windows_paths(&self) -> bool {
        !system::IS_UNIX && self.service_directory.is_none()
    }

    /// Refuses to write paths of Windows for a service that is known to run on Linux.
    fn check_service_paths(&self) -> Result<(), DeploymentError> {
        // A sidecar, or a Unix path in the existing `service.env`, shows that the service is on
        // Linux.
        let ca_file = self.variables.service.ca_file();
        let is_on_linux =
            self.sidecar.is_some() || ca_file.is_some_and(|path| path.starts_with('/'));
        if is_on_linux && self.has_windows_paths() {
            return Err(DeploymentError::Refused(
                "these files are for Linux, and would get paths of Windows; name their directory \
                 on the service's hosts with '--service-dir'"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Copies the settings of the application's first identity, whose files are in
    /// `first_directory`, to this new identity. Does nothing if that directory has no settings.
    pub fn inherit_from(&mut self, first_directory: &Path) -> Result<(), DeploymentError> {
        let mut variables = match VariableFiles::read_inherited(first_directory) {
            Ok(variables) if variables.client_kind().is_some() => variables,
            Ok(_) => return Ok(()),
            Err(error) => {
                let warning = format!("the new files lack the settings of the first ones: {error}");
                (self.options.notify)(Notice::Warning(warning));
                return Ok(());
            }
        };

        // The first identity is needed to recognize its AWS credentials among the inherited
        // variables. Ignore the error: the user may have deleted a leaked API key. The AWS
        // credentials of any identity are then dropped.
        let former_identity = read_api_key(&first_directory.join(API_KEY_FILE))
            .ok()
            .map(|key| key.identity());
        self.files_without_aws_credentials =
            variables.drop_aws_credentials(former_identity.as_ref());

        self.sidecar = Sidecar::wanted(first_directory, &self.options)?;
        self.service_directory =
            service_directory(first_directory, &variables.service, &self.options)?;
        self.endpoints = endpoints(first_directory, &variables.service, &self.options)?;
        (self.apis, self.aws_file) = apis(first_directory, &variables, &self.options)?;
        self.variables = variables;
        self.inherited_from = Some(first_directory.to_owned());
        self.check_service_paths()
    }

    /// Returns the APIs that the servers must offer. A sidecar offers Vault transit by itself.
    pub fn apis_of_servers(&self) -> Vec<Api> {
        let is_direct = |api: &Api| *api != Api::Vault || self.sidecar.is_none();
        self.apis.iter().copied().filter(is_direct).collect()
    }

    /// Returns whether the user has named the application's servers with `--endpoints`.
    pub fn has_endpoints(&self) -> bool {
        !self.endpoints.is_empty()
    }

    /// Creates the files of the identity that are missing, and replaces the files that describe the
    /// `servers`.
    pub fn write(
        &self,
        application: &str,
        client: ClientSettings<'_>,
        servers: &Servers,
    ) -> Result<Written, DeploymentError> {
        let urls = if self.endpoints.is_empty() {
            &servers.urls
        } else {
            &self.endpoints
        };

        let mut sets = client.kind.variable_sets(self.sidecar.is_some()).to_vec();
        if self.apis.contains(&Api::Vault) && !sets.contains(&VariableSet::Vault) {
            sets.push(VariableSet::Vault);
        }
        let vault_url = self.apis_of_servers().contains(&Api::Vault).then(|| {
            let former = self.variables.service.value(VariableSet::Vault.servers());
            client.apis.choose_url(Api::Vault, urls, former)
        });

        let direct = EnvironmentFile {
            purpose: &format!("Servers and credentials of {application}. Load them with: . ./env"),
            directory: &self.directory_text,
            sets: &sets,
            servers: urls,
            vault_server: vault_url.as_deref(),
            api_key_file: API_KEY_FILE,
            ca_file: servers.ca_file.as_deref(),
            default_key: client.default_key,
        };
        let mut connection_changes = self.write_connection_files(&direct, servers)?;
        let aws_url = self.write_aws_file(&direct, client.apis, &mut connection_changes)?;

        // With a sidecar, point the application's variables at the sidecar alone. If MinIO also
        // knew the servers, it would stop using the sidecar after one failed request to it.
        let sidecar_urls = self.sidecar.iter().map(Sidecar::url).collect::<Vec<_>>();
        let file = if self.sidecar.is_some() {
            EnvironmentFile {
                servers: &sidecar_urls,
                ca_file: Some(sidecar::CERTIFICATE_FILE),
                ..direct
            }
        } else {
            direct
        };
        let variable_changes = self.write_variables(file, client.auto_encrypts)?;

        let mut changes = self.changes_to_report(connection_changes, variable_changes);
        if self.options.no_sidecar && sidecar::remove(&self.directory)? {
            changes.push("removed the sidecar; stop it after the application's restart".to_owned());
        }
        if self.is_new && self.has_windows_paths() {
            let note = "for a service on Linux, repeat this command with '--service-dir'";
            (self.options.notify)(Notice::Note(note.to_owned()));
        }

        let load_commands = self.load_commands(&file);
        let api_urls = [(Api::Vault, vault_url), (Api::Aws, aws_url)]
            .into_iter()
            .filter_map(|(api, url)| Some((api, url?)))
            .collect();
        Ok(Written {
            changes,
            load_commands,
            api_urls,
        })
    }

    /// Writes the keys, the certificates and the sidecar's files, and returns the changes. `direct`
    /// has the settings with which the application would reach the servers without a sidecar.
    fn write_connection_files(
        &self,
        direct: &EnvironmentFile<'_>,
        servers: &Servers,
    ) -> Result<Vec<String>, DeploymentError> {
        let mut changes = self.server_changes(direct.servers);
        let has_created_files = self.create_identity_files()?;
        // A missing `env` is reported here too, although `write_variables` creates it.
        let lacks_shell_file = self.variables.shell.is_empty();
        if has_created_files || lacks_shell_file {
            changes.push("created the missing files".to_owned());
        }

        if let Some(certificates) = &servers.certificates {
            changes.extend(self.write_server_certificates(certificates)?);
        }
        if let Some(sidecar) = &self.sidecar {
            changes.extend(self.write_sidecar(sidecar, direct)?);
        }

        // The application may run as another user than its sidecar.
        for name in ["client.crt", SERVER_CERTIFICATES, sidecar::CERTIFICATE_FILE] {
            // Ignore the error: the file is optional, and some file systems have no modes.
            let _ = system::set_mode(&self.directory.join(name), PUBLIC);
        }
        Ok(changes)
    }

    /// Writes or removes `aws.env`, and adds to the `changes`. Without a new secret, the file keeps
    /// the identity's former one. Returns the URL in the file, or `None` if it was not written.
    fn write_aws_file(
        &self,
        direct: &EnvironmentFile<'_>,
        settings: &ApiSettings,
        changes: &mut Vec<String>,
    ) -> Result<Option<String>, DeploymentError> {
        if !self.apis.contains(&Api::Aws) {
            if self.variables.apis().contains(&Api::Aws) {
                changes.extend(self.aws_file.remove(&self.directory)?);
            }
            return Ok(None);
        }

        let identity = self.key.identity();
        let new_secret = settings.aws_secret.as_ref().map(SecretString::expose);
        let Some(secret) = new_secret.or_else(|| self.aws_file.secret_of(&identity)) else {
            return Ok(None);
        };

        let url = settings.choose_url(Api::Aws, direct.servers, self.aws_file.url());
        let directory = self
            .service_directory
            .as_deref()
            .unwrap_or(direct.directory);
        let ca_file = direct.ca_file.map(|file| {
            if Path::new(file).has_root() {
                file.to_owned()
            } else {
                format!("{}/{file}", directory.trim_end_matches('/'))
            }
        });
        changes.extend(self.aws_file.write(
            &self.directory,
            &url,
            ca_file.as_deref(),
            &identity,
            secret,
        )?);
        Ok(Some(url))
    }

    /// Returns the changes that the user should see. Warns of dropped AWS credentials.
    fn changes_to_report(
        &self,
        connection_changes: Vec<String>,
        variable_changes: Vec<String>,
    ) -> Vec<String> {
        let mut changes = Vec::new();
        // For a new identity, these changes would only say that its files were created.
        if !self.is_new {
            changes.extend(connection_changes);
        }
        if let Some(first) = &self.inherited_from {
            changes.push(format!("took the settings of '{}'", first.display()));
        }
        changes.extend(variable_changes);

        for name in &self.files_without_aws_credentials {
            let api_key = self.directory.join(API_KEY_FILE);
            self.options.warn_and_push(
                &mut changes,
                &format!("dropped from {name}: the AWS credentials of the former identity"),
                &format!(
                    "append the output of: kes identity aws {}",
                    system::SHELL.word(&api_key.to_string_lossy())
                ),
            );
        }
        changes
    }

    /// Returns the commands that load the variables of `file` into the user's shell.
    fn load_commands(&self, file: &EnvironmentFile<'_>) -> Vec<String> {
        match system::SHELL {
            Shell::Posix => {
                let path = self.directory.join(SHELL_FILE);
                vec![format!(". {}", shell_word(&path.to_string_lossy()))]
            }
            Shell::PowerShell => file.for_powershell(),
        }
    }

    /// Replaces the file of the trusted `certificates`. Returns the change, or `None` if the file
    /// had this content already.
    fn write_server_certificates(
        &self,
        certificates: &str,
    ) -> Result<Option<String>, DeploymentError> {
        let path = self.directory.join(SERVER_CERTIFICATES);
        let is_unchanged =
            files::read(&path).is_ok_and(|old| old.expose() == certificates.as_bytes());
        replace_or_create(&path, certificates)?;
        Ok((!is_unchanged).then(|| format!("updated {SERVER_CERTIFICATES}")))
    }

    /// Creates the directory and the missing files of the identity. Returns whether any was
    /// missing.
    fn create_identity_files(&self) -> Result<bool, DeploymentError> {
        let (private_key, certificate) = client_key_pair(&self.key, LONG_LIFETIME)?;
        let mut missing = Vec::new();
        if self.is_new {
            missing.extend(files::missing_git_ignore(&self.directory));
        }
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

        let mut directories = Vec::new();
        if !self.directory.is_dir() {
            directories.push(self.directory.clone());
        }
        files::create_tree(&directories, &missing)?;
        Ok(!missing.is_empty())
    }

    /// Returns the servers that the application or its sidecar has used so far, or `None` if they
    /// are unknown.
    fn former_servers(&self) -> Option<Vec<String>> {
        if let Some(servers) = self.sidecar.as_ref().and_then(Sidecar::old_servers) {
            return Some(servers);
        }

        // With `--no-sidecar`, `env` may name the sidecar that is being removed instead of the
        // servers.
        let shell_file = &self.variables.shell;
        if shell_file.is_empty() || self.options.no_sidecar {
            return None;
        }
        let (generated, _appended) = shell_file.split();
        Some(generated.servers())
    }

    /// Describes how `servers` differ from the former ones. Warns of each dropped server.
    fn server_changes(&self, servers: &[String]) -> Vec<String> {
        let Some(old_servers) = self.former_servers() else {
            return Vec::new();
        };

        let mut changes = servers
            .iter()
            .filter(|server| !old_servers.contains(server))
            .map(|server| format!("added the server {server}"))
            .collect::<Vec<_>>();
        let source = if self.endpoints.is_empty() {
            "KES_SERVER"
        } else {
            "'--endpoints'"
        };
        for server in old_servers
            .iter()
            .filter(|server| !servers.contains(server))
        {
            self.options.warn_and_push(
                &mut changes,
                &format!("dropped the server {server}"),
                &format!("to keep it, repeat the command with all servers in {source}"),
            );
        }
        changes
    }

    /// Writes the files of a sidecar, and returns the changes. `direct` has the servers that the
    /// application would use without the sidecar, and to which the sidecar therefore forwards.
    fn write_sidecar(
        &self,
        sidecar: &Sidecar,
        direct: &EnvironmentFile<'_>,
    ) -> Result<Vec<String>, DeploymentError> {
        let mut changes = Vec::new();
        if sidecar.has_other_ca_file(direct.ca_file) {
            self.options.warn_and_push(
                &mut changes,
                "changed which certificates the sidecar trusts",
                TRUST_ORIGIN,
            );
        }

        let has_new_certificate =
            sidecar::create_certificate(&self.directory, self.options.notify)?;
        if has_new_certificate {
            changes.push(format!(
                "created {}; restart sidecar and application together",
                sidecar::CERTIFICATE_FILE
            ));
        }

        let config = sidecar.config(&self.key.identity(), direct);
        let lost_settings = sidecar.lost_settings(&config);
        if !lost_settings.is_empty() {
            self.options.warn_and_push(
                &mut changes,
                &format!("reset in {SIDECAR_CONFIG}: {}", lost_settings.join(", ")),
                "a grant keeps only the port, the address 0.0.0.0, and what you append",
            );
        }

        if !sidecar.has_config(&config) {
            replace_or_create(&self.directory.join(SIDECAR_CONFIG), config.expose())?;
            let step = if sidecar.can_reload() && !has_new_certificate {
                "reload the sidecar"
            } else {
                "restart sidecar and application together"
            };
            changes.push(format!("updated {SIDECAR_CONFIG}; {step}"));
        }
        Ok(changes)
    }

    /// Writes the files with the variables of `file`, and returns the changes.
    fn write_variables(
        &self,
        file: EnvironmentFile<'_>,
        auto_encrypts: bool,
    ) -> Result<Vec<String>, DeploymentError> {
        let old = &self.variables;
        let new = old.updated(&Settings {
            file,
            api_key: &self.key,
            auto_encrypts,
            is_default_key_given: self.options.is_default_key_given,
            service_directory: self.service_directory.as_deref(),
            endpoints: &self.endpoints,
            apis: &self.apis,
        });
        warn_of_overrides(&new.shell, &file, self.options.notify);
        new.write(&self.directory)?;

        // There were no former files with which the new ones could be compared.
        if self.is_new && self.inherited_from.is_none() {
            return Ok(Vec::new());
        }
        Ok([
            trust_and_kind_changes(old, &new, &self.options),
            old.compare_and_warn(&new, &self.options),
        ]
        .concat())
    }
}

/// Parses the value of `--service-dir`.
pub fn parse_service_directory(text: &str) -> Result<String, &'static str> {
    // `shell_word` changes a text only if it has characters that need quotes.
    if text.starts_with('/') && shell_word(text) == text {
        Ok(text.to_owned())
    } else {
        Err("must be an absolute path on Linux, of letters, digits and '/._-'")
    }
}

/// Returns the APIs of `options` and of the `variables` in `directory`, and its `aws.env`. Unless
/// the application has or had that API, a file of this name belongs to the user, and is not read.
fn apis(
    directory: &Path,
    variables: &VariableFiles,
    options: &FileOptions,
) -> Result<(BTreeSet<Api>, AwsFile), DeploymentError> {
    let former = variables.apis();
    let mut apis = options
        .apis
        .iter()
        .filter_map(|name| Api::named(name))
        .collect::<BTreeSet<_>>();
    let has_aws_file = apis.contains(&Api::Aws) || former.contains(&Api::Aws);
    if !options.apis.iter().any(|name| name == "kes") {
        apis.extend(former);
    }

    let aws_file = if has_aws_file {
        AwsFile::read(directory)?
    } else {
        AwsFile::default()
    };
    Ok((apis, aws_file))
}

/// Returns the value of `--service-dir` in `options`, or else in the `service` file of `directory`.
fn service_directory(
    directory: &Path,
    service: &WrittenEnvironment,
    options: &FileOptions,
) -> Result<Option<String>, DeploymentError> {
    match (&options.service_dir, service.value(DIRECTORY_VARIABLE)) {
        (Some(given), _) => Ok(Some(given.clone())),
        (None, None | Some("")) => Ok(None),
        (None, Some(path)) if path.starts_with('/') => Ok(Some(path.to_owned())),
        (None, Some(_)) => Err(DeploymentError::Refused(format!(
            "'{}': {DIRECTORY_VARIABLE} is no absolute path; use '--service-dir'",
            directory.join(SERVICE_FILE).display()
        ))),
    }
}

/// Returns the URLs of `--endpoints` in `options`, or else in the `service` file of `directory`.
/// The list is empty if neither has any.
fn endpoints(
    directory: &Path,
    service: &WrittenEnvironment,
    options: &FileOptions,
) -> Result<Vec<String>, DeploymentError> {
    let path = directory.join(SERVICE_FILE);
    let (list, source) = match (&options.endpoints[..], service.value(ENDPOINTS_VARIABLE)) {
        ([], Some(kept)) => (
            kept.to_owned(),
            format!("{ENDPOINTS_VARIABLE} in '{}'", path.display()),
        ),
        (given, _) => (given.join(","), "'--endpoints'".to_owned()),
    };

    let invalid = |problem: &str| {
        DeploymentError::Refused(format!(
            "{source}: {problem}. See 'kes access grant --help'"
        ))
    };
    if list.contains(['{', '}']) {
        return Err(invalid(
            "the shell has not expanded the braces; write out each address",
        ));
    }

    user_input::split_list(&list)
        .map(keswick_client::server_url)
        .collect::<Result<_, _>>()
        .map_err(|error| invalid(&error.to_string()))
}

/// Warns if the user's lines in `shell` override the servers or the
/// [default key](keswick_application_rights::default_keys::DefaultKeys) of `file`.
fn warn_of_overrides(shell: &WrittenEnvironment, file: &EnvironmentFile<'_>, notify: fn(Notice)) {
    let (_generated, appended) = shell.split();
    // `servers()` doesn't read Vault's variables, so an appended `VAULT_ADDR` needs its own check.
    let overrides_vault_address =
        file.sets.contains(&VariableSet::Vault) && appended.has(VariableSet::Vault);
    let has_other_servers = shell.servers() != file.servers || overrides_vault_address;
    let has_other_default_key = shell
        .default_key()
        .zip(file.default_key)
        .is_some_and(|(effective, generated)| effective != generated);

    let warning = if has_other_servers {
        format!(
            "a line that you have appended to 'env' overrides its servers, but not those of \
             '{SERVICE_FILE}'"
        )
    } else if has_other_default_key {
        format!(
            "a line that you have appended to 'env' overrides its default key, but not that of \
             '{SERVICE_FILE}'"
        )
    } else {
        return;
    };
    notify(Notice::Warning(warning));
}

/// Describes changes of the trusted certificates and of the kind of client. Warns of those that can
/// stop the application.
fn trust_and_kind_changes(
    old: &VariableFiles,
    new: &VariableFiles,
    options: &FileOptions,
) -> Vec<String> {
    let mut changes = Vec::new();
    let old_ca_file = old.shell.ca_file();
    let new_ca_file = new.shell.ca_file();
    // Adding or removing a sidecar always changes the trusted file, which needs no warning.
    let has_sidecar = [old_ca_file, new_ca_file]
        .into_iter()
        .flatten()
        .any(|path| path.ends_with(sidecar::CERTIFICATE_FILE));
    if !old.shell.is_empty() && old_ca_file != new_ca_file && !has_sidecar {
        options.warn_and_push(
            &mut changes,
            "changed which certificates 'env' trusts",
            TRUST_ORIGIN,
        );
    }

    match (old.client_kind(), new.client_kind()) {
        (Some(ClientKind::Minio | ClientKind::Unknown), Some(ClientKind::Application)) => {
            options.warn_and_push(
                &mut changes,
                "removed the variables of MinIO",
                "a MinIO that loads these files will store new objects unencrypted",
            );
        }
        (Some(ClientKind::Application), Some(ClientKind::Minio)) => {
            changes.push("replaced the variables of 'kes' with those of MinIO".to_owned());
        }
        _ => {}
    }
    changes
}
