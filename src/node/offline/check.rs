//! `kes server --check`: runs the startup checks on a configuration without starting a server.
//!
//! Nothing is created or changed. The check logs in to external services, but sends them only
//! read-only requests.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use keswick_api::ingress::certificate_expiry;
use keswick_base::clock::Timestamp;
use keswick_base::name::KeyName;
use keswick_base::os::{os_error, system};
use keswick_cluster::SnapshotDestination;
use keswick_config::{self as config, Config, KeystoreConfig, MigrateConfig};
use keswick_keys::predefined_keys::{KeyCreationSettings, clients_key_warning};
use keswick_keystore::encrypted_fs::EncryptedFsStore;
use keswick_keystore::migration::{check_pair, check_usable};
use keswick_keystore::{Extension, KeyStore, StoreError};
use keswick_storage::{DataDir, DirError};
use keswick_wire::diagnosis::{FolderFacts, NO_INODES};

use crate::audit_log::LogReadiness;
use crate::cluster::PreparedCluster;
use crate::error::NodeError;
use crate::keystore::known_keys::{awaited_directory, check_mounted, load_note};
use crate::keystore::{MIGRATE_FROM, open};
use crate::listen::listen_address;
use crate::secrets::root_key_file::{plain_copy_warning, read_protections};
use crate::startup::inaccessible_files::{WrittenFiles, unreadable_keys_warning};
use crate::startup::prepare::{NonKeystoreConfig, key_creation_settings};
use crate::tls::TlsSettings;
use crate::writable::{check_created_directory, check_directory};
use crate::{audit_log, export, routes};

/// Key name used to test read permission. This key is never written.
const ABSENT_KEY: &str = "kes-server-check";

/// What a check can't know about an empty keystore without a note.
const EMPTY_KEYSTORE: &str =
    "whether the empty keystore has had keys, unless this is the server's user and environment";

/// Findings from a configuration check that passed.
#[derive(Default)]
pub struct Findings {
    /// Problems that the operator should look at.
    pub warnings: Vec<String>,
    /// For each root key, a description of how it is protected, such as by a service or key shares.
    pub root_keys: Vec<String>,
    /// Things that can't be checked without starting the server or making a change.
    pub unchecked: Vec<String>,
}

/// Checks the configuration file at `path`. If `address` is set, it overrides the configured listen
/// address.
///
/// # Errors
///
/// [`NodeError`] if a server would fail to start with this configuration.
pub async fn check(path: &Path, address: Option<&str>) -> Result<Findings, NodeError> {
    let mut config = config::load(path)?;
    let resources = crate::resources::check(&config).await;
    skip_unresponsive_folders(&mut config, &resources.folders);

    let files = WrittenFiles {
        data: config.cluster.as_ref().map(|cluster| cluster.path.clone()),
        audit_log: audit_log::settings(&config).map(|audit| audit.file.path),
    };

    let copy_warning = plain_root_key_warning(&config);

    let mut findings = match check_config(config, path, address).await {
        Ok(findings) => findings,
        Err(error) => return Err(files.explain(error).await),
    };
    findings
        .warnings
        .extend(resources.warnings(Timestamp::now().seconds));
    findings.warnings.extend(files.warnings());
    findings.warnings.extend(copy_warning);
    Ok(findings)
}

/// Returns a warning if a root key is protected in the root key file, but another file beside it
/// has the same key in plain text.
fn plain_root_key_warning(config: &Config) -> Option<String> {
    let source = &config.cluster.as_ref()?.root_keys;
    let file = source.file()?;
    // Leave a pipe alone: it can be read only once, and a later check needs its content.
    if !file.is_file() {
        return None;
    }
    plain_copy_warning(file, &read_protections(source).ok()?)
}

/// Removes the audit log and the snapshots from `config` if their `folders` hang. A server starts
/// without them, and their checks would never end.
fn skip_unresponsive_folders(config: &mut Config, folders: &[FolderFacts]) {
    let hangs = |kind| {
        folders
            .iter()
            .any(|folder| folder.unresponsive && folder.kind == kind)
    };

    config.audit.take_if(|_| hangs(FolderFacts::AUDIT));
    if let Some(cluster) = &mut config.cluster {
        cluster.snapshots.take_if(|_| hangs(FolderFacts::SNAPSHOTS));
    }
}

