//! Distinguishes an outage of the object store from the fault of one object, and waits for the
//! outage to end.
//!
//! The error for an object doesn't show the difference. For example, MinIO reports the same error
//! for a disabled key as for a stopped sidecar (`keswick_keystore::kes::KesStore`). So after a
//! failure, [`Outages`] sends *outage probes*: requests that have worked before. If they fail too,
//! there is an outage.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::try_join_all;
use keswick_client::unchecked::Notice;
use tokio::time::{Instant, sleep};

use crate::inspection::{InspectedStore, ObjectState, ObjectVersion, Obstacle, SkippedCheck};
use crate::options::Options;
use crate::settings::{StoreSettings, is_offline};

/// How long a scan of all objects waits for one outage to end.
const OUTAGE_MAX: Duration = Duration::from_secs(15 * 60);

/// Interval between two probes during an outage.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long an overload must last before it is reported. A busy store causes many short waits.
const SILENT_OVERLOAD: Duration = Duration::from_secs(10);

/// Number of probes that must succeed at the same time. A load balancer sends them to different
/// servers, of which only one may have lost its sidecar.
pub(crate) const PARALLEL_PROBES: usize = 8;

/// How a probe learns whether the store reaches its key server.
enum KeyProbe {
    /// MinIO tries this key, which has worked before.
    Key(String),
    /// MinIO reports the status of its key server.
    Status,
    /// The key server can't be probed directly, so the probe reads an encrypted object instead.
    Object,
}

/// Measures the current outage, and ends the wait after its limit.
struct OutageTimer {
    limit: Duration,
    /// When the scan began to wait, or `None` if it has made progress since its last wait.
    since: Cell<Option<Instant>>,
    /// Whether the user has been notified of the current outage.
    is_reported: Cell<bool>,
    notify: fn(Notice),
}

/// Probes the store after failures, and waits while it is unavailable.
pub(crate) struct Outages<'a> {
    store: &'a InspectedStore,
    key_probe: KeyProbe,
    /// Bucket and version of the latest encrypted object that the store has read.
    readable: RefCell<Option<(String, ObjectVersion)>>,
    timer: OutageTimer,
}

impl<'a> Outages<'a> {
    /// Prepares the probes. The scan waits for an outage only if it reads all objects, and not if
    /// the key server is down from the start.
    pub(crate) fn new(
        store: &'a InspectedStore,
        settings: &StoreSettings,
        options: &Options<'_>,
    ) -> Self {
        let key_probe = match settings.working_key() {
            Some(name) => KeyProbe::Key(name.to_owned()),
            None if settings.key_server().is_some() || settings.is_kms_down() => KeyProbe::Status,
            None => KeyProbe::Object,
        };
        let waits = options.all_objects && !settings.is_kms_down();

        Self {
            store,
            key_probe,
            readable: RefCell::new(None),
            timer: OutageTimer::new(
                if waits { OUTAGE_MAX } else { Duration::ZERO },
                options.notify,
            ),
        }
    }

    /// Records that a request has a final result, so that a later outage gets the full time limit.
    pub(crate) fn record_progress(&self) {
        self.timer.reset();
    }

    /// Records an encrypted object that the store has read, for later probes. Ignores empty objects
    /// and those in a remote tier, because a probe reads no content from them.
    pub(crate) fn record_readable(&self, bucket: &str, version: &ObjectVersion) {
        if !version.is_remote && !version.is_empty {
            self.readable
                .replace(Some((bucket.to_owned(), version.clone())));
        }
    }

    /// Probes the store until it works, after requests for `bucket` have failed. Returns whether
    /// the probes have shown an outage. Fails with the cause of an outage that lasts too long.
    ///
    /// `rejection` is set if one of the failed requests was turned away (see [`is_rejection`]). In
    /// that case, the first probe is delayed, to give the store time to recover.
    pub(crate) async fn wait(
        &self,
        bucket: &str,
        rejection: Option<&SkippedCheck>,
    ) -> Result<bool, SkippedCheck> {
        if let Some(gap) = rejection {
            self.timer.pause(gap).await?;
        }

        let mut was_outage = false;
        while let Err(gap) = self.probe_servers(bucket).await {
            // `NotSent` means that this client's circuit breaker is open. That doesn't prove an
            // outage, because a few objects that time out also open it.
            was_outage |= gap.obstacle != Obstacle::NotSent;
            self.timer.pause(&gap).await?;
        }
        Ok(was_outage)
    }

