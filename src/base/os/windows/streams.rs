//! The standard streams and the console on Windows.

use std::fs::File;
use std::io::{self, Read};
use std::os::windows::io::{AsHandle as _, BorrowedHandle};

use winapi_util::{HandleRef, console};
use windows_sys::Win32::System::Console::{
    ENABLE_ECHO_INPUT, ENABLE_LINE_INPUT, ENABLE_PROCESSED_INPUT,
    ENABLE_VIRTUAL_TERMINAL_PROCESSING,
};

pub fn binary_input() -> io::Result<File> {
    without_pipe(io::stdin().as_handle())
}

pub fn binary_output() -> io::Result<File> {
    without_pipe(io::stdout().as_handle())
}

/// Returns `stream` as a file, and fails if it is a pipe. PowerShell before 7.4 converts everything
/// in a pipe to text, and also uses a pipe for `>`. A program can't tell which shell is at the
/// other end.
fn without_pipe(stream: BorrowedHandle<'_>) -> io::Result<File> {
    let file = File::from(stream.try_clone_to_owned()?);
    if winapi_util::file::typ(&file)?.is_pipe() {
        return Err(io::Error::other(
            "PowerShell may corrupt binary data in a pipe or after '>'; name a file instead",
        ));
    }
    Ok(file)
}

pub fn enable_control_sequences() {
    for stream in [HandleRef::stdout(), HandleRef::stderr()] {
        // Ignore the error: the stream is no console.
        let _ = console::mode(&stream)
            .and_then(|mode| console::set_mode(&stream, mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING));
    }
}

pub fn foreground_terminal() -> Option<File> {
    None
}

pub fn terminal_columns() -> Option<usize> {
    let screen = console::screen_buffer_info(HandleRef::stdout()).ok()?;
    let window = screen.window_rect();
    usize::try_from(window.right - window.left + 1).ok()
}

/// Reads from standard input, which must be the console. Holds the console's former mode.
pub struct HiddenInput(u32);

impl HiddenInput {
    pub fn start() -> io::Result<Self> {
        let before = console::mode(HandleRef::stdin())
            .map_err(|_| io::Error::other("standard input is no console"))?;

        let off = ENABLE_ECHO_INPUT | ENABLE_LINE_INPUT | ENABLE_PROCESSED_INPUT;
        console::set_mode(HandleRef::stdin(), before & !off)?;
        Ok(Self(before))
    }
}

impl Read for HiddenInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        io::stdin().read(buffer)
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // Ignore the error: if the console was closed, there is nothing to restore.
        let _ = console::set_mode(HandleRef::stdin(), self.0);
    }
}
