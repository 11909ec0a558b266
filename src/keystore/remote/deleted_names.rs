//! Remembers recently deleted keys.
//!
//! A replica of a keystore may still return such a key. Only the server that accepts writes knows
//! that the key was deleted, and whether the name has been reused since.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum time for which a keystore replica may still return a deleted key. During this time, that
/// key is read from the primary server.
const REPLICA_LAG_MAX: Duration = Duration::from_secs(10 * 60);

/// Maximum number of deleted key names that are remembered for [`REPLICA_LAG_MAX`].
const DELETED_NAMES_MAX: usize = 10_000;

/// Names of keys that were deleted within [`REPLICA_LAG_MAX`].
#[derive(Default)]
pub struct RecentlyDeletedNames(Mutex<Deletions>);

#[derive(Default)]
struct Deletions {
    /// When each key name was last deleted.
    named: HashMap<String, Instant>,
    /// When a key with an unknown name was last deleted.
    unnamed: Option<Instant>,
}

/// Whether a key was recently deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WasDeleted {
    /// A key with this name was deleted.
    Yes,
    /// A key with an unknown name was deleted, which may have been this key.
    Perhaps,
    /// No key with this name was deleted.
    No,
}

fn is_recent(deleted_at: Instant) -> bool {
    deleted_at.elapsed() < REPLICA_LAG_MAX
}

impl RecentlyDeletedNames {
    /// Records that the key `name` was deleted now.
    pub fn add(&self, name: &str) {
        let mut deletions = self.0.lock();
        if deletions.named.len() >= DELETED_NAMES_MAX {
            deletions
                .named
                .retain(|_, deleted_at| is_recent(*deleted_at));
        }

        if deletions.named.len() < DELETED_NAMES_MAX {
            deletions.named.insert(name.to_owned(), Instant::now());
        } else {
            deletions.unnamed = Some(Instant::now());
        }
    }

    /// Records that a key with an unknown name was just deleted.
    pub fn add_unnamed(&self) {
        self.0.lock().unnamed = Some(Instant::now());
    }

    /// Returns whether the key `name` was recently deleted.
    pub fn find(&self, name: &str) -> WasDeleted {
        let deletions = self.0.lock();
        let is_named = deletions.named.get(name).copied().is_some_and(is_recent);
        if is_named {
            WasDeleted::Yes
        } else if deletions.unnamed.is_some_and(is_recent) {
            WasDeleted::Perhaps
        } else {
            WasDeleted::No
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deletions_are_remembered_for_a_limited_time_and_number() {
        let names = RecentlyDeletedNames::default();
        names.add("a");
        assert_eq!(names.find("a"), WasDeleted::Yes);
        assert_eq!(names.find("b"), WasDeleted::No);
        names.add_unnamed();
        assert_eq!(names.find("a"), WasDeleted::Yes);
        assert_eq!(names.find("b"), WasDeleted::Perhaps);
        tokio::time::advance(REPLICA_LAG_MAX).await;
        assert_eq!(names.find("a"), WasDeleted::No);
        assert_eq!(names.find("b"), WasDeleted::No);

        for number in 0..=DELETED_NAMES_MAX {
            names.add(&format!("key-{number}"));
        }
        assert_eq!(names.find("key-0"), WasDeleted::Yes);
        assert_eq!(
            names.find("b"),
            WasDeleted::Perhaps,
            "there are too many names"
        );
    }
}
