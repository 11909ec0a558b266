//! Encrypts a snapshot file, which is a stream of any length, with a root key.
//!
//! ```text
//! backup    = header ‖ chunk 0 ‖ chunk 1 ‖ … ‖ last chunk
//! header    = "kes-bkup" ‖ 1 ‖ root key id (8) ‖ epoch (4) ‖ cluster id (16) ‖ salt (16) ‖ prefix (7)
//! PRK       = HKDF-Extract(salt = cluster id ‖ epoch, root key)
//! key       = HKDF-Expand(PRK, "kes/bkp/1" ‖ salt)
//! chunk     = AES-256-GCM ciphertext of 1 MiB (the last may be shorter) ‖ tag (16)
//! nonce     = prefix ‖ number of the chunk (4) ‖ 1 for the last chunk, else 0
//! aad       = header
//! ```
//!
//! Integers are big endian. This is the STREAM construction of Hoang, Reyhanitabar, Rogaway and
//! Vizár (<https://eprint.iacr.org/2015/189>). The chunk number in the nonce detects reordering,
//! and the last-chunk flag detects truncation. No plaintext of a chunk is returned before the chunk
//! is authenticated.

use std::io::{self, Read, Write};

use keswick_base::secret::Key256;

use super::root_key::RootKeyId;
use super::sealer::{self, Sealer};
use super::{ClusterId, Epoch};

/// Number of random bytes needed to encrypt a snapshot file: the salt, followed by the nonce
/// prefix.
pub const SNAPSHOT_RANDOM_BYTES: usize = SALT_BYTES + PREFIX_BYTES;

const MAGIC: [u8; 8] = *b"kes-bkup";
const VERSION: u8 = 1;
const SALT_BYTES: usize = 16;
const PREFIX_BYTES: usize = 7;
const HEADER_BYTES: usize = 8 + 1 + 8 + 4 + 16 + SNAPSHOT_RANDOM_BYTES;
const CHUNK_BYTES: usize = 1 << 20;
const TAG_BYTES: usize = 16;

/// Number of bytes to read in order to decrypt a snapshot file's first chunk. This covers the
/// header, the chunk, and one more byte to detect a following chunk. A shorter file must be read in
/// full.
pub const SNAPSHOT_HEAD_BYTES: usize = HEADER_BYTES + CHUNK_BYTES + TAG_BYTES + 1;

/// Error from decrypting a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotFormatError {
    /// Reading the file failed.
    #[error("failed to read the snapshot: {0}")]
    Io(#[source] io::Error),
    /// The input is not a snapshot file.
    #[error("not a snapshot of a cluster")]
    NotASnapshot,
    /// The input begins like text in UTF-16, as which some shells save a program's output.
    #[error(
        "not a snapshot of a cluster, but text in UTF-16; '>' in PowerShell 5 destroys a snapshot, \
         so save it again with a file name or another shell"
    )]
    SavedAsText,
    /// The file has an unknown format version, most likely from a newer release.
    #[error("unsupported snapshot version {0}: this program supports only version {VERSION}")]
    UnknownVersion(u8),
    /// The file was encrypted with a different root key, or for a different cluster or epoch.
    #[error("the snapshot is encrypted with another root key")]
    OtherRootKey,
    /// The file was truncated, modified or spliced together.
    #[error("the snapshot is corrupted or incomplete")]
    NotAuthentic,
}

/// Unencrypted header of a snapshot file. It is only authenticated when the file is decrypted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotHeader {
    /// ID of the root key that encrypts the file.
    pub root_key_id: RootKeyId,
    /// Epoch of the root key.
    pub epoch: Epoch,
    /// ID of the cluster that wrote the file.
    pub cluster_id: ClusterId,
    random: [u8; SNAPSHOT_RANDOM_BYTES],
}

impl SnapshotHeader {
    /// Reads the header and leaves `reader` at the first chunk.
    ///
    /// # Errors
    ///
    /// [`SnapshotFormatError`] if reading fails or the input is not a snapshot file of a known
    /// version.
    pub fn read<R: Read>(reader: &mut R) -> Result<Self, SnapshotFormatError> {
        match read_array(reader)? {
            MAGIC => {}
            // A byte-order mark, and the start of the magic bytes in UTF-16.
            [0xff, 0xfe, b'k', 0, b'e', 0, b's', 0] => {
                return Err(SnapshotFormatError::SavedAsText);
            }
            _ => return Err(SnapshotFormatError::NotASnapshot),
        }
        match read_array(reader)? {
            [VERSION] => {}
            [version] => return Err(SnapshotFormatError::UnknownVersion(version)),
        }

        Ok(Self {
            root_key_id: RootKeyId(read_array(reader)?),
            epoch: Epoch::from_be_bytes(read_array(reader)?),
            cluster_id: ClusterId(read_array(reader)?),
            random: read_array(reader)?,
        })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.push(VERSION);
        bytes.extend_from_slice(&self.root_key_id.0);
        bytes.extend_from_slice(&self.epoch.to_be_bytes());
        bytes.extend_from_slice(&self.cluster_id.0);
        bytes.extend_from_slice(&self.random);
        bytes
    }
}

