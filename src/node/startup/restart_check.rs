//! Checks whether a running server would start again with the files that it has now.
//!
//! Only local files are read, and only after one of them has changed. The results name settings but
//! don't quote their values, because the results end up in support bundles, which operators pass
//! on.
//!
//! A *protected root key* is one whose opening needs an
//! [unseal service](keswick_crypto::at_rest::WrappedRootKey) or key shares. A *plain copy* is
//! another file that has the same key unprotected, such as the backup of an editor.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keswick_api::ConfigHealth;
use keswick_base::clock::Timestamp;
use keswick_base::os::watched_files::WatchedFiles;
use keswick_base::tasks::task;
use keswick_config::{self as config, Config, KeystoreConfig, SharedSecretLocation};
use keswick_crypto::at_rest::RootKeyId;
use keswick_keystore::encrypted_fs::EncryptedFsStore;
use keswick_raft::RaftHandle;
use keswick_wire::diagnosis::ConfiguredSecrets;

use crate::secrets::join_secrets::JoinSecrets;
use crate::secrets::protection::{KeyProtection, repeated_key_warning};
use crate::secrets::root_key_file::{plain_copy_warning, read_protections};
use crate::tls::TlsSettings;
use crate::{logins, policies, routes};

/// How often a server looks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of checks between two searches for a plain copy of a protected root key.
const CHECKS_PER_SEARCH: u32 = 60;

const INVALID_CONFIG: &str = "its configuration file is missing or invalid";

/// The result of reading the files of a configuration.
struct FileCheck {
    /// The configuration file, and the files that it names.
    files: Vec<WatchedFiles>,
    /// Why the server would not start with these files, or `None` if they are valid.
    problem: Option<&'static str>,
    /// The configured root keys, or `None` if they were not read.
    root_keys: Option<Vec<KeyProtection>>,
    /// Path of the root key file, if there is one.
    root_key_file: Option<PathBuf>,
    /// Warning about a plain copy of a protected root key, if there is one.
    plain_copy: Option<String>,
    /// Names of the unseal services.
    services: Vec<String>,
    /// IDs of the secrets in `cluster.join_secret`.
    join_secrets: Vec<String>,
    /// Value of `cluster.id`, if it is set.
    cluster_id: Option<String>,
    /// Whether a configured policy has a rule that can match requests for keys or KV secrets.
    grants_key_access: bool,
}

/// Keeps `health` up to date for the configuration file at `path`. `raft` is `None` for a
/// standalone server.
pub(crate) async fn monitor(path: PathBuf, raft: Option<RaftHandle>, health: Arc<ConfigHealth>) {
    let mut previous: Option<FileCheck> = None;
    for round in (0..CHECKS_PER_SEARCH).cycle() {
        // Wait for the next interval, unless a diagnosis requests a check before that.
        let request = tokio::time::timeout(CHECK_INTERVAL, health.until_check_is_requested());
        let was_requested = request.await.is_ok();
        let is_search_due = was_requested || round == 0;

        let path = path.clone();
        let run_check = move || {
            // Reuse the previous result unless one of its files has changed.
            let still_valid = previous.take_if(FileCheck::is_current);
            let mut check = still_valid.unwrap_or_else(|| FileCheck::run(&path));
            if is_search_due {
                check.plain_copy = check.search_plain_copy();
            }
            check
        };
        // This fails when the runtime shuts down.
        let Ok(check) = task::spawn_blocking(run_check).await else {
            return;
        };

        let problem = check.problem.map(str::to_owned);
        let used_ids = raft.as_ref().map(used_root_keys).unwrap_or_default();
        let problem = problem.or_else(|| check.unavailable_root_key(&used_ids));
        health.update(|facts| {
            facts.secrets = match problem {
                None => check.secrets(&used_ids),
                Some(_) => None,
            };
            facts.restart_problem = problem;
            facts.cluster_id = check.cluster_id.clone();
            facts.grants_key_access = check.grants_key_access;
        });

        previous = Some(check);
    }
}

impl FileCheck {
    /// Reads the configuration file at `path` and the files that it names. Blocks.
    fn run(path: &Path) -> Self {
        let mut check = Self {
            files: Vec::new(),
            problem: None,
            root_keys: None,
            root_key_file: None,
            plain_copy: None,
            services: Vec::new(),
            join_secrets: Vec::new(),
            cluster_id: None,
            grants_key_access: false,
        };
        check.problem = check.read_files(path).err();
        check
    }

    /// Returns whether no file has changed since the check. Blocks. A change is reported only once,
    /// so the caller must discard the check if the result is false.
    fn is_current(&mut self) -> bool {
        !self.files.iter_mut().any(WatchedFiles::take_change)
    }

    /// Returns a warning if a protected root key also exists as a plain copy. Blocks.
    fn search_plain_copy(&self) -> Option<String> {
        plain_copy_warning(self.root_key_file.as_deref()?, self.root_keys.as_deref()?)
    }

    /// Starts watching `paths`, and returns whether they can be read again. That is false if one of
    /// them is a special file such as a pipe, whose read could block forever.
    fn watch(&mut self, paths: Vec<PathBuf>) -> bool {
        let can_read_again = paths
            .iter()
            .filter_map(|path| path.metadata().ok())
            .all(|file| file.is_file() || file.is_dir());
        self.files.push(WatchedFiles::new(paths));
        can_read_again
    }

