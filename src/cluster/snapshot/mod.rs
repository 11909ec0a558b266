//! Snapshot files: saving them on request or on a schedule, and restoring and merging them.
//!
//! A file is complete or rejected. Its last chunk is marked, and a download that fails aborts the
//! HTTP response. Stored formats and the calls between nodes use the word "backup" for such a file.

pub(crate) mod bucket;
pub(crate) mod coverage;
mod memory_watch;
pub(crate) mod open;
pub(crate) mod record;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod schedule;
