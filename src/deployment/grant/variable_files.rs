//! The three files with an application's variables. All get the same generated variables.
//!
//! * `env` is for a shell.
//! * `service.env` has literal values, for systemd and `MINIO_CONFIG_ENV_FILE`.
//! * `tenant.env` has MinIO's variables of `service.env`. MinIO's Operator ignores lines without
//!   `export`, whereas systemd ignores lines with it.
//!
//! Each `kes access grant` writes the generated variables again. The first two files keep the lines
//! that the user has added. In `env`, the generated commands come first, and are followed by
//! MinIO's [default key](keswick_application_rights::default_keys::DefaultKeys) and by what the
//! user has appended.
//!
//! The files of a further identity of an application are inherited: they start as copies of the
//! first identity's files, without its credentials.

use std::collections::BTreeSet;
use std::path::Path;

use keswick_base::identity::Identity;
use keswick_base::os::files::{self, FileError, replace_or_create};
use keswick_base::secret::SecretString;
use keswick_base::text::quoting::shell_word;
use keswick_crypto::api_key::ApiKey;

use super::client_kind::ClientKind;
use super::other_apis::Api;
use super::{FileOptions, sidecar};
use crate::assignment::Assignment;
use crate::environment_file::{
    CERT_FILE, DEFAULT_KEY, EnvironmentFile, KEY_FILE, MINIO_CERTIFICATE_FILES, Value, VariableSet,
};
use crate::written_environment::WrittenEnvironment;

pub(super) const SHELL_FILE: &str = "env";
pub(crate) const SERVICE_FILE: &str = "service.env";
const TENANT_FILE: &str = "tenant.env";

/// Variable that keeps the value of `--service-dir` for a repeated command.
pub(crate) const DIRECTORY_VARIABLE: &str = "KES_SERVICE_DIR";

/// Variable that keeps the value of `--endpoints` for a repeated command.
pub(crate) const ENDPOINTS_VARIABLE: &str = "KES_SERVICE_ENDPOINTS";

/// Variable that keeps the values of `--api` for a repeated command.
const APIS_VARIABLE: &str = "KES_SERVICE_APIS";

/// Line with which MinIO encrypts uploads to buckets without a rule. A grant writes it only once,
/// so that the operator can change or remove it.
const AUTO_ENCRYPTION: &str = "MINIO_KMS_AUTO_ENCRYPTION=on";

/// Variable whose value is an identity, if `kes identity aws` has printed it.
const AWS_KEY_ID: &str = "AWS_ACCESS_KEY_ID";

/// The variables that `kes identity aws` prints.
pub(super) const AWS_VARIABLES: [&str; 2] = [AWS_KEY_ID, "AWS_SECRET_ACCESS_KEY"];

/// The values of the generated variables.
pub(super) struct Settings<'a> {
    pub(super) file: EnvironmentFile<'a>,
    pub(super) api_key: &'a ApiKey,
    /// Whether to add [`AUTO_ENCRYPTION`].
    pub(super) auto_encrypts: bool,
    /// Whether the user has given `--default-key`. Without that flag, `env` keeps a line in which
    /// the user computes the default key.
    pub(super) is_default_key_given: bool,
    /// Value of `--service-dir`, if this or an earlier command has given it.
    pub(super) service_directory: Option<&'a str>,
    /// Value of `--endpoints`. Empty unless this or an earlier command has given it.
    pub(super) endpoints: &'a [String],
    /// The APIs of `--api`, from this or an earlier command.
    pub(super) apis: &'a BTreeSet<Api>,
}

/// The texts of the three files.
#[derive(Default)]
pub struct VariableFiles {
    pub(super) shell: WrittenEnvironment,
    pub(super) service: WrittenEnvironment,
    /// Text of `tenant.env`.
    pub tenant: WrittenEnvironment,
    /// Whether the files belong to another identity, whose credentials must not be kept.
    is_inherited: bool,
}

impl VariableFiles {
    /// Reads the files in `directory`.
    pub(super) fn read(directory: &Path) -> Result<Self, FileError> {
        let read = |name| WrittenEnvironment::read(&directory.join(name));
        Ok(Self {
            shell: read(SHELL_FILE)?,
            service: read(SERVICE_FILE)?,
            tenant: read(TENANT_FILE)?,
            is_inherited: false,
        })
    }