    /// Loads the files as a start would, and records their contents in `self`. Fails with the first
    /// problem. Stops without a problem at files that can't be read again.
    fn read_files(&mut self, path: &Path) -> Result<(), &'static str> {
        let can_read_config = self.watch(vec![path.to_owned()]);
        if !can_read_config {
            return Ok(());
        }

        let config = config::load(path).map_err(|_| INVALID_CONFIG)?;
        self.cluster_id = config
            .cluster
            .as_ref()
            .and_then(|cluster| Some(cluster.id?.to_string()));
        self.grants_key_access = policies::grants_key_access(&config);
        policies::from_config(&config, Timestamp::now()).map_err(|_| INVALID_CONFIG)?;
        routes::checked_addresses(&config).map_err(|_| INVALID_CONFIG)?;

        let can_read_named_files = self.watch(named_files(&config));
        if !can_read_named_files {
            return Ok(());
        }

        TlsSettings::from_config(&config)
            .load()
            .map_err(|_| "the file of 'tls.key', 'tls.cert' or 'tls.ca' is missing or invalid")?;

        if let KeystoreConfig::EncryptedFs(fs) = &config.keystore {
            EncryptedFsStore::check_master_key(&fs.master_key_path, &fs.master_key_cipher)
                .map_err(|_| "the master key of the keystore is missing or invalid")?;
        }

        if let Some(cluster) = &config.cluster {
            let root_keys = read_protections(&cluster.root_keys)
                .map_err(|_| "'cluster.root_key' is missing or invalid")?;
            self.root_keys = Some(root_keys);
            self.root_key_file = cluster.root_keys.file().map(Path::to_owned);
            self.services = cluster
                .unseal
                .iter()
                .map(|(name, _)| name.clone())
                .collect();
            self.join_secrets = JoinSecrets::load(cluster)
                .map_err(|_| "'cluster.join_secret' is missing or invalid")?
                .ids();
        }

        let root_key_ids = self
            .root_keys
            .iter()
            .flatten()
            .map(KeyProtection::id)
            .collect::<Vec<_>>();
        logins::load(&config, &root_key_ids).map_err(
            |_| "a file of 'transit.login' or 'transit.token_secrets' is missing or invalid",
        )?;
        Ok(())
    }

    /// Returns a message if a start would lack a root key: either one of `used_ids` is not
    /// configured, or a key that the start needs can't be opened with the unseal services.
    fn unavailable_root_key(&self, used_ids: &[RootKeyId]) -> Option<String> {
        let configured = self.root_keys.as_ref()?;
        if let Some(missing) = used_ids
            .iter()
            .find(|id| configured.iter().all(|key| key.id() != **id))
        {
            return Some(format!(
                "root key {missing} is missing from 'cluster.root_key'"
            ));
        }

        // A start needs the keys that the cluster uses, and the first configured key.
        let unusable = configured
            .iter()
            .filter(|key| used_ids.contains(&key.id()))
            .chain(configured.first())
            .find(|key| !key.can_open_with(&self.services))?;
        Some(unusable.describe_for(&self.services))
    }

    /// Describes the root keys and join secrets in the files, without their values. Returns `None`
    /// if they were not read. The last of `used_ids` is the active root key.
    fn secrets(&self, used_ids: &[RootKeyId]) -> Option<ConfiguredSecrets> {
        let keys = self.root_keys.as_ref()?;
        let active = keys.iter().find(|key| used_ids.last() == Some(&key.id()));

        // Warn if a service has protected the active key, but is not configured.
        let missing_service_warning = active
            .filter(|key| !key.unconfigured_services(&self.services).is_empty())
            .map(|key| key.describe_for(&self.services));
        // Warn if a service is configured, but has not protected the active key, so can't open it.
        let unused_service_warning =
            active.and_then(|key| key.unused_services_warning(&self.services));

        Some(ConfiguredSecrets {
            root_keys: keys.iter().map(|key| key.id().to_string()).collect(),
            join_secrets: self.join_secrets.clone(),
            repetition: repeated_key_warning(keys),
            protections: keys.iter().map(ToString::to_string).collect(),
            plain_copy: self.plain_copy.clone(),
            unconfigured_services: missing_service_warning,
            unable_services: unused_service_warning,
        })
    }
}

/// Returns the IDs of the root keys that encrypt records of the cluster, oldest first.
fn used_root_keys(raft: &RaftHandle) -> Vec<RootKeyId> {
    raft.local().with_state(|state| {
        state
            .roots()
            .iter()
            .map(|root| RootKeyId(root.key_id))
            .collect()
    })
}

/// Returns the files that `config` names and that [`FileCheck::read_files`] loads.
fn named_files(config: &Config) -> Vec<PathBuf> {
    let mut files = vec![config.tls.key.clone(), config.tls.cert.clone()];
    files.extend(config.tls.ca.clone());
    files.extend(logins::files(config));
    if let KeystoreConfig::EncryptedFs(fs) = &config.keystore {
        files.push(fs.master_key_path.clone());
    }

    let secrets = config
        .cluster
        .iter()
        .flat_map(|cluster| cluster.join_secrets.iter().chain([&cluster.root_keys]));
    for secret in secrets {
        if let SharedSecretLocation::File(file) = &secret.place {
            files.push(file.clone());
        }
    }

    files
}
