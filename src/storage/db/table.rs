//! An ordered map in the database, with values of any length.
//!
//! sled must only get small values (see [`DB_VALUE_BYTES_MAX`]), so each value is split into parts,
//! which one atomic batch writes:
//!
//! ```text
//! key   = length of the user's key (2, big endian) ‖ user's key ‖ number of the part (2, big
//! endian) value = how many parts there are (2, big endian) ‖ bytes of the part
//! ```
//!
//! The *user's key* is the key that the caller of [`Table`] passes, and the numbers in parentheses
//! are sizes in bytes. Keys of equal length sort like the user's keys, and the parts of a value are
//! adjacent.

use std::borrow::Borrow;
use std::sync::Arc;

use keswick_base::limits::ENCODED_BYTES_MAX;

use crate::db::engine::{KeyValuePair, Tree, TreeChange, TreeRange};
use crate::error::DbError;
use crate::limits::{DB_ATOMIC_BATCH_BYTES, DB_VALUE_BYTES_MAX};

/// Size of the length before the user's key.
const KEY_HEADER_BYTES: usize = 2;

/// Size of the header before the content of each part.
const PART_HEADER_BYTES: usize = 2;

/// Maximum size of the content of one part.
const PART_BYTES_MAX: usize = DB_VALUE_BYTES_MAX - PART_HEADER_BYTES;

/// Handle to a table of the database.
#[derive(Clone)]
pub(crate) struct Table {
    name: String,
    tree: Arc<dyn Tree>,
}

/// Atomic set of changes to one table. It may hold at most one change per key, because each change
/// removes the old value's parts according to the table, and doesn't see the rest of the batch.
#[derive(Default)]
pub(crate) struct Batch {
    /// Value parts to write, by sled key. `None` deletes the part.
    changes: Vec<TreeChange>,
    /// Approximate size of `changes`.
    bytes: usize,
}

impl Table {
    pub(crate) fn new(name: &str, tree: Arc<dyn Tree>) -> Self {
        Self {
            name: name.to_owned(),
            tree,
        }
    }

    /// Returns the value of `key`, if there is one.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        // A scan joins the parts of a value. If `key` doesn't exist, it starts at a later key.
        match self.scan(key)?.next() {
            Some(Ok((found_key, value))) if found_key == key => Ok(Some(value)),
            Some(Err(error)) => Err(error),
            _ => Ok(None),
        }
    }

    /// Iterates over keys and values from `start` on. Keys sort by length first, so shorter keys
    /// are skipped.
    pub(crate) fn scan(&self, start: &[u8]) -> Result<Scan, DbError> {
        let start = stored_key(start, 0)?;
        Ok(Scan {
            table: self.name.clone(),
            parts: self.tree.range(&start),
        })
    }

    /// Iterates over all keys and values.
    pub(crate) fn scan_all(&self) -> Scan {
        Scan {
            table: self.name.clone(),
            parts: self.tree.range(&[]),
        }
    }

    /// Returns the last key, which is the greatest if all keys have the same length. `None` if the
    /// table is empty.
    pub(crate) fn last_key(&self) -> Result<Option<Vec<u8>>, DbError> {
        match self.tree.last_key()? {
            Some(stored) => Ok(Some(parse_key(&self.name, &stored)?.0.to_vec())),
            None => Ok(None),
        }
    }

    /// Applies `batch` atomically.
    pub(crate) fn apply(&self, mut batch: Batch) -> Result<(), DbError> {
        // A single change is atomic anyway, and a sled batch costs three writes.
        if batch.changes.len() == 1
            && let Some(change) = batch.changes.pop()
        {
            return self.tree.apply(change);
        }

        self.tree.apply_all(batch.changes)
    }

    /// Applies the changes of `batch` one by one, so a crash may leave only some of them. An atomic
    /// batch would hold a sled lock that blocks all databases of the process.
    pub(crate) fn apply_non_atomically(&self, batch: Batch) -> Result<(), DbError> {
        batch
            .changes
            .into_iter()
            .try_for_each(|change| self.tree.apply(change))
    }

    /// Sets many values, in batches of a limited size. A crash may leave only some of them.
    pub(crate) fn put_all(
        &self,
        pairs: impl IntoIterator<Item = impl Borrow<KeyValuePair>>,
    ) -> Result<(), DbError> {
        let mut batch = Batch::default();
        for pair in pairs {
            let (key, value) = pair.borrow();
            batch.put(self, key, value)?;
            if batch.bytes() >= DB_ATOMIC_BATCH_BYTES {
                self.apply(std::mem::take(&mut batch))?;
            }
        }

        self.apply(batch)
    }

    /// Returns how many parts the value for `key` is split into, or 0 if the key doesn't exist.
    pub(crate) fn stored_part_count(&self, key: &[u8]) -> Result<u16, DbError> {
        match self.tree.get(&stored_key(key, 0)?)? {
            Some(part) => Ok(parse_part(&self.name, &part)?.0),
            None => Ok(0),
        }
    }
}

impl Batch {
    /// Sets the value of `key`.
    pub(crate) fn put(&mut self, table: &Table, key: &[u8], value: &[u8]) -> Result<(), DbError> {
        self.put_without_lookup(table.stored_part_count(key)?, key, value)
    }