    /// Reads the files of the application's first identity in `directory`, for a further identity.
    pub(super) fn read_inherited(directory: &Path) -> Result<Self, FileError> {
        Ok(Self {
            is_inherited: true,
            ..Self::read(directory)?
        })
    }

    /// Drops the AWS credentials of the `former` identity from the files. If `former` is `None`,
    /// drops the credentials of any identity. Returns the names of the changed files.
    pub(super) fn drop_aws_credentials(&mut self, former: Option<&Identity>) -> Vec<&'static str> {
        // The AWS access key ID of a client is its identity.
        let is_former = |word: &str| {
            let identity = Identity::from_user_input(word);
            match former {
                Some(former) => *former == identity,
                None => identity.is_key_hash(),
            }
        };
        let has_former_identity = |line: &str| {
            let mut words = line.split(|letter: char| !letter.is_ascii_alphanumeric());
            line.contains(AWS_KEY_ID) && words.any(is_former)
        };

        let mut changed_files = Vec::new();
        for (name, file) in [
            (SHELL_FILE, &mut self.shell),
            (SERVICE_FILE, &mut self.service),
        ] {
            let lines = text_of(file).lines();
            if lines.clone().any(has_former_identity) {
                let kept_lines =
                    lines.filter(|line| !AWS_VARIABLES.iter().any(|name| line.contains(name)));
                *file = join_lines(&[], &kept_lines.collect::<Vec<_>>());
                changed_files.push(name);
            }
        }
        changed_files
    }

    /// Replaces the files in `directory`. A file whose text is empty is removed.
    pub(super) fn write(&self, directory: &Path) -> Result<(), FileError> {
        for (name, file) in self.by_name() {
            let path = directory.join(name);
            if !file.is_empty() {
                replace_or_create(&path, text_of(file))?;
            } else if files::exists(&path)? {
                std::fs::remove_file(&path).map_err(files::failed("remove", &path))?;
            }
        }
        Ok(())
    }

    fn by_name(&self) -> [(&'static str, &WrittenEnvironment); 3] {
        [
            (SHELL_FILE, &self.shell),
            (SERVICE_FILE, &self.service),
            (TENANT_FILE, &self.tenant),
        ]
    }

    /// Returns for which kind of client the files are, or `None` if there are no files.
    pub fn client_kind(&self) -> Option<ClientKind> {
        // The kind decides which variables the next grant writes, and a MinIO without its variables
        // would store plain text. So any of MinIO's variables, in any file, marks the client as
        // MinIO.
        let is_for_minio = self
            .by_name()
            .iter()
            .any(|(_, file)| file.has(VariableSet::Minio));

        // The variables of `kes` mark the client only if a grant has generated them. `env` shows
        // which lines are generated. If that file is missing, judge by the API key in
        // `service.env`.
        let is_for_kes = if self.shell.is_empty() {
            let api_key_variable = VariableSet::Kes.api_key();
            self.service.value(api_key_variable).is_some()
        } else {
            let (generated_part, _appended_part) = self.shell.split();
            generated_part.has(VariableSet::Kes)
        };

        match (is_for_minio, is_for_kes) {
            // A grant writes both sets of variables if it can't tell whether the client is MinIO.
            (true, true) => Some(ClientKind::Unknown),
            (true, false) => Some(ClientKind::Minio),
            (false, true) => Some(ClientKind::Application),
            (false, false) => None,
        }
    }

    /// Returns the APIs that earlier commands have added with `--api`.
    pub(super) fn apis(&self) -> BTreeSet<Api> {
        let names = self.service.value(APIS_VARIABLE).unwrap_or_default();
        names.split(',').filter_map(Api::named).collect()
    }

    /// Returns the default keys of `env` and `service.env`, which differ if one file was edited.
    pub fn default_keys(&self) -> Vec<&str> {
        let keys = [self.shell.default_key(), self.service.default_key()];
        keys.into_iter().flatten().collect()
    }

    /// Returns the files with the `settings`, and with the lines that the user has added.
    pub(super) fn updated(&self, settings: &Settings<'_>) -> Self {
        let mut generated_names = self.generated_names();
        generated_names.extend(settings.file.variables().iter().map(|(name, _)| *name));

        let service = self.updated_service_file(settings, &generated_names);
        // Only a client that may be MinIO has a default key, and needs `tenant.env`.
        let tenant = match settings.file.default_key {
            Some(_) => tenant_file(&service),
            None => WrittenEnvironment::default(),
        };
        Self {
            shell: self.updated_shell_file(settings, &generated_names),
            service,
            tenant,
            is_inherited: false,
        }
    }

    /// Returns the names of the variables that an earlier command has written into these files.
    fn generated_names(&self) -> Vec<&'static str> {
        // A client with a sidecar trusts the sidecar's certificate. Unless it is MinIO, it has also
        // received Vault's variables, because it may use the sidecar's Vault transit API.
        let has_sidecar = [&self.shell, &self.service]
            .into_iter()
            .filter_map(WrittenEnvironment::ca_file)
            .any(|path| path.ends_with(sidecar::CERTIFICATE_FILE));
        let kind = self.client_kind();
        let sets = kind.map_or(&[][..], |kind| kind.variable_sets(has_sidecar));

        let mut names = vec![
            DEFAULT_KEY,
            DIRECTORY_VARIABLE,
            ENDPOINTS_VARIABLE,
            APIS_VARIABLE,
        ];
        names.extend(sets.iter().flat_map(|set| set.names()));
        if self.apis().contains(&Api::Vault) {
            names.extend(VariableSet::Vault.names());
        }
        names
    }

    /// Returns the new text of `env`: the generated commands, followed by the lines that the user
    /// has inserted among the former ones or has appended.
    fn updated_shell_file(
        &self,
        settings: &Settings<'_>,
        generated_names: &[&str],
    ) -> WrittenEnvironment {
        let (generated_part, appended_part) = self.shell.split();
        let inserted_lines = text_of(&generated_part)
            .lines()
            .filter(|line| !EnvironmentFile::is_generated_line(line, generated_names));
        let mut kept_lines = inserted_lines
            .chain(text_of(&appended_part).lines())
            .collect::<Vec<_>>();
        kept_lines.retain(|line| self.may_keep(line));

        // Set the default key only once: either keep the existing line, or generate a new one.
        let has_default_key_line = kept_lines.iter().any(|line| sets_only_default_key(line));
        let mut file = settings.file;
        if has_default_key_line && may_keep_default_key_line(&appended_part, settings) {
            file.default_key = None;
        } else {
            kept_lines.retain(|line| !sets_only_default_key(line));
        }

        let export = format!("export {AUTO_ENCRYPTION}");
        kept_lines.extend(settings.auto_encrypts.then_some(&*export));
        join_lines(&[&file.for_shell()], &kept_lines)
    }

    /// Returns the new text of `service.env`: the generated variables, followed by the user's
    /// lines.
    fn updated_service_file(
        &self,
        settings: &Settings<'_>,
        generated_names: &[&str],
    ) -> WrittenEnvironment {
        let values = service_values(settings);
        let mut parts = Vec::new();
        for prefix in self.service_prefixes() {
            for (name, value) in &values {
                parts.extend([prefix, name, "=", value.expose(), "\n"]);
            }
        }

        let sets_generated_variable = |line: &str| {
            Assignment::parse(line)
                .is_some_and(|assignment| generated_names.contains(&assignment.name))
        };
        let kept_lines = text_of(&self.service)
            .lines()
            .filter(|line| self.may_keep(line) && !sets_generated_variable(line))
            .chain(settings.auto_encrypts.then_some(AUTO_ENCRYPTION))
            .collect::<Vec<_>>();
        join_lines(&parts, &kept_lines)
    }

    /// Returns the prefixes of the generated variables in `service.env`. Each variable is written
    /// once for each prefix.
    ///
    /// A grant writes `NAME=value`. To load the file into a shell, the user may have changed the
    /// lines to `export NAME=value`, or added copies in that form. The new file keeps the forms in
    /// which the old file sets the API key.
    fn service_prefixes(&self) -> Vec<&'static str> {
        // Ignore the API key variable for Vault clients, `VAULT_TOKEN`, because the user may have
        // written that line.
        let api_key_variables = [VariableSet::Kes, VariableSet::Minio].map(VariableSet::api_key);
        let export_flags = self
            .service
            .assignments()
            .filter(|line| api_key_variables.contains(&line.name))
            .map(|line| line.is_exported)
            .collect::<Vec<_>>();

        let has_plain_line = export_flags.contains(&false);
        let has_exported_line = export_flags.contains(&true);
        match (has_plain_line, has_exported_line) {
            (_, false) => vec![""],
            (false, true) => vec!["export "],
            (true, true) => vec!["", "export "],
        }
    }

    /// Returns whether the user's `line` may be kept. The credentials of another identity may not.
    fn may_keep(&self, line: &str) -> bool {
        if !self.is_inherited {
            return true;
        }

        let api_key_variables = VariableSet::ALL.map(VariableSet::api_key);
        let credential_variables = [
            &api_key_variables[..],
            &KEY_FILE,
            &CERT_FILE,
            &MINIO_CERTIFICATE_FILES,
        ]
        .concat();
        let is_credential = |assignment: Assignment<'_>| {
            // A line such as `VAULT_TOKEN=$KES_API_KEY` only refers to another variable, which
            // will have the new API key.
            let value = assignment.rest;
            let copies_api_key = api_key_variables.iter().any(|name| value.contains(name));
            credential_variables.contains(&assignment.name) && !copies_api_key
        };

        // Every API key starts with `kes:v1:`.
        let has_credential =
            line.contains("kes:v1:") || Assignment::parse(line).is_some_and(is_credential);
        !has_credential
    }

    /// Returns how the `new` files differ from these. Warns if they lack a variable that
    /// the user has added.
    pub(super) fn compare_and_warn(&self, new: &Self, options: &FileOptions) -> Vec<String> {
        let mut changes = Vec::new();
        changes.extend(self.service_file_change(new));

        let generated_names = self.generated_names();
        for ((file, old_file), (_, new_file)) in self.by_name().into_iter().zip(new.by_name()) {
            let Differences { changed, dropped } = Differences::between(old_file, new_file);
            if !changed.is_empty() {
                changes.push(format!("changed in {file}: {}", changed.join(", ")));
            }

            let change = format!("dropped from {file}: {}", dropped.join(", "));
            // Warn only if a dropped variable was the user's own, and not generated.
            if dropped.iter().any(|name| !generated_names.contains(name)) {
                options.warn_and_push(&mut changes, &change, advice_for_dropped_variables(file));
            } else if !dropped.is_empty() {
                changes.push(change);
            }
        }
        changes
    }

    /// Reports that `new` creates or updates `service.env`. Returns `None` if the file is
    /// unchanged, or if it is inherited and so differs anyway in its credentials.
    fn service_file_change(&self, new: &Self) -> Option<String> {
        if self.is_inherited || has_same_lines(&self.service, &new.service) {
            return None;
        }
        Some(match new.service.default_key() {
            Some(key) if self.service.is_empty() => format!(
                "created {SERVICE_FILE}; check that MinIO has used the default key {key} so far"
            ),
            _ => format!("updated {SERVICE_FILE}"),
        })
    }
}

