//! Deduplicates warnings about denied requests, because a client that lacks a permission keeps retrying.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Mutex, TryLockError};
use std::time::Instant;

use crate::base::identity::Identity;
use crate::base::limits::{DENIAL_WARNING_INTERVAL, DENIAL_WARNINGS_MAX};

/// Recently logged denials, each stored as a hash of identity and path.
#[derive(Default)]
pub(super) struct DenialLogDeduplicator {
    hasher: RandomState,
    told: Mutex<LoggedDenials>,
}

#[derive(Default)]
struct LoggedDenials {
    since: Option<Instant>,
    /// Recent denials for clients that have a policy.
    known: HashSet<u64>,
    /// Recent denials for clients without a policy. These are tracked separately, so that they can't flood the log or
    /// crowd out other clients.
    strangers: HashSet<u64>,
}

impl DenialLogDeduplicator {
    /// Returns whether to log a warning for this denied request. If so, remembers the identity and path to suppress
    /// repeats.
    pub(super) fn should_warn(
        &self,
        identity: &Identity,
        path: &str,
        is_unknown_client: bool,
        now: Instant,
    ) -> bool {
        let refusal = self.hasher.hash_one((identity, path));
        // Don't make the request wait for the lock. The thread that holds it is reporting a denial anyway.
        let mut told = match self.told.try_lock() {
            Ok(told) => told,
            Err(TryLockError::Poisoned(told)) => told.into_inner(),
            Err(TryLockError::WouldBlock) => return false,
        };
        let is_over = |since| now.saturating_duration_since(since) >= DENIAL_WARNING_INTERVAL;
        if told.since.is_none_or(is_over) {
            *told = LoggedDenials {
                since: Some(now),
                ..LoggedDenials::default()
            };
        }
        let told = match is_unknown_client {
            true => &mut told.strangers,
            false => &mut told.known,
        };
        told.len() < DENIAL_WARNINGS_MAX && told.insert(refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_denial_is_logged_once_per_interval() {
        let (denials, now) = (DenialLogDeduplicator::default(), Instant::now());
        let is_news =
            |who: &str, path: &str, now| denials.should_warn(&who.into(), path, false, now);
        assert!(is_news("app", "/v1/key/create/a", now));
        assert!(!is_news("app", "/v1/key/create/a", now));
        assert!(is_news("app", "/v1/key/create/b", now));
        assert!(is_news("other", "/v1/key/create/a", now));
        let later = now + DENIAL_WARNING_INTERVAL;
        assert!(is_news("app", "/v1/key/create/a", later));
        assert!(!is_news("app", "/v1/key/create/a", later));
    }

    #[test]
    fn unknown_clients_cannot_flood_the_log_or_hide_other_denials() {
        let (denials, now) = (DenialLogDeduplicator::default(), Instant::now());
        let told = (0..3 * DENIAL_WARNINGS_MAX)
            .map(|number| Identity::from(format!("{number:064x}")))
            .filter(|stranger| denials.should_warn(stranger, "/v1/status", true, now));
        assert_eq!(told.count(), DENIAL_WARNINGS_MAX);
        assert!(denials.should_warn(&"app".into(), "/v1/status", false, now));
    }
}
