//! Collects the [key shares](keswick_crypto::at_rest::KeyShare) that their holders enter, and
//! reconstructs root keys from them.
//!
//! While a node is [sealed](keswick_base::phase::Phase::Sealed), its startup is blocked, and
//! clients get [`NodeSealed`].
//!
//! Startup can also be blocked on disk space, or on a service that unwraps the root key. The
//! collector records those reasons too, so that the same error reports them.

use std::sync::Arc;

use keswick_crypto::at_rest::{KeyShare, RootKey, RootKeyId, ShareSetMetadata, key_share};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::unseal_progress::{NodeSealed, UnsealProgress};
use super::unusable_share::{MissingRootKeys, UnusableShare};

/// Value of `waits_for` while node startup waits for key shares.
const KEY_SHARES: &str = "key shares";

/// The key shares that this node has received, and the root keys reconstructed from them. Clones
/// share their state.
#[derive(Clone)]
pub struct KeyShareCollector(Arc<CollectorState>);

struct CollectorState {
    keys: Mutex<Vec<SplitKey>>,
    /// Incremented whenever a root key becomes available, to wake the waiting tasks.
    availability_changes: watch::Sender<u64>,
    /// What node startup has last waited for, or `None` if it has not been blocked.
    waits_for: watch::Sender<Option<&'static str>>,
}

/// A configured root key that is split into shares.
struct SplitKey {
    id: RootKeyId,
    /// Configured description of the shares: their number, the threshold, and how to recognize
    /// them.
    set: ShareSetMetadata,
    /// Distinct, valid shares entered so far. An unsealed node keeps them for other nodes that are
    /// still sealed.
    shares: Vec<KeyShare>,
    /// The root key, once it has been reconstructed or unwrapped.
    root_key: Option<RootKey>,
    /// Whether node startup is blocked waiting for this key.
    is_awaited: bool,
}

impl Default for KeyShareCollector {
    fn default() -> Self {
        Self(Arc::new(CollectorState {
            keys: Mutex::default(),
            availability_changes: watch::Sender::new(0),
            waits_for: watch::Sender::new(None),
        }))
    }
}

impl KeyShareCollector {
    /// Starts accepting shares for the root key `id`. Shares entered earlier are kept if the
    /// [share set](keswick_crypto::at_rest::ShareSetMetadata) hasn't changed.
    pub fn accept_shares_of(&self, id: RootKeyId, set: &ShareSetMetadata) {
        let mut keys = self.keys();
        match keys.iter_mut().find(|key| key.id == id) {
            Some(key) if key.set == *set => {}
            Some(key) => {
                key.set = set.clone();
                key.shares.clear();
            }
            None => keys.push(SplitKey {
                id,
                set: set.clone(),
                shares: Vec::new(),
                root_key: None,
                is_awaited: false,
            }),
        }
    }

    /// Records `key` as available without shares, for example because a service has unwrapped it.
    pub fn mark_available(&self, key: &RootKey) {
        let id = key.id();
        if let Some(split) = self.keys().iter_mut().find(|split| split.id == id) {
            split.root_key = Some(key.clone());
            self.0.availability_changes.send_modify(|count| *count += 1);
        }
    }

    /// Drops the root keys for which `has_shares` returns `false`, and no longer accepts their
    /// shares.
    pub fn retain(&self, has_shares: impl Fn(RootKeyId) -> bool) {
        self.keys().retain(|key| has_shares(key.id));
    }

    /// Returns the root key `id`, or `None` if it is not available yet.
    pub fn key(&self, id: RootKeyId) -> Option<RootKey> {
        let keys = self.keys();
        keys.iter().find(|key| key.id == id)?.root_key.clone()
    }

    /// Waits until the root key `id` is available. First records that node startup is blocked on
    /// key shares, which wakes the callers of `until_startup_is_blocked`.
    pub async fn wait_for_key(&self, id: RootKeyId) -> RootKey {
        let mut availability_changes = self.0.availability_changes.subscribe();
        if let Some(key) = self.keys().iter_mut().find(|key| key.id == id) {
            key.is_awaited = true;
        }
        self.record_wait_for(KEY_SHARES);

        loop {
            if let Some(key) = self.key(id) {
                return key;
            }
            // Ignore the error: the channel can't close, because `self` holds the sender.
            let _ = availability_changes.changed().await;
        }
    }