/// Names of the variables of an old file that a new file changes or lacks.
struct Differences<'a> {
    changed: Vec<&'a str>,
    dropped: Vec<&'a str>,
}

impl<'a> Differences<'a> {
    fn between(old_file: &'a WrittenEnvironment, new_file: &'a WrittenEnvironment) -> Self {
        let new_values = new_file.values();
        let mut changed = Vec::new();
        let mut dropped = Vec::new();
        for (name, value) in old_file.values() {
            // The generated commands have a helper variable, which the application never sees.
            if EnvironmentFile::is_local_variable(name) {
                continue;
            }
            match new_values.get(name) {
                None => dropped.push(name),
                Some(new_value) if *new_value != value => changed.push(name),
                Some(_) => {}
            }
        }
        Self { changed, dropped }
    }
}

/// Returns the names and the literal values of the generated variables in `service.env`.
fn service_values<'a>(settings: &'a Settings<'_>) -> Vec<(&'a str, SecretString)> {
    let file = &settings.file;
    // Paths are joined with a slash below, because the service's system may differ from this one,
    // and every system accepts slashes.
    let directory = settings.service_directory.unwrap_or(file.directory);
    let directory = directory.trim_end_matches('/');
    let to_word = |text: &str| SecretString::new(shell_word(text));
    let to_literal = |value| match value {
        Value::Text(text) => Some(to_word(&text)),
        Value::DefaultKey(name) => Some(to_word(name)),
        Value::File(name) => Some(to_word(&format!("{directory}/{name}"))),
        Value::ApiKey => Some(settings.api_key.to_text()),
        Value::Unset => None,
    };

    let mut values = file
        .variables()
        .into_iter()
        .filter_map(|(name, value)| Some((name, to_literal(value)?)))
        .collect::<Vec<_>>();
    if let Some(path) = settings.service_directory {
        values.push((DIRECTORY_VARIABLE, to_word(path)));
    }
    if !settings.endpoints.is_empty() {
        values.push((ENDPOINTS_VARIABLE, to_word(&settings.endpoints.join(","))));
    }
    if !settings.apis.is_empty() {
        let names = settings
            .apis
            .iter()
            .map(|api| api.name())
            .collect::<Vec<_>>();
        values.push((APIS_VARIABLE, to_word(&names.join(","))));
    }
    values
}

