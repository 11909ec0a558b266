//! Progress output and final summary of `kes migrate`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;

use keswick_base::text::printable::escape_for_display;

use super::{Migration, OnConflict};
use crate::terminal::output::{Output, print_note};

/// Width of the progress bar on a terminal.
const BAR_COLUMNS: u64 = 30;

/// Progress and results of a migration.
#[derive(Default)]
pub(crate) struct MigrationCounts {
    /// Number of keys to process, or `None` until the source keystore has been listed.
    pub(crate) total: Cell<Option<u64>>,
    /// Number of keys processed so far.
    pub(crate) done: Cell<u64>,
    /// Number of keys copied. With `--force`, this includes keys that were already identical at the
    /// target.
    pub(crate) migrated: Cell<u64>,
    /// Number of keys skipped because the target has an identical key.
    pub(crate) same: Cell<u64>,
    /// Names of keys that differ between source and target, including those that `--force` has
    /// replaced.
    pub(crate) differing: RefCell<Vec<String>>,
    /// Key names that appear in the source keystore's listing but have no value.
    pub(crate) absent: RefCell<Vec<String>>,
    /// Names in the source keystore that no key can have: invalid names, and entries of other
    /// programs whose names have dots.
    pub(crate) foreign: RefCell<Vec<String>>,
    /// Names of entries that are soft-deleted, expired or not written by KES, each with the reason.
    pub(crate) skipped: RefCell<BTreeSet<String>>,
    /// Names whose source value is corrupted or unreadable, each with the reason.
    pub(crate) damaged: RefCell<Vec<String>>,
    /// Number of entries in `damaged` that could not be read at all.
    pub(crate) unreadable: Cell<usize>,
}

impl MigrationCounts {
    /// Returns whether any source entry was left out as damaged or skipped, or still differs at the
    /// target.
    pub(crate) fn has_unmigrated_keys(&self, on_conflict: OnConflict) -> bool {
        let has_differences =
            on_conflict != OnConflict::Replace && !self.differing.borrow().is_empty();
        has_differences || !self.damaged.borrow().is_empty() || !self.skipped.borrow().is_empty()
    }

    /// Records an entry that holds no usable key. It counts as not migrated in the summary and the
    /// exit code, but doesn't keep a server from using the target.
    pub(crate) fn skip(&self, name: &str, reason: impl Display) {
        self.skipped
            .borrow_mut()
            .insert(format!("{name}: {reason}"));
    }

    /// Records a key that can't be read or decoded. A target that is marked as incomplete then
    /// keeps that marker, so that no server uses it.
    pub(crate) fn add_damaged(&self, name: &str, reason: impl Display) {
        self.damaged.borrow_mut().push(format!("{name}: {reason}"));
    }
}

pub(crate) fn add_one(count: &Cell<u64>) {
    count.set(count.get() + 1);
}

/// Returns the final summary for `--json`.
pub(crate) fn summary_json(migration: &Migration<'_>) -> serde_json::Value {
    let counts = &migration.counts;
    let (damaged, skipped) = (counts.damaged.borrow(), counts.skipped.borrow());
    serde_json::json!({
        "complete": !counts.has_unmigrated_keys(migration.on_conflict),
        "dry_run": migration.dry_run,
        "migrated": counts.migrated.get(),
        "same": counts.same.get(),
        "different": *counts.differing.borrow(),
        // This field also has the skipped entries, so it names all entries that gave no usable key.
        "unreadable": damaged.iter().chain(&*skipped).collect::<Vec<_>>(),
        "skipped": *skipped,
        "deleted": *counts.absent.borrow(),
        "invalid_names": *counts.foreign.borrow(),
    })
}

