//! Reports of a key migration: the entries that it has skipped, and the keys that a roll-back has
//! written back, removed or lost.
//!
//! A migration copies keys to another keystore, or into the cluster. It ends with a "cut-over",
//! which switches to the destination, or with a "roll-back", which returns to the source.

use std::fmt;

use keswick_base::text::lists::names_of_total;
use serde::{Deserialize, Serialize};

use crate::cluster::TruncatedKeyList;

/// Maximum number of names in each list of [`SkippedEntries`].
const SKIPPED_NAMES_MAX: usize = 1000;

/// Response body of `/v1/cluster/migrate/`. The body is empty if there is nothing to report.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MigrationReport {
    /// Entries that the comparison before a cut-over has left out.
    #[serde(skip_serializing_if = "SkippedEntries::is_empty")]
    pub skipped: SkippedEntries,
    /// Keys that only the cluster had, and that a roll-back has written to the external keystore.
    #[serde(skip_serializing_if = "TruncatedKeyList::is_empty")]
    pub written_back: TruncatedKeyList,
    /// Keys that a forced roll-back has not found in the external keystore, and that can be
    /// restored for 30 days.
    #[serde(skip_serializing_if = "TruncatedKeyList::is_empty")]
    pub removed: TruncatedKeyList,
    /// Keys that a forced roll-back has neither found in the external keystore, nor been able to
    /// keep.
    #[serde(skip_serializing_if = "TruncatedKeyList::is_empty")]
    pub may_be_lost: TruncatedKeyList,
}

/// Entries of a keystore that a migration has not copied, because they hold no usable key. Each
/// list has at most 1000 names.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SkippedEntries {
    /// Entries that are deleted or expired. The keystore may be able to recover them.
    pub deleted: TruncatedKeyList,
    /// Entries that KES did not write.
    pub foreign: TruncatedKeyList,
}

/// Why a migration skips an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SkipReason {
    /// The entry is deleted or expired.
    Deleted,
    /// KES did not write the entry.
    Foreign,
}

impl SkippedEntries {
    /// Returns whether no entry was skipped.
    pub fn is_empty(&self) -> bool {
        self.deleted.is_empty() && self.foreign.is_empty()
    }

    /// Records the entry `name`, unless it is already listed. A name that doesn't fit into the list
    /// is only counted, and is counted again if it is added again.
    pub fn add(&mut self, name: &str, reason: SkipReason) {
        let list = match reason {
            SkipReason::Deleted => &mut self.deleted,
            SkipReason::Foreign => &mut self.foreign,
        };
        // The names are sorted. A failed search returns the position for the new name.
        let Err(index) = list
            .names
            .binary_search_by(|known| known.as_str().cmp(name))
        else {
            return;
        };

        list.count += 1;
        if list.names.len() < SKIPPED_NAMES_MAX {
            list.names.insert(index, name.to_owned());
        }
    }
}

/// Names the entries. A precision, as in `{:.20}`, limits the number of names in each list.
impl fmt::Display for SkippedEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_lists(
            f,
            [
                ("not copied, because deleted or expired", &self.deleted),
                ("not copied, because not written by KES", &self.foreign),
            ],
        )
    }
}

impl MigrationReport {
    /// Returns whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Parses a response body, which may be empty.
    ///
    /// # Errors
    ///
    /// [`serde_json::Error`] if the body is not a report.
    pub fn parse(body: &[u8]) -> Result<Self, serde_json::Error> {
        if body.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_slice(body)
    }
}

/// Names the keys and entries. A precision limits the number of names in each list.
impl fmt::Display for MigrationReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // No separator is needed between the two parts: only a cut-over reports skipped entries,
        // and only a roll-back reports the other lists.
        self.skipped.fmt(f)?;
        write_lists(
            f,
            [
                (
                    "written back to the keystore, because only the cluster had them",
                    &self.written_back,
                ),
                (
                    "removed, because the keystore was not seen to have them ('kes key restore' \
                     writes one there within 30 days)",
                    &self.removed,
                ),
                (
                    "may be lost, because the keystore was not seen to have them",
                    &self.may_be_lost,
                ),
            ],
        )
    }
}

/// Writes the names of each list that is not empty, after its label.
fn write_lists<const N: usize>(
    f: &mut fmt::Formatter<'_>,
    lists: [(&str, &TruncatedKeyList); N],
) -> fmt::Result {
    let mut separator = "";
    for (label, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
        let listed_names = match f.precision() {
            Some(limit) if limit < list.names.len() => &list.names[..limit],
            _ => &list.names[..],
        };
        let total = usize::try_from(list.count).unwrap_or(usize::MAX);
        write!(
            f,
            "{separator}{label}: {}",
            names_of_total(listed_names, total)
        )?;
        separator = "; ";
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_entries_are_named_once_and_the_rest_is_counted() {
        let mut skipped = SkippedEntries::default();
        for name in ["b", "a", "b"] {
            skipped.add(name, SkipReason::Deleted);
        }
        for number in 0..=SKIPPED_NAMES_MAX {
            skipped.add(&format!("{number:04}"), SkipReason::Foreign);
        }

        assert_eq!(skipped.foreign.names.len(), SKIPPED_NAMES_MAX);
        assert_eq!(
            format!("{skipped:.2}"),
            "not copied, because deleted or expired: a, b; \
             not copied, because not written by KES: 0000, 0001 and 999 more"
        );
    }
}
