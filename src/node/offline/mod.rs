//! Work on the configuration and the data of a node that is not running.

pub(crate) mod check;
pub mod data_directory;
pub(crate) mod kept_config;
pub(crate) mod recover;
pub(crate) mod root_keys;
pub(crate) mod snapshot_file;
