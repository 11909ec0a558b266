//! Tests that keys survive crashes, failing disks and the loss of nodes.

pub(crate) mod corruption;
pub(crate) mod crash;
pub(crate) mod crash_loop;
pub(crate) mod deleted_directory;
pub(crate) mod disk;
pub(crate) mod former_members;
pub(crate) mod old_disks;
pub(crate) mod recovery;
pub(crate) mod scheduled_snapshots;
pub(crate) mod snapshots;
