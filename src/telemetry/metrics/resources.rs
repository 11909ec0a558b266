//! Metrics of certificates that expire, and of folders that fill up.

use std::collections::BTreeMap;

use super::MetricFamilyBuilder;

/// The state of a server's certificates and folders, by their kind.
#[derive(Clone, Default, Debug)]
pub struct ResourceStats {
    /// Earliest expiry as Unix time, and number of certificates that are due.
    certificates: BTreeMap<String, (i64, u32)>,
    /// Free bytes, and the number of bytes that should be free.
    folders: BTreeMap<String, (u64, u64)>,
    unresponsive_folders: Vec<String>,
}

impl ResourceStats {
    /// Adds a certificate that `expires` at this Unix time. `kind` becomes a label.
    pub fn add_certificate(&mut self, kind: String, expires: i64, is_due: bool) {
        let (earliest, due) = self.certificates.entry(kind).or_insert((expires, 0));
        *earliest = expires.min(*earliest);
        *due += u32::from(is_due);
    }

    /// Adds a folder that should have `low_bytes` free. `kind` becomes a label.
    pub fn add_folder(&mut self, kind: String, free_bytes: u64, low_bytes: u64) {
        self.folders.insert(kind, (free_bytes, low_bytes));
    }

    /// Adds a folder whose check hangs. `kind` becomes a label.
    pub fn add_unresponsive_folder(&mut self, kind: String) {
        self.unresponsive_folders.push(kind);
    }

    /// Returns the earliest expiry of each kind of certificate.
    pub(super) fn expiries(&self) -> impl Iterator<Item = (&str, i64)> {
        self.certificates
            .iter()
            .map(|(kind, (expires, _))| (kind.as_str(), *expires))
    }

    pub(super) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        families.gauges(
            "kes_tls_certificates_due",
            "Number of certificate files or clients with a certificate that should be replaced \
             now.",
            |family| {
                for (kind, (_, due)) in &self.certificates {
                    family.add(&[("certificate", kind)], f64::from(*due));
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
                for (kind, (free, _)) in &self.folders {
                    family.add(&[("folder", kind)], *free as f64);
                }
            },
        );
        families.gauges(
            "kes_folder_low_bytes",
            "Free space of a folder below which an operator should act.",
            |family| {
                for (kind, (_, low)) in &self.folders {
                    family.add(&[("folder", kind)], *low as f64);
                }
            },
        );
    }
}
