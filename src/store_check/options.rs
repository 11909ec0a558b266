//! The options of a check.

use std::path::Path;

use keswick_deployment::unchecked::Notice;

/// The options of a check. They have the names of the flags of `kes diagnose --store`.
pub struct Options<'a> {
    /// Whether to read every version of every object, instead of a sample.
    pub all_objects: bool,
    /// Number of concurrent requests.
    pub parallel: usize,
    /// New file for the objects that have a problem.
    pub out: Option<&'a Path>,
    /// File that keeps the progress of a scan of all objects.
    pub resume: Option<&'a Path>,
    /// Whether to read the content of objects in remote tiers.
    pub read_tiers: bool,
    /// Whether to leave out MinIO's log.
    pub skip_log: bool,
    /// Receives the messages that can't wait for the result.
    pub notify: fn(Notice),
}