fn read_array<const N: usize>(reader: &mut impl Read) -> Result<[u8; N], SnapshotFormatError> {
    let mut bytes = [0; N];
    match reader.read_exact(&mut bytes) {
        Ok(()) => Ok(bytes),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(SnapshotFormatError::NotASnapshot)
        }
        Err(error) => Err(SnapshotFormatError::Io(error)),
    }
}

impl Sealer {
    /// Writes a snapshot file header to `output`, and returns a writer that encrypts the file's
    /// content. `random` must never be reused.
    ///
    /// # Errors
    ///
    /// Fails if the header can't be written to `output`.
    pub fn seal_snapshot<W: Write>(
        &self,
        mut output: W,
        random: &[u8; SNAPSHOT_RANDOM_BYTES],
    ) -> io::Result<SnapshotWriter<W>> {
        let chunks = self.chunk_cipher(&SnapshotHeader {
            root_key_id: self.root_key_id(),
            epoch: self.epoch(),
            cluster_id: self.cluster_id(),
            random: *random,
        });
        output.write_all(&chunks.header)?;

        Ok(SnapshotWriter {
            output,
            chunks,
            buffer: Vec::with_capacity(CHUNK_BYTES + TAG_BYTES),
        })
    }

    /// Returns a reader that decrypts a snapshot file. `header` must already have been read from
    /// `input`.
    ///
    /// If the file was modified or truncated, the reader fails with an
    /// [`InvalidData`](io::ErrorKind::InvalidData) error that wraps
    /// [`SnapshotFormatError::NotAuthentic`]. The data returned before that error is authentic but
    /// incomplete.
    ///
    /// # Errors
    ///
    /// [`SnapshotFormatError::OtherRootKey`] if `header` names a different root key, epoch or
    /// cluster.
    pub fn open_snapshot<R: Read>(
        &self,
        header: &SnapshotHeader,
        input: R,
    ) -> Result<SnapshotReader<R>, SnapshotFormatError> {
        let expected = (self.root_key_id(), self.epoch(), self.cluster_id());
        if (header.root_key_id, header.epoch, header.cluster_id) != expected {
            return Err(SnapshotFormatError::OtherRootKey);
        }

        Ok(SnapshotReader {
            input,
            chunks: self.chunk_cipher(header),
            lookahead: None,
            plaintext: Vec::new(),
            read_position: 0,
            state: ReaderState::Reading,
        })
    }

    fn chunk_cipher(&self, header: &SnapshotHeader) -> ChunkCipher {
        let (salt, prefix) = header.random.split_at(SALT_BYTES);
        ChunkCipher {
            key: self.derive(&[b"kes/bkp/1", salt]),
            prefix: prefix.to_vec(),
            next: Some(0),
            header: header.to_bytes(),
        }
    }
}

/// Encrypts or decrypts the chunks of one snapshot file in sequence.
struct ChunkCipher {
    key: Key256,
    prefix: Vec<u8>,
    /// Number of the next chunk. `None` after the last chunk or after a failure.
    next: Option<u32>,
    header: Vec<u8>,
}

impl ChunkCipher {
    /// Returns the nonce of the next chunk. No nonce is returned twice.
    fn next_nonce(&mut self, is_last: bool) -> Option<Vec<u8>> {
        let number = self.next.take()?;
        if !is_last {
            self.next = number.checked_add(1);
        }

        Some(
            [
                &self.prefix[..],
                &number.to_be_bytes(),
                &[u8::from(is_last)],
            ]
            .concat(),
        )
    }

    /// Encrypts the next chunk in place and appends its tag. Returns `None` if no further chunk is
    /// allowed.
    fn seal(&mut self, buffer: &mut Vec<u8>, is_last: bool) -> Option<()> {
        let nonce = self.next_nonce(is_last)?;
        let tag = sealer::seal_in_place(&self.key, &nonce, &self.header, buffer)?;
        buffer.extend_from_slice(&tag);
        Some(())
    }

