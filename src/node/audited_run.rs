//! Keeps two small files with facts about the audit log that the log itself can't hold.
//!
//! The run marker, [`AuditedRun`], shows whether the log has all records of the server's last run.
//! It is emptied before the server serves keys, which also works on a full disk. After the log has
//! been closed, the marker gets the ID and length of the log's hash chain. If the next start finds
//! a marker that doesn't match the log, it records a gap in the log.
//!
//! The file `audit-path` has the path at which the log was last opened successfully. If that path
//! is missing at a start, the cause is an unmounted disk and not a typo in the configuration.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::os::atomic_file::{parent_of, sync_directory};
use keswick_base::os::system;
use keswick_base::tasks::task;
use keswick_storage::replace_file;

/// File in the data directory with the last `audit.file.path` at which the log could be opened.
const OPENED_PATH_FILE: &str = "audit-path";

/// Returns whether `path` is the audit log path that [`record_opened_path`] has last recorded.
/// Blocks.
pub(crate) fn is_last_opened_path(data_directory: &Path, path: &Path) -> bool {
    let recorded = std::fs::read(data_directory.join(OPENED_PATH_FILE));
    recorded.is_ok_and(|recorded| recorded == path.as_os_str().as_encoded_bytes())
}

/// Records in the data directory that the audit log at `path` was opened successfully.
pub(crate) async fn record_opened_path(data_directory: &Path, path: &Path) {
    let data_directory = data_directory.to_owned();
    let path = path.to_owned();
    let write = task::spawn_blocking(move || {
        if is_last_opened_path(&data_directory, &path) {
            return Ok(());
        }
        replace_file(
            &data_directory.join(OPENED_PATH_FILE),
            path.as_os_str().as_encoded_bytes(),
        )
    });

    // Ignore the error of a full or failing disk. The only consequence is that the next start
    // treats a missing folder of the audit log as a wrong setting, not as an outage.
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, write).await;
}

/// What the run marker says about the server's previous run.
pub(crate) enum PreviousRun {
    /// There is no run marker.
    Unknown,
    /// The run didn't close an audit log, or the run marker is unreadable.
    NotClosed,
    /// The run closed its audit log, whose hash chain had this ID and length.
    ClosedAt(String),
}

impl PreviousRun {
    /// Encodes the result as the setting `previous_chain` of the audit log expects it.
    pub(crate) fn into_previous_chain(self) -> Option<String> {
        match self {
            Self::Unknown => None,
            Self::NotClosed => Some(String::new()),
            Self::ClosedAt(chain) => Some(chain),
        }
    }
}

/// Path of the run marker, which names the audit log's hash chain at the end of the last run.
pub(crate) struct AuditedRun(PathBuf);

impl AuditedRun {
    /// Returns the run marker in the data directory or, on a server without one, next to the audit
    /// log. Returns `None` if the server has no audit log either.
    pub(crate) fn locate(data_directory: Option<&Path>, log: Option<&Path>) -> Option<Self> {
        data_directory
            .map(Self::in_data_directory)
            .or_else(|| log.map(Self::next_to_log))
    }

    pub(crate) fn in_data_directory(data_directory: &Path) -> Self {
        Self(data_directory.join("audited-run"))
    }

    pub(crate) fn next_to_log(log: &Path) -> Self {
        let name = log.file_name().unwrap_or_default().display();
        Self(log.with_file_name(format!(".{name}.run")))
    }

    /// Reads the run marker. Blocks.
    pub(crate) fn read(&self) -> PreviousRun {
        match std::fs::read_to_string(&self.0) {
            Ok(chain) if !chain.is_empty() => PreviousRun::ClosedAt(chain),
            Err(error) if error.kind() == io::ErrorKind::NotFound => PreviousRun::Unknown,
            Ok(_) | Err(_) => PreviousRun::NotClosed,
        }
    }

    /// Empties the run marker, to record that the server is about to serve keys.
    pub(crate) async fn begin(&self) {
        if let Err(error) = self.write(String::new(), /* may_create */ true).await {
            let file = self.0.display();
            tracing::warn!(%file, %error, "failed to record this start for audit searches");
        }
    }

    /// Records that the audit log has all records of this run. `chain` is the ID and length of its
    /// hash chain. Only completes the run marker that [`Self::begin`] has written, and creates
    /// none.
    pub(crate) async fn end(&self, chain: &str) {
        // Ignore the error of a full or failing disk: the next start then reports a gap.
        let _ = self.write(chain.to_owned(), /* may_create */ false).await;
    }

    /// Durably replaces the content of the run marker.
    async fn write(&self, content: String, may_create: bool) -> io::Result<()> {
        let path = self.0.clone();
        let write = task::spawn_blocking(move || {
            let mut file = system::open_with_mode(
                File::options()
                    .write(true)
                    .create(may_create)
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
