//! Tests that keys survive crashes, failing disks and the loss of nodes.

mod corruption;
mod crash;
mod crash_loop;
mod deleted_directory;
mod disk;
mod former_members;
mod hangs;
mod old_disks;
mod recovery;
mod scheduled_snapshots;
mod snapshots;
