//! Collects the chunks of an uploaded snapshot in a temporary file, on the same disk as the data
//! directory.

use std::fs::File;
use std::io::{self, Read, Seek};

use keswick_base::disk_budget::{DiskBudget, DiskUse};
use keswick_base::limits::SNAPSHOT_BYTES_MAX;
use keswick_base::os::system::{self, FileExt as _};
use keswick_state_machine::RestoreId;
use tokio::time::Instant;

/// Maximum size of a snapshot file that can be restored.
const RESTORE_BYTES_MAX: u64 = SNAPSHOT_BYTES_MAX;

/// A chunk was rejected. The upload is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// The chunk leaves a hole, or overlaps the end of the received data.
    #[error("unexpected chunk offset, expected {expected}")]
    OutOfOrder {
        /// Expected offset of the next chunk.
        expected: u64,
    },
    /// Different data was already received at this offset.
    #[error("a different chunk was already received at this offset")]
    Differs,
    /// The upload exceeds the maximum size of a snapshot file.
    #[error("snapshot is too large: the limit is {RESTORE_BYTES_MAX} bytes")]
    TooLarge,
    /// The chunk would leave too little free disk space.
    #[error("not enough disk space for the snapshot in the data directory")]
    InsufficientSpace,
    /// Accessing the temporary file failed.
    #[error("failed to store the snapshot: {0}")]
    Io(#[from] io::Error),
}

/// The data received so far for one snapshot file.
pub(super) struct Upload {
    id: RestoreId,
    file: File,
    budget: DiskBudget,
    /// Number of bytes received so far, which is also the offset of the next chunk.
    bytes: u64,
    last_chunk_at: Instant,
}

impl Upload {
    /// Starts an upload into `file`, which must be empty. `budget` decides how much of the disk
    /// must stay free.
    pub(super) fn new(id: RestoreId, file: File, budget: DiskBudget) -> Self {
        Self {
            id,
            file,
            budget,
            bytes: 0,
            last_chunk_at: Instant::now(),
        }
    }

    pub(super) fn id(&self) -> RestoreId {
        self.id
    }

    /// Returns when the last chunk arrived.
    pub(super) fn last_chunk_at(&self) -> Instant {
        self.last_chunk_at
    }

    /// Stores the chunk at `offset`, which must be the next chunk or repeat an earlier one. Blocks.
    ///
    /// # Errors
    ///
    /// [`UploadError`] if the chunk is out of order, differs from earlier data, exceeds a limit or
    /// cannot be written.
    pub(super) fn write_chunk(&mut self, offset: u64, chunk: &[u8]) -> Result<(), UploadError> {
        self.last_chunk_at = Instant::now();

        let expected = self.bytes;
        let end = offset.saturating_add(chunk.len() as u64);
        if offset != expected {
            return if end <= expected {
                self.check_repeated_chunk(offset, chunk)
            } else {
                Err(UploadError::OutOfOrder { expected })
            };
        }

        if end > RESTORE_BYTES_MAX {
            return Err(UploadError::TooLarge);
        }

        let free_bytes = system::disk_space_of_file(&self.file)?.free_bytes;
        if !self
            .budget
            .allows(DiskUse::Upload, chunk.len() as u64, free_bytes)
        {
            return Err(UploadError::InsufficientSpace);
        }

        // If the write fails partway, a retry overwrites the partial data.
        self.file.write_all_at(chunk, offset)?;
        self.bytes = end;
        Ok(())
    }

    /// Accepts a chunk that the client has sent again, if it equals the data stored at `offset`.
    fn check_repeated_chunk(&self, offset: u64, chunk: &[u8]) -> Result<(), UploadError> {
        let mut stored_chunk = vec![0; chunk.len()];
        self.file.read_exact_at(&mut stored_chunk, offset)?;
        if stored_chunk == chunk {
            Ok(())
        } else {
            Err(UploadError::Differs)
        }
    }

    /// Returns a reader over all received data.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be rewound.
    pub(super) fn into_reader(mut self) -> io::Result<impl Read> {
        self.file.rewind()?;
        // A failed write may have left data after the last accepted chunk.
        Ok(self.file.take(self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upload() -> Upload {
        Upload::new(
            7,
            tempfile::tempfile().expect("a file"),
            DiskBudget::default(),
        )
    }

    fn content(upload: Upload) -> Vec<u8> {
        let mut content = Vec::new();
        let mut reader = upload.into_reader().expect("a reader");
        reader.read_to_end(&mut content).expect("content");
        content
    }

    #[test]
    fn chunks_are_accepted_in_order_and_may_be_repeated() {
        let mut upload = upload();
        upload.write_chunk(0, b"abcd").expect("the first");
        upload.write_chunk(4, b"ef").expect("the second");
        upload.write_chunk(0, b"abcd").expect("a repeated chunk");
        upload
            .write_chunk(2, b"cde")
            .expect("a part of earlier chunks");
        upload.write_chunk(6, b"g").expect("the third");
        assert_eq!(content(upload), b"abcdefg");
    }

    #[test]
    fn a_rejected_chunk_leaves_the_upload_unchanged() {
        let mut upload = upload();
        upload.write_chunk(0, b"abcd").expect("the first");
        for offset in [3, 5, u64::MAX] {
            let refused = upload.write_chunk(offset, b"xy");
            assert!(
                matches!(refused, Err(UploadError::OutOfOrder { expected: 4 })),
                "{offset}: {refused:?}"
            );
        }
        let result = upload.write_chunk(1, b"bx");
        assert!(matches!(result, Err(UploadError::Differs)), "{result:?}");
        upload.bytes = RESTORE_BYTES_MAX;
        let oversized_result = upload.write_chunk(RESTORE_BYTES_MAX, b"x");
        assert!(
            matches!(oversized_result, Err(UploadError::TooLarge)),
            "{oversized_result:?}"
        );
        upload.bytes = 4;
        assert_eq!(content(upload), b"abcd");
    }
}