async fn check_config(
    config: Config,
    path: &Path,
    address: Option<&str>,
) -> Result<Findings, NodeError> {
    let prepared = NonKeystoreConfig::from_config(
        &config,
        &TlsSettings::from_config(&config),
        Timestamp::now(),
    )?;
    let audit_settings = audit_log::settings(&config);

    if let Some(address) = address.or(config.address.as_deref()) {
        listen_address(address)?;
    }
    routes::checked_addresses(&config)?;

    let mut findings = Findings {
        warnings: prepared.warnings,
        ..Findings::default()
    };
    let note = load_note(
        &config,
        path,
        /* may_write */ false,
        &mut findings.warnings,
    );
    if let Some(directory) = awaited_directory(&config) {
        check_mounted(directory, &note)?;
    }
    let creation_settings = KeyCreationSettings {
        note: Arc::new(note),
        ..key_creation_settings(&config)
    };

    let expiry_warning = prepared
        .tls
        .validity_seconds()
        .and_then(certificate_expiry::warning);
    findings.warnings.extend(expiry_warning);

    prepared.logins.probe().await;
    findings.warnings.extend(prepared.logins.issuer_problems());
    for policy in prepared.policies.missing_login_policies() {
        findings
            .unchecked
            .push(format!("that the cluster has {policy}"));
    }

    // Build the settings only to validate them.
    export::settings(config.telemetry, None)?;

    let data_directory = match prepared.cluster {
        Some(cluster) => Some(Box::pin(check_cluster(cluster, &mut findings)).await?),
        None => None,
    };

    if let Some(settings) = audit_settings {
        let keystore_directory = config.keystore.directory().map(Path::to_owned);
        let created_directories: Vec<PathBuf> = data_directory
            .into_iter()
            .chain(keystore_directory)
            .collect();
        let readiness = audit_log::check(&settings, &created_directories)?;
        if let LogReadiness::WouldRetry(problem) = readiness {
            findings.warnings.push(format!(
                "{problem}; the server would start, and retry until the file is writable"
            ));
        }
    }

    Box::pin(check_keystores(
        config.keystore,
        config.migrate,
        config.allow_missing_keys,
        config.cluster.is_some(),
        &creation_settings,
        &mut findings,
    ))
    .await?;
    Ok(findings)
}

/// Checks the snapshot destination, the root keys and the data directory of a cluster node. Returns
/// the path of the data directory.
async fn check_cluster(
    cluster: PreparedCluster,
    findings: &mut Findings,
) -> Result<PathBuf, NodeError> {
    if let Some(destination) = cluster.snapshot_destination() {
        check_snapshot_destination(destination, findings).await;
    }

    findings.root_keys = cluster.root_keys.describe();
    let (data_directory, warnings) = cluster.check_root_keys().await?;
    findings.warnings.extend(warnings);

    check_data_directory(&data_directory)
        .map_err(|error| NodeError::ClusterComponent(error.into()))?;
    if system::disk_space(&data_directory).is_ok_and(|disk| disk.lacks_inodes) {
        let warning = format!(
            "'{}' {NO_INODES}, and a start waits for some",
            data_directory.display()
        );
        findings.warnings.push(warning);
    }
    findings.unchecked.push(format!(
        "the database in '{}', which only a running server opens",
        data_directory.display()
    ));
    Ok(data_directory)
}

