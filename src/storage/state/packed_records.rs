//! Stores many small records in one buffer.

/// Records and their IDs, concatenated in one buffer. Unlike one allocation per record, this
/// doesn't fragment the heap.
#[derive(Default)]
pub(crate) struct PackedRecords {
    bytes: Vec<u8>,
    /// End offsets in `bytes`, alternating between ID and value.
    ends: Vec<usize>,
}

impl PackedRecords {
    pub(crate) fn push(&mut self, id: &[u8], value: &[u8]) {
        for part in [id, value] {
            self.bytes.extend_from_slice(part);
            self.ends.push(self.bytes.len());
        }
    }

    /// Iterates over IDs and values in insertion order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut start = 0;
        self.ends.chunks_exact(2).map(move |ends| {
            let id = start..ends[0];
            let value = ends[0]..ends[1];
            start = ends[1];
            (&self.bytes[id], &self.bytes[value])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_returned_in_insertion_order() {
        let records: [(&[u8], &[u8]); 4] =
            [(b"a", b"one"), (b"", b""), (b"bc", b""), (b"", b"two")];
        let mut packed = PackedRecords::default();
        assert_eq!(packed.iter().count(), 0);
        for (id, value) in records {
            packed.push(id, value);
        }
        assert_eq!(packed.iter().collect::<Vec<_>>(), records);
    }
}
