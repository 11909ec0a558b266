//! Checks that a newly configured keystore holds the same keys as the previous one.
//!
//! Only a key comparison can show this: an unmounted volume, a mistyped path and a wrong prefix all
//! look like a new, empty keystore.
//!
//! [`ensure_can_replace`] compares a sample of the keys, and [`ensure_same_or_complete`] compares
//! all of them. A keystore can also be a [central server](crate::kes::KesStore). A central server
//! never exports key values, so only its cluster ID and key names are compared.
//!
//! *Predefined* keys are those that the configuration lists under `keys`. The server creates them
//! if they are missing.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::KEYS_COMPARED_MAX;
use keswick_base::name::KeyName;
use keswick_base::text::redaction::redact_urls;
use tokio::time::timeout;

use crate::comparison::{KeyComparison, all_names, find_keys};
use crate::kes::KesStore;
use crate::proof_entry::is_same_keystore;
use crate::{KeyStore, StoreError};

/// Timeout for each request when keystores are compared. After a timeout, the result counts as
/// unknown.
const STORE_COMPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// Error returned if a newly configured keystore lacks keys that the current one has, or if the
/// comparison cannot rule that out.
#[derive(Debug, thiserror::Error)]
#[error(
    "{next} {problem}; check its settings and whether its volume is mounted, then keep the \
     keystore in use or migrate the keys; if the keys are no longer needed, set \
     `allow_missing_keys: true` in the section `keystore`"
)]
pub struct KeystoreMismatch {
    /// Kind and location of the new keystore.
    next: String,
    problem: Problem,
}

impl KeystoreMismatch {
    /// Describes how the keystores differ, without the troubleshooting advice.
    pub fn problem_description(&self) -> String {
        format!("{} {}", self.next, self.problem)
    }
}

/// Reason why the new keystore is rejected. Each message continues a sentence that begins with the
/// description of that keystore.
#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("is empty, and the keystore in use has keys")]
    Empty,
    #[error("is empty, and the keystore in use cannot tell whether it has keys ({0})")]
    Unknown(String),
    #[error(
        "belongs to another cluster than the keystore in use, and their keys cannot be compared \
         ({0})"
    )]
    OtherCluster(String),
    #[error("cannot be compared with the keystore in use ({0})")]
    NotCompared(String),
    #[error("does not have the key '{0}' of the keystore in use")]
    Missing(String),
    #[error("has a different key '{0}' than the keystore in use")]
    Differs(String),
}

/// Result of a lookup in a keystore.
pub enum LookupResult<T> {
    /// The item exists.
    There(T),
    /// The keystore confirmed that the item doesn't exist.
    Absent,
    /// The lookup failed, timed out or was denied. Holds the reason.
    Unknown(String),
}

impl<T> LookupResult<T> {
    /// Waits for `lookup`, with a timeout.
    pub async fn of(lookup: impl Future<Output = Result<T, StoreError>>) -> Self {
        match timeout(STORE_COMPARE_TIMEOUT, lookup).await {
            Ok(Ok(found)) => Self::There(found),
            Ok(Err(StoreError::NotFound)) => Self::Absent,
            Ok(Err(error)) => Self::Unknown(redact_urls(&error.to_string())),
            Err(_elapsed) => Self::Unknown("timed out".to_owned()),
        }
    }
}

/// Lists a few names in `store`. An empty keystore yields `LookupResult::Absent`.
pub async fn sample_names(store: &dyn KeyStore) -> LookupResult<Vec<String>> {
    match LookupResult::of(store.sample(KEYS_COMPARED_MAX)).await {
        LookupResult::There(names) if names.is_empty() => LookupResult::Absent,
        result => result,
    }
}

