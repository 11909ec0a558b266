//! Keeps the progress line and the other output of a command apart at a terminal.

use std::io::{self, Write as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Escape sequence that erases the current line of a terminal, and returns to its start.
const ERASE_LINE: &str = "\r\x1b[2K";

static SCREEN: Mutex<Screen> = Mutex::new(Screen {
    is_progress_shown: false,
    is_line_unfinished: false,
    activities: 0,
});

/// State of the terminal's last line.
struct Screen {
    /// Whether the line shows the progress.
    is_progress_shown: bool,
    /// Whether the line has other text without a line break, such as a question.
    is_line_unfinished: bool,
    /// Number of [`ProgressLine`] values that exist.
    activities: usize,
}

impl Screen {
    fn lock() -> MutexGuard<'static, Self> {
        // Ignore poisoning: no operation leaves the state half-updated.
        SCREEN.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn erase_progress(&mut self) {
        if std::mem::take(&mut self.is_progress_shown) {
            // Ignore the error: it cannot be reported anywhere.
            let _ = io::stderr().write_all(ERASE_LINE.as_bytes());
        }
    }
}

/// Shows the progress of one activity on standard error, which must be a terminal. The line is
/// erased when this value is dropped.
pub(super) struct ProgressLine {
    /// Number of activities that were in progress when this one began, including itself.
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

    /// Replaces the line with `text`. Does nothing while the line has other text, or while an
    /// activity that began later is in progress.
    pub(super) fn show(&self, text: &str) {
        let mut screen = Screen::lock();
        if screen.is_line_unfinished || screen.activities > self.depth {
            return;
        }

        // Ignore the error: it cannot be reported anywhere.
        let _ = io::stderr().write_all([ERASE_LINE, text].concat().as_bytes());
        screen.is_progress_shown = true;
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        let mut screen = Screen::lock();
        screen.activities -= 1;
        screen.erase_progress();
    }
}

/// Erases the progress line, and writes `text` to `stream`. The next update shows the line again.
pub(super) fn write_instead(
    mut stream: impl io::Write + io::IsTerminal,
    text: &str,
) -> io::Result<()> {
    if text.is_empty() {
        return Ok(());
    }

    let mut screen = Screen::lock();
    screen.erase_progress();
    if stream.is_terminal() {
        screen.is_line_unfinished = !text.ends_with('\n');
    }

    stream.write_all(text.as_bytes())?;
    stream.flush()
}
