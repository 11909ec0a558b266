//! Makes the writes of sled durable.
//!
//! sled calls `sync_file_range` after each write, and then overwrites older copies of the data. On Linux, that function
//! syncs neither the disk's cache nor the length of the file, so a power cut could destroy both copies. This module
//! defines a function of the same name, which the linker uses instead of the one in the C library.

#![expect(
    unsafe_code,
    reason = "only a function with the unmangled name can replace that of the C library"
)]

use std::ffi::{c_int, c_uint};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether sled has called [`sync_file_range`] in this process.
static IS_CALLED: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    safe fn fdatasync(file: c_int) -> c_int;
}

/// Syncs the whole file. On failure, returns -1 and sets `errno` like the C library's function; sled then rejects all
/// further writes.
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(file: c_int, _offset: i64, _bytes: i64, _flags: c_uint) -> c_int {
    IS_CALLED.store(true, Ordering::Relaxed);
    loop {
        let result = fdatasync(file);
        if result == 0 || io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return result;
        }
    }
}

/// Returns whether sled has called this module's `sync_file_range`. If this is still `false` after a write, the linker
/// didn't use the override.
pub(super) fn is_called() -> bool {
    IS_CALLED.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sled_calls_the_sync_override_and_gets_its_errors() {
        let folder = tempfile::tempdir().expect("folder");
        let engine = sled::open(folder.path()).expect("an engine");
        engine.insert("key", "value").expect("written");
        engine.flush().expect("flushed");
        assert!(is_called());
        let failed = sync_file_range(-1, 0, 0, 0);
        let error = io::Error::last_os_error().raw_os_error();
        let expected = rustix::io::Errno::BADF.raw_os_error();
        assert_eq!((failed, error), (-1, Some(expected)));
    }
}
