//! Records that this node failed to list or write snapshot files, and decides when it tries again
//! and when the failure is over.

use keswick_wire::diagnosis::{ScheduledSnapshots, SnapshotFile, SnapshotState};

use super::node::SnapshotNode;
use super::retention::SnapshotFileError;
use super::{RETRY_PAUSE_MAX, SnapshotSchedule, SnapshotScheduler};

/// A failure to list or write snapshot files.
pub(super) struct Failure {
    /// Unix time of the failure.
    failed_at: i64,
    pub(super) message: String,
}

impl<N: SnapshotNode> SnapshotScheduler<N> {
    pub(super) fn record_failure(&mut self, error: &SnapshotFileError) {
        let message = error.to_string();
        if let SnapshotFileError::NotListed(_, name) = error {
            self.unlisted_file = Some(name.clone());
        }

        if self
            .failure
            .as_ref()
            .is_none_or(|last| last.message != message)
        {
            tracing::warn!("this node cannot write scheduled snapshots, and will retry: {message}");
        }

        let overview = Option::clone(&self.overview.load());
        self.overview
            .publish(overview.map(|overview| ScheduledSnapshots {
                error: Some(message.clone()),
                ..overview
            }));

        self.failure = Some(Failure {
            failed_at: self.node.now(),
            message,
        });

        // Notify the other members that this node can't write the next file.
        let is_candidate = false;
        self.announce_not_writing(is_candidate);
    }

    /// Returns whether the last failure is so recent that this node must not try again yet.
    pub(super) fn is_backing_off(&self, schedule: &SnapshotSchedule) -> bool {
        let backoff = schedule.interval.min(RETRY_PAUSE_MAX).as_secs();
        self.failure
            .as_ref()
            .is_some_and(|failure| self.node.now().abs_diff(failure.failed_at) < backoff)
    }

    /// Ends the failures that the listed `files` show to be over. `latest` is the time of the
    /// newest usable file. `has_listing_recovered` says that the directory or bucket could be
    /// listed this time, but not the time before.
    pub(super) fn clear_resolved_failures(
        &mut self,
        files: &[SnapshotFile],
        latest: Option<i64>,
        has_listing_recovered: bool,
    ) {
        let state_of = |name: &str| {
            files
                .iter()
                .find(|file| file.name == name)
                .map(|file| file.state)
        };

        // The failure may have been that the listing lacked a file which this node had just
        // written.
        let is_listed_now =
            self.unlisted_file.as_deref().and_then(state_of) == Some(SnapshotState::Verified);
        let has_ended = |failure: &mut Failure| {
            // A newer file of any member counts, because in a shared directory this node may never
            // get another turn.
            let has_newer_file = latest.is_some_and(|time| time > failure.failed_at);
            has_listing_recovered || is_listed_now || has_newer_file
        };
        if self.failure.take_if(has_ended).is_some() {
            self.unlisted_file = None;
            tracing::info!("scheduled snapshots are written again");
        }

        // A failed cleanup is over once its file is gone, or is marked to be kept. If the listing
        // has failed, `files` is empty, and doesn't show that a file is gone.
        if !self.has_listing_failed {
            self.cleanup_failure
                .take_if(|failure| state_of(&failure.name).is_none_or(SnapshotState::is_kept));
        }
    }
}
