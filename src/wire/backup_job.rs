//! What a cluster knows about the jobs that copy its snapshots with `kes backup`.

use std::fmt;

use keswick_base::text::duration::display_seconds;
use serde::{Deserialize, Serialize};

/// The Unix times that members keep and exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupJobTimes {
    /// Latest time up to which a job is known to hold every change.
    pub confirmed: Option<i64>,
    /// First request of a job that reports its copy, and is not an admin.
    pub expected_since: Option<i64>,
    /// Last request of a job that does not report its copy, and is not an admin.
    pub unreported: Option<i64>,
}

/// State of the cluster's backup jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackupJobStatus {
    /// Seconds since a job last held a confirmed copy, or `None` if none ever has.
    pub confirmed_age: Option<u64>,
    /// Seconds since the last request of a job that does not report its copy, if that is later.
    pub unconfirmed_age: Option<u64>,
    /// Whether a job is expected, but has held no confirmed copy for ten minutes.
    pub is_overdue: bool,
}

impl fmt::Display for BackupJobStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.unconfirmed_age, self.confirmed_age) {
            (Some(age), _) => write!(
                f,
                "a backup job ran {} ago, but its copy is unconfirmed",
                display_seconds(age)
            ),
            (None, Some(age)) => write!(
                f,
                "a backup job last held a confirmed copy {} ago",
                display_seconds(age)
            ),
            (None, None) => f.write_str("no backup job has held a confirmed copy"),
        }
    }
}
