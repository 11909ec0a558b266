//! The credentials of the backup job and of MinIO: in the directories `backup-access` and
//! `minio-access` beside the deployment directory, and on their hosts.

use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::secret::SecretBytes;
use keswick_crypto::tls::pem;

use super::grants::DEFAULT_KEY_NAME;
use crate::directory::inventory::{BACKUP_GROUP, STORE_GROUP};
use crate::directory::{ADMIN_ENVIRONMENT, check_not_encrypted, read_visible_files};
use crate::environment_file::{DEFAULT_KEY, SERVER_CERTIFICATES, VariableSet};
use crate::grant::credentials::API_KEY_FILE;
use crate::grant::sidecar::{self, SIDECAR_CONFIG};
use crate::grant::variable_files::{DIRECTORY_VARIABLE, ENDPOINTS_VARIABLE, SERVICE_FILE};
use crate::playbook::host::Files;
use crate::playbook::report::Report;
use crate::written_environment::WrittenEnvironment;

/// Files of a grant that no host reads. `env` differs between the admins' machines.
const NOT_INSTALLED: [&str; 2] = ["env", "tenant.env"];

/// A client of the cluster that the playbooks install.
#[derive(Clone, Copy, PartialEq)]
pub enum Application {
    /// The backup job.
    Backup,
    /// MinIO, with its sidecar.
    Minio,
}

impl Application {
    pub(super) const ALL: [Self; 2] = [Self::Backup, Self::Minio];

    /// Returns the application with the policy `name`, or `None` if no playbook installs it.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|application| application.name() == name)
    }

    /// Returns the inventory's group with the application's hosts.
    pub fn group(self) -> &'static str {
        match self {
            Self::Backup => BACKUP_GROUP,
            Self::Minio => STORE_GROUP,
        }
    }

    /// Returns the name of the application's policy.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Minio => "minio",
        }
    }

    /// Returns the path of the credentials on the application's hosts.
    pub fn host_folder(self) -> String {
        format!("/etc/kes-access/{}", self.name())
    }

    /// Returns the path of the credentials beside the deployment `directory`.
    pub(super) fn local_folder(self, directory: &Path) -> PathBuf {
        directory.with_file_name(format!("{}-access", self.name()))
    }

    /// Returns the flags of a grant whose files the playbooks can install.
    pub fn file_flags(self) -> String {
        let sidecar = if self == Self::Minio {
            "--sidecar "
        } else {
            ""
        };
        format!("{sidecar}--service-dir {}", self.host_folder())
    }

    /// Returns the application's credentials on the host of `report`.
    pub(super) fn installed(self, report: &Report) -> Access {
        let folder = self.host_folder() + "/";
        let files = report.files.iter().filter_map(|(path, content)| {
            Some((path.strip_prefix(&folder)?.to_owned(), content.clone()))
        });
        Access(files.collect())
    }
}

/// The files of one identity.
#[derive(Clone)]
pub(super) struct Access(pub(super) Files);

impl Access {
    /// Reads the files that the application's hosts get. With `predicts_grant`, the files that a
    /// repeated grant would update get another content. The error says what the operator must do.
    pub(super) fn read(
        application: Application,
        directory: &Path,
        predicts_grant: bool,
    ) -> Result<Self, String> {
        let folder = application.local_folder(directory);
        let mut access = Self(read_visible_files(&folder).map_err(|error| error.to_string())?);
        access.0.retain(|name, _| !NOT_INSTALLED.contains(&&**name));
        for (name, content) in &access.0 {
            check_not_encrypted(&folder.join(name), content.expose())
                .map_err(|error| error.to_string())?;
        }

        let variables = access.variables();
        let target = variables.value(DIRECTORY_VARIABLE).unwrap_or_default();
        let lacks_sidecar =
            application == Application::Minio && !access.0.contains_key(SIDECAR_CONFIG);
        if lacks_sidecar || target.trim_end_matches('/') != application.host_folder() {
            return Err(format!(
                "'{}' is not meant for these hosts. Run: kes access grant {} {}",
                folder.display(),
                application.name(),
                application.file_flags()
            ));
        }

        if predicts_grant {
            for name in outdated_files(application, directory) {
                access.0.entry(name.to_owned()).and_modify(|content| {
                    *content = SecretBytes::new([content.expose(), b"\n"].concat());
                });
            }
        }
        Ok(access)
    }

    /// Returns what `--check` assumes of the files that a first grant would write.
    pub(super) fn predicted(application: Application) -> Self {
        let text = format!(
            "{DEFAULT_KEY}={DEFAULT_KEY_NAME}\n{}={}/{}\n",
            VariableSet::Minio.trusted_certificates(),
            application.host_folder(),
            sidecar::CERTIFICATE_FILE
        );
        Self([(SERVICE_FILE.to_owned(), text.into_bytes().into())].into())
    }

    /// Returns the variables in `service.env`.
    pub(super) fn variables(&self) -> WrittenEnvironment {
        WrittenEnvironment::join(self.0.get(SERVICE_FILE))
    }

    /// Returns the names of the files that the `installed` ones lack, or have with another content.
    pub(super) fn changes(&self, installed: &Self) -> Vec<&str> {
        self.0
            .iter()
            .filter(|(name, content)| installed.0.get(*name) != Some(content))
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// Returns whether the `installed` files have neither the API key nor a CA of these files.
    pub(super) fn is_foreign_to(&self, installed: &Self) -> bool {
        let [ours, theirs] = [self, installed].map(|access| {
            let file = access.0.get(SERVER_CERTIFICATES);
            file.and_then(|file| pem::certificates(file.expose()).ok())
                .unwrap_or_default()
        });
        let has_other_key = installed
            .0
            .get(API_KEY_FILE)
            .is_some_and(|key| Some(key) != self.0.get(API_KEY_FILE));
        has_other_key && !ours.iter().any(|certificate| theirs.contains(certificate))
    }
}

/// Returns the names of the files that a repeated grant would update, because the cluster's
/// certificates or nodes have changed.
pub(super) fn outdated_files(application: Application, directory: &Path) -> Vec<&'static str> {
    let folder = application.local_folder(directory);
    let read = |path: PathBuf| WrittenEnvironment::read(&path).unwrap_or_default();
    let service = read(folder.join(SERVICE_FILE));
    let (servers, server_file) = match sidecar::configured_servers(&folder) {
        Some(servers) => (servers, SIDECAR_CONFIG),
        None => (service.servers(), SERVICE_FILE),
    };

    let mut outdated = Vec::new();
    let [ours, current] =
        [&folder, directory].map(|path| files::read(&path.join(SERVER_CERTIFICATES)));
    if ours.ok() != current.ok() {
        outdated.push(SERVER_CERTIFICATES);
    }
    let follows_nodes = service.value(ENDPOINTS_VARIABLE).is_none_or(str::is_empty);
    if follows_nodes && servers != read(directory.join(ADMIN_ENVIRONMENT)).servers() {
        outdated.push(server_file);
    }
    outdated
}