    async fn probe_servers(&self, bucket: &str) -> Result<(), SkippedCheck> {
        // Send the first probe alone, because an open circuit breaker lets only one request pass.
        self.probe(bucket).await?;
        try_join_all((0..PARALLEL_PROBES).map(|_| self.probe(bucket))).await?;
        Ok(())
    }

    async fn probe(&self, bucket: &str) -> Result<(), SkippedCheck> {
        self.probe_objects(bucket).await?;

        match &self.key_probe {
            KeyProbe::Key(name) => match self.store.key_problem(name).await? {
                Some(problem) => Err(SkippedCheck::new(Obstacle::KeyServer, problem)),
                None => Ok(()),
            },
            KeyProbe::Status => {
                let status = self.store.kms_status().await?;
                if is_offline(&Ok(status)) {
                    let cause = "MinIO cannot reach its key server";
                    return Err(SkippedCheck::new(Obstacle::KeyServer, cause));
                }
                Ok(())
            }
            // `probe_objects` has covered this case.
            KeyProbe::Object => Ok(()),
        }
    }

    /// Reads an object that was readable before. Without one, asks whether `bucket` responds.
    async fn probe_objects(&self, bucket: &str) -> Result<(), SkippedCheck> {
        let readable = self.readable.borrow().clone();
        let Some((readable_bucket, version)) = readable else {
            return self.probe_bucket(bucket).await;
        };

        let reads_tiers = false;
        let Some(reading) = self
            .store
            .read_object(&readable_bucket, &version, reads_tiers)
            .await
        else {
            // The object was deleted in the meantime, which shows no outage.
            return Ok(());
        };

        // An unreadable object counts as an outage only if the key server can't be probed directly.
        let lacks_direct_probe = matches!(self.key_probe, KeyProbe::Object);
        match reading.state {
            ObjectState::NotChecked(gap) if gap.obstacle != Obstacle::NotFound => Err(gap),
            ObjectState::Unreadable { cause, .. } if lacks_direct_probe => {
                Err(SkippedCheck::new(Obstacle::KeyServer, cause))
            }
            _ => Ok(()),
        }
    }

    async fn probe_bucket(&self, bucket: &str) -> Result<(), SkippedCheck> {
        // Request the bucket's encryption rule. Some stores always fail this request, so report an
        // outage only if a listing fails too.
        match self.store.rule(bucket).await {
            Err(gap) if gap.is_temporary() => {}
            _ => return Ok(()),
        }
        let (prefix, start, count) = ("", None, 1);
        match self.store.versions(bucket, prefix, start, count).await {
            Err(gap) if gap.is_temporary() => Err(gap),
            _ => Ok(()),
        }
    }
}

/// Returns whether `gap` means that the request was turned away without an attempt to serve it.
pub(crate) fn is_rejection(gap: &SkippedCheck) -> bool {
    matches!(gap.obstacle, Obstacle::Overload | Obstacle::NotSent)
}

impl OutageTimer {
    fn new(limit: Duration, notify: fn(Notice)) -> Self {
        Self {
            notify,
            limit,
            since: Cell::new(None),
            is_reported: Cell::new(false),
        }
    }

    fn reset(&self) {
        self.since.set(None);
        self.is_reported.set(false);
    }

    /// Sleeps until the next probe is due, and reports the cause `gap` once for each outage. Fails
    /// with `gap` if the sleep would exceed the time limit.
    async fn pause(&self, gap: &SkippedCheck) -> Result<(), SkippedCheck> {
        let since = self.since.get().unwrap_or_else(Instant::now);
        self.since.set(Some(since));
        if since.elapsed() + PROBE_INTERVAL > self.limit {
            return Err(gap.clone());
        }

        let is_notable = gap.obstacle != Obstacle::Overload || since.elapsed() >= SILENT_OVERLOAD;
        // `replace` also marks the outage as reported, so that the note appears only once.
        if is_notable && !self.is_reported.replace(true) {
            let minutes = self.limit.as_secs() / 60;
            (self.notify)(Notice::Note(format!(
                "waiting up to {minutes} minutes for the store: {}",
                gap.cause
            )));
        }

        sleep(PROBE_INTERVAL).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_outage_is_awaited_up_to_the_limit() {
        let gap = SkippedCheck::new(Obstacle::Unreachable, "down");
        for limit in [Duration::ZERO, OUTAGE_MAX] {
            let timer = OutageTimer::new(limit, drop);
            for _outage in 0..2 {
                let start = Instant::now();
                while timer.pause(&gap).await.is_ok() {}

                assert_eq!(start.elapsed(), limit);
                timer.reset();
            }
        }
    }
}
