//! Keeps the progress line and the other output of a command apart at a terminal.
//!
//! The progress line is the last line of the terminal, and is redrawn in place. Other output is
//! written through this module, which erases the line first. A *progress activity* is a step of a
//! command that shows progress. Activities can be nested, and share the one line.

use std::io::{self, IsTerminal, Write};

use keswick_base::os::system;
use parking_lot::{Mutex, MutexGuard};

/// Escape sequence that erases the current line of a terminal, and returns to its start.
const ERASE_LINE: &str = "\r\x1b[2K";

/// State of the progress line. It is global, because all output of the process shares the terminal.
static SCREEN: Mutex<Screen> = Mutex::new(Screen {
    activities: 0,
    shown_depth: None,
    is_line_unfinished: false,
    has_piped_output: false,
});

/// State of the terminal's last line.
struct Screen {
    /// Number of [`ProgressLine`] values that exist.
    activities: usize,
    /// Depth of the activity whose progress the line shows, or `None` if it shows no progress.
    shown_depth: Option<usize>,
    /// Whether the line has other text without a line break, such as a question.
    is_line_unfinished: bool,
    /// Whether the command has written to a pipe. Its reader, such as a pager, may use the terminal
    /// from then on.
    has_piped_output: bool,
}

impl Screen {
    fn lock() -> MutexGuard<'static, Self> {
        SCREEN.lock()
    }

    fn erase_progress(&mut self) {
        if self.shown_depth.take().is_some() {
            // Ignore the error: it cannot be reported anywhere.
            let _ = io::stderr().write_all(ERASE_LINE.as_bytes());
        }
    }

    /// Erases the progress line, and writes `bytes` to `stream`.
    fn write(&mut self, mut stream: impl Write + IsTerminal, bytes: &[u8]) -> io::Result<()> {
        let Some(last_byte) = bytes.last() else {
            return Ok(());
        };

        self.erase_progress();
        if stream.is_terminal() {
            self.is_line_unfinished = *last_byte != b'\n';
        }

        stream.write_all(bytes)?;
        stream.flush()
    }
}

/// Shows the progress of one activity on standard error, which must be a terminal. The line is
/// erased when this value is dropped.
pub(super) struct ProgressLine {
    /// Nesting level of the activity. The outermost one has depth 1.
    depth: usize,
}

impl ProgressLine {
    pub(super) fn new() -> Self {
        let mut screen = Screen::lock();
        screen.activities += 1;
        Self {
            depth: screen.activities,
        }
    }

    /// Replaces the line with `text`. Does nothing if that could overwrite other output, or the
    /// progress of an inner activity, which is more specific.
    pub(super) fn show(&self, text: &str) {
        let mut screen = Screen::lock();
        let shows_inner_activity = screen.shown_depth.is_some_and(|depth| depth > self.depth);
        if screen.is_line_unfinished || screen.has_piped_output || shows_inner_activity {
            return;
        }

        // A text that wraps around could not be erased.
        let width = system::terminal_columns().map_or(usize::MAX, |columns| columns - 1);
        let text: String = text.chars().take(width).collect();

        // Ignore the error: it cannot be reported anywhere.
        let _ = io::stderr().write_all(format!("{ERASE_LINE}{text}").as_bytes());
        screen.shown_depth = Some(self.depth);
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        let mut screen = Screen::lock();
        screen.activities -= 1;
        if screen.shown_depth == Some(self.depth) {
            screen.erase_progress();
        }
    }
}

/// Erases the progress line, and writes `bytes` to `stdout`, which is a handle of standard output.
pub(super) fn write_stdout(stdout: impl Write + IsTerminal, bytes: &[u8]) -> io::Result<()> {
    let mut screen = Screen::lock();
    // Redirected output goes to a file or a pipe, and only a pipe ends the progress display.
    // `binary_output` provides standard output as a `File`, whose metadata tells the two apart.
    if screen.activities > 0 && !bytes.is_empty() && !stdout.is_terminal() {
        let is_file = system::binary_output()
            .and_then(|file| file.metadata())
            .is_ok_and(|metadata| metadata.is_file());
        screen.has_piped_output = !is_file;
    }
    screen.write(stdout, bytes)
}

/// Erases the progress line, and writes `text` to standard error.
pub(super) fn write_stderr(text: &str) -> io::Result<()> {
    Screen::lock().write(io::stderr(), text.as_bytes())
}

/// Records that the user has ended the line of a question with the Enter key.
pub(super) fn record_answer() {
    Screen::lock().is_line_unfinished = false;
}
