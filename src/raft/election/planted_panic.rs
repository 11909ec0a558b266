//! Lets a test make the election task panic. Only debug builds have this module.

use std::path::PathBuf;
use std::sync::OnceLock;

/// Path of the file with which a test triggers the panic.
static TRIGGER: OnceLock<PathBuf> = OnceLock::new();

/// Makes the election task panic as soon as the file `trigger` exists.
pub fn plant_election_panic(trigger: PathBuf) {
    TRIGGER.get_or_init(|| trigger);
}

/// Panics if the file that was passed to [`plant_election_panic`] exists.
pub(super) fn panic_if_triggered() {
    assert!(
        !TRIGGER.get().is_some_and(|file| file.exists()),
        "planted panic in the election task"
    );
}
