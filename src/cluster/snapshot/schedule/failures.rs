//! Records that this node failed to list or write snapshot files, and decides when it tries again
//! and when the failure is over.

use keswick_wire::diagnosis::{ScheduledSnapshots, SnapshotFile, SnapshotState};

use super::node::SnapshotNode;
use super::retention::SnapshotFileError;
use super::{RETRY_PAUSE_MAX, SnapshotSchedule, SnapshotScheduler};

impl<N: SnapshotNode> SnapshotScheduler<N> {
    pub(super) fn record_failure(&mut self, error: &SnapshotFileError) {
        let message = error.to_string();
        if let SnapshotFileError::NotListed(_, name) = error {
            self.unlisted_file = Some(name.clone());
        }

        if self
            .failure
            .as_ref()
            .is_none_or(|(_, last_message)| *last_message != message)
        {
            tracing::warn!("this node cannot write scheduled snapshots, and will retry: {message}");
        }

        let overview = Option::clone(&self.overview.load());
        self.overview
            .publish(overview.map(|overview| ScheduledSnapshots {
                error: Some(message.clone()),
                ..overview
            }));

        self.failure = Some((self.node.now(), message));
        self.announce(false, false);
    }

    /// Returns whether the last failure is so recent that this node must not try again yet.
    pub(super) fn is_pausing(&self, schedule: &SnapshotSchedule) -> bool {
        let pause = schedule.interval.min(RETRY_PAUSE_MAX).as_secs();
        self.failure
            .as_ref()
            .is_some_and(|(failed_at, _)| self.node.now().abs_diff(*failed_at) < pause)
    }

    /// Ends the failures that the listed `files` show to be over. `latest` is the time of the
    /// newest usable file.
    pub(super) fn end_failures(
        &mut self,
        files: &[SnapshotFile],
        latest: Option<i64>,
        is_readable_again: bool,
    ) {
        let state_of = |name: &str| {
            files
                .iter()
                .find(|file| file.name == name)
                .map(|file| file.state)
        };

        let is_listed_now =
            self.unlisted_file.as_deref().and_then(state_of) == Some(SnapshotState::Verified);
        // Any newer file ends a failure, because this node may never get another turn in a shared
        // directory.
        let has_ended = |(failed_at, _): &mut (i64, String)| {
            is_readable_again || is_listed_now || latest > Some(*failed_at)
        };
        if self.failure.take_if(has_ended).is_some() {
            self.unlisted_file = None;
            tracing::info!("scheduled snapshots are written again");
        }

        if !self.is_unreadable {
            self.cleanup_failure
                .take_if(|failure| state_of(&failure.name).is_none_or(SnapshotState::is_kept));
        }
    }
}
