//! Reads the header of an age file in linear time.
//!
//! The `age` crate parses the header from its start after each call of [`BufRead::read_until`].
//! With one line per call, a header of thousands of short lines would take seconds.

use std::io::{self, BufRead, Read};

use age::{DecryptError, Decryptor};

/// Start of the last line of a header. No other line of a valid header starts like this.
const LAST_LINE_PREFIX: &[u8] = b"---";

/// Reads the header from `file`, and returns the decryptor for the rest. The caller must limit the
/// size of the header.
pub(super) fn read(file: impl BufRead) -> Result<Decryptor<impl BufRead>, DecryptError> {
    Decryptor::new_buffered(WholeHeaderReader(file))
}

/// A reader whose `read_until` returns all lines of the header at once.
struct WholeHeaderReader<R>(R);

impl<R: Read> Read for WholeHeaderReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl<R: BufRead> BufRead for WholeHeaderReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.0.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.0.consume(count);
    }

    fn read_until(&mut self, delimiter: u8, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let start = buffer.len();
        loop {
            let line_start = buffer.len();
            let count = self.0.read_until(delimiter, buffer)?;
            if count == 0 || buffer[line_start..].starts_with(LAST_LINE_PREFIX) {
                return Ok(buffer.len() - start);
            }
        }
    }
}
