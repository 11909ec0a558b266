//! Checks the certificate files and the free space of the folders in a server's configuration.

use std::path::{Path, PathBuf};

use keswick_base::disk_budget::DiskBudget;
use keswick_base::os::system;
use keswick_crypto::tls::expiry::{Expiry, certificates_at};
use keswick_wire::diagnosis::{CertificateFacts, FolderFacts};

/// The certificate files and folders of a configuration.
#[derive(Clone, Default)]
pub struct Resources {
    /// The certificate files, each as the name of its setting and its path. The name ends in `ca`
    /// or `cert`.
    pub certificates: Vec<(String, PathBuf)>,
    /// The folders that the server writes to, other than its data directory.
    pub folders: Vec<Folder>,
    /// Whether expired client certificates are rejected (`tls.auth`).
    pub verifies_clients: bool,
}

/// A folder that gets a warning if the free space on its disk falls below a threshold. The
/// threshold is a tenth of the disk, clamped to `free_bytes_min..=free_bytes_enough`.
#[derive(Clone, PartialEq, Eq)]
pub struct Folder {
    /// One of the kinds of [`FolderFacts`].
    pub kind: &'static str,
    /// Path of the folder.
    pub path: PathBuf,
    /// Free space that even a small disk should have.
    pub free_bytes_min: u64,
    /// The node's data directory, which is set only for the folder of scheduled snapshots. If both
    /// are on the same disk, the directory's [`DiskBudget`] replaces `free_bytes_min`.
    pub data_directory: Option<PathBuf>,
    /// Free space that is enough even on a large disk.
    pub free_bytes_enough: u64,
}

/// Result of a check of the [`Resources`].
#[derive(Clone, Default)]
pub struct ResourceFacts {
    /// The certificate files.
    pub certificates: Vec<CertificateFacts>,
    /// Whether the server's own certificate has a lifetime of at least two years, and expires
    /// within 90 days.
    pub needs_early_expiry_notice: bool,
    /// The folders that exist or don't respond.
    pub folders: Vec<FolderFacts>,
    /// Time of the audit log's oldest record, if it is known.
    pub oldest_audit_record: Option<String>,
}

impl Folder {
    /// Measures the folder, which `shares_data_disk` with [`Self::data_directory`] or not.
    /// Returns `None` if the folder is missing, or its file system reports no size. Blocks.
    pub fn measure(&self, shares_data_disk: bool) -> Option<FolderFacts> {
        let disk = system::disk_space(&self.path).ok();
        let disk = disk.filter(|disk| disk.total_bytes > 0)?;

        let tenth = disk.total_bytes / 10;
        let minimum = match &self.data_directory {
            Some(data) if shares_data_disk => DiskBudget::of(data).snapshot_warning_bytes(),
            _ => self.free_bytes_min,
        };
        Some(FolderFacts {
            kind: self.kind.to_owned(),
            path: self.path.display().to_string(),
            free_bytes: disk.free_bytes,
            low_bytes: tenth.min(self.free_bytes_enough).max(minimum),
            lacks_inodes: disk.lacks_inodes,
            unresponsive: false,
        })
    }

    /// Returns the facts to report about this folder if [`Self::measure`] hangs.
    pub fn unresponsive_facts(&self) -> FolderFacts {
        FolderFacts {
            kind: self.kind.to_owned(),
            path: self.path.display().to_string(),
            unresponsive: true,
            ..FolderFacts::default()
        }
    }
}

impl Resources {
    /// Reads the certificate files, and leaves the facts about folders empty. `now` is the Unix
    /// time. Blocks.
    pub fn certificate_facts(&self, now: i64) -> ResourceFacts {
        let certificates = self
            .certificates
            .iter()
            .filter_map(|(setting, path)| self.facts_of_file(setting, path, now))
            .collect();

        ResourceFacts {
            certificates,
            needs_early_expiry_notice: self.needs_early_expiry_notice(now),
            ..ResourceFacts::default()
        }
    }

    /// Returns the facts about the certificate file that `setting` names, or `None` if the file has
    /// no certificate whose expiry matters. Blocks.
    fn facts_of_file(&self, setting: &str, path: &Path, now: i64) -> Option<CertificateFacts> {
        let certificates = certificates_at(path);
        let (kind, expiry) = match setting.rsplit_once('.')? {
            // The issuers of the server's own certificate. A Kubernetes Secret has the CA in the
            // separate file `ca.crt`.
            ("tls", "cert") => {
                let authorities = certificates_at(&path.with_file_name("ca.crt"));
                let expiry = Expiry::of_issuers(&certificates, &authorities);
                (CertificateFacts::SERVER_ISSUER, expiry)
            }
            // The CAs of clients are unused unless their certificates are verified.
            ("tls", "ca") if !self.verifies_clients => return None,
            // A certificate that this server presents to another service.
            (_, "cert") => (CertificateFacts::OUTGOING, Expiry::of_chain(&certificates)),
            // All other settings name trusted CAs.
            _ => (
                CertificateFacts::AUTHORITY,
                Expiry::of_authorities(&certificates, now),
            ),
        };
        Some(certificate_facts(kind, setting, expiry?, now))
    }

    /// Returns whether the server's own certificate lasts for years, and has at most 90 days left
    /// at the Unix time `now`. Blocks.
    fn needs_early_expiry_notice(&self, now: i64) -> bool {
        self.certificates
            .iter()
            .find(|(setting, _)| setting == "tls.cert")
            .and_then(|(_, path)| Expiry::of_chain(certificates_at(path).get(..1)?))
            .is_some_and(|expiry| expiry.is_announced(now))
    }
}

impl ResourceFacts {
    /// Returns a warning for each certificate that should be replaced now, and each folder that is
    /// short of space or not responding.
    pub fn warnings(&self, now: i64) -> Vec<String> {
        self.certificates
            .iter()
            .filter(|certificate| certificate.is_due)
            .map(|certificate| certificate.describe(now))
            .chain(self.folders.iter().filter_map(FolderFacts::warning))
            .collect()
    }
}

/// Converts the `expiry` of a certificate from `source`, as of the Unix time `now`.
pub fn certificate_facts(kind: &str, source: &str, expiry: Expiry, now: i64) -> CertificateFacts {
    CertificateFacts {
        kind: kind.to_owned(),
        source: source.to_owned(),
        // "Due" means that the certificate should be replaced now.
        is_due: expiry.is_due(now),
        // "Announced" means that a long-lived certificate needs an early notice of its expiry.
        is_announced: expiry.is_announced(now),
        expires: expiry.at,
        subject: expiry.subject,
    }
}
