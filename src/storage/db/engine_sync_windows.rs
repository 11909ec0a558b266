//! Takes the place of `engine_sync.rs` on Windows, where we can't make the writes of sled durable.
//! No database opens there.

use std::fs::File;
use std::io;
use std::sync::Arc;

/// A data file whose writes are synced, which can't exist.
pub(super) enum DataFile {}

impl DataFile {
    pub(super) fn register(_file: File) -> io::Result<Arc<Self>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn check(&self) -> io::Result<()> {
        match *self {}
    }
}

pub(super) fn is_called() -> bool {
    false
}
