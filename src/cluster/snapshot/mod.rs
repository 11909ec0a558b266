//! Snapshot files: saving them on request or on a schedule, and restoring and merging them.

pub(crate) mod bucket;
pub(crate) mod coverage;
pub(crate) mod open;
pub(crate) mod record;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod schedule;