fn text_of(file: &WrittenEnvironment) -> &str {
    file.0.expose()
}

/// Returns whether the line that sets the default key in the `appended_part` of `env` may stay as
/// it is written.
fn may_keep_default_key_line(appended_part: &WrittenEnvironment, settings: &Settings<'_>) -> bool {
    let Some(wanted_key) = settings.file.default_key else {
        return false;
    };
    match appended_part.default_key() {
        Some(written_key) => written_key == wanted_key,
        // No line has a literal name, but the user may have written one that computes the name.
        // Only '--default-key' replaces such a line.
        None => !settings.is_default_key_given,
    }
}

/// Returns whether two files have the same lines, in any order, and give each variable the same
/// value.
pub(super) fn has_same_lines(one: &WrittenEnvironment, other: &WrittenEnvironment) -> bool {
    let [lines, other_lines] =
        [one, other].map(|file| text_of(file).lines().collect::<BTreeSet<_>>());
    lines == other_lines && one.values() == other.values()
}

/// Returns the text of `tenant.env`: MinIO's variables in `service`.
fn tenant_file(service: &WrittenEnvironment) -> WrittenEnvironment {
    let exports = service
        .assignments()
        .filter(|line| line.name.starts_with("MINIO_"))
        .flat_map(|line| ["export ", line.name, "=", line.rest, "\n"]);

    // Start with a newline, because the user appends this file to another one, which may not end
    // with a newline.
    join_lines(&["\n"].into_iter().chain(exports).collect::<Vec<_>>(), &[])
}

/// Returns the `generated` parts, followed by the user's `lines`.
pub(super) fn join_lines(generated: &[&str], lines: &[&str]) -> WrittenEnvironment {
    let lines = lines.iter().flat_map(|line| [line, "\n"]);
    let parts = generated.iter().copied().chain(lines).collect::<Vec<_>>();
    WrittenEnvironment(SecretString::new(parts.concat()))
}

/// Returns whether `line` sets MinIO's default key, and no other variable.
fn sets_only_default_key(line: &str) -> bool {
    Assignment::parse(line).is_some_and(|line| {
        // Ignore a trailing comment. Any other `=` would belong to a second assignment.
        let command = line.rest.split(" #").next().unwrap_or_default();
        line.name == DEFAULT_KEY && !command.contains('=')
    })
}

fn advice_for_dropped_variables(file: &str) -> &'static str {
    match file {
        TENANT_FILE => "that file gets only the variables of MinIO in 'service.env'",
        _ => "if the application still needs them, append them again",
    }
}
