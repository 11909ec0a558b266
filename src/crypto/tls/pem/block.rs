//! Reads and writes the blocks of a PEM file (RFC 7468, with the headers of RFC 1421).
//!
//! As in MinIO KES, anything that is not a well-formed block is skipped. A file is parsed in a
//! single pass, no matter how many unterminated blocks it has.

use keswick_base::text::{base64, decoding};
use zeroize::Zeroizing;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";

/// Length of a full line of base64.
const COLUMNS: usize = 64;

/// A PEM block.
pub struct PemBlock {
    /// Label of the block, such as `CERTIFICATE` or `PRIVATE KEY`.
    pub label: String,
    /// Header names and values in file order.
    pub headers: Vec<(String, String)>,
    /// Decoded content. Wiped on drop because it may be a private key.
    pub der: Zeroizing<Vec<u8>>,
}

impl PemBlock {
    /// Returns the value of the last header called `name`, or `None` if there is no such header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .rev()
            .find(|(header_name, _)| header_name == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns whether the label denotes any kind of private key.
    pub fn is_private_key(&self) -> bool {
        self.label == "PRIVATE KEY" || self.label.ends_with(" PRIVATE KEY")
    }
}

/// Returns all blocks of a file, skipping the text around them.
pub fn blocks(file: &[u8]) -> Vec<PemBlock> {
    read(file).0
}

/// Returns all PEM blocks in `file`, and whether the last block is unterminated. That happens if
/// the file is only partially written.
pub(super) fn read(file: &[u8]) -> (Vec<PemBlock>, bool) {
    let text = decoding::utf8(file);
    let mut blocks = Vec::new();
    let mut rest: &[u8] = &text;
    while let Some((block, remainder)) = next_block(rest) {
        blocks.push(block);
        rest = remainder;
    }

    let is_cut_off = rest
        .split(|byte| *byte == b'\n')
        .any(|line| line.trim_ascii_start().starts_with(BEGIN));
    (blocks, is_cut_off)
}

/// Returns the first block of `pem` and the bytes after it.
fn next_block(pem: &[u8]) -> Option<(PemBlock, &[u8])> {
    let mut open_block: Option<OpenBlock<'_>> = None;
    let mut offset = 0;
    for line_with_end in pem.split_inclusive(|byte| *byte == b'\n') {
        let start = offset;
        offset += line_with_end.len();

        // Trim the line, because blocks copied from YAML are indented.
        let line = line_with_end.trim_ascii();
        if let Some(label) = label_of(line, BEGIN) {
            open_block = Some(OpenBlock {
                label,
                headers: Vec::new(),
                body_start: offset,
                in_headers: true,
            });
        } else if line.starts_with(END) {
            if let Some(open_block) = open_block.take()
                && label_of(line, END) == Some(open_block.label)
                && let Some(block) = open_block.close(&pem[..start])
            {
                return Some((block, &pem[offset..]));
            }
        } else if let Some(open_block) = &mut open_block {
            open_block.read_header(line, offset);
        }
    }

    None
}

/// Returns the label from a BEGIN or END line, or `None` if the line doesn't start with `marker`.
fn label_of<'a>(line: &'a [u8], marker: &[u8]) -> Option<&'a str> {
    let label = line.strip_prefix(marker)?.strip_suffix(DASHES)?;
    std::str::from_utf8(label).ok()
}

/// A block whose END line has not been read yet.
struct OpenBlock<'a> {
    label: &'a str,
    headers: Vec<(String, String)>,
    body_start: usize,
    in_headers: bool,
}

impl OpenBlock<'_> {
    /// Stores `line` if it is a PEM header. The first non-header line ends the header section.
    fn read_header(&mut self, line: &[u8], next_line: usize) {
        if !self.in_headers {
            return;
        }

        let header = std::str::from_utf8(line)
            .ok()
            .and_then(|line| line.split_once(':'));
        match header {
            Some((name, value)) => {
                self.headers
                    .push((name.trim().to_owned(), value.trim().to_owned()));
                self.body_start = next_line;
            }
            None => self.in_headers = false,
        }
    }

    /// Decodes the block. `pem` is the file up to the END line. Returns `None` if the body is not
    /// base64.
    fn close(self, pem: &[u8]) -> Option<PemBlock> {
        let mut body = Zeroizing::new(pem.get(self.body_start..)?.to_vec());
        body.retain(|byte| !byte.is_ascii_whitespace());
        Some(PemBlock {
            label: self.label.to_owned(),
            headers: self.headers,
            der: Zeroizing::new(base64::decode(&body).ok()?),
        })
    }
}

/// Encodes a PEM block. `headers` is either empty or consists of complete lines followed by a blank
/// line.
///
/// Allocates the text only once, so that no copy of a secret stays in memory.
pub(super) fn encode(label: &str, headers: &str, der: &[u8]) -> String {
    let body = Zeroizing::new(base64::encode(der));
    let lines = body.len().div_ceil(COLUMNS);
    let frame = BEGIN.len() + END.len() + 2 * (label.len() + DASHES.len() + 1);
    let mut text = String::with_capacity(frame + headers.len() + body.len() + lines);

    text.push_str("-----BEGIN ");
    text.push_str(label);
    text.push_str("-----\n");
    text.push_str(headers);

    let mut rest = body.as_str();
    while !rest.is_empty() {
        let (line, remainder) = rest.split_at(rest.len().min(COLUMNS));
        text.push_str(line);
        text.push('\n');
        rest = remainder;
    }

    text.push_str("-----END ");
    text.push_str(label);
    text.push_str("-----\n");
    text
}
