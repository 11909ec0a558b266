//! Tests of the cache actor: timers, offline mode, reload.
//!
//! `start(any, unused, offline)` takes the three [`ExpirySettings`] in seconds, and 0 disables a
//! timer. One timer evicts all keys every `any` seconds. Another fires every `unused / 2` seconds,
//! and evicts the keys that were idle since it last fired. During a keystore outage, a nonzero
//! `offline` replaces both timers.
//!
//! The gateway runs a [status probe](crate::gateway::StoreStatus) every 10 seconds. With a nonzero
//! `offline`, a timer also runs one before it evicts. The keystore has the two keys in [`KEYS`].

use std::sync::Arc;
use std::time::Duration;

use actix::{Addr, System};
use keswick_base::clock::Timestamp;
use keswick_base::name::KeyName;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::testing::fault_store::{FaultStore, Operation};
use keswick_keystore::{KeyStore, StoreError};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::*;
use crate::gateway::KeystoreHandle;
use crate::gateway::actor::GatewayActor;
use crate::gateway::messages::ReplaceStore;

const KEYS: [&str; 2] = ["a", "b"];

/// Runs `test` in an actor system with a paused clock, which advances whenever all tasks are idle.
fn run(test: impl Future<Output = ()>) {
    let system = System::with_tokio_rt(|| {
        Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .expect("a runtime")
    });
    system.block_on(test);
}

struct RunningCache {
    store: Arc<FaultStore>,
    cache: KeyCache,
    actor: Addr<KeyCacheActor>,
    gateway_actor: Addr<GatewayActor>,
}

/// Starts the actors with these expiry settings, in seconds.
async fn start(any: u64, unused: u64, offline: u64) -> RunningCache {
    let store = store_with_keys().await;
    let gateway = KeystoreHandle::new(store.clone(), Handle::current());
    let exit_guard = ActorExitGuard::new("gateway", |_| {});
    let gateway_actor = GatewayActor::new(gateway.clone(), exit_guard).start();
    let cache = KeyCache::new(gateway);
    let exit_guard = ActorExitGuard::new("cache", |_| {});
    let expiry = seconds(any, unused, offline);
    let actor = KeyCacheActor::new(cache.clone(), expiry, exit_guard).start();
    // Let the actor start its timers.
    tokio::task::yield_now().await;
    RunningCache {
        store,
        cache,
        actor,
        gateway_actor,
    }
}

async fn store_with_keys() -> Arc<FaultStore> {
    let store = FaultStore::new();
    for key in KEYS {
        let value = KeyVersion::generate(Cipher::Aes256, Timestamp::now(), "me")
            .expect("random bytes")
            .encode()
            .expect("a value");
        store.create(name(key), value).await.expect("created");
    }
    store
}

