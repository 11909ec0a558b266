//! Lists and watches the certificate files and folders of a configuration, with the free space that
//! each folder should have.

use std::sync::Arc;
use std::time::Duration;

use keswick_access::audit::AuditSink;
use keswick_api::resources::{Folder, ResourceFacts, Resources};
use keswick_api::{ConfigSummary, PeriodicCheck};
use keswick_base::clock::Timestamp;
use keswick_base::limits::HUNG_DISK_TIME;
use keswick_base::os::atomic_file::parent_of;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_config::Config;
use keswick_config::cluster::SnapshotPlace;
use keswick_wire::diagnosis::FolderFacts;

use super::audit_log;
use super::folder_check::FolderCheck;

/// Time between two checks, unless a diagnosis requests one.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a check waits for the measurement of a folder before it publishes the other results.
/// This is shorter than the timeout of a diagnosis.
const FOLDER_WAIT: Duration = Duration::from_millis(500);

const MIB: u64 = 1 << 20;

const SECONDS_PER_DAY: i64 = 86_400;

/// Returns the resources of a server with `config`. Accesses no folder, because it may hang.
pub(crate) fn from_config(config: &Config) -> Resources {
    // The audit log reserves 24 MiB at a time, so the minimum is enough for three reservations.
    let audit = config.audit.as_ref().map(|audit| Folder {
        kind: FolderFacts::AUDIT,
        path: parent_of(&audit.file.path).to_owned(),
        free_bytes_min: 72 * MIB,
        free_bytes_enough: 2048 * MIB,
        data_directory: None,
    });

    let keystore = config.keystore.directory().map(|path| Folder {
        kind: FolderFacts::KEYSTORE,
        path: path.to_owned(),
        free_bytes_min: 0,
        free_bytes_enough: 64 * MIB,
        data_directory: None,
    });

    let snapshots = config.cluster.as_ref().and_then(|cluster| {
        let SnapshotPlace::Directory(path) = &cluster.snapshots.as_ref()?.place else {
            return None;
        };

        Some(Folder {
            kind: FolderFacts::SNAPSHOTS,
            path: path.clone(),
            free_bytes_min: 0,
            free_bytes_enough: 1024 * MIB,
            data_directory: Some(cluster.path.clone()),
        })
    });

    Resources {
        certificates: config.certificate_files.clone(),
        folders: [audit, keystore, snapshots].into_iter().flatten().collect(),
        verifies_clients: config.tls.verify_clients,
    }
}

/// Checks the resources of `config` once.
pub(crate) async fn check(config: &Config) -> ResourceFacts {
    let resources = from_config(config);
    let mut facts = resources.certificate_facts(Timestamp::now().seconds);
    for folder in resources.folders {
        let mut check = FolderCheck::new(folder);
        check.start(None);
        check.report(HUNG_DISK_TIME, &mut facts).await;
    }
    facts
}

/// Keeps `results` up to date for the resources of `config`. Logs the warnings once a day, and
/// whenever their number grows.
pub(crate) async fn monitor(
    config: Published<ConfigSummary>,
    audit: AuditSink,
    results: Arc<PeriodicCheck<ResourceFacts>>,
) {
    let mut checks = Vec::new();
    let mut logged_day = 0;
    let mut logged_count = 0;
    loop {
        let config = config.load_full();
        let now = Timestamp::now().seconds;
        checks = FolderCheck::for_folders(&config.resources.folders, checks);
        for check in &mut checks {
            check.start(audit_log::path(&audit));
        }

        // This fails when the runtime shuts down.
        let read = task::spawn_blocking(move || config.resources.certificate_facts(now));
        let Ok(mut facts) = read.await else {
            return;
        };

        for check in &mut checks {
            check.report(FOLDER_WAIT, &mut facts).await;
        }

        let day = now / SECONDS_PER_DAY;
        let warnings = facts.warnings(now);
        if day != logged_day || warnings.len() > logged_count {
            logged_day = day;
            logged_count = warnings.len();
            for warning in warnings {
                tracing::warn!("{warning}");
            }
        }

        results.update(|current| *current = facts);
        // Wait for the interval to pass, or for a diagnosis to request a check.
        let _ = tokio::time::timeout(CHECK_INTERVAL, results.until_check_is_requested()).await;
    }
}