    /// Records that node startup is waiting for `obstacle`, such as "disk space". Clients get this
    /// text as the reason.
    pub fn record_wait_for(&self, obstacle: &'static str) {
        self.0.waits_for.send_replace(Some(obstacle));
    }

    /// Waits until node startup is blocked, on key shares or on something else.
    pub async fn until_startup_is_blocked(&self) {
        // Ignore the error: the channel can't close, because `self` holds the sender.
        let _ = self.0.waits_for.subscribe().wait_for(Option::is_some).await;
    }

    /// Adds a key share, and reconstructs the root key once there are enough. Entering the same
    /// share again has no effect.
    ///
    /// # Errors
    ///
    /// [`UnusableShare`] if the share doesn't belong to a configured set of shares.
    pub fn add_share(&self, share: KeyShare) -> Result<UnsealProgress, UnusableShare> {
        let root_key = share.root_key();
        let number = share.number();

        let mut keys = self.keys();
        let Some(split) = keys.iter_mut().find(|key| key.id == root_key) else {
            // Release the lock, because `missing` takes it again.
            drop(keys);
            let missing_keys = MissingRootKeys(self.missing());
            return Err(UnusableShare::OtherKey(root_key, missing_keys));
        };
        if !split.set.has(&share) {
            return Err(UnusableShare::Unknown { root_key, number });
        }

        let is_repeated = split.shares.iter().any(|known| known.number() == number);
        if !is_repeated {
            split.shares.push(share);
        }

        if split.root_key.is_none() && split.shares.len() >= split.set.threshold() {
            split.root_key = key_share::combine(&split.shares);
            if split.root_key.is_none() {
                // Valid shares failed to reconstruct the key, so the configured share set must have
                // been altered.
                split.shares.clear();
                return Err(UnusableShare::Unknown { root_key, number });
            }
            self.0.availability_changes.send_modify(|count| *count += 1);
        }

        Ok(UnsealProgress {
            is_repeated,
            ..split.unseal_progress()
        })
    }

    /// Returns the shares entered so far for the root key `id`.
    pub fn shares(&self, id: RootKeyId) -> Vec<KeyShare> {
        let keys = self.keys();
        let key = keys.iter().find(|key| key.id == id);
        key.map_or_else(Vec::new, |key| key.shares.clone())
    }

    /// Returns whether this node still holds shares for a root key that it already has. Such
    /// *spent* shares are kept only for other nodes that are still sealed.
    pub fn has_spent_shares(&self) -> bool {
        let is_spent = |key: &SplitKey| key.root_key.is_some() && !key.shares.is_empty();
        self.keys().iter().any(is_spent)
    }

    /// Drops the shares for root keys that this node already has.
    pub fn drop_spent_shares(&self) {
        for key in self.keys().iter_mut().filter(|key| key.root_key.is_some()) {
            key.shares.clear();
        }
    }

    /// Returns the IDs of the root keys that still need shares.
    pub fn missing(&self) -> Vec<RootKeyId> {
        let keys = self.keys();
        keys.iter()
            .filter(|key| !key.unseal_progress().is_reconstructed())
            .map(|key| key.id)
            .collect()
    }

    /// Returns the error that a node reports while its startup is blocked, on key shares or on
    /// something else.
    pub fn sealed(&self) -> NodeSealed {
        let keys = self.keys();
        let missing = keys
            .iter()
            .filter(|key| key.is_awaited)
            .map(SplitKey::unseal_progress)
            .filter(|progress| !progress.is_reconstructed())
            .collect();

        // `missing` already reports a wait for key shares.
        let waits_for = match *self.0.waits_for.borrow() {
            Some(KEY_SHARES) => None,
            other => other,
        };
        NodeSealed { missing, waits_for }
    }

    fn keys(&self) -> MutexGuard<'_, Vec<SplitKey>> {
        self.0.keys.lock()
    }
}