/// Checks the configured `keystore`, and the old keystore of a migration if there is one.
async fn check_keystores(
    keystore: KeystoreConfig,
    migrate: Option<MigrateConfig>,
    allow_missing_keys: bool,
    is_node: bool,
    creation_settings: &KeyCreationSettings,
    findings: &mut Findings,
) -> Result<(), NodeError> {
    // Collect the opened keystores, so that they are closed even if a check fails.
    let is_migrating = migrate.is_some();
    let mut open_stores = Vec::new();
    let keystore_checks = async {
        if let Some(migrate) = migrate {
            check_keystore(
                KeystoreRole::MigrationSource,
                migrate.from,
                &mut open_stores,
                findings,
            )
            .await?;
        }
        check_keystore(
            KeystoreRole::Main(creation_settings),
            keystore,
            &mut open_stores,
            findings,
        )
        .await?;

        // With `allow_missing_keys`, the server also serves an incomplete keystore.
        if !allow_missing_keys {
            check_migration_state(&open_stores, findings).await?;
        }

        // The note belongs to the old keystore of a migration, which comes first.
        if let Some(store) = open_stores
            .first()
            .filter(|store| store.central().is_none())
        {
            match creation_settings.note.preview(&**store).await {
                Ok(false) => {}
                Ok(true) => findings.unchecked.push(EMPTY_KEYSTORE.to_owned()),
                // A node starts anyway, and its cluster may have deleted the keys.
                Err(error) if is_node => findings.warnings.push(error.to_string()),
                Err(error) => return Err(error.into()),
            }
        }
        Ok::<_, NodeError>(())
    };
    let result = keystore_checks.await;

    for store in open_stores {
        // Close the keystore to end its login session, if it has one.
        let _ = store.close().await;
    }

    if is_migrating {
        findings.unchecked.push(format!(
            "that `keystore` and `{MIGRATE_FROM}` differ, which only a write can prove"
        ));
    }

    result
}

/// Fails if a keystore is only half filled by a migration, or if its keys have been migrated to
/// another keystore. A migration records both states in migration markers
/// (`keswick_keystore::migration::markers`).
///
/// `open_stores` are the configured keystores that exist, with the old keystore of a migration
/// first.
async fn check_migration_state(
    open_stores: &[Arc<dyn KeyStore>],
    findings: &mut Findings,
) -> Result<(), NodeError> {
    match open_stores {
        [from, to] => check_pair(&**from, &**to).await?,
        // There is no migration, or the directory of its new keystore doesn't exist yet.
        [store] => match check_usable(&**store).await {
            Err(error) if error.is_access_denied() => findings.unchecked.push(
                "whether a migration is unfinished, because the keystore denies access to its \
                 markers"
                    .to_owned(),
            ),
            result => result?,
        },
        // No keystore is open: the cluster stores the keys, or the directory doesn't exist yet.
        _ => {}
    }
    Ok(())
}

/// Adds a warning if scheduled snapshots can't be written. The server starts anyway.
async fn check_snapshot_destination(destination: SnapshotDestination, findings: &mut Findings) {
    let problem = match destination {
        SnapshotDestination::Directory(path) => check_directory(&path).err().map(|error| {
            let path = path.display();
            let reason = os_error::reason(&error);
            format!("this user cannot write to directory '{path}': {reason}")
        }),
        SnapshotDestination::Bucket(bucket) => {
            // Only a listing can be tested without a change. Snapshot names begin with `kes-`.
            let url = bucket.url();
            let unchecked = format!("permission to write, read and delete objects in '{url}'");
            findings.unchecked.push(unchecked);
            bucket
                .list("kes-")
                .await
                .err()
                .map(|error| format!("bucket '{url}': {error}"))
        }
    };

    if let Some(problem) = problem {
        findings
            .warnings
            .push(format!("cluster.snapshots: {problem}"));
    }
}

/// Checks that a node could use the data directory at `path`. A running node may be using the
/// directory.
fn check_data_directory(path: &Path) -> Result<(), DirError> {
    DataDir::check(path)?;
    check_created_directory(path).map_err(|source| DirError::Io {
        action: if path.exists() {
            "write to directory"
        } else {
            "create directory"
        },
        path: path.to_owned(),
        source,
    })
}

/// The purpose of a configured keystore.
#[derive(Clone, Copy)]
enum KeystoreRole<'a> {
    /// The section `keystore`, in which the server creates keys with these settings.
    Main(&'a KeyCreationSettings),
    /// The old keystore of a migration.
    MigrationSource,
}

impl KeystoreRole<'_> {
    /// Returns the name of the configuration section, for messages.
    fn section(self) -> &'static str {
        match self {
            Self::Main(_) => "keystore",
            Self::MigrationSource => MIGRATE_FROM,
        }
    }
}

