//! The files of the audit log. Start with [`log_file`].

pub(super) mod archive;
pub(super) mod check;
pub(super) mod head;
pub(super) mod key;
pub(super) mod location;
pub(super) mod log_file;
pub(super) mod preallocation;
pub(super) mod recovery;
