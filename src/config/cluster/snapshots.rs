//! The section `cluster.snapshots`.

use std::path::Path;
use std::time::Duration;

use keswick_base::text::duration::GoDuration;
use keswick_cluster::SnapshotSchedule;

use super::resolve::{NOT_SPECIFIED, duration, invalid, invalid_value};
use crate::config::error::ConfigError;
use crate::config::reader::Reader;
use crate::config::section::Section;

const INTERVAL_DEFAULT: GoDuration = GoDuration::from_nanos(3_600_000_000_000);
const KEEP_DEFAULT: usize = 24;

/// Unvalidated values of the section. Absent strings are empty.
pub(super) struct RawSnapshotsConfig {
    directory: String,
    interval: Option<GoDuration>,
    keep: String,
}

impl RawSnapshotsConfig {
    /// Reads the section. Returns `None` if it is absent.
    pub(super) fn read(reader: &mut Reader<'_>, cluster: &mut Section) -> Option<Self> {
        let mut section = reader.subsection(cluster, "snapshots")?;
        let raw = Self {
            directory: reader.string(&mut section, "directory"),
            interval: reader.optional_duration(&mut section, "interval"),
            keep: reader.string(&mut section, "keep"),
        };
        reader.close(&section);
        Some(raw)
    }

    /// Validates the section and applies the defaults. `data` is the value of `cluster.path`.
    pub(super) fn resolve(self, data: &str) -> Result<SnapshotSchedule, ConfigError> {
        const DIRECTORY: &str = "cluster.snapshots.directory";
        const INTERVAL: &str = "cluster.snapshots.interval";
        if self.directory.is_empty() {
            return Err(invalid(DIRECTORY, NOT_SPECIFIED));
        }
        if Path::new(&self.directory).starts_with(data) {
            return Err(invalid_value(
                DIRECTORY,
                &self.directory,
                "is inside `cluster.path`, and would be lost with it",
            ));
        }
        let given = self.interval.unwrap_or(INTERVAL_DEFAULT);
        let interval = duration(INTERVAL, given)?;
        if interval < Duration::from_secs(1) {
            return Err(invalid_value(
                INTERVAL,
                &given.to_string(),
                "is shorter than 1s",
            ));
        }
        let keep = match self.keep.parse() {
            _ if self.keep.is_empty() => KEEP_DEFAULT,
            Ok(keep @ 1..) => keep,
            _ => {
                return Err(invalid_value(
                    "cluster.snapshots.keep",
                    &self.keep,
                    "is not a positive number of files",
                ));
            }
        };
        Ok(SnapshotSchedule {
            directory: self.directory.into(),
            interval,
            keep,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_setting_is_named() {
        let resolve = |directory: &str, interval: &str, keep: &str| {
            let (directory, interval, keep) = (
                directory.to_owned(),
                GoDuration::parse(interval),
                keep.to_owned(),
            );
            RawSnapshotsConfig {
                directory,
                interval,
                keep,
            }
            .resolve("/data")
        };
        let defaults = resolve("/data-backups", "", "").expect("a schedule");
        assert_eq!((defaults.interval.as_secs(), defaults.keep), (3600, 24));
        for (resolved, setting) in [
            (resolve("", "1h", "1"), "snapshots.directory"),
            (resolve("/data/backups", "1h", "1"), "snapshots.directory"),
            (resolve("/backups", "0s", "1"), "snapshots.interval"),
            (resolve("/backups", "1h", "0"), "snapshots.keep"),
            (resolve("/backups", "1h", "7d"), "snapshots.keep"),
        ] {
            assert!(
                resolved.is_err_and(|error| error.to_string().contains(setting)),
                "{setting}"
            );
        }
    }
}
