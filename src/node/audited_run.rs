//! Remembers outside of the audit log whether that log covers the server's last run.
//!
//! A file is emptied before the server serves keys, which works on a full disk too. It gets the ID
//! and length of the log's chain when the log has been closed. A start that finds anything else
//! there writes a gap into the log.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::os::atomic_file::{parent_of, sync_directory};
use keswick_base::os::system;
use keswick_base::tasks::task;
use keswick_storage::replace_file;

/// File in the data directory with the last `audit.file.path` that has worked.
const WORKING_PATH_FILE: &str = "audit-path";

/// Returns whether the node with the directory `data` has last written its audit log at `path`.
/// Blocks.
pub(crate) fn has_worked(data: &Path, path: &Path) -> bool {
    let recorded = std::fs::read(data.join(WORKING_PATH_FILE));
    recorded.is_ok_and(|recorded| recorded == path.as_os_str().as_encoded_bytes())
}

/// Records in the directory `data` that the audit log at `path` works.
pub(crate) async fn record_working_path(data: &Path, path: &Path) {
    let data = data.to_owned();
    let path = path.to_owned();
    let write = task::spawn_blocking(move || {
        if has_worked(&data, &path) {
            return Ok(());
        }
        replace_file(
            &data.join(WORKING_PATH_FILE),
            path.as_os_str().as_encoded_bytes(),
        )
    });

    // Ignore the error of a full or failing disk: the next start then needs the log's folder.
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, write).await;
}

/// The file that names the chain of the last run.
pub(crate) struct AuditedRun(PathBuf);

impl AuditedRun {
    /// Chooses a file in the `data` directory, or else beside the `log`. Returns `None` if the
    /// server has neither.
    pub(crate) fn locate(data: Option<&Path>, log: Option<&Path>) -> Option<Self> {
        data.map(Self::in_data).or_else(|| log.map(Self::beside))
    }

    pub(crate) fn in_data(data: &Path) -> Self {
        Self(data.join("audited-run"))
    }

    pub(crate) fn beside(log: &Path) -> Self {
        let name = log.file_name().unwrap_or_default().display();
        Self(log.with_file_name(format!(".{name}.run")))
    }

    /// Returns the chain that covers the previous run, which is empty if no chain is known to do
    /// so. Returns `None` if no run has left the file. Blocks.
    pub(crate) fn previous_chain(&self) -> Option<String> {
        match std::fs::read_to_string(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            content => Some(content.unwrap_or_default()),
        }
    }

    /// Records that the server is about to serve keys.
    pub(crate) async fn begin(&self) {
        if let Err(error) = self.write(String::new()).await {
            let file = self.0.display();
            tracing::warn!(%file, %error, "failed to record this start for audit searches");
        }
    }

    /// Records that `chain` covers this run.
    pub(crate) async fn end(&self, chain: &str) {
        // Ignore the error of a full or failing disk: the next start then reports a gap.
        let _ = self.write(chain.to_owned()).await;
    }

    async fn write(&self, content: String) -> io::Result<()> {
        let path = self.0.clone();
        let write = task::spawn_blocking(move || {
            let mut file = system::open_with_mode(
                File::options()
                    .write(true)
                    .create(content.is_empty())
                    .truncate(true),
                &path,
                0o600,
            )?;
            file.write_all(content.as_bytes())?;
            file.sync_all()?;
            sync_directory(parent_of(&path))
        });

        tokio::time::timeout(SHUTDOWN_GRACE, write)
            .await?
            .map_err(io::Error::other)?
    }
}