fn seconds(any: u64, unused: u64, offline: u64) -> ExpirySettings {
    ExpirySettings {
        any: Duration::from_secs(any),
        unused: Duration::from_secs(unused),
        offline: Duration::from_secs(offline),
    }
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

impl RunningCache {
    async fn load_all(&self) {
        for key in KEYS {
            self.cache.load(name(key)).await.expect("a key");
        }
    }

    /// Marks `key` as used if it is cached, and returns whether it is.
    fn use_key(&self, key: &str) -> bool {
        self.cache.with_cached(name(key), |_| ()).is_some()
    }

    /// Advances the clock and lets the due timers run.
    async fn advance_seconds(&self, seconds: u64) {
        let time = Duration::from_secs(seconds) + Duration::from_millis(1);
        tokio::time::sleep(time).await;
    }

    async fn replace_expiry(&self, expiry: ExpirySettings) {
        let (reply, reply_receiver) = oneshot::channel();
        self.actor
            .try_send(ReplaceExpiry { expiry, reply })
            .expect("mailbox capacity");
        reply_receiver.await.expect("a reply");
    }
}

#[test]
fn all_keys_are_evicted_when_the_any_timer_fires() {
    run(async {
        let fixture = start(100, 0, 0).await;
        fixture.advance_seconds(60).await;
        fixture.load_all().await;
        fixture.advance_seconds(39).await;
        assert_eq!(fixture.cache.len(), 2);
        // The timer has a fixed period, so it also evicts keys that were loaded only 40 s ago.
        fixture.advance_seconds(1).await;
        assert_eq!(fixture.cache.len(), 0);
    });
}

#[test]
fn an_unused_key_is_evicted_after_half_to_all_of_its_expiry() {
    run(async {
        let fixture = start(0, 20, 0).await;
        fixture.load_all().await;
        fixture.advance_seconds(10).await;
        assert_eq!(fixture.cache.len(), 2);
        assert!(fixture.use_key("a"));
        fixture.advance_seconds(10).await;
        assert!(fixture.use_key("a"));
        assert!(!fixture.use_key("b"));
        fixture.advance_seconds(10).await;
        fixture.advance_seconds(10).await;
        assert_eq!(fixture.cache.len(), 0);
    });
}

#[test]
fn an_expiry_of_zero_keeps_keys_forever() {
    run(async {
        let fixture = start(0, 0, 0).await;
        fixture.load_all().await;
        fixture.advance_seconds(100_000).await;
        assert_eq!(fixture.cache.len(), 2);
    });
}

#[test]
fn offline_caching_suspends_the_other_timers() {
    run(async {
        let fixture = start(100, 20, 1000).await;
        fixture.load_all().await;
        fixture.store.set_failing(true);
        assert_eq!(fixture.cache.offline(), None);
        // The probe at 10 s detects the failure, possibly after the first sweep for unused keys.
        fixture.advance_seconds(11).await;
        let offline = fixture.cache.offline().expect("offline");
        let until = offline.until.expect("an expiry time");
        assert_eq!(until.duration_since(offline.since).as_secs(), 1000);
        fixture.advance_seconds(990).await;
        assert_eq!(fixture.cache.len(), 2, "keys stay during the outage");
        fixture.advance_seconds(10).await;
        assert_eq!(fixture.cache.len(), 0, "the offline timer has fired");
        assert!(until <= Instant::now());

        fixture.store.set_failing(false);
        fixture.advance_seconds(10).await;
        fixture.load_all().await;
        fixture.advance_seconds(30).await;
        assert_eq!(fixture.cache.len(), 0, "unused keys expire again");
    });
}

/// Keys are kept regardless of how the expiry timers and the probes interleave.
#[test]
fn keys_are_not_evicted_before_a_probe_detects_a_keystore_outage() {
    run(async {
        // The outage begins just after the gateway's probe at 10 s. In each case, a timer fires
        // before its next probe at 20 s.
        for (any, unused) in [(11, 0), (0, 22), (13, 4)] {
            let fixture = start(any, unused, 1000).await;
            fixture.load_all().await;
            fixture.advance_seconds(10).await;
            // Reload any keys that a timer has already evicted.
            fixture.load_all().await;
            fixture.store.set_failing(true);
            fixture.advance_seconds(500).await;
            assert_eq!(fixture.cache.len(), 2, "{any} {unused}");
            assert!(fixture.use_key("a") && fixture.use_key("b"));
        }
    });
}

#[test]
fn a_timer_that_fires_during_the_probe_of_another_timer_still_evicts() {
    run(async {
        // The timer for unused keys fires at 99 s, and the timer for all keys at 100 s.
        let fixture = start(100, 198, 1000).await;
        fixture.advance_seconds(98).await;
        fixture.load_all().await;

        // Block all keystore calls, so that the probe of the first timer is still running at 100 s.
        fixture.store.hold(true);
        fixture.advance_seconds(2).await;
        assert_eq!(fixture.cache.len(), 2, "the probe has not ended");

        fixture.store.hold(false);
        fixture.advance_seconds(1).await;
        assert_eq!(fixture.cache.len(), 0);
    });
}

/// The keystore's status call still succeeds, because it needs no permission.
#[test]
fn keys_are_kept_while_the_store_refuses_everything() {
    run(async {
        for (any, unused) in [(100, 0), (0, 20)] {
            let fixture = start(any, unused, 1000).await;
            fixture.load_all().await;
            fixture.store.set_refusing(true);
            fixture.advance_seconds(900).await;
            assert_eq!(fixture.cache.len(), 2, "{any} {unused}");
            let offline = fixture.cache.offline().expect("offline");
            assert!(offline.until.is_some());
            let error = fixture.cache.gateway().known_failure().expect("a failure");
            assert!(matches!(error, StoreError::Failed { .. }), "{error}");
            fixture.store.set_refusing(false);
            fixture.advance_seconds(11).await;
            assert_eq!(fixture.cache.offline(), None);
        }
    });
}

/// A damaged key makes single calls fail, which doesn't mean that the whole keystore is offline.
/// One refused listing stands in for such a call.
#[test]
fn a_damaged_key_does_not_take_the_store_offline() {
    run(async {
        let fixture = start(0, 0, 1000).await;
        fixture.load_all().await;
        fixture.store.set_refusing(true);
        assert!(fixture.cache.gateway().list("", None, 1).await.is_err());
        fixture.store.set_refusing(false);
        fixture.advance_seconds(60).await;
        assert_eq!(fixture.cache.offline(), None);
        assert_eq!(fixture.cache.gateway().view().health.failure, None);
    });
}

#[test]
fn loads_detect_both_a_keystore_outage_and_its_recovery() {
    run(async {
        let fixture = start(100, 0, 30).await;
        fixture.cache.load(name("a")).await.expect("a key");
        fixture.store.set_failing(true);
        assert!(fixture.cache.load(name("b")).await.is_err());
        fixture.advance_seconds(0).await;
        assert!(fixture.cache.offline().is_some());
        fixture.advance_seconds(1).await;
        fixture.store.set_failing(false);
        fixture.cache.load(name("b")).await.expect("a key");
        fixture.advance_seconds(0).await;
        assert_eq!(fixture.cache.offline(), None);
        fixture.advance_seconds(60).await;
        assert_eq!(fixture.cache.len(), 2, "the offline timer has ended");
    });
}

#[test]
fn without_offline_caching_keys_expire_during_an_outage() {
    run(async {
        let fixture = start(100, 0, 0).await;
        fixture.load_all().await;
        fixture.store.set_failing(true);
        fixture.advance_seconds(50).await;
        assert_eq!(fixture.cache.gateway().status(), StoreStatus::Offline);
        assert!(fixture.use_key("a"));
        fixture.advance_seconds(50).await;
        assert_eq!(fixture.cache.len(), 0);
        let calls_before = fixture.store.calls(Operation::Get);
        assert!(fixture.cache.load(name("a")).await.is_err());
        assert_eq!(
            fixture.store.calls(Operation::Get),
            calls_before + 1,
            "a miss queries even an offline keystore"
        );
    });
}

#[test]
fn new_expiry_settings_clear_the_cache_and_restart_the_timers() {
    run(async {
        let fixture = start(100, 0, 0).await;
        fixture.load_all().await;
        fixture.advance_seconds(60).await;
        fixture.replace_expiry(seconds(50, 0, 0)).await;
        fixture.advance_seconds(0).await;
        assert_eq!(fixture.cache.len(), 0);
        fixture.load_all().await;
        fixture.advance_seconds(45).await;
        assert_eq!(fixture.cache.len(), 2, "the old timer is gone");
        fixture.advance_seconds(5).await;
        assert_eq!(fixture.cache.len(), 0);
    });
}

/// Wiping the keys may take long, and a reload and other actors wait for the reply.
#[test]
fn new_expiry_settings_are_acknowledged_before_the_keys_are_wiped() {
    run(async {
        // Use no timers, because the paused clock would jump to them while the test waits for the
        // other thread.
        let fixture = start(0, 0, 0).await;
        fixture.load_all().await;
        // Hold the lock that `clear` needs, so that wiping blocks.
        let (locked_sender, locked_receiver) = oneshot::channel();
        let (release_sender, release_receiver) = std::sync::mpsc::channel::<()>();
        let cache = fixture.cache.clone();
        let reader = std::thread::spawn(move || {
            let _ = cache.with_loads_locked(|| {
                let _ = locked_sender.send(());
                release_receiver.recv()
            });
        });
        locked_receiver.await.expect("a reader");
        fixture.replace_expiry(seconds(0, 0, 0)).await;
        assert_eq!(fixture.cache.len(), 2, "not wiped yet");
        drop(release_sender);
        reader.join().expect("no panic");
        fixture.advance_seconds(0).await;
        assert_eq!(fixture.cache.len(), 0);
    });
}

#[test]
fn clear_drops_all_keys_immediately() {
    run(async {
        let fixture = start(0, 0, 0).await;
        fixture.load_all().await;
        fixture.actor.try_send(Clear).expect("mailbox capacity");
        fixture.advance_seconds(0).await;
        assert_eq!(fixture.cache.len(), 0);
    });
}

#[test]
fn keys_of_a_replaced_keystore_are_not_served_and_soon_wiped() {
    run(async {
        let fixture = start(0, 0, 0).await;
        fixture.load_all().await;
        let (reply, reply_receiver) = oneshot::channel();
        let store = store_with_keys().await;
        store.delete(name("b")).await.expect("deleted");
        fixture
            .gateway_actor
            .try_send(ReplaceStore {
                store: store.clone(),
                reply,
            })
            .expect("mailbox capacity");
        reply_receiver.await.expect("a reply");
        assert!(!fixture.use_key("a") && !fixture.use_key("b"));
        assert!(fixture.cache.load(name("b")).await.is_err());
        fixture.cache.load(name("a")).await.expect("a key");
        assert_eq!(store.calls(Operation::Get), 2);
        assert!(fixture.use_key("a"));
        fixture.advance_seconds(10).await;
        assert_eq!(fixture.cache.len(), 1);
    });
}

#[test]
fn the_cache_keeps_working_after_the_actor_stops() {
    run(async {
        let fixture = start(10, 0, 0).await;
        fixture.cache.load(name("a")).await.expect("a key");
        fixture.actor.try_send(Stop).expect("mailbox capacity");
        fixture.advance_seconds(60).await;
        assert!(!fixture.actor.connected());
        assert!(fixture.use_key("a"));
        fixture.cache.load(name("b")).await.expect("a key");
    });
}
