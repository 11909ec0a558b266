//! Metrics of certificates that expire, and of folders that fill up.

use std::collections::BTreeMap;

use super::MetricFamilyBuilder;

/// The state of a server's certificates and folders.
///
/// They are grouped by their "kind", which says what they are for: for example `client` for
/// certificates, or `audit` for a folder. The kind becomes a label of the metrics.
#[derive(Clone, Default, Debug)]
pub struct ResourceStats {
    certificates: BTreeMap<String, CertificateGroup>,
    folders: BTreeMap<String, FolderSpace>,
    /// Kinds of the folders whose check hangs.
    unresponsive_folders: Vec<String>,
}

/// Summary of all certificates of one kind.
#[derive(Clone, Debug)]
struct CertificateGroup {
    /// Unix time at which the first of the certificates expires.
    earliest_expiry: i64,
    /// Number of certificates that should be replaced now.
    due_count: u32,
}

#[derive(Clone, Debug)]
struct FolderSpace {
    free_bytes: u64,
    /// Free space below which an operator should act.
    low_bytes: u64,
}

impl ResourceStats {
    /// Adds a certificate that `expires` at this Unix time. `is_due` is whether it should be
    /// replaced now.
    pub fn add_certificate(&mut self, kind: String, expires: i64, is_due: bool) {
        let group = self.certificates.entry(kind).or_insert(CertificateGroup {
            earliest_expiry: expires,
            due_count: 0,
        });
        group.earliest_expiry = group.earliest_expiry.min(expires);
        group.due_count += u32::from(is_due);
    }

    /// Adds a folder that has `free_bytes` free, and should have at least `low_bytes`.
    pub fn add_folder(&mut self, kind: String, free_bytes: u64, low_bytes: u64) {
        let space = FolderSpace {
            free_bytes,
            low_bytes,
        };
        self.folders.insert(kind, space);
    }

    /// Adds a folder whose check hangs.
    pub fn add_unresponsive_folder(&mut self, kind: String) {
        self.unresponsive_folders.push(kind);
    }

    /// Returns the earliest expiry of each kind of certificate.
    pub(super) fn expiries(&self) -> impl Iterator<Item = (&str, i64)> {
        self.certificates
            .iter()
            .map(|(kind, group)| (kind.as_str(), group.earliest_expiry))
    }

    pub(super) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        families.gauges(
            "kes_tls_certificates_due",
            "Number of certificate files or clients with a certificate that should be replaced \
             now.",
            |family| {
                for (kind, group) in &self.certificates {
                    family.add(&[("certificate", kind)], f64::from(group.due_count));
                }
            },
        );

        families.gauges(
            "kes_folder_responding",
            "0 if a check of a folder that this server writes to does not end, otherwise 1.",
            |family| {
                for kind in self.folders.keys() {
                    family.add(&[("folder", kind)], 1.0);
                }
                for kind in &self.unresponsive_folders {
                    family.add(&[("folder", kind)], 0.0);
                }
            },
        );
        families.gauges(
            "kes_folder_free_bytes",
            "Free space on the file system of a folder that this server writes to.",
            |family| {
                for (kind, space) in &self.folders {
                    family.add(&[("folder", kind)], space.free_bytes as f64);
                }
            },
        );
        families.gauges(
            "kes_folder_low_bytes",
            "Free space of a folder below which an operator should act.",
            |family| {
                for (kind, space) in &self.folders {
                    family.add(&[("folder", kind)], space.low_bytes as f64);
                }
            },
        );
    }
}