    /// Sets the value for `key` without reading the table. `old_part_count` is the part count of
    /// the existing value.
    pub(crate) fn put_without_lookup(
        &mut self,
        old_part_count: u16,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), DbError> {
        let count = required_part_count(value)?;
        for number in 0..count {
            let start = usize::from(number) * PART_BYTES_MAX;
            let content = &value[start..value.len().min(start + PART_BYTES_MAX)];
            let mut part = Vec::with_capacity(PART_HEADER_BYTES + content.len());
            part.extend_from_slice(&count.to_be_bytes());
            part.extend_from_slice(content);

            self.bytes += part.len();
            self.changes.push((stored_key(key, number)?, Some(part)));
        }

        // If the old value had more parts than the new one, remove the surplus.
        self.remove_parts(key, count..old_part_count)
    }

    /// Removes `key`, if it exists.
    pub(crate) fn remove(&mut self, table: &Table, key: &[u8]) -> Result<(), DbError> {
        self.remove_parts(key, 0..table.stored_part_count(key)?)
    }

    /// Returns the approximate number of bytes that the batch will write.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn remove_parts(&mut self, key: &[u8], parts: std::ops::Range<u16>) -> Result<(), DbError> {
        for number in parts {
            self.bytes += key.len();
            self.changes.push((stored_key(key, number)?, None));
        }
        Ok(())
    }
}

/// Returns the number of parts that `value` is split into.
fn required_part_count(value: &[u8]) -> Result<u16, DbError> {
    let too_large = || DbError::TooLarge { bytes: value.len() };
    if value.len() > ENCODED_BYTES_MAX {
        return Err(too_large());
    }

    // An empty value also needs one part, or its key would not exist.
    let count = value.len().div_ceil(PART_BYTES_MAX).max(1);
    u16::try_from(count).map_err(|_| too_large())
}

/// One part of a split value, with the value's total part count.
struct Part {
    key: Vec<u8>,
    count: u16,
    content: Vec<u8>,
}

/// Iterator over keys and values in ascending order. Callers must stop at the first error.
pub(crate) struct Scan {
    table: String,
    parts: TreeRange,
}

impl Scan {
    fn next_value(&mut self) -> Result<Option<KeyValuePair>, DbError> {
        let Some(first) = self.next_part(0)? else {
            return Ok(None);
        };

        let mut value = first.content;
        for number in 1..first.count {
            match self.next_part(number)? {
                Some(part) if part.key == first.key && part.count == first.count => {
                    value.extend_from_slice(&part.content);
                }
                _ => {
                    return Err(corruption_error(
                        &self.table,
                        "a part of a value is missing",
                    ));
                }
            }
        }

        Ok(Some((first.key, value)))
    }

    /// Reads the next part, which must have the number `expected`. Returns `None` at the end of the
    /// table.
    fn next_part(&mut self, expected: u16) -> Result<Option<Part>, DbError> {
        let Some(part) = self.parts.next() else {
            return Ok(None);
        };

        let (mut stored, mut part) = part?;
        let (key, number) = parse_key(&self.table, &stored)?;
        if number != expected {
            let what = "the parts of a value are out of order";
            return Err(corruption_error(&self.table, what));
        }

        let (count, _) = parse_part(&self.table, &part)?;

        // Cut off the headers in place, which saves two allocations for each value.
        stored.truncate(KEY_HEADER_BYTES + key.len());
        stored.drain(..KEY_HEADER_BYTES);
        part.drain(..PART_HEADER_BYTES);
        Ok(Some(Part {
            key: stored,
            count,
            content: part,
        }))
    }
}

impl Iterator for Scan {
    type Item = Result<KeyValuePair, DbError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_value().transpose()
    }
}

fn stored_key(key: &[u8], part: u16) -> Result<Vec<u8>, DbError> {
    let length = u16::try_from(key.len()).map_err(|_| DbError::TooLarge { bytes: key.len() })?;
    let mut stored = Vec::with_capacity(key.len() + 4);
    stored.extend_from_slice(&length.to_be_bytes());
    stored.extend_from_slice(key);
    stored.extend_from_slice(&part.to_be_bytes());
    Ok(stored)
}

/// Splits a key from sled into the user's key and the number of the part.
fn parse_key<'a>(table: &str, stored: &'a [u8]) -> Result<(&'a [u8], u16), DbError> {
    stored
        .split_first_chunk()
        .and_then(|(length, rest)| {
            let (key, part) = rest.split_last_chunk()?;
            let length = usize::from(u16::from_be_bytes(*length));
            (key.len() == length).then_some((key, u16::from_be_bytes(*part)))
        })
        .ok_or_else(|| corruption_error(table, "a key is malformed"))
}

/// Splits a value from sled into the part count, which is never 0, and the content of the part.
fn parse_part<'a>(table: &str, part: &'a [u8]) -> Result<(u16, &'a [u8]), DbError> {
    match part.split_first_chunk() {
        Some((count, content)) if *count != [0; 2] => Ok((u16::from_be_bytes(*count), content)),
        _ => Err(corruption_error(table, "a part of a value is malformed")),
    }
}

fn corruption_error(table: &str, what: &str) -> DbError {
    DbError::Damaged(format!("table '{table}': {what}"))
}

#[cfg(test)]
mod tests;
