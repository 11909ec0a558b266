//! File format of a Raft snapshot.
//!
//! ```text
//! magic "kes-snap" ‖ version (1) ‖ length of the metadata (4, big endian)
//! ‖ metadata: `state_machine::codec` of the last log ID, the membership and the snapshot's name
//! ‖ SHA-256 of all before
//! ‖ image of the state (`state_machine::image`), which ends with a digest of its own
//! ```
//!
//! The digests detect corruption, not forgery: Raft snapshots come only from members, over mutual
//! TLS.

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use keswick_base::os::system::{self, FileExt as _};
use keswick_state_machine::image::Selection;
use keswick_state_machine::{State, codec, image};
use sha2::{Digest, Sha256};

use crate::error::DbError;
use crate::types::{LOWEST_LOG_ID, LogId, SnapshotMeta, next_index};

/// Bytes to write to a Raft snapshot between fsyncs. One large fsync at the end would stall the
/// Raft log's fsyncs, which share the file system journal.
const SNAPSHOT_SYNC_BYTES: usize = 1 << 20;

/// Maximum size of the metadata (log position and membership) of a Raft snapshot.
const SNAPSHOT_META_BYTES_MAX: usize = 1 << 20;

const MAGIC: [u8; 8] = *b"kes-snap";
const VERSION: u8 = 1;
/// Size of the fixed header before the metadata.
const HEADER_BYTES: usize = MAGIC.len() + 1 + 4;

const DIGEST_BYTES: usize = 32;

/// Size of the read and write buffers.
const BUFFER_BYTES: usize = 256 << 10;

/// A Raft snapshot on disk, either complete or still being received. Clones share the open file,
/// which stays readable even after it is replaced.
#[derive(Clone, Debug)]
pub struct RaftSnapshotFile(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    file: File,
    bytes: AtomicU64,
    /// Whether the file is removed when its last handle is dropped.
    temporary: AtomicBool,
}

/// File writer that syncs after every `SNAPSHOT_SYNC_BYTES`.
struct SyncingWriter<'a> {
    file: &'a File,
    unsynced: usize,
}

impl<'a> SyncingWriter<'a> {
    fn new(file: &'a File) -> Self {
        Self { file, unsynced: 0 }
    }
}

impl Write for SyncingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.unsynced += written;

        if self.unsynced >= SNAPSHOT_SYNC_BYTES {
            self.unsynced = 0;
            self.file.sync_data()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl RaftSnapshotFile {
    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Returns the size of the file, or the number of bytes received so far.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Acquire)
    }

    /// Fills `buffer` from `offset` and returns the number of bytes read, which is smaller only at
    /// the end of the file. Blocks.
    ///
    /// # Errors
    ///
    /// If reading the file fails.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self
                .0
                .file
                .read_at(&mut buffer[filled..], offset + filled as u64)
            {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        Ok(filled)
    }

    /// Appends received bytes. Blocks. Only one receiver may call this, in order.
    ///
    /// # Errors
    ///
    /// If writing fails, or if the snapshot is already complete.
    pub fn append(&mut self, content: &[u8]) -> io::Result<()> {
        // A file stops being temporary when it is complete and has its final name.
        if !self.0.temporary.load(Ordering::Acquire) {
            return Err(io::Error::other("the snapshot is complete"));
        }

        let offset = self.bytes();
        self.0.file.write_all_at(content, offset)?;
        let bytes = offset + content.len() as u64;
        self.0.bytes.store(bytes, Ordering::Release);
        Ok(())
    }

    /// Reads and verifies the whole file without changing the node's state. Blocks. Call this
    /// before passing a received snapshot to Raft, which treats a corrupted one as a disk failure
    /// and stops.
    ///
    /// # Errors
    ///
    /// [`DbError::Image`] or [`DbError::SnapshotRefused`] if the file is corrupted or doesn't match
    /// `meta`.
    pub fn verify(&self, meta: &SnapshotMeta) -> Result<(), DbError> {
        self.load(meta, &State::default()).map(drop)
    }

    /// Checks the digests without decoding the state. Returns the metadata.
    pub(crate) fn check_digests(&self) -> Result<SnapshotMeta, DbError> {
        let mut reader = self.reader();
        let (meta, head_bytes) = read_meta(&mut reader)?;
        let image_bytes = self
            .bytes()
            .checked_sub((head_bytes + DIGEST_BYTES) as u64)
            .ok_or_else(|| rejection_error("the file is incomplete"))?;

        let mut hash = HashWriter(Sha256::new());
        let mut digest = [0; DIGEST_BYTES];
        io::copy(&mut reader.by_ref().take(image_bytes), &mut hash)
            .and_then(|_| reader.read_exact(&mut digest))
            .map_err(DbError::io("read a snapshot"))?;

        if hash.0.finalize().as_slice() == digest {
            Ok(meta)
        } else {
            Err(rejection_error("the state image is corrupted"))
        }
    }

    /// Checks that the snapshot matches `meta`, and decodes the state that it contains. To save
    /// memory, the result shares the records that are equal in `similar`. Pass an empty state if
    /// there is none to share with.
    pub(crate) fn load(&self, meta: &SnapshotMeta, similar: &State) -> Result<State, DbError> {
        let mut reader = self.reader();
        expect_meta(&read_meta(&mut reader)?.0, meta)?;
        Ok(image::read_sharing(&mut reader, similar, Selection::All)?)
    }

    /// Creates an empty temporary file. It is deleted when the last handle is dropped, unless
    /// `keep` is called.
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        let file = system::open_with_mode(
            OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(true),
            &path,
            0o600,
        )?;
        Ok(Self::new(path, file, 0, true))
    }

    /// Writes a snapshot of `state` into the empty file. Doesn't update [`Self::bytes`]: the caller
    /// renames the file and opens it again.
    pub(crate) fn write(&self, meta: &SnapshotMeta, state: &State) -> Result<(), DbError> {
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, SyncingWriter::new(&self.0.file));
        writer
            .write_all(&encode_header(meta)?)
            .map_err(DbError::io("write a snapshot"))?;
        image::write(state, &mut writer)?;
        writer.flush().map_err(DbError::io("write a snapshot"))
    }

    /// Writes the content of `source` into the empty file.
    pub(crate) fn copy_from(&self, source: &Self) -> io::Result<()> {
        let bytes = io::copy(&mut source.reader(), &mut &self.0.file)?;
        self.0.bytes.store(bytes, Ordering::Release);
        Ok(())
    }

    /// Syncs the file.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.0.file.sync_all()
    }

    /// Prevents the file from being deleted when the last handle is dropped.
    pub(crate) fn keep(&self) {
        self.0.temporary.store(false, Ordering::Release);
    }

    /// Opens a complete Raft snapshot.
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::open(&path)?;
        let bytes = file.metadata()?.len();
        Ok(Self::new(path, file, bytes, false))
    }

    fn new(path: PathBuf, file: File, bytes: u64, temporary: bool) -> Self {
        Self(Arc::new(Inner {
            path,
            file,
            bytes: AtomicU64::new(bytes),
            temporary: AtomicBool::new(temporary),
        }))
    }

    fn reader(&self) -> BufReader<Reader<'_>> {
        BufReader::with_capacity(
            BUFFER_BYTES,
            Reader {
                file: self,
                offset: 0,
            },
        )
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if self.temporary.load(Ordering::Acquire) {
            // Ignore the error: the next start removes the file.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Reader with its own offset, so that several can read one file concurrently.
struct Reader<'a> {
    file: &'a RaftSnapshotFile,
    offset: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(self.offset, buffer)?;
        self.offset += read as u64;
        Ok(read)
    }
}

