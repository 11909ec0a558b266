//! Measures a folder on its own thread, so that a hung mount delays nothing else, and is noticed.

use std::path::Path;
use std::time::Duration;

use keswick_access::audit::search::oldest_record;
use keswick_api::resources::{Folder, ResourceFacts};
use keswick_base::limits::HUNG_DISK_TIME;
use keswick_base::os::device::share_space;
use keswick_base::tasks::detached::DetachedWork;
use keswick_wire::diagnosis::FolderFacts;

/// The repeated measurement of one folder.
pub(crate) struct FolderCheck {
    folder: Folder,
    running: Option<DetachedWork<Measurement>>,
    last: Measurement,
}

#[derive(Default)]
struct Measurement {
    /// `None` if the folder is missing.
    facts: Option<FolderFacts>,
    /// Whether the folder is on the disk of the data directory. It is compared only once, so that
    /// the folder is not reported if that disk hangs later.
    shares_data_disk: Option<bool>,
    oldest_audit_record: Option<String>,
}

impl FolderCheck {
    pub(crate) fn new(folder: Folder) -> Self {
        Self {
            folder,
            running: None,
            last: Measurement::default(),
        }
    }

    /// Returns a check for each of `folders`. Reuses the `former` ones, which may still be running.
    pub(crate) fn for_folders(folders: &[Folder], mut former: Vec<Self>) -> Vec<Self> {
        folders
            .iter()
            .map(|folder| {
                let position = former.iter().position(|check| check.folder == *folder);
                match position {
                    Some(index) => former.swap_remove(index),
                    None => Self::new(folder.clone()),
                }
            })
            .collect()
    }

    /// Starts a measurement, unless one is running. In the audit folder, it also finds the oldest
    /// record of `audit_log`.
    pub(crate) fn start(&mut self, audit_log: Option<&Path>) {
        let folder = self.folder.clone();
        let audit_log = audit_log
            .filter(|_| folder.kind == FolderFacts::AUDIT)
            .map(Path::to_owned);
        let known = self.last.facts.as_ref().and(self.last.shares_data_disk);
        let measure = move || {
            let compare = || Some(share_space(&folder.path, folder.data_directory.as_ref()?));
            let shares_data_disk = known.or_else(compare);
            Measurement {
                facts: folder.measure(shares_data_disk == Some(true)),
                shares_data_disk,
                oldest_audit_record: audit_log.as_deref().and_then(oldest_record),
            }
        };
        self.running
            .get_or_insert_with(|| DetachedWork::start("folder-check", measure));
    }

    /// Waits for the running measurement until it is `limit` old, and adds the latest result to
    /// `facts`. Reports the folder as unresponsive if the measurement hangs.
    pub(crate) async fn report(&mut self, limit: Duration, facts: &mut ResourceFacts) {
        if let Some(running) = &mut self.running {
            if let Some(result) = running.result_by(limit).await {
                self.last = result.unwrap_or_default();
                self.running = None;
            } else if running.age() >= HUNG_DISK_TIME {
                self.last.facts = Some(self.folder.unresponsive_facts());
            }
        }

        facts.folders.extend(self.last.facts.clone());
        if let Some(time) = &self.last.oldest_audit_record {
            facts.oldest_audit_record = Some(time.clone());
        }
    }
}