/// Opens a keystore, and checks this server's permissions on it. Adds the keystore to
/// `open_stores`, unless a start would have to create it.
async fn check_keystore(
    role: KeystoreRole<'_>,
    config: KeystoreConfig,
    open_stores: &mut Vec<Arc<dyn KeyStore>>,
    findings: &mut Findings,
) -> Result<(), NodeError> {
    if matches!(config, KeystoreConfig::Cluster) {
        return Ok(());
    }

    let section = role.section();
    if let Some(directory) = config.directory().map(Path::to_owned) {
        if let KeystoreConfig::EncryptedFs(fs) = &config {
            EncryptedFsStore::check_master_key(&fs.master_key_path, &fs.master_key_cipher)
                .map_err(|error| NodeError::OpenStore(error.to_string()))?;
        }

        if !directory.exists() {
            return match role {
                KeystoreRole::Main(_) => check_missing_directory(section, &directory, findings),
                // The server doesn't create the source of a migration. Try to open it only to get
                // the error message that a start would show.
                KeystoreRole::MigrationSource => open::open_existing(config)
                    .await
                    .map(drop)
                    .map_err(|error| NodeError::OpenStore(format!("{section}: {error}"))),
            };
        }
        check_existing_directory(section, &directory, findings);
    }

    let store = open::open(config).await?;
    open_stores.push(Arc::clone(&store));
    check_keystore_access(section, &*store, findings).await?;

    // The secrets of AWS KMS clients are derived from one key in the keystore. Warn if an ordinary
    // client has created that key, and so may know those secrets.
    if let KeystoreRole::Main(creation_settings) = role {
        let warning = clients_key_warning(&*store, creation_settings).await;
        findings.warnings.extend(warning);
    }

    Ok(())
}

/// Checks that the server could create the missing keystore `directory`, and warns that it would.
fn check_missing_directory(
    section: &str,
    directory: &Path,
    findings: &mut Findings,
) -> Result<(), NodeError> {
    let path = directory.display();
    check_created_directory(directory).map_err(|error| {
        let reason = os_error::reason(&error);
        NodeError::OpenStore(format!(
            "{section}: failed to create directory '{path}': {reason}"
        ))
    })?;

    findings.warnings.push(format!(
        "{section}: directory '{path}' does not exist; the server would create an empty one"
    ));
    findings.unchecked.push(EMPTY_KEYSTORE.to_owned());
    Ok(())
}

/// Warns if this user can't read the keys in the keystore `directory`, or can't write to it.
fn check_existing_directory(section: &str, directory: &Path, findings: &mut Findings) {
    if let Some(warning) = unreadable_keys_warning(directory) {
        findings.warnings.push(format!("{section}: {warning}"));
    }
    if check_directory(directory).is_err() {
        let path = directory.display();
        findings.warnings.push(format!(
            "{section}: this user cannot write to directory '{path}'; keys cannot be created or \
             deleted"
        ));
    }
}

async fn check_keystore_access(
    section: &str,
    store: &dyn KeyStore,
    findings: &mut Findings,
) -> Result<(), NodeError> {
    let mut warn = |text: String| findings.warnings.push(format!("{section}: {text}"));
    if let Some(central) = store.central() {
        central.check_servers().await;
        central.server_problems().into_iter().for_each(&mut warn);
        // A sidecar runs beside one application and has only its rights, which need not include
        // those checked below.
        if central.is_sidecar() {
            return Ok(());
        }
    }

    if let Err(error) = store.status().await {
        warn(error.to_string());
        return Ok(());
    }

    // The constant is a valid name, so the `else` branch is never taken.
    let Some(name) = KeyName::parse(ABSENT_KEY) else {
        return Ok(());
    };
    // A central server never exports key values, so there is no read to test.
    if store.central().is_none() {
        match store.get(name).await {
            Ok(_) | Err(StoreError::NotFound) => {}
            Err(error) => warn(format!("failed to read keys: {error}")),
        }
    }

    if let Err(error) = store.sample(1).await {
        warn(format!("failed to list keys: {error}"));
    }

    // Ask the service for the permissions, if it reports them. For a keystore in a directory,
    // `check_keystore` has already checked that it is writable.
    if let Extension::PermissionCheck(service) = store.extension() {
        match service.missing_permissions(name).await {
            Ok(missing) => missing.into_iter().for_each(warn),
            Err(error) => warn(format!(
                "failed to check the permissions of the login: {error}"
            )),
        }
    } else if store.files().is_none() {
        findings.unchecked.push(format!(
            "permission to create and delete keys in {}",
            store.describe()
        ));
    }

    Ok(())
}