impl SplitKey {
    fn unseal_progress(&self) -> UnsealProgress {
        let required = self.set.threshold();
        UnsealProgress {
            root_key: self.id,
            shares: match &self.root_key {
                // An available key counts as complete, even if its shares were dropped or never
                // entered.
                Some(_) => required,
                None => self.shares.len(),
            },
            required,
            is_repeated: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::tasks::task;

    use super::*;

    fn split(threshold: u8, count: u8) -> (RootKey, ShareSetMetadata, Vec<KeyShare>) {
        let key = RootKey::generate().expect("a root key");
        let (set, shares) = key_share::split(&key, threshold, count).expect("shares");
        (key, set, shares)
    }

    #[tokio::test]
    async fn enough_shares_reconstruct_the_key_and_wrong_shares_are_rejected() {
        let collector = KeyShareCollector::default();
        let (key, set, shares) = split(3, 5);
        let (other, _, other_shares) = split(3, 5);
        let (_, former_shares) = key_share::split(&key, 3, 5).expect("shares");
        collector.accept_shares_of(key.id(), &set);
        let progress = |shares| UnsealProgress {
            root_key: key.id(),
            shares,
            required: 3,
            is_repeated: false,
        };

        assert_eq!(collector.add_share(shares[4].clone()), Ok(progress(1)));
        let repeated = UnsealProgress {
            is_repeated: true,
            ..progress(1)
        };
        assert_eq!(collector.add_share(shares[4].clone()), Ok(repeated));

        assert_eq!(
            collector.add_share(former_shares[0].clone()),
            Err(UnusableShare::Unknown {
                root_key: key.id(),
                number: 1
            })
        );

        let refused = collector
            .add_share(other_shares[0].clone())
            .expect_err("another key");
        assert_eq!(
            refused.to_string(),
            format!(
                "the key share belongs to root key {}, and this node has no shares of that key \
                 configured; it needs shares of root key {}",
                other.id(),
                key.id()
            )
        );

        assert_eq!(collector.add_share(shares[0].clone()), Ok(progress(2)));
        let waiter = task::spawn({
            let (collector, id) = (collector.clone(), key.id());
            async move { collector.wait_for_key(id).await }
        });
        collector.until_startup_is_blocked().await;
        let message = format!(
            "server is sealed: root key {} has 2 of 3 key shares; enter key shares with 'kes \
             cluster unseal'",
            key.id()
        );
        assert_eq!(collector.sealed().to_string(), message);

        assert_eq!(collector.add_share(shares[2].clone()), Ok(progress(3)));
        assert_eq!(waiter.await.expect("no panic").expose(), key.expose());
        assert_eq!(collector.add_share(shares[1].clone()), Ok(progress(3)));
        assert_eq!(collector.sealed().to_string(), "server is starting");

        // The shares are kept for nodes that are still sealed.
        let kept = collector.shares(key.id());
        let kept: Vec<u8> = kept.iter().map(KeyShare::number).collect();
        assert_eq!(kept, [5, 1, 3, 2]);

        collector.drop_spent_shares();
        assert!(!collector.has_spent_shares() && collector.shares(key.id()).is_empty());
        assert!(collector.key(key.id()).is_some());

        collector.retain(|_| false);
        assert!(collector.add_share(shares[1].clone()).is_err());
    }

    fn shares_of(collector: &KeyShareCollector) -> usize {
        collector.keys()[0].unseal_progress().shares
    }

    #[test]
    fn a_key_that_was_split_again_needs_new_shares() {
        let collector = KeyShareCollector::default();
        let (key, set, shares) = split(2, 2);
        collector.accept_shares_of(key.id(), &set);
        collector.add_share(shares[0].clone()).expect("a share");
        collector.accept_shares_of(key.id(), &set);
        assert_eq!(shares_of(&collector), 1);
        let (set, new_shares) = key_share::split(&key, 2, 2).expect("shares");
        collector.accept_shares_of(key.id(), &set);
        assert_eq!(shares_of(&collector), 0);
        assert!(collector.add_share(shares[0].clone()).is_err());
        for share in new_shares {
            collector.add_share(share).expect("a share");
        }
        assert!(collector.key(key.id()).is_some());
    }

    #[test]
    fn a_key_that_a_service_has_unwrapped_needs_no_shares() {
        let collector = KeyShareCollector::default();
        let (key, set, shares) = split(2, 2);
        collector.accept_shares_of(key.id(), &set);
        collector.mark_available(&key);
        let progress = collector.add_share(shares[0].clone()).expect("a share");
        assert!(progress.is_reconstructed());
    }
}
