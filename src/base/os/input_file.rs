//! Opens a binary file whose path the user has chosen, or standard input.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::path::Path;

use super::system;

/// Returns whether `path` stands for standard input.
pub fn is_standard_input(path: &Path) -> bool {
    path == Path::new("-") || path == Path::new("/dev/stdin")
}

/// Opens the file at `path`, or standard input if `path` stands for it.
///
/// # Errors
///
/// Fails if the file can't be opened, or if standard input is a terminal. On Windows, a pipe fails
/// too.
pub fn open(path: &Path) -> io::Result<File> {
    if !is_standard_input(path) {
        return File::open(path);
    }
    if io::stdin().is_terminal() {
        return Err(io::Error::other(
            "standard input is a terminal; redirect it from a file or a program",
        ));
    }
    system::binary_input()
}
