//! Repairs files whose content on disk differs from the page cache after a failed write.
//!
//! If the kernel can't write a page of a file, it reports the error once and then treats the page
//! as written. Programs keep reading the new content from the page cache, and the next fsync
//! succeeds, but the content is lost when the machine restarts.

use std::fs::{File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::path::Path;

use super::system::{self, FileExt as _};

/// Chunk size for comparing a file's cached content with the disk. It is far larger than a folio
/// (an aligned block of the page cache), because the kernel evicts only whole folios.
const CHUNK_BYTES: usize = 4 << 20;

/// Rewrites the parts of the file at `path` that differ between the page cache and the disk, and
/// syncs the file. Blocks, and reads the whole file from the disk. No other thread or process may
/// write to the file during the call.
///
/// Pages that another process has mapped stay in the page cache, so they can't be compared with the
/// disk. On macOS, all pages stay, so the file is only synced.
///
/// # Errors
///
/// The operating system's error if the file can't be opened, written or synced.
pub fn rewrite_lost_pages(path: &Path) -> io::Result<()> {
    let bytes = rewrite_lost_pages_with(path, |file, offset| {
        system::drop_cached_pages(file, offset, NonZeroU64::new(CHUNK_BYTES as u64));
    })?;
    if bytes > 0 {
        tracing::warn!(
            file = %path.display(),
            "an earlier write had failed, and the disk lacked data that was still in memory: wrote \
             {bytes} bytes again"
        );
    }
    Ok(())
}

/// Implements [`rewrite_lost_pages`] and returns the number of bytes rewritten. The `drop_cached`
/// callback evicts the chunk at a given offset from the page cache.
fn rewrite_lost_pages_with(path: &Path, drop_cached: impl Fn(&File, u64)) -> io::Result<u64> {
    let file = File::open(path)?;
    // Sync first, because only clean pages can be evicted. Ignore the error: the comparison finds
    // whatever wasn't written.
    let _ = file.sync_all();

    let length = file.metadata()?.len();
    let mut cached = vec![0; CHUNK_BYTES];
    let mut stored = vec![0; CHUNK_BYTES];
    let mut offset = 0;
    let mut rewritten_bytes = 0;
    while offset < length {
        let bytes =
            usize::try_from(length - offset).map_or(CHUNK_BYTES, |rest| rest.min(CHUNK_BYTES));
        let cached = &mut cached[..bytes];
        let stored = &mut stored[..bytes];

        // Skip unreadable chunks, because the page cache has no copy to repair them from. The
        // caller sees the error if it reads such a chunk later.
        if file.read_exact_at(cached, offset).is_ok() {
            drop_cached(&file, offset);
            let is_stored = file.read_exact_at(stored, offset).is_ok() && cached == stored;
            if !is_stored {
                let writable = OpenOptions::new().write(true).open(path)?;
                writable.write_all_at(cached, offset)?;
                rewritten_bytes += bytes as u64;
            }
        }

        offset += bytes as u64;
    }

    file.sync_all()?;
    Ok(rewritten_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_that_differ_on_disk_are_rewritten() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("file");
        // Two whole chunks and the start of a third.
        let content: Vec<u8> = [3, 5, 7].repeat(CHUNK_BYTES * 2 / 3 + 77);
        std::fs::write(&path, &content).expect("written");
        let unchanged = rewrite_lost_pages_with(&path, |_, _| {});
        assert_eq!(unchanged.expect("compared"), 0);

        // Simulate different content on the disk in all chunks but the first.
        let disk = OpenOptions::new().write(true).open(&path).expect("open");
        let chunk = CHUNK_BYTES as u64;
        let rewritten = rewrite_lost_pages_with(&path, |_, offset| {
            if offset > 0 {
                disk.write_all_at(&[0; 77], offset).expect("written");
            }
        });
        assert_eq!(rewritten.expect("repaired"), content.len() as u64 - chunk);
        assert_eq!(std::fs::read(&path).expect("read"), content);
    }
}
