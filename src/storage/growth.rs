//! Estimates how the files of the database grow.
//!
//! The database stores the state in a table. A *large change*, such as the removal of a key with
//! many versions, doesn't fit into one atomic write. It is stored by writing the whole state to a
//! new table. The database's files don't shrink when the former table is dropped.

/// Minimum space that a rewrite of the database must free, unless it has to erase something.
const SHRINKING_BYTES_MIN: u64 = 64 << 20;

/// Estimates the size of a new database with this number of `records`, which have `bytes` in total.
/// sled writes each record several times while it splits its pages, and reuses only a part of that
/// space: small records take two to three times their size, and large ones less.
pub(crate) fn new_database_bytes(records: u64, bytes: u64) -> u64 {
    let for_small_records = bytes * 7 / 3;
    let for_large_records = bytes * 7 / 4 + records * 1024;
    for_small_records.min(for_large_records)
}

/// Returns the space for receiving a Raft snapshot of `bytes`, and for a new table with its state.
///
/// The table's size depends on the number of records, which is not known in advance. Normally the
/// smallest size is assumed, because the reserve for changes absorbs an underestimate. A disk that
/// `is_nearly_full` no longer has that whole reserve, so the largest size is assumed.
pub fn installation_bytes(bytes: u64, is_nearly_full: bool) -> u64 {
    // Small records usually take two to three times their size, so this includes a margin.
    let largest_table = bytes * 7 / 2;
    // The table is smallest if the number of records is negligible.
    let smallest_table = new_database_bytes(/* records */ 0, bytes);

    let table_bytes = if is_nearly_full {
        largest_table
    } else {
        smallest_table
    };
    bytes + table_bytes
}

/// Returns whether a database should be rewritten to free space. `excess_bytes` is how far it
/// exceeds the estimate for a new database, and `estimate_error` is how far the last new database
/// exceeded its estimate.
pub fn is_worth_shrinking(database_bytes: u64, excess_bytes: u64, estimate_error: u64) -> bool {
    excess_bytes >= (database_bytes / 3).max(SHRINKING_BYTES_MIN + estimate_error)
}

/// Returns the extra free space that a scheduled snapshot should leave, so that a later large
/// change can still write a new table of `table_bytes`.
pub fn headroom_for_table(database_bytes: u64, table_bytes: u64) -> u64 {
    // The database grows until it can hold two tables, and then reuses the space of the former
    // one. A single change adds at most one table.
    let two_tables = 2 * table_bytes;
    let growth = two_tables.saturating_sub(database_bytes).min(table_bytes);

    // The growth counts twice: it takes space, and raises the reserve for changes by as much.
    2 * growth
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_says_when_a_database_shrinks() {
        let figure = format!("a third of it and {} MiB", SHRINKING_BYTES_MIN >> 20);
        assert!(include_str!("../docs/reference/limits.md").contains(&figure));
    }
}
