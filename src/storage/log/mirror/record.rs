//! Encodes and decodes the records of the [log mirror](crate::log::mirror).
//!
//! A record consists of its kind (1 byte), the length of its content (4 bytes, big endian), the
//! content, and a truncated SHA-256 digest of these three.

use std::io::{self, Read};

use keswick_base::limits::ENCODED_BYTES_MAX;
use keswick_state_machine::codec;
use sha2::{Digest, Sha256};

use crate::types::Vote;

// The kinds of records. `Record` explains each of them.
const ENTRY: u8 = 1;
const TRUNCATION: u8 = 2;
const VOTE: u8 = 3;
const BOOT: u8 = 4;
const CONTINUED: u8 = 5;
const CLOSED: u8 = 6;

/// Size of a record's kind and length.
const HEADER_BYTES: usize = 5;

const DIGEST_BYTES: usize = 16;

/// Maximum size of a record's content: a log entry and its index.
const CONTENT_BYTES_MAX: usize = ENCODED_BYTES_MAX + size_of::<u64>();

/// A decoded record.
pub(super) enum Record<'a> {
    /// A log entry with its index, encoded as in the database. It replaces all entries from that
    /// index on.
    Entry(u64, &'a [u8]),
    /// The entries from this index on were removed.
    Truncation(u64),
    Vote(Vote),
    /// ID of the machine's boot during which the file was written. The files are not synced while
    /// the node runs, so without a `Closed` record they are only known to be complete during the
    /// same boot.
    Boot(&'a [u8]),
    /// The file is finished, and the mirror continues in the file with the next number.
    Continued,
    /// The storage was closed, and the mirror is durable.
    Closed,
}

/// Encoded records that are written together.
#[derive(Default)]
pub(crate) struct MirrorRecords {
    bytes: Vec<u8>,
    end: u64,
}

impl MirrorRecords {
    /// Adds the log entry at `index`, encoded as in the database.
    pub(crate) fn push_entry(&mut self, index: u64, encoded: &[u8]) {
        self.end = self.end.max(index.saturating_add(1));
        self.push(ENTRY, &[&index.to_be_bytes(), encoded]);
    }

    pub(super) fn push_truncation(&mut self, start: u64) {
        self.push(TRUNCATION, &[&start.to_be_bytes()]);
    }

    pub(super) fn push_vote(&mut self, vote: Vote) -> io::Result<()> {
        self.push(VOTE, &[&codec::encode(&vote).map_err(io::Error::other)?]);
        Ok(())
    }

    pub(super) fn push_boot(&mut self, boot_id: &str) {
        self.push(BOOT, &[boot_id.as_bytes()]);
    }

    pub(super) fn continued() -> Self {
        Self::without_content(CONTINUED)
    }

    pub(super) fn closed() -> Self {
        Self::without_content(CLOSED)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns one more than the highest index of the entries, or 0 if there is no entry.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    fn without_content(kind: u8) -> Self {
        let mut records = Self::default();
        records.push(kind, &[]);
        records
    }

    /// Adds a record whose content is the concatenation of the slices in `content`.
    fn push(&mut self, kind: u8, content: &[&[u8]]) {
        let start = self.bytes.len();
        let length: usize = content.iter().map(|part| part.len()).sum();
        // The conversion can't fail, because an encoded entry has at most `ENCODED_BYTES_MAX`.
        let length = u32::try_from(length).unwrap_or(u32::MAX);

        self.bytes.push(kind);
        self.bytes.extend_from_slice(&length.to_be_bytes());
        for part in content {
            self.bytes.extend_from_slice(part);
        }

        let digest = Sha256::digest(&self.bytes[start..]);
        self.bytes.extend_from_slice(&digest[..DIGEST_BYTES]);
    }
}

/// Reads the next record into `buffer`, and decodes it. Returns `None` if the record is incomplete,
/// corrupted or of an unknown kind.
pub(super) fn read<'a>(input: &mut impl Read, buffer: &'a mut Vec<u8>) -> Option<Record<'a>> {
    let mut header = [0; HEADER_BYTES];
    input.read_exact(&mut header).ok()?;
    let [kind, length @ ..] = header;
    let length = usize::try_from(u32::from_be_bytes(length)).ok();
    let length = length.filter(|length| *length <= CONTENT_BYTES_MAX)?;

    buffer.resize(HEADER_BYTES + length + DIGEST_BYTES, 0);
    buffer[..HEADER_BYTES].copy_from_slice(&header);
    input.read_exact(&mut buffer[HEADER_BYTES..]).ok()?;
    let (hashed, digest) = buffer.split_at(HEADER_BYTES + length);
    if Sha256::digest(hashed)[..DIGEST_BYTES] != *digest {
        return None;
    }

    let content = &hashed[HEADER_BYTES..];
    let record = match kind {
        ENTRY => {
            let (index, encoded) = content.split_first_chunk()?;
            Record::Entry(u64::from_be_bytes(*index), encoded)
        }
        TRUNCATION => Record::Truncation(u64::from_be_bytes(content.try_into().ok()?)),
        VOTE => Record::Vote(codec::decode(content).ok()?),
        BOOT => Record::Boot(content),
        CONTINUED => Record::Continued,
        CLOSED => Record::Closed,
        _ => return None,
    };
    Some(record)
}
