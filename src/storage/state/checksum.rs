//! Incremental checksum of the stored state, updated in constant time per change. It shows whether
//! the state is complete and up to date, without needing the log.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// An order-independent checksum: the record count and the sum of all record digests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StateChecksum {
    records: u64,
    sum: u128,
}

impl StateChecksum {
    /// Adds a record to the checksum.
    pub(crate) fn add(&mut self, id: &[u8], value: &[u8]) {
        self.records = self.records.wrapping_add(1);
        self.sum = self.sum.wrapping_add(digest(id, value));
    }

    /// Removes a record from the checksum.
    pub(crate) fn subtract(&mut self, id: &[u8], value: &[u8]) {
        self.records = self.records.wrapping_sub(1);
        self.sum = self.sum.wrapping_sub(digest(id, value));
    }
}

/// Hashes a record with SHA-256, truncated to 128 bits. The input is the ID length (8 bytes, big
/// endian), the ID and the value. Detects corruption, not tampering.
fn digest(id: &[u8], value: &[u8]) -> u128 {
    let mut hash = Sha256::new();
    hash.update((id.len() as u64).to_be_bytes());
    hash.update(id);
    hash.update(value);

    let digest = hash.finalize();
    let half = digest.first_chunk().copied().unwrap_or_default();
    u128::from_be_bytes(half)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_ignores_order_and_removed_records() {
        let mut checksum = StateChecksum::default();
        checksum.add(b"a", b"1");
        checksum.add(b"b", b"2");
        checksum.subtract(b"a", b"1");
        checksum.add(b"a", b"3");
        let mut other = StateChecksum::default();
        other.add(b"a", b"3");
        assert_ne!(checksum, other);
        other.add(b"b", b"2");
        assert_eq!(checksum, other);
        let mut moved = StateChecksum::default();
        moved.add(b"a3", b"");
        moved.add(b"b", b"2");
        assert_ne!(checksum, moved);
    }
}
