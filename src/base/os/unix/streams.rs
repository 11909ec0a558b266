//! The standard streams and the terminal on Linux and macOS.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;

use rustix::io::{Errno, retry_on_intr};
use rustix::termios::{self, InputModes, LocalModes, OptionalActions, SpecialCodeIndex, Termios};

/// Returns standard input for binary data, without a buffer.
///
/// # Errors
///
/// Fails if the stream is closed.
pub fn binary_input() -> io::Result<File> {
    io::stdin().as_fd().try_clone_to_owned().map(File::from)
}

/// Returns standard output for binary data, without a buffer.
///
/// # Errors
///
/// Fails if the stream is closed.
pub fn binary_output() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// Opens the controlling terminal, whatever the standard streams are. Returns `None` if there is
/// none, or if this process runs in its background.
pub fn foreground_terminal() -> Option<File> {
    let terminal = File::options()
        .read(true)
        .write(true)
        .open("/dev/tty")
        .ok()?;
    (termios::tcgetpgrp(&terminal).ok()? == rustix::process::getpgrp()).then_some(terminal)
}

/// Does nothing, because terminals always interpret control sequences.
pub fn enable_control_sequences() {}

/// Returns the number of columns of standard output, or `None` if it is no terminal of known size.
pub fn terminal_columns() -> Option<usize> {
    let size = termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0).then_some(size.ws_col.into())
}

/// Reads from the terminal of standard error without echo and line buffering, until it is dropped.
///
/// It also disables the keys that send signals. Otherwise Ctrl-C would leave the shell without
/// echo.
pub struct HiddenInput(Termios);

impl HiddenInput {
    /// Switches the echo off.
    ///
    /// # Errors
    ///
    /// Fails if there is no terminal.
    pub fn start() -> io::Result<Self> {
        let original_settings = termios::tcgetattr(io::stderr()).map_err(|error| match error {
            // This is the message of MinIO KES.
            Errno::NOTTY => io::Error::other("inappropriate ioctl for device"),
            error => error.into(),
        })?;

        let mut hidden_settings = original_settings.clone();
        let disabled_modes =
            LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG | LocalModes::IEXTEN;
        hidden_settings.local_modes.remove(disabled_modes);
        // Deliver the Enter key as a newline, and let each read wait for one byte, without timeout.
        hidden_settings.input_modes.insert(InputModes::ICRNL);
        hidden_settings.special_codes[SpecialCodeIndex::VMIN] = 1;
        hidden_settings.special_codes[SpecialCodeIndex::VTIME] = 0;

        termios::tcsetattr(io::stderr(), OptionalActions::Now, &hidden_settings)?;
        Ok(Self(original_settings))
    }
}

impl io::Read for HiddenInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(retry_on_intr(|| {
            rustix::io::read(io::stderr(), &mut *buffer)
        })?)
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // Ignore the error: if the terminal was closed, there is nothing to restore.
        let _ = termios::tcsetattr(io::stderr(), OptionalActions::Now, &self.0);
    }
}