/// Checks that the keystore `next` can safely replace `current`.
///
/// One sampled key with the same value in both keystores is enough, and so is an empty `current`.
/// But no mismatch is tolerated for `predefined` keys, because the server would create missing ones
/// in `next`.
///
/// # Errors
///
/// [`KeystoreMismatch`] if `next` appears to be a different keystore.
pub async fn ensure_can_replace(
    current: &dyn KeyStore,
    next: &dyn KeyStore,
    predefined: &[KeyName<'_>],
) -> Result<(), KeystoreMismatch> {
    let mismatch = |problem| KeystoreMismatch {
        next: next.describe().to_string(),
        problem,
    };

    // A central server doesn't export key values.
    let has_values = current.central().is_none() && next.central().is_none();
    if has_values {
        let names = &predefined[..predefined.len().min(KEYS_COMPARED_MAX)];
        let comparison = compare(current, next, names).await;
        if let Some(problem) = comparison.problems.into_iter().next() {
            return Err(mismatch(problem));
        }
        if comparison.is_any_same {
            return Ok(());
        }
    }

    // The predefined keys have not decided the question, so use the cluster IDs of central servers,
    // and the keys that the keystores list.
    let problem = if let Some(current_central) = current.central()
        && let Some(next_central) = next.central()
        && let Some(current_cluster) = current_central.cluster_id()
        && let Some(next_cluster) = next_central.cluster_id()
    {
        // Two servers of the same cluster have the same keys.
        if current_cluster == next_cluster {
            return Ok(());
        }
        check_other_cluster(current, next, next_central).await
    } else {
        check_listed_keys(current, next, has_values).await
    };

    match problem {
        Some(problem) => Err(mismatch(problem)),
        None => Ok(()),
    }
}

/// Returns why `next` can't replace `current`, or `None` if it can. Both are central servers, but
/// of different clusters. `next_central` is the client of `next`.
async fn check_other_cluster(
    current: &dyn KeyStore,
    next: &dyn KeyStore,
    next_central: &KesStore,
) -> Option<Problem> {
    let current_sample = sample_names(current).await;
    let next_sample = sample_names(next).await;

    match (current_sample, next_sample) {
        // No key is in use, so none can be lost.
        (LookupResult::Absent, _) => None,
        (LookupResult::There(_), LookupResult::Absent) => Some(Problem::Empty),
        (LookupResult::Unknown(reason), LookupResult::Absent) => Some(Problem::Unknown(reason)),
        (_, LookupResult::Unknown(reason)) | (LookupResult::Unknown(reason), _) => {
            Some(Problem::OtherCluster(reason))
        }
        (LookupResult::There(names), LookupResult::There(_)) => {
            first_if_all_are_missing(next_central, &names)
                .await
                .map(Problem::Missing)
        }
    }
}

/// Returns why `next` can't replace `current`, judged by a sample of the keys that each lists.
/// Returns `None` if nothing speaks against it. `has_values` is whether both keystores export key
/// values.
async fn check_listed_keys(
    current: &dyn KeyStore,
    next: &dyn KeyStore,
    has_values: bool,
) -> Option<Problem> {
    let current_sample = sample_names(current).await;
    let is_next_empty = matches!(sample_names(next).await, LookupResult::Absent);

    let names = match current_sample {
        LookupResult::There(names) => names,
        // No key is in use, so none can be lost.
        LookupResult::Absent => return None,
        // `current` can't be listed, so there are no names to compare. Reject only an empty `next`,
        // which is what a wrong path or prefix looks like.
        LookupResult::Unknown(reason) => return is_next_empty.then_some(Problem::Unknown(reason)),
    };
    if !has_values {
        return is_next_empty.then_some(Problem::Empty);
    }

    // Compare even if `next` seems empty, because its listing may not show new keys yet.
    let names = parse_names(&names);
    let comparison = compare(current, next, &names).await;
    if comparison.is_any_same {
        return None;
    }
    if is_next_empty {
        return Some(Problem::Empty);
    }

    // Reject `next` only if every sampled key is known to be missing or different. A key that
    // couldn't be read may still match.
    let is_other_keystore = comparison.problems.len() + comparison.absent == names.len();
    if is_other_keystore {
        comparison.problems.into_iter().next()
    } else {
        None
    }
}

/// Checks that `next`, whose settings differ from those of `current`, is the same keystore or has
/// all of its keys.
///
/// Only logs a warning if `current` can't list its keys, because the settings may have been changed
/// to end an outage.
///
/// # Errors
///
/// [`KeystoreMismatch`] if `next` lacks a key of `current`, has another value for it, or fails
/// during the comparison.
pub async fn ensure_same_or_complete(
    current: &dyn KeyStore,
    next: &Arc<dyn KeyStore>,
) -> Result<(), KeystoreMismatch> {
    // A central server doesn't export key values. `ensure_can_replace` compares the IDs of its
    // cluster.
    if current.central().is_some() || next.central().is_some() {
        return Ok(());
    }

    let problem = match first_lost_key(current, next).await {
        Ok(None) => return Ok(()),
        Ok(Some((name, KeyComparison::Differs))) => Problem::Differs(name),
        Ok(Some((name, _))) => Problem::Missing(name),
        // The comparison has failed. Find out whether `current` is the cause: its outage must not
        // block the new settings, but a failure of `next` must.
        Err(error) => match sample_names(current).await {
            LookupResult::Unknown(_) => {
                tracing::warn!(
                    problem = %error,
                    "failed to verify that the new keystore has all keys of the keystore in use"
                );
                return Ok(());
            }
            _ => Problem::NotCompared(redact_urls(&error.to_string())),
        },
    };

    Err(KeystoreMismatch {
        next: next.describe().to_string(),
        problem,
    })
}

/// Returns a key of `current` that `next` lacks or has with another value, or `None` if there is no
/// such key.
async fn first_lost_key(
    current: &dyn KeyStore,
    next: &Arc<dyn KeyStore>,
) -> Result<Option<(String, KeyComparison)>, StoreError> {
    // Write a temporary entry to `next`. If `current` shows it too, both are the same keystore.
    match is_same_keystore(next, current).await {
        Ok(true) => return Ok(None),
        Err(error) if error.is_transient() => return Err(error),
        // The keystores differ, or `next` rejects the temporary entry. Compare all keys instead.
        Ok(false) | Err(_) => {}
    }

    let names = all_names(current).await?.into_iter().collect::<Vec<_>>();
    let is_lost =
        |key: &KeyComparison| matches!(key, KeyComparison::Differs | KeyComparison::OnlyInOld(_));
    let mut lost_keys = find_keys(current, &**next, names, is_lost, /* limit */ 1).await?;
    Ok(lost_keys.pop())
}

/// Returns the first of `names` if `central` reports all of them as absent.
async fn first_if_all_are_missing(central: &KesStore, names: &[String]) -> Option<String> {
    for name in names {
        let found = LookupResult::of(central.describe_key(name, /* with_versions */ false)).await;
        if !matches!(found, LookupResult::Absent) {
            return None;
        }
    }
    names.first().cloned()
}

fn parse_names(names: &[String]) -> Vec<KeyName<'_>> {
    names
        .iter()
        .filter_map(|name| KeyName::parse(name))
        .collect()
}

