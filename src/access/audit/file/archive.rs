//! Lists the rotated files of an audit log, compresses them, and deletes the oldest ones when there
//! are too many. Compression and deletion run in a low-priority background thread.
//!
//! An audit log consists of the current file `NAME`, the rotated files `NAME.NUMBER` or
//! `NAME.NUMBER.zst`, and the head file `NAME.head`, which identifies the last line of the log. The
//! numbers ascend and are padded with zeros, so sorting by name puts the oldest file first.

use std::ffi::OsStr;
use std::fs::{DirEntry, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keswick_base::os::atomic_file::{self, with_suffix};
use keswick_base::tasks::background;
use zstd::bulk::Compressor;

use crate::audit::settings::FileSettings;

/// zstd compression level. Level 1 is fast and compresses almost as well as level 2.
const COMPRESSION_LEVEL: i32 = 1;

/// Input size per zstd frame. Compressing whole frames takes 20% less time than streaming, and the
/// output is barely larger.
const FRAME_BYTES: u64 = 128 << 10;

/// Width to which the number in the name of a rotated file is padded with zeros.
pub(in crate::audit) const NUMBER_DIGITS_MIN: usize = 16;

/// Compresses and deletes rotated audit files.
pub(in crate::audit) struct RotatedFileArchiver {
    /// Path of the current file of the audit log.
    path: PathBuf,
    compress: bool,
    keep_files: usize,
    keep_bytes: u64,
    /// Whether a cleanup thread is running.
    is_busy: Arc<AtomicBool>,
}

/// A rotated audit file.
struct RotatedFile {
    path: PathBuf,
    bytes: u64,
    is_compressed: bool,
}

/// The directory entry of a rotated audit file, and the facts in its name.
struct RotatedEntry {
    entry: DirEntry,
    /// The number, or `None` if it is too large for a `u64`.
    number: Option<u64>,
    is_compressed: bool,
}

impl RotatedFileArchiver {
    pub(in crate::audit) fn new(settings: &FileSettings) -> Self {
        Self {
            path: settings.path.clone(),
            compress: settings.compress,
            keep_files: settings.keep_files,
            keep_bytes: settings.keep_bytes,
            is_busy: Arc::new(AtomicBool::new(false)),
        }
    }

    /// Starts compressing and deleting rotated files in the background. Does nothing if a cleanup
    /// is already running; the next cleanup handles any remaining files.
    pub(in crate::audit) fn start_cleanup(&self) {
        if self.is_busy.swap(true, Ordering::Relaxed) {
            return;
        }

        let path = self.path.clone();
        let compress = self.compress;
        let keep_files = self.keep_files;
        let keep_bytes = self.keep_bytes;
        let is_busy = Arc::clone(&self.is_busy);

        let thread = background::spawn("audit-archive", move || {
            let result = compress_and_prune(&path, compress, keep_files, keep_bytes);
            is_busy.store(false, Ordering::Relaxed);
            if let Err(error) = result {
                tracing::warn!("failed to compress or delete rotated audit files: {error}");
            }
        });
        // If the thread can't be started, leave the files to the cleanup after the next rotation.
        if thread.is_err() {
            self.is_busy.store(false, Ordering::Relaxed);
        }
    }
}

fn compress_and_prune(
    path: &Path,
    compress: bool,
    keep_files: usize,
    keep_bytes: u64,
) -> io::Result<()> {
    // Delete excess files first, because the disk may be too full to compress anything.
    remove_oldest(path, keep_files, keep_bytes)?;

    if compress {
        for file in rotated_files(path)? {
            if !file.is_compressed {
                compress_file(&file.path)?;
            }
        }
        remove_oldest(path, keep_files, keep_bytes)?;
    }

    Ok(())
}

/// Deletes the oldest rotated files until at most `keep_files` files and `keep_bytes` bytes remain.
fn remove_oldest(path: &Path, keep_files: usize, keep_bytes: u64) -> io::Result<()> {
    let files = rotated_files(path)?;
    let mut bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let mut count = files.len();

    for file in files {
        if count <= keep_files && bytes <= keep_bytes {
            break;
        }

        std::fs::remove_file(&file.path)?;
        tracing::info!(file = %file.path.display(), "deleted a rotated audit file");
        count -= 1;
        bytes = bytes.saturating_sub(file.bytes);
    }

    Ok(())
}

/// Lists the files of the audit log in `directory`, oldest first. The name of the head file
/// identifies the log.
///
/// # Errors
///
/// [`io::Error`] if the directory can't be read, or doesn't have exactly one head file.
pub fn log_files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut heads = std::fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    heads.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == "head")
    });

    let [head] = heads.as_slice() else {
        return Err(io::Error::other(format!(
            "expected one file '*.head', found {}; name the files of the audit log instead",
            heads.len()
        )));
    };

    // Removing the extension from `NAME.head` gives the current file.
    let current = head.with_extension("");
    let rotated = rotated_files(&current)?.into_iter().map(|file| file.path);
    Ok(rotated.chain([current]).collect())
}

