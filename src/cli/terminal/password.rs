//! Prompts for a password on the terminal, without echoing it.
//!
//! The prompt uses standard error, because standard input may carry data and standard output may be
//! captured. A password is never read from a pipe.

use std::io::{self, Write};

use keswick_base::secret::SecretString;
use rustix::termios::{self, InputModes, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use zeroize::Zeroizing;

/// Maximum password length in bytes. Matches a terminal's line length limit.
const PASSWORD_BYTES_MAX: usize = 4096;

/// Prints `prompt`, then reads one line with echo switched off.
///
/// # Errors
///
/// `inappropriate ioctl for device` if standard error is not a terminal, or the error from reading
/// the terminal.
pub(crate) fn prompt_for_secret(prompt: &str) -> io::Result<SecretString> {
    let mut stderr = io::stderr();
    stderr.write_all(prompt.as_bytes())?;
    stderr.flush()?;

    let quiet = NoEchoGuard::start().map_err(io_error)?;
    let password = read_line();
    drop(quiet);

    stderr.write_all(b"\n")?;
    password
}

/// Guard that disables echo and line buffering of the terminal until it is dropped.
///
/// It also disables the keys that send signals. Otherwise Ctrl-C would leave the shell without
/// echo.
struct NoEchoGuard(Termios);

impl NoEchoGuard {
    fn start() -> rustix::io::Result<Self> {
        let before = termios::tcgetattr(io::stderr())?;
        let mut quiet = before.clone();
        let off = LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG | LocalModes::IEXTEN;
        quiet.local_modes.remove(off);
        quiet.input_modes.insert(InputModes::ICRNL);
        quiet.special_codes[SpecialCodeIndex::VMIN] = 1;
        quiet.special_codes[SpecialCodeIndex::VTIME] = 0;

        termios::tcsetattr(io::stderr(), OptionalActions::Now, &quiet)?;
        Ok(Self(before))
    }
}

impl Drop for NoEchoGuard {
    fn drop(&mut self) {
        // Ignore the error: if the terminal was closed, there is nothing to restore.
        let _ = termios::tcsetattr(io::stderr(), OptionalActions::Now, &self.0);
    }
}

/// Reads a line from the terminal that standard error is connected to.
fn read_line() -> io::Result<SecretString> {
    let mut line = PasswordBuffer::new();
    let mut byte = Zeroizing::new([0u8; 1]);
    loop {
        match rustix::io::read(io::stderr(), byte.as_mut_slice()) {
            Ok(0) => return line.finish(),
            Ok(_) => {
                if let Some(password) = line.handle_byte(byte[0]) {
                    return password;
                }
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(io_error(error)),
        }
    }
}

/// Edit buffer for the password being typed.
struct PasswordBuffer(Zeroizing<Vec<u8>>);

impl PasswordBuffer {
    fn new() -> Self {
        // Allocate the full capacity now, because reallocation would leave copies of the password
        // in memory.
        Self(Zeroizing::new(Vec::with_capacity(PASSWORD_BYTES_MAX)))
    }

    /// Processes one input byte. Returns the password or an error when the input ends, and `None`
    /// until then.
    fn handle_byte(&mut self, byte: u8) -> Option<io::Result<SecretString>> {
        const CTRL_C: u8 = 0x03;
        const CTRL_D: u8 = 0x04;
        const BACKSPACE: u8 = 0x08;
        const CTRL_U: u8 = 0x15;
        const DELETE: u8 = 0x7f;

        match byte {
            b'\n' | CTRL_D => return Some(self.finish()),
            CTRL_C => return Some(Err(io::Error::other("interrupted"))),
            CTRL_U => self.0.clear(),
            // Remove a whole UTF-8 character: its continuation bytes and its first byte.
            BACKSPACE | DELETE => while self.0.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
            _ if self.0.len() == PASSWORD_BYTES_MAX => {
                return Some(Err(io::Error::other("password is too long")));
            }
            _ => self.0.push(byte),
        }
        None
    }

    fn finish(&self) -> io::Result<SecretString> {
        match str::from_utf8(&self.0) {
            Ok(text) => Ok(SecretString::new(text.to_owned())),
            Err(_) => Err(io::Error::other("password is not UTF-8")),
        }
    }
}

/// Converts an errno to an I/O error. For compatibility, a missing terminal gets a fixed message.
fn io_error(error: rustix::io::Errno) -> io::Error {
    match error {
        rustix::io::Errno::NOTTY => io::Error::other("inappropriate ioctl for device"),
        error => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(keys: &[u8]) -> Option<Result<String, String>> {
        let mut line = PasswordBuffer::new();
        let password = keys.iter().find_map(|&key| line.handle_byte(key))?;
        Some(match password {
            Ok(password) => Ok(password.expose().to_owned()),
            Err(error) => Err(error.to_string()),
        })
    }

    #[test]
    fn a_line_can_be_corrected() {
        for (keys, password) in [
            (&b"secret\n"[..], "secret"),
            (b"\n", ""),
            (b"secrex\x7ft\n", "secret"),
            ("aé\u{8}b\n".as_bytes(), "ab"),
            (b"\x7f\x7fa\n", "a"),
            (b"wrong\x15right\n", "right"),
            (b"end\x04", "end"),
        ] {
            assert_eq!(typed(keys), Some(Ok(password.to_owned())), "{keys:?}");
        }
        assert_eq!(typed(b"unfinished"), None);
    }

    #[test]
    fn ctrl_c_and_overlong_lines_are_errors() {
        assert_eq!(typed(b"se\x03"), Some(Err("interrupted".to_owned())));
        let long = vec![b'a'; PASSWORD_BYTES_MAX + 1];
        assert_eq!(typed(&long), Some(Err("password is too long".to_owned())));
        assert_eq!(
            typed(b"\xff\n"),
            Some(Err("password is not UTF-8".to_owned()))
        );
    }
}
