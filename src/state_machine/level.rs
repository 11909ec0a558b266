//! Feature levels, which decide the formats that the nodes of a cluster may write.
//!
//! A release that adds formats has a new level. Until the cluster is raised to that level
//! ([`crate::Op::RaiseLevel`]), its nodes only write formats that older releases can read, so they
//! can still be downgraded.

use std::fmt;
#[cfg(debug_assertions)]
use std::sync::atomic::{AtomicU32, Ordering};

use keswick_base::name::has_dots;
use keswick_base::stored_name::StoredName;
use serde::{Deserialize, Serialize};

/// A *feature level*: a number that decides which formats the nodes may write, and which operations
/// are allowed. Level 0 has the formats of the first release.
pub type Level = u32;

/// First release that supports each level, starting with level 1.
const RELEASES: &[&str] = &[
    "0.2.0",
    "0.3.0",
    "0.4.0",
    "0.5.0",
    "0.6.0",
    "0.7.0",
    // Fictitious release for the test-only level. See `override_supported`.
    #[cfg(debug_assertions)]
    "999.0.0",
];

/// Feature level of this release: the highest of the levels below.
const RELEASE_LEVEL: Level = NAMED_ADMINS_LEVEL;

/// Lowest level at which nodes serve clients. The levels below it matter only for applying the
/// log entries that old releases have stored.
pub const OLDEST_SERVED_LEVEL: Level = 6;

/// Feature level that introduced key versions.
pub const KEY_VERSIONS_LEVEL: Level = 2;

/// Feature level that introduced merging current and removed keys from a snapshot file.
pub const KEY_MERGES_LEVEL: Level = 3;

/// Feature level from which the state remembers the rejections of clients' requests.
pub const FINAL_REJECTIONS_LEVEL: Level = 3;

/// Feature level that introduced the current rules for [removed keys](crate::RemovedKeyRecord).
/// From this level on:
///
/// * A removal can fail if there is no space to keep the key, instead of deleting it permanently.
/// * The removal times of the keys with one name always increase.
/// * If a name has too many removed keys, the one that existed for the shortest time is purged.
/// * If a removed key was attached to a newer key, its versions can be restored and purged.
pub const REMOVED_KEY_RULES_LEVEL: Level = 3;

/// Feature level from which a migration out of the cluster keeps the keys as removed keys.
pub const KEPT_AFTER_MIGRATION_LEVEL: Level = 3;

/// Feature level that introduced key names with dots.
const DOTTED_NAMES_LEVEL: Level = 3;

/// Feature level that introduced descriptions, tags, aliases and the protection against deletion.
pub const KEY_ATTRIBUTES_LEVEL: Level = 3;

/// Feature level from which the state has a record of each member's address and settings.
pub const MEMBER_RECORDS_LEVEL: Level = 4;

/// Feature level that introduced keys with versions from Vault.
pub const IMPORTED_KEYS_LEVEL: Level = 4;

/// Feature level that introduced [essential keys](crate::EssentialMark).
pub const ESSENTIAL_KEYS_LEVEL: Level = 4;

/// Feature level that introduced [sites](crate::Sites), the demotion of voters to learners, and
/// takeovers.
pub const SITES_LEVEL: Level = 4;

/// Feature level from which removed keys can be restored before a takeover has ended.
pub const TAKEOVER_RESTORES_LEVEL: Level = 5;

/// Feature level from which scheduled rotations keep their interval. Below it, each one is an hour
/// late.
pub(crate) const PUNCTUAL_ROTATIONS_LEVEL: Level = 5;

/// Feature level from which the state stores, for each key, the hour at which the tracking of its
/// uses began. This shows for how long a key without a recorded use has been unused.
pub(crate) const USE_RECORDING_LEVEL: Level = 5;

/// Feature level that introduced signing keys.
pub const SIGNING_KEYS_LEVEL: Level = 5;

/// Feature level that introduced named admins.
pub const NAMED_ADMINS_LEVEL: Level = 6;

/// Feature level from which the state records that a joining node replaces a voter, so that the
/// leader promotes it.
pub const REPLACEMENTS_LEVEL: Level = 6;

/// Feature level from which deleted and expired keys are erased from the disks without a purge.
pub const ERASURE_LEVEL: Level = 6;

/// Feature level that introduced KV secrets.
pub const SECRETS_LEVEL: Level = 6;

/// Test-only feature level of `Op::Note`. Only builds with debug assertions can support it.
pub const TEST_ONLY_LEVEL: Level = RELEASE_LEVEL + 1;

/// Supported feature level, which tests can override.
#[cfg(debug_assertions)]
static SUPPORTED_LEVEL: AtomicU32 = AtomicU32::new(RELEASE_LEVEL);

/// Returns the highest feature level that this program supports.
pub fn supported() -> Level {
    #[cfg(debug_assertions)]
    let level = SUPPORTED_LEVEL.load(Ordering::Relaxed);
    #[cfg(not(debug_assertions))]
    let level = RELEASE_LEVEL;
    level
}

/// Returns the feature level that is needed to store a key under `name`.
pub fn level_of_name(name: &str) -> Level {
    match StoredName::decode(name) {
        StoredName::Secret(_) => SECRETS_LEVEL,
        StoredName::Key(name) if has_dots(name) => DOTTED_NAMES_LEVEL,
        StoredName::Key(_) => 0,
    }
}

/// Makes this process act as a release that supports `level`, to test clusters with mixed releases.
#[cfg(debug_assertions)]
pub fn override_supported(level: Level) {
    SUPPORTED_LEVEL.store(level.min(TEST_ONLY_LEVEL), Ordering::Relaxed);
}

/// Minimum feature level and release needed to read some data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MinimumRelease {
    /// The required feature level.
    pub level: Level,
    /// The first release that supports this level.
    pub release: String,
}

impl MinimumRelease {
    /// Returns the requirement for `level`, or `None` for level 0, which all releases support.
    pub fn of(level: Level) -> Option<Self> {
        // `RELEASES` starts with level 1, so the subtraction yields the `None` for level 0.
        let index = usize::try_from(level.checked_sub(1)?).ok()?;
        // Callers never pass an unknown level, so the fallback is only a safeguard.
        let release = RELEASES.get(index).or(RELEASES.last())?;
        Some(Self {
            level,
            release: (*release).to_owned(),
        })
    }
}

impl fmt::Display for MinimumRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "release {} or newer", self.release)
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::version::VERSION;

    use super::*;

    #[test]
    fn the_program_version_satisfies_its_feature_level() {
        let required = MinimumRelease::of(supported()).expect("a level above 0");
        let number = |version: &str| -> Vec<u64> {
            version
                .split('.')
                .map(str::parse)
                .collect::<Result<_, _>>()
                .expect("a version")
        };
        assert!(number(VERSION) >= number(&required.release), "{required}");
        assert_eq!(MinimumRelease::of(0), None);
        let levels = RELEASES.len();
        assert_eq!(
            u32::try_from(levels),
            Ok(TEST_ONLY_LEVEL),
            "each level has its release"
        );
    }
}
