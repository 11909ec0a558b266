//! The actor that evicts expired keys from the cache.
//!
//! Cache hits and loads bypass this actor and never wait for it. Eviction may touch many keys, so
//! it runs on the blocking pool.
//!
//! Three timers follow the settings in `cache.expiry`: `Any` evicts all keys, `Unused` evicts the
//! keys that were not used recently, and `Offline` evicts all keys during a keystore outage. If an
//! offline expiry is set, the first two timers evict nothing during an outage, because the keys
//! could not be loaded again. A *sweep* is one such eviction.

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, SpawnHandle, WrapFuture,
};
use keswick_base::limits::MAILBOX_CAPACITY;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::task;
use tokio::sync::watch;
use tokio::time::Instant;

use super::ExpirySettings;
use super::handle::KeyCache;
use super::messages::{Clear, ReplaceExpiry, Stop};
use super::sweep::{EvictionScope, Timer, decide};
use crate::gateway::StoreStatus;
use crate::limits::{STORE_PROBE_INTERVAL, STORE_REPROBE_INTERVAL_MIN};

/// Runs the expiry timers of a [`KeyCache`].
pub struct KeyCacheActor {
    cache: KeyCache,
    expiry: ExpirySettings,
    /// The running [`Timer::Any`] and [`Timer::Unused`] timers.
    tickers: Vec<SpawnHandle>,
    /// Timer that runs while the keystore is offline.
    offline_ticker: Option<SpawnHandle>,
    /// Timers that have fired, and whose evictions wait for the running keystore probe. Empty if no
    /// probe is running.
    timers_awaiting_probe: Vec<Timer>,
    /// Whether a sweep for unused keys is running. A second, concurrent sweep would see all keys as
    /// unused.
    is_sweeping_unused: bool,
    /// Keystore generation at the last check. It changes when the keystore is replaced.
    generation: u64,
    /// Reports an unexpected end of this actor. `Stop` disarms it.
    exit_guard: ActorExitGuard,
}

impl KeyCacheActor {
    /// Creates the actor for `cache`. A cache must have only one actor.
    pub fn new(cache: KeyCache, expiry: ExpirySettings, exit_guard: ActorExitGuard) -> Self {
        Self {
            generation: cache.gateway().generation(),
            cache,
            expiry,
            tickers: Vec::new(),
            offline_ticker: None,
            timers_awaiting_probe: Vec::new(),
            is_sweeping_unused: false,
            exit_guard,
        }
    }

    fn start_tickers(&mut self, context: &mut Context<Self>) {
        for ticker in self.tickers.drain(..) {
            context.cancel_future(ticker);
        }

        for timer in [Timer::Any, Timer::Unused] {
            if let Some(interval) = timer.interval(&self.expiry) {
                let ticker = context.run_interval(interval, move |actor, context| {
                    actor.tick(timer, context);
                });
                self.tickers.push(ticker);
            }
        }
    }

    /// Starts the offline expiry timer if the keystore is offline, and cancels it otherwise.
    fn start_offline_ticker(&mut self, context: &mut Context<Self>) {
        if let Some(ticker) = self.offline_ticker.take() {
            context.cancel_future(ticker);
        }

        let is_offline = self.cache.gateway().status() == StoreStatus::Offline;
        let interval = if is_offline {
            Timer::Offline.interval(&self.expiry)
        } else {
            None
        };
        // The cache only reports this deadline. The timer below does the eviction.
        let until = interval.and_then(|interval| Instant::now().checked_add(interval));
        self.cache.set_offline_until(until);

        self.offline_ticker = interval.map(|interval| {
            context.run_interval(interval, |actor, context| {
                actor.tick(Timer::Offline, context);
            })
        });
    }

    /// Restarts the offline expiry timer whenever the keystore goes offline or comes back.
    fn watch_offline(
        &self,
        mut offline: watch::Receiver<Option<Instant>>,
        context: &mut Context<Self>,
    ) {
        let next_change = async move { offline.changed().await.map(|()| offline) };
        let next_change = next_change.into_actor(self);
        context.spawn(next_change.map(|result, actor: &mut Self, context| {
            // The channel never closes, because the gateway lives as long as the cache.
            if let Ok(offline) = result {
                actor.start_offline_ticker(context);
                actor.watch_offline(offline, context);
            }
        }));
    }