/// Result of comparing a few keys in two keystores.
#[derive(Default)]
struct SampleComparison {
    /// Whether at least one key has the same value in both keystores.
    is_any_same: bool,
    /// One entry for each key that the new keystore lacks, or has with another value.
    problems: Vec<Problem>,
    /// Number of names that neither keystore has as a key, such as listed entries of other
    /// programs.
    absent: usize,
}

/// Compares the named keys in both keystores. Skips keys that are missing from `current` or can't
/// be read.
async fn compare(
    current: &dyn KeyStore,
    next: &dyn KeyStore,
    names: &[KeyName<'_>],
) -> SampleComparison {
    let mut comparison = SampleComparison::default();
    for name in names {
        let (old, new) = tokio::join!(
            LookupResult::of(current.get(*name)),
            LookupResult::of(next.get(*name))
        );
        match (old, new) {
            (LookupResult::There(old), LookupResult::There(new)) if old == new => {
                comparison.is_any_same = true;
            }
            (LookupResult::There(_), LookupResult::There(_)) => {
                let problem = Problem::Differs(name.as_str().to_owned());
                comparison.problems.push(problem);
            }
            (LookupResult::There(_), LookupResult::Absent) => {
                let problem = Problem::Missing(name.as_str().to_owned());
                comparison.problems.push(problem);
            }
            (LookupResult::Absent, LookupResult::Absent) => comparison.absent += 1,
            _ => {}
        }
    }

    comparison
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use keswick_crypto::key_version::encoded_test_key;

    use super::*;
    use crate::testing::fault_store::FaultStore;
    use crate::testing::memory::MemoryStore;

    fn name(name: &str) -> KeyName<'_> {
        KeyName::parse(name).expect("a name")
    }

    async fn store(keys: &[(&str, &str)]) -> MemoryStore {
        let store = MemoryStore::new();
        for (key, value) in keys {
            let value = encoded_test_key(value);
            store.create(name(key), value).await.expect("created");
        }
        store
    }

    #[tokio::test]
    async fn a_replacement_without_the_current_keys_is_rejected() {
        let keys = [("a", "1"), ("b", "2"), ("c", "3")];
        let current = store(&keys).await;
        let check = async |next: &[(&str, &str)], predefined: &[KeyName<'_>]| {
            ensure_can_replace(&current, &store(next).await, predefined)
                .await
                .map_err(|error| error.problem.to_string())
        };
        let refused = async |next: &[(&str, &str)], predefined: &[KeyName<'_>]| {
            check(next, predefined).await.expect_err("refused")
        };

        for predefined in [&[][..], &[name("a")], &[name("new")]] {
            check(&keys, predefined).await.expect("the same");
            refused(&[], predefined).await;
            refused(&[("a", "9"), ("x", "1")], predefined).await;
        }

        let text = refused(&[], &[]).await;
        assert_eq!(text, "is empty, and the keystore in use has keys");

        // A single missing or different key is tolerated, unless it is a predefined key.
        check(&keys[1..], &[]).await.expect("nearly the same");
        let text = refused(&keys[1..], &[name("a")]).await;
        assert_eq!(text, "does not have the key 'a' of the keystore in use");

        let other = [("a", "1"), ("b", "9")];
        check(&other, &[name("a")]).await.expect("the same a");
        let text = refused(&other, &[name("a"), name("b")]).await;
        assert_eq!(text, "has a different key 'b' than the keystore in use");
    }

    #[tokio::test]
    async fn a_copy_must_have_every_key_with_the_same_value() {
        let names = (10..30)
            .map(|number| format!("k{number}"))
            .collect::<Vec<_>>();
        let keys = names
            .iter()
            .map(|name| (name.as_str(), "1"))
            .collect::<Vec<_>>();
        let current: Arc<dyn KeyStore> = Arc::new(store(&keys).await);

        ensure_same_or_complete(&*current, &current)
            .await
            .expect("the same keystore");

        let copy: Arc<dyn KeyStore> = Arc::new(store(&keys).await);
        let check = async || {
            ensure_same_or_complete(&*current, &copy)
                .await
                .map_err(|error| error.problem.to_string())
        };
        check().await.expect("a complete copy");

        copy.delete(name("k29")).await.expect("deleted");
        assert_eq!(
            check().await.expect_err("refused"),
            "does not have the key 'k29' of the keystore in use"
        );

        copy.create(name("k29"), encoded_test_key("2"))
            .await
            .expect("created");
        assert_eq!(
            check().await.expect_err("refused"),
            "has a different key 'k29' than the keystore in use"
        );
    }

    #[tokio::test]
    async fn a_replacement_that_fails_during_the_comparison_is_rejected() {
        let current = store(&[("a", "1")]).await;
        let next = FaultStore::new();
        next.set_failing(true);
        let next: Arc<dyn KeyStore> = next;
        let error = ensure_same_or_complete(&current, &next)
            .await
            .expect_err("a mismatch");
        assert!(error.to_string().contains("cannot be compared"), "{error}");
    }

    #[tokio::test]
    async fn any_keystore_can_replace_an_empty_one() {
        let (empty, full) = (store(&[]).await, store(&[("a", "1")]).await);
        for next in [&empty, &full] {
            ensure_can_replace(&empty, next, &[name("a")])
                .await
                .expect("no keys in use");
        }
        assert!(matches!(sample_names(&empty).await, LookupResult::Absent));
        assert!(matches!(sample_names(&full).await, LookupResult::There(_)));
    }

    #[tokio::test]
    async fn a_listed_entry_that_is_no_key_does_not_hide_another_keystore() {
        let current = FaultStore::new();
        current
            .create(name("a"), encoded_test_key("1"))
            .await
            .expect("created");
        current.add_to_listings("app.config");
        assert!(
            ensure_can_replace(&*current, &store(&[("x", "1")]).await, &[])
                .await
                .is_err()
        );
    }

    /// After a migration to AWS or GCP, listings may not show the new keys yet.
    #[tokio::test]
    async fn a_replacement_with_a_lagging_listing_is_accepted() {
        let current = store(&[("a", "1")]).await;
        let next = FaultStore::new();
        let value = encoded_test_key("1");
        next.create(name("a"), value).await.expect("created");
        next.hide_from_listings("a", Duration::from_secs(3600));
        ensure_can_replace(&current, &*next, &[])
            .await
            .expect("the same");
        next.delete(name("a")).await.expect("deleted");
        let checked = ensure_can_replace(&current, &*next, &[]).await;
        assert!(checked.is_err(), "it is empty");
    }

    /// The current keystore is unreachable, as after its volume was forcibly unmounted.
    #[tokio::test]
    async fn only_a_keystore_with_keys_can_replace_an_unreachable_one() {
        let unreachable_store = FaultStore::new();
        unreachable_store.set_failing(true);
        let (empty, full) = (store(&[]).await, store(&[("a", "1")]).await);
        let text = ensure_can_replace(&*unreachable_store, &empty, &[name("a")])
            .await
            .expect_err("refused")
            .to_string();
        assert!(text.contains("cannot tell whether it has keys"), "{text}");
        ensure_can_replace(&*unreachable_store, &full, &[name("a")])
            .await
            .expect("it has keys");
        // An unreachable keystore doesn't count as empty.
        ensure_can_replace(&full, &*unreachable_store, &[name("a")])
            .await
            .expect("not known to be empty");
        let sample = sample_names(&*unreachable_store).await;
        assert!(matches!(sample, LookupResult::Unknown(_)));
    }
}