/// Formats the final summary. After a successful migration, scripts match its first line.
pub(crate) fn summary(migration: &Migration<'_>) -> String {
    let counts = &migration.counts;
    let migrated = counts.migrated.get();
    let same = counts.same.get();
    let is_complete = !counts.has_unmigrated_keys(migration.on_conflict);
    let mut text = match (migration.dry_run, migrated) {
        (true, _) => format!("Would migrate {migrated:6} keys. Nothing was changed.\n"),
        (false, _) if !is_complete => format!("Migrated {migrated:6} keys, but not all:\n"),
        (false, 0) => "Migration succeeded! No keys migrated.\n".to_owned(),
        (false, _) => format!("Migrated {migrated:6} keys successfully!\n"),
    };
    if same > 0 {
        text.push_str(&format!(
            "         {same:6} keys already exist in the target, and are the same.\n"
        ));
    }

    let mut add_section = |names: &[String], description: &str| {
        if !names.is_empty() {
            text.push_str(&format!("         {:6} keys {description}:\n", names.len()));
            for name in names {
                text.push_str(&format!("         {}\n", escape_for_display(name)));
            }
        }
    };

    let difference_text = match (migration.on_conflict, migration.dry_run) {
        (OnConflict::Replace, true) => "in the target would be replaced by different ones",
        (OnConflict::Replace, false) => "in the target were replaced by different ones",
        _ => "are different in the target, and were not replaced",
    };
    add_section(&counts.differing.borrow(), difference_text);
    add_section(
        &counts.damaged.borrow(),
        "are corrupted or unreadable in the source, and were not copied",
    );
    add_section(
        &counts.skipped.borrow().iter().cloned().collect::<Vec<_>>(),
        "are deleted, expired or not written by KES in the source, and were left alone",
    );
    add_section(
        &counts.absent.borrow(),
        "are listed in the source, but were deleted there",
    );
    add_section(
        &counts.foreign.borrow(),
        "have invalid names, and were skipped",
    );

    if !counts.damaged.borrow().is_empty() && !migration.dry_run {
        text.push_str(
            "Repair the corrupted or unreadable keys, and run this again with '--merge'. Until \
             then, no server starts with a target that was empty, unless it has \
             `allow_missing_keys: true`.\n",
        );
    }

    let lag_minutes = migration
        .from
        .properties()
        .listing_lag
        .as_secs()
        .div_ceil(60);
    if lag_minutes > 0 && !migration.waits {
        text.push_str(&format!(
            "The source may list new keys late: usually {lag_minutes} minutes, with GCP sometimes \
             hours. If keys were created recently, run this again after that time with '--merge', \
             or use '--wait'.\n"
        ));
    }

    text
}

/// Prints a note if the migration had nothing to do, which may be due to a wrong configuration: the
/// source keystore lists no keys, or it has the same location as the target. This is only a note,
/// because scripts rely on the summary and the exit code of such a run.
pub(crate) fn note_suspicious_configuration(migration: &Migration<'_>) {
    if migration.counts.total.get() == Some(0) {
        print_note("the source lists no such keys; check its location, and the pattern");
    } else if migration.from.describe() == migration.to.describe() {
        print_note(
            "the source and the target have the same location. If they are one keystore, nothing \
             was copied or encrypted again, and it still has the only copy of each key",
        );
    }
}

/// Formats the progress: a bar that is redrawn in place on a terminal, otherwise a plain line.
pub(crate) fn progress(output: &Output, counts: &MigrationCounts) -> String {
    let count = counts.migrated.get();
    let noun = if count <= 1 { "key " } else { "keys" };
    if !output.terminal {
        return format!("Migrated {count:6} {noun} ...\n");
    }
    let Some(total) = counts.total.get().filter(|total| *total > 0) else {
        // The escape sequence erases the line, so that each update replaces the previous one.
        return "\r\x1b[2KListing keys ...".to_owned();
    };

    let done = counts.done.get().min(total);
    let filled = done * BAR_COLUMNS / total;
    let bar: String = (0..BAR_COLUMNS)
        .map(|column| if column < filled { '█' } else { '░' })
        .collect();
    format!(
        "\r\x1b[2K{bar} {:3}% {done}/{total}, migrated {count} {}",
        done * 100 / total,
        noun.trim_end()
    )
}