    /// Evicts the keys for which `timer` has fired, after a probe of the keystore if one is needed.
    fn tick(&mut self, timer: Timer, context: &mut Context<Self>) {
        let is_offline = self.cache.gateway().status() == StoreStatus::Offline;
        if is_offline || !self.should_probe_before(timer) {
            self.sweep(timer, is_offline, context);
            return;
        }

        // Timers that fire during a probe share its result.
        if self.timers_awaiting_probe.is_empty() {
            self.start_probe(context);
        }
        if !self.timers_awaiting_probe.contains(&timer) {
            self.timers_awaiting_probe.push(timer);
        }
    }

    /// Probes the keystore, and then evicts keys for the timers that have waited for the result.
    fn start_probe(&self, context: &mut Context<Self>) {
        let gateway = self.cache.gateway().clone();
        let probe = async move {
            gateway
                .check_serves_requests(gateway.current())
                .await
                .is_err()
        };
        let probe = probe.into_actor(self);
        context.spawn(probe.map(|is_offline, actor: &mut Self, context| {
            for timer in std::mem::take(&mut actor.timers_awaiting_probe) {
                actor.sweep(timer, is_offline, context);
            }
        }));
    }

    /// Returns whether to probe the keystore before `timer` evicts keys. The keystore may have gone
    /// offline since the last probe, and evicted keys could then not be loaded again.
    fn should_probe_before(&self, timer: Timer) -> bool {
        let keeps_keys_while_offline = !self.expiry.offline.is_zero();
        // A timer that fires very often would exceed the rate limit for probes.
        let fires_rarely = timer
            .interval(&self.expiry)
            .is_some_and(|interval| interval >= STORE_REPROBE_INTERVAL_MIN);

        keeps_keys_while_offline && timer != Timer::Offline && fires_rarely
    }

    fn sweep(&mut self, timer: Timer, is_offline: bool, context: &mut Context<Self>) {
        match decide(&self.expiry, is_offline, timer) {
            EvictionScope::Nothing => {}
            EvictionScope::All => self.clear(context),
            EvictionScope::Unused => self.drop_unused(context),
        }
    }

    fn clear(&self, context: &mut Context<Self>) {
        let cache = self.cache.clone();
        let runtime = self.cache.gateway().runtime();
        let work = task::spawn_blocking_on(runtime, move || cache.clear());
        context.spawn(work.into_actor(self).map(|_done, _actor, _context| {}));
    }

    fn drop_unused(&mut self, context: &mut Context<Self>) {
        if self.is_sweeping_unused {
            return;
        }
        self.is_sweeping_unused = true;

        let cache = self.cache.clone();
        let runtime = self.cache.gateway().runtime();
        let work = task::spawn_blocking_on(runtime, move || cache.drop_unused());
        let work = work.into_actor(self);
        context.spawn(work.map(|_done, actor: &mut Self, _context| {
            actor.is_sweeping_unused = false;
        }));
    }

    /// Frees the cached keys of a replaced keystore. The cache has already stopped serving them.
    fn drop_stale(&mut self, context: &mut Context<Self>) {
        let generation = self.cache.gateway().generation();
        if generation == self.generation {
            return;
        }
        self.generation = generation;

        let cache = self.cache.clone();
        let runtime = self.cache.gateway().runtime();
        let work = task::spawn_blocking_on(runtime, move || cache.drop_stale());
        context.spawn(work.into_actor(self).map(|_done, _actor, _context| {}));
    }
}

impl Actor for KeyCacheActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.set_mailbox_capacity(MAILBOX_CAPACITY);

        let offline = self.cache.gateway().watch_offline();
        self.start_tickers(context);
        self.start_offline_ticker(context);
        self.watch_offline(offline, context);

        context.run_interval(STORE_PROBE_INTERVAL, |actor, context| {
            actor.drop_stale(context);
        });
    }
}

impl Handler<ReplaceExpiry> for KeyCacheActor {
    type Result = ();

    fn handle(&mut self, message: ReplaceExpiry, context: &mut Self::Context) {
        self.expiry = message.expiry;
        self.start_tickers(context);
        self.start_offline_ticker(context);

        // Reply first, because wiping the keys can be slow. Keys from a replaced keystore are no
        // longer served anyway. Ignore the error: the sender may have stopped waiting.
        let _ = message.reply.send(());
        self.clear(context);
    }
}

impl Handler<Clear> for KeyCacheActor {
    type Result = ();

    fn handle(&mut self, _message: Clear, context: &mut Self::Context) {
        self.clear(context);
    }
}

impl Handler<Stop> for KeyCacheActor {
    type Result = ();

    fn handle(&mut self, _message: Stop, context: &mut Self::Context) {
        self.exit_guard.disarm();
        context.stop();
    }
}

#[cfg(test)]
mod tests;
