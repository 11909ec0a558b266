//! `--watch`: refreshes a command's output periodically, redrawing it in place on a terminal.
//!
//! Uses ECMA-48 and xterm control sequences: <https://invisible-island.net/xterm/ctlseqs/>.

use std::future::Future;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use keswick_base::os::signals::StopSignals;

use super::output::Output;
use crate::failure::Failure;
use crate::signals::listening_failed;

/// Switches to the alternate screen, hides the cursor and disables line wrapping.
const ENTER_ALTERNATE_SCREEN: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l\x1b[H\x1b[2J";
/// Undoes `ENTER_ALTERNATE_SCREEN`.
const LEAVE_ALTERNATE_SCREEN: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
const HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[K";
const CLEAR_BELOW: &str = "\x1b[J";

/// Shows the text from `frame` every `interval`, until SIGINT or SIGTERM arrives.
///
/// # Errors
///
/// [`Failure::Output`] if standard output is closed.
pub(crate) async fn watch<F: Future<Output = String>>(
    interval: Duration,
    output: &Output,
    frame: impl Fn() -> F,
) -> Result<(), Failure> {
    let mut signals = StopSignals::listen().map_err(listening_failed)?;

    let mut screen = Screen::enter(output)?;
    let showing = async {
        loop {
            let text = frame().await;
            screen.show(text)?;
            tokio::time::sleep(interval).await;
        }
    };

    tokio::select! {
        result = showing => result,
        () = signals.stop() => Ok(()),
    }
}

/// Standard output in watch mode. Restores the terminal when dropped.
struct Screen<'a> {
    output: &'a Output,
    is_terminal: bool,
    last: String,
}

impl<'a> Screen<'a> {
    fn enter(output: &'a Output) -> Result<Self, Failure> {
        let screen = Self {
            output,
            is_terminal: io::stdout().is_terminal(),
            last: String::new(),
        };
        if screen.is_terminal {
            output.print(ENTER_ALTERNATE_SCREEN)?;
        }
        Ok(screen)
    }

    fn show(&mut self, text: String) -> Result<(), Failure> {
        if self.is_terminal {
            self.output.print(&redraw_sequence(&text))?;
        } else {
            self.output.print(&text)?;
        }
        self.last = text;
        Ok(())
    }
}

impl Drop for Screen<'_> {
    fn drop(&mut self) {
        if self.is_terminal {
            // Print the last frame again on the normal screen. Ignore the error: a closed terminal
            // needs no restoring.
            let _ = self
                .output
                .print(&format!("{LEAVE_ALTERNATE_SCREEN}{}", self.last));
        }
    }
}

/// Returns the control sequences that draw `text` over the previous frame. The screen is not
/// cleared first, to avoid flicker.
fn redraw_sequence(text: &str) -> String {
    let lines = text.lines().map(|line| format!("{line}{CLEAR_LINE}\r\n"));
    format!("{HOME}{}{CLEAR_BELOW}", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_overwrites_the_previous_frame() {
        let frame = redraw_sequence("a\nlonger\n");
        assert_eq!(frame, "\x1b[Ha\x1b[K\r\nlonger\x1b[K\r\n\x1b[J");
    }
}
