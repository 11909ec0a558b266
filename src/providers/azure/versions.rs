//! Selects the oldest version of a secret, which holds the key. Does no I/O.
//!
//! Writing to an existing Key Vault secret doesn't fail, but adds a version. If several writers
//! race, the first version wins. Creation times have a resolution of one second, and ties go to the
//! version that is listed first. Both rules match MinIO KES.

use keswick_base::clock::Timestamp;

use super::api::Listing;
use super::wire::Attributes;

/// The first version of a secret, which holds the key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct FirstVersion {
    /// Version ID. `None` selects the latest version, and is used if the service reports no
    /// creation times.
    pub(super) version: Option<String>,
    /// Creation time in seconds since 1970.
    pub(super) created: Option<i64>,
}

/// Returns the oldest version in `listing`, or `None` if the listing is empty.
pub(super) fn oldest_version(listing: &Listing) -> Option<FirstVersion> {
    let dated = listing.items.iter().filter_map(|item| {
        let created = item.attributes.created?;
        Some((created, version_in(&item.id)?))
    });

    // On a tie, `min_by_key` returns the version that is listed first.
    let oldest = dated.min_by_key(|(created, _)| *created);
    match oldest {
        Some((created, version)) => Some(FirstVersion {
            version: Some(version.to_owned()),
            created: Some(created),
        }),
        None => listing.items.first().map(|_| FirstVersion {
            version: None,
            created: None,
        }),
    }
}

/// Returns whether a concurrent write could still get the same creation time as the version
/// `first`. This is the case while the version is less than `settle_seconds` old.
/// `server_time` is Key Vault's current time.
pub(super) fn is_within_race_window(
    first: &FirstVersion,
    server_time: Option<Timestamp>,
    settle_seconds: u64,
) -> bool {
    let settle_seconds = i64::try_from(settle_seconds).unwrap_or(i64::MAX);
    match (first.created, server_time) {
        (Some(created), Some(server_time)) => {
            server_time.seconds.saturating_sub(created) < settle_seconds
        }
        // Don't wait if the service reports no times.
        (None, _) | (_, None) => false,
    }
}

/// Extracts the version from an ID of the form `https://vault/secrets/name/version`.
pub(super) fn version_in(id: &str) -> Option<&str> {
    parts(id)?.nth(2)
}

/// Extracts the name from an ID of the form `https://vault/secrets/name`.
pub(super) fn name_in(id: &str) -> Option<&str> {
    parts(id)?.nth(1)
}

/// Returns the path segments of `id`, or `None` if it is not the ID of a secret.
fn parts(id: &str) -> Option<impl Iterator<Item = &str>> {
    let (_, rest) = id.split_once("://")?;
    let (_, path) = rest.split_once('/')?;
    let is_secret = path.starts_with("secrets/");
    is_secret.then(|| path.split('/').filter(|part| !part.is_empty()))
}

/// Returns the reason why a secret must not be used, or `None` if it is usable.
pub(super) fn unusable_reason(attributes: &Attributes, now: Timestamp) -> Option<&'static str> {
    let is_past = |at: Option<i64>| at.is_some_and(|at| at <= now.seconds);
    let is_future = |at: Option<i64>| at.is_some_and(|at| at > now.seconds);
    if attributes.enabled == Some(false) {
        Some("disabled")
    } else if is_future(attributes.not_before) {
        Some("not valid yet")
    } else if is_past(attributes.expires) {
        Some("expired")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::azure::wire::Item;

    fn listing(versions: &[(&str, Option<i64>)]) -> Listing {
        let item = |(version, created): &(&str, Option<i64>)| Item {
            id: format!("https://vault/secrets/key/{version}"),
            tags: None,
            attributes: Attributes {
                created: *created,
                ..Attributes::default()
            },
        };
        Listing {
            items: versions.iter().map(item).collect(),
            server_time: None,
        }
    }

    /// Returns `None` for an empty listing, and `Some(None)` if the latest version is selected.
    fn version(versions: &[(&str, Option<i64>)]) -> Option<Option<String>> {
        oldest_version(&listing(versions)).map(|first| first.version)
    }

    #[test]
    fn the_oldest_version_is_selected() {
        assert_eq!(version(&[]), None);
        let oldest = version(&[("b", Some(12)), ("a", Some(11)), ("c", Some(13))]);
        assert_eq!(oldest, Some(Some("a".to_owned())));
        let tie = version(&[("z", Some(11)), ("a", Some(11)), ("c", Some(12))]);
        assert_eq!(tie, Some(Some("z".to_owned())));
        let undated = version(&[("a", None), ("b", Some(9))]);
        assert_eq!(undated, Some(Some("b".to_owned())));
        assert_eq!(version(&[("a", None)]), Some(None));
    }

    #[test]
    fn a_version_is_in_the_race_window_while_another_write_could_tie() {
        let first = FirstVersion {
            version: None,
            created: Some(100),
        };
        let at = |seconds| Some(Timestamp { seconds, nanos: 0 });
        assert!(
            is_within_race_window(&first, at(100), 2) && is_within_race_window(&first, at(101), 2)
        );
        assert!(
            !is_within_race_window(&first, at(102), 2) && !is_within_race_window(&first, None, 2)
        );
        // The service's clocks may disagree.
        assert!(is_within_race_window(&first, at(99), 2));
    }

    #[test]
    fn names_and_versions_are_extracted_from_ids() {
        assert_eq!(name_in("https://v:443/secrets/my-key"), Some("my-key"));
        assert_eq!(version_in("https://v/secrets/my-key/12ab"), Some("12ab"));
        assert_eq!(version_in("https://v/secrets/my-key/"), None);
        assert_eq!(name_in("https://v/keys/my-key"), None);
        assert_eq!(name_in("nonsense"), None);
    }

    #[test]
    fn a_secret_that_is_disabled_or_outside_its_validity_is_unusable() {
        let now = Timestamp {
            seconds: 100,
            nanos: 0,
        };
        let attributes = |enabled, not_before, expires| Attributes {
            enabled,
            created: None,
            not_before,
            expires,
        };
        assert_eq!(unusable_reason(&attributes(None, None, None), now), None);
        assert_eq!(
            unusable_reason(&attributes(Some(true), Some(100), Some(101)), now),
            None
        );
        assert!(unusable_reason(&attributes(Some(false), None, None), now).is_some());
        assert!(unusable_reason(&attributes(None, Some(101), None), now).is_some());
        assert!(unusable_reason(&attributes(None, None, Some(100)), now).is_some());
    }
}
