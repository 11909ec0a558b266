//! Work on the configuration and the data of a node that is not running.

pub(super) mod check;
pub(super) mod recover;
pub(super) mod root_keys;
pub(super) mod snapshot_file;
