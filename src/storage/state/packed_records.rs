//! Stores many small records in a few large buffers.

/// Size of a buffer, unless a single record is larger.
const CHUNK_BYTES: usize = 1 << 20;

/// Records and their IDs, concatenated in large buffers. Unlike one allocation per record, this
/// doesn't fragment the heap.
#[derive(Default)]
pub(crate) struct PackedRecords(Vec<Chunk>);

struct Chunk {
    bytes: Vec<u8>,
    /// The lengths of each record's ID and value.
    lengths: Vec<(usize, usize)>,
}

impl PackedRecords {
    pub(crate) fn push(&mut self, id: &[u8], value: &[u8]) {
        let has_space =
            |chunk: &mut Chunk| chunk.bytes.len() + id.len() + value.len() <= CHUNK_BYTES;
        let mut chunk = self.0.pop_if(has_space).unwrap_or_else(|| Chunk {
            bytes: Vec::with_capacity(CHUNK_BYTES),
            lengths: Vec::new(),
        });

        chunk.bytes.extend_from_slice(id);
        chunk.bytes.extend_from_slice(value);
        chunk.lengths.push((id.len(), value.len()));
        self.0.push(chunk);
    }

    /// Calls `visit` with each ID and value in insertion order, until it fails. Frees each buffer
    /// after its last record, so that `visit` can reuse the memory.
    pub(crate) fn consume<E>(
        self,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        for chunk in self.0 {
            let mut rest = chunk.bytes.as_slice();
            for (id_bytes, value_bytes) in chunk.lengths {
                let (record, remainder) = rest.split_at(id_bytes + value_bytes);
                visit(&record[..id_bytes], &record[id_bytes..])?;
                rest = remainder;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_returned_in_insertion_order() {
        let large = vec![7; CHUNK_BYTES];
        let records: [(&[u8], &[u8]); 5] = [
            (b"a", b"one"),
            (b"", b""),
            (b"large", &large),
            (b"bc", b""),
            (b"", b"two"),
        ];
        let mut packed = PackedRecords::default();
        for (id, value) in records {
            packed.push(id, value);
        }

        let mut expected = records.into_iter();
        let compare = |id: &[u8], value: &[u8]| {
            if expected.next() == Some((id, value)) {
                Ok(())
            } else {
                Err(id.to_vec())
            }
        };
        assert_eq!(packed.consume(compare), Ok(()));
        assert_eq!(expected.len(), 0);
    }
}