/// Lists the rotated files of the audit log at `path`, oldest first. Unlike `rotated_files`, it
/// reads no metadata, so it doesn't fail if a cleanup deletes a file in the meantime.
pub(in crate::audit) fn rotated_paths(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = rotated_entries(path)?
        .iter()
        .map(|rotated| rotated.entry.path())
        .collect::<Vec<_>>();
    paths.sort();
    Ok(paths)
}

/// Returns the highest number in the names of the rotated files of the audit log at `path`, or
/// `None` if there are no such files.
pub(in crate::audit) fn highest_rotated_number(path: &Path) -> io::Result<Option<u64>> {
    let entries = rotated_entries(path)?;
    Ok(entries.iter().filter_map(|rotated| rotated.number).max())
}

/// Lists the rotated files of the audit log at `path`, oldest first.
fn rotated_files(path: &Path) -> io::Result<Vec<RotatedFile>> {
    let mut files = Vec::new();
    for rotated in rotated_entries(path)? {
        files.push(RotatedFile {
            path: rotated.entry.path(),
            bytes: rotated.entry.metadata()?.len(),
            is_compressed: rotated.is_compressed,
        });
    }

    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

/// Lists the directory entries of the rotated files of the audit log at `path`, in no order.
fn rotated_entries(path: &Path) -> io::Result<Vec<RotatedEntry>> {
    // The parent of a bare file name is the empty path, which `read_dir` rejects.
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let mut prefix = path.file_name().unwrap_or_default().to_owned();
    prefix.push(".");

    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        if let Some(rotated) = parse_rotated_entry(entry?, &prefix) {
            files.push(rotated);
        }
    }

    Ok(files)
}

/// Parses the name of `entry`. Returns `None` unless it consists of `prefix`, a number and an
/// optional `.zst`.
fn parse_rotated_entry(entry: DirEntry, prefix: &OsStr) -> Option<RotatedEntry> {
    let name = entry.file_name();
    let suffix = name.to_str()?.strip_prefix(prefix.to_str()?)?;
    let digits = suffix.trim_suffix(".zst");
    if digits.len() < NUMBER_DIGITS_MIN || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    Some(RotatedEntry {
        entry,
        number: digits.parse().ok(),
        is_compressed: digits.len() < suffix.len(),
    })
}

/// Replaces a file with its compressed version.
fn compress_file(path: &Path) -> io::Result<()> {
    let temporary = with_suffix(path, ".zst.new");
    let target = with_suffix(path, ".zst");
    let mut source = File::open(path)?;

    let result = atomic_file::replace(&target, &temporary, 0o640, |out| {
        compress(&mut source, out)?;
        out.sync_all()
    });
    if let Err(error) = result {
        // Remove the partial file to free disk space.
        let _ = std::fs::remove_file(&temporary);
        return Err(error);
    }

    std::fs::remove_file(path)
}

/// Compresses `source` into a sequence of zstd frames (RFC 8878).
fn compress(source: &mut File, mut out: &File) -> io::Result<()> {
    let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
    let mut text = Vec::new();
    loop {
        text.clear();
        if source.take(FRAME_BYTES).read_to_end(&mut text)? == 0 {
            return Ok(());
        }
        out.write_all(&compressor.compress(&text)?)?;
    }
}