/// Returns the name of the Raft snapshot that ends with the entry `last`. Names sort by log index.
pub fn snapshot_name(last: Option<LogId>) -> String {
    let leader = last.unwrap_or(LOWEST_LOG_ID).leader_id;
    let next = next_index(last);
    format!("{next:020}-{}-{:016x}", leader.term, leader.node_id)
}

/// Encodes the snapshot header, which precedes the serialized state.
fn encode_header(meta: &SnapshotMeta) -> Result<Vec<u8>, DbError> {
    // openraft's own encoding of `meta` has the same fields, but leaves the name empty.
    let name = snapshot_name(meta.last_log_id);
    let meta = codec::encode(&(meta.last_log_id, &meta.last_membership, name))
        .map_err(DbError::codec("the description of a snapshot"))?;
    let length = u32::try_from(meta.len())
        .ok()
        .filter(|_| meta.len() <= SNAPSHOT_META_BYTES_MAX)
        .ok_or(DbError::TooLarge { bytes: meta.len() })?;

    let mut head = Vec::with_capacity(HEADER_BYTES + meta.len() + DIGEST_BYTES);
    head.extend_from_slice(&MAGIC);
    head.push(VERSION);
    head.extend_from_slice(&length.to_be_bytes());
    head.extend_from_slice(&meta);

    let digest = Sha256::digest(&head);
    head.extend_from_slice(&digest);
    Ok(head)
}

/// Reads the header. Returns the metadata and the size of the header.
fn read_meta(reader: &mut impl Read) -> Result<(SnapshotMeta, usize), DbError> {
    let mut head = vec![0; HEADER_BYTES];
    reader
        .read_exact(&mut head)
        .map_err(|_| rejection_error("the file is incomplete"))?;
    if !head.starts_with(&MAGIC) {
        return Err(rejection_error("not a snapshot file"));
    }

    let version = head[MAGIC.len()];
    if version > VERSION {
        return Err(DbError::Newer(format!(
            "unsupported snapshot version {version}: this program supports only version {VERSION}"
        )));
    }
    if version != VERSION {
        return Err(rejection_error("invalid snapshot version"));
    }

    // The length is in the last four bytes of the fixed header, so `last_chunk` can't fail.
    let length = head
        .last_chunk()
        .map_or(0, |length| u32::from_be_bytes(*length));
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if length > SNAPSHOT_META_BYTES_MAX {
        return Err(rejection_error("the description is too long"));
    }

    head.resize(HEADER_BYTES + length, 0);
    let mut digest = [0; DIGEST_BYTES];
    reader
        .read_exact(&mut head[HEADER_BYTES..])
        .and_then(|()| reader.read_exact(&mut digest))
        .map_err(|_| rejection_error("the file is incomplete"))?;
    if Sha256::digest(&head).as_slice() != digest {
        return Err(rejection_error("the description is corrupted"));
    }

    let meta = codec::decode(&head[HEADER_BYTES..])
        .map_err(DbError::codec("the description of a snapshot"))?;
    Ok((meta, head.len() + DIGEST_BYTES))
}

fn expect_meta(found: &SnapshotMeta, expected: &SnapshotMeta) -> Result<(), DbError> {
    if found != expected {
        return Err(DbError::SnapshotRefused(format!(
            "found {found}, but {expected} was announced"
        )));
    }
    Ok(())
}

fn rejection_error(what: &str) -> DbError {
    DbError::SnapshotRefused(what.to_owned())
}

/// Writer that hashes its input.
struct HashWriter(Sha256);

impl Write for HashWriter {
    fn write(&mut self, content: &[u8]) -> io::Result<usize> {
        self.0.update(content);
        Ok(content.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
