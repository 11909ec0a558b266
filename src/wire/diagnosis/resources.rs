//! Facts about certificates that expire, and folders that fill up.

use keswick_base::clock::Timestamp;
use serde::{Deserialize, Serialize};

/// The next certificate to expire in a file, or in the chain of a client.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CertificateFacts {
    /// One of `server_issuer`, `authority`, `outgoing` and `client`.
    pub kind: String,
    /// The setting that names the file, or the identity of the client.
    pub source: String,
    /// Subject of the certificate.
    pub subject: String,
    /// Unix time at which the certificate expires.
    pub expires: i64,
    /// Whether it is time to replace the certificate.
    pub is_due: bool,
    /// Whether an early notice of expiry is due: the certificate's lifetime is at least two years,
    /// and at most 90 days are left. Omitted if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_announced: bool,
}

impl CertificateFacts {
    /// Kind of an issuer of the server's own certificate.
    pub const SERVER_ISSUER: &str = "server_issuer";
    /// Kind of a certificate that is trusted.
    pub const AUTHORITY: &str = "authority";
    /// Kind of a certificate that the server presents to another service.
    pub const OUTGOING: &str = "outgoing";
    /// Kind of a certificate that a client has presented.
    pub const CLIENT: &str = "client";

    /// Returns a message that names the certificate and its expiry. `now` is the current Unix time.
    pub fn describe(&self, now: i64) -> String {
        let Self {
            source, subject, ..
        } = self;

        let certificate = match &*self.kind {
            Self::SERVER_ISSUER => {
                format!("the issuer '{subject}' of the certificate in '{source}'")
            }
            Self::CLIENT => format!("the certificate '{subject}' that a client presents"),
            _ => format!("the certificate '{subject}' in '{source}'"),
        };
        let verb = if self.expires < now {
            "expired"
        } else {
            "expires"
        };

        format!(
            "{certificate} {verb} at {}",
            Timestamp::from_seconds(self.expires)
        )
    }
}

/// Describes a directory that can't get new files.
pub const NO_INODES: &str = "is on a disk with almost no free inodes ('df -i')";

/// Free space of a folder that a server writes to, other than its data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FolderFacts {
    /// One of `audit`, `snapshots` and `keystore`.
    pub kind: String,
    /// Path of the folder.
    pub path: String,
    /// Free space on the folder's file system.
    pub free_bytes: u64,
    /// Free space below which an operator should act.
    pub low_bytes: u64,
    /// Whether the file system can take only a few more files; omitted if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_inodes: bool,
    /// Whether the check of the folder hangs, in which case both sizes are 0; omitted if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unresponsive: bool,
}

impl FolderFacts {
    /// Kind of the folder of the audit log.
    pub const AUDIT: &str = "audit";
    /// Kind of the folder of the scheduled snapshots.
    pub const SNAPSHOTS: &str = "snapshots";
    /// Kind of a folder with key files.
    pub const KEYSTORE: &str = "keystore";

    /// Returns a warning, or `None` if the folder responds and has enough space.
    pub fn warning(&self) -> Option<String> {
        let Self { kind, path, .. } = self;
        if self.unresponsive {
            return Some(format!("the {kind} folder '{path}' is not responding"));
        }
        if self.lacks_inodes {
            return Some(format!("the {kind} folder '{path}' {NO_INODES}"));
        }

        let free_mib = self.free_bytes >> 20;
        let low_mib = self.low_bytes >> 20;
        (self.free_bytes < self.low_bytes).then(|| {
            format!(
                "the {kind} folder '{path}' has {free_mib} MiB free, and should have {low_mib} MiB"
            )
        })
    }
}
