//! Prompts for a password on the terminal, without echoing it.
//!
//! The prompt uses standard error, because standard input may carry data and standard output may be
//! captured. A password is never read from a pipe.

use std::io::{self, Read};

use keswick_base::os::system::HiddenInput;
use keswick_base::secret::SecretString;
use zeroize::Zeroizing;

use super::progress_line::write_stderr;

/// Maximum password length in bytes. Matches a terminal's line length limit.
const PASSWORD_BYTES_MAX: usize = 4096;

/// Prints `prompt`, then reads one line with echo switched off.
///
/// # Errors
///
/// `inappropriate ioctl for device` if standard error is not a terminal, or the error from reading
/// the terminal.
pub(crate) fn prompt_for_secret(prompt: &str) -> io::Result<SecretString> {
    write_stderr(prompt)?;

    let password = read_line(HiddenInput::start()?);

    write_stderr("\n")?;
    password
}

/// Reads a line from `terminal`.
fn read_line(mut terminal: impl Read) -> io::Result<SecretString> {
    let mut line = PasswordBuffer::new();
    let mut byte = Zeroizing::new([0u8; 1]);
    while terminal.read(byte.as_mut_slice())? > 0 {
        if let Some(password) = line.handle_byte(byte[0]) {
            return password;
        }
    }
    line.finish()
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
            b'\n' | b'\r' | CTRL_D => return Some(self.finish()),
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
