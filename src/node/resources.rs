//! Lists and watches the certificate files and folders of a configuration, with the free space that
//! each folder should have.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keswick_access::audit::search::oldest_record;
use keswick_api::resources::{Folder, ResourceFacts, Resources};
use keswick_api::{ConfigSummary, PeriodicCheck};
use keswick_base::clock::Timestamp;
use keswick_base::os::atomic_file::parent_of;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_config::Config;
use keswick_config::cluster::SnapshotPlace;
use keswick_wire::diagnosis::FolderFacts;

use super::audit_log::is_on_same_device;

/// Time between two checks, unless a diagnosis requests one.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the resources of a server with `config`.
pub(crate) fn of(config: &Config) -> Resources {
    let folder = |kind, path: &Path, mib_min: u64, mib_enough: u64| Folder {
        kind,
        path: path.to_owned(),
        free_bytes_min: mib_min << 20,
        free_bytes_enough: mib_enough << 20,
    };

    // The audit log stops at 24 MiB.
    let audit = config
        .audit
        .as_ref()
        .map(|audit| folder(FolderFacts::AUDIT, parent_of(&audit.file.path), 72, 2048));

    let keystore = config
        .keystore
        .directory()
        .map(|path| folder(FolderFacts::KEYSTORE, path, 0, 64));

    let snapshots = config.cluster.as_ref().and_then(|cluster| {
        let SnapshotPlace::Directory(path) = &cluster.snapshots.as_ref()?.place else {
            return None;
        };

        // On the disk of the data directory, snapshots stop at 256 MiB.
        let mib_min = if is_on_same_device(path, &cluster.path) {
            320
        } else {
            0
        };
        Some(folder(FolderFacts::SNAPSHOTS, path, mib_min, 1024))
    });

    Resources {
        certificates: config.certificate_files.clone(),
        folders: [audit, keystore, snapshots].into_iter().flatten().collect(),
        verifies_clients: config.tls.verify_clients,
    }
}

/// Keeps `results` up to date for the resources of `config`. Logs the warnings once a day, and when
/// there are more.
pub(crate) async fn monitor(
    config: Published<ConfigSummary>,
    audit_log: Option<PathBuf>,
    results: Arc<PeriodicCheck<ResourceFacts>>,
) {
    let mut logged_day = 0;
    let mut logged_count = 0;
    loop {
        let config = config.load_full();
        let now = Timestamp::now().seconds;
        let audit_log = audit_log.clone();
        let check = move || {
            let mut facts = config.resources.facts(now);
            facts.oldest_audit_record = audit_log.as_deref().and_then(oldest_record);
            facts
        };

        // This fails when the runtime shuts down.
        let Ok(facts) = task::spawn_blocking(check).await else {
            return;
        };

        let day = now / 86_400;
        let warnings = facts.warnings(now);
        if day != logged_day || warnings.len() > logged_count {
            logged_day = day;
            logged_count = warnings.len();
            for warning in warnings {
                tracing::warn!("{warning}");
            }
        }

        results.update(|known| *known = facts);
        let _ = tokio::time::timeout(CHECK_INTERVAL, results.until_check_is_requested()).await;
    }
}
