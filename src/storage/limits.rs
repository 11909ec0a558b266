//! Limits and timeouts that several files of this crate use.

/// Maximum size of one value in a node's database. Larger values are split. sled writes up to 17
/// adjacent values as one page, and stores a page above 128 KiB outside of the file that it syncs.
pub(crate) const DB_VALUE_BYTES_MAX: usize = 4096;

/// Approximate size of each database batch when the Raft state machine is written to disk.
pub(crate) const DB_BATCH_BYTES: usize = 1 << 20;

/// Approximate size of an atomic batch. sled needs about eight times this amount of memory for it.
pub(crate) const DB_ATOMIC_BATCH_BYTES: usize = 256 << 10;

/// Approximate number of records in an atomic batch of state changes. sled needs about 6 KB of
/// memory for each record of such a batch, however small the record is.
pub(crate) const DB_BATCH_RECORDS: usize = 1024;