    /// Decrypts the next chunk in place and removes its tag. Returns `None` if the chunk is not
    /// authentic.
    fn open(&mut self, buffer: &mut Vec<u8>, is_last: bool) -> Option<()> {
        let nonce = self.next_nonce(is_last)?;
        let length = buffer.len().checked_sub(TAG_BYTES)?;
        let (ciphertext, tag) = buffer.split_at_mut(length);
        let is_authentic = sealer::open_in_place(&self.key, &nonce, &self.header, ciphertext, tag);
        buffer.truncate(length);
        is_authentic.then_some(())
    }
}

/// Writer that encrypts a snapshot file. The caller must call [`Self::finish`], or the file can't
/// be decrypted.
pub struct SnapshotWriter<W> {
    output: W,
    chunks: ChunkCipher,
    /// Buffered plaintext of the next chunk.
    buffer: Vec<u8>,
}

impl<W: Write> SnapshotWriter<W> {
    /// Writes the last chunk and returns the underlying writer.
    ///
    /// # Errors
    ///
    /// Fails if writing to the output fails, or has failed before.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_chunk(true)?;
        self.output.flush()?;
        Ok(self.output)
    }

    fn write_chunk(&mut self, is_last: bool) -> io::Result<()> {
        // After a write error the content of the output is unknown, so no further chunk may be
        // written.
        let error = || io::Error::other("the snapshot is too large, or an earlier write failed");
        self.chunks
            .seal(&mut self.buffer, is_last)
            .ok_or_else(error)?;

        let result = self.output.write_all(&self.buffer);
        self.buffer.clear();
        if result.is_err() {
            self.chunks.next = None;
        }
        result
    }
}

impl<W: Write> Write for SnapshotWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Keep a full buffer until more data arrives, because it may be the last chunk.
        if self.buffer.len() == CHUNK_BYTES && !bytes.is_empty() {
            self.write_chunk(false)?;
        }

        let length = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    /// Flushes the output. A partial chunk stays buffered until [`Self::finish`].
    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

enum ReaderState {
    Reading,
    Ended,
    Failed,
}

/// Reader that decrypts a snapshot file. The file is complete only if the reader reaches EOF
/// without an error.
pub struct SnapshotReader<R> {
    input: R,
    chunks: ChunkCipher,
    /// First byte of the next chunk, read ahead to detect whether the current chunk is the last.
    lookahead: Option<u8>,
    /// Plaintext of the current chunk.
    plaintext: Vec<u8>,
    /// Number of bytes in `plaintext` that the caller has already read.
    read_position: usize,
    state: ReaderState,
}

impl<R: Read> SnapshotReader<R> {
    fn open_chunk(&mut self) -> io::Result<()> {
        self.plaintext.clear();
        self.read_position = 0;

        self.plaintext.extend(self.lookahead.take());
        let bytes_to_read = CHUNK_BYTES + TAG_BYTES + 1 - self.plaintext.len();
        let mut input = (&mut self.input).take(bytes_to_read as u64);
        input.read_to_end(&mut self.plaintext)?;
        let is_last = self.plaintext.len() <= CHUNK_BYTES + TAG_BYTES;
        if !is_last {
            self.lookahead = self.plaintext.pop();
        }

        match self.chunks.open(&mut self.plaintext, is_last) {
            Some(()) if is_last => self.state = ReaderState::Ended,
            Some(()) => self.state = ReaderState::Reading,
            None => return Err(not_authentic()),
        }
        Ok(())
    }
}

impl<R: Read> Read for SnapshotReader<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.read_position == self.plaintext.len() {
            match self.state {
                ReaderState::Ended => return Ok(0),
                ReaderState::Failed => return Err(not_authentic()),
                ReaderState::Reading => {}
            }

            // Assume failure until the chunk is decrypted, so that reading can't continue after an
            // error.
            self.state = ReaderState::Failed;
            if let Err(error) = self.open_chunk() {
                self.plaintext.clear();
                return Err(error);
            }
        }

        let rest = &self.plaintext[self.read_position..];
        let length = rest.len().min(bytes.len());
        bytes[..length].copy_from_slice(&rest[..length]);
        self.read_position += length;
        Ok(length)
    }
}

fn not_authentic() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        SnapshotFormatError::NotAuthentic,
    )
}

#[cfg(test)]
mod tests;
