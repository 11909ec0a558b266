//! Reads the lines of a plain or zstd-compressed file.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use zstd::stream::read::Decoder;

use super::Position;

/// Maximum line length, far above the size of any record.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Magic number at the start of a zstd file (RFC 8878).
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Reader for the lines of one audit log file.
pub(in crate::audit) struct Source {
    reader: Box<dyn BufRead>,
    buffer: Vec<u8>,
    at: Position,
}

/// An audit log line and its location in the file.
#[derive(Clone, Copy)]
pub(in crate::audit) struct Line<'a> {
    pub(in crate::audit) at: &'a Position,
    /// The line without its newline.
    pub(in crate::audit) text: &'a [u8],
    /// Whether the line ended with a newline.
    pub(in crate::audit) is_ended: bool,
}

impl Source {
    pub(in crate::audit) fn open(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;

        let mut magic = Vec::new();
        (&mut file).take(4).read_to_end(&mut magic)?;
        let is_compressed = magic == ZSTD_MAGIC;
        file.seek(SeekFrom::Start(0))?;

        let reader: Box<dyn BufRead> = if is_compressed {
            Box::new(BufReader::with_capacity(1 << 18, Decoder::new(file)?))
        } else {
            Box::new(BufReader::with_capacity(1 << 18, file))
        };

        Ok(Self {
            reader,
            buffer: Vec::new(),
            at: Position {
                file: path.to_owned(),
                line: 0,
            },
        })
    }

    /// Returns the number of lines read so far.
    pub(in crate::audit) fn lines(&self) -> u64 {
        self.at.line
    }

    /// Reads the next line. Returns `None` at the end of the file.
    pub(in crate::audit) fn next(&mut self) -> io::Result<Option<Line<'_>>> {
        self.buffer.clear();
        let read = (&mut self.reader)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut self.buffer)?;
        if read == 0 {
            return Ok(None);
        }

        self.at.line += 1;
        let without_newline = self.buffer.strip_suffix(b"\n");
        Ok(Some(Line {
            at: &self.at,
            text: without_newline.unwrap_or(&self.buffer),
            is_ended: without_newline.is_some(),
        }))
    }
}
