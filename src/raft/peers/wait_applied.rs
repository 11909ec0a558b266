//! Waits until all members have applied a change.

use std::time::Duration;

use super::survey::MemberResponse;
use crate::limits::{DESCRIBE_TIMEOUT, PROPAGATION_TIMEOUT};
use crate::peers::Peers;
use crate::view::MemberView;

/// How often a member is polled while waiting for it to apply a change.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Peers {
    /// Waits up to [`PROPAGATION_TIMEOUT`] for all members to catch up with this node. Skips
    /// members that don't respond. Returns whether every node that may still serve keys has caught
    /// up.
    pub async fn until_applied_by_all(&self) -> bool {
        let view = self.local.view();
        let index = self.local.applied_index();
        let waits = view
            .members
            .iter()
            .filter(|member| member.id != view.node_id)
            .map(|member| self.until_applied_by(member, index));

        let results =
            tokio::time::timeout(PROPAGATION_TIMEOUT, futures_util::future::join_all(waits)).await;
        let have_members_caught_up = results.is_ok_and(|results| !results.contains(&false));

        // A former member gets no more log entries, but may serve keys for a while after its
        // removal. While there is one, not every serving node has caught up.
        have_members_caught_up && self.local.serving_former_members().is_empty()
    }

    /// Returns the names of current and former members that lag behind this node, and so may still
    /// serve removed keys. Each member, including learners, has [`PROPAGATION_TIMEOUT`] to confirm
    /// that it has caught up.
    pub async fn members_behind(&self) -> Vec<String> {
        let behind = self.unconfirmed_members().await.into_iter();
        let former = self
            .local
            .serving_former_members()
            .into_iter()
            .map(|record| format!("{} (a former member)", record.name));
        behind
            .map(|(member, _)| member.member.name)
            .chain(former)
            .collect()
    }

    /// Returns the members that don't confirm within [`PROPAGATION_TIMEOUT`] that they have caught
    /// up with this node, each with whether it has responded at all.
    pub(crate) async fn unconfirmed_members(&self) -> Vec<(MemberView, bool)> {
        let view = self.local.view();
        let index = self.local.applied_index();
        let others = view
            .members
            .iter()
            .filter(|member| member.id != view.node_id);

        let checks = others.map(|member| async move {
            let mut responds = false;
            let wait = self.until_confirmed_by(member, index, &mut responds);
            let has_timed_out = tokio::time::timeout(PROPAGATION_TIMEOUT, wait)
                .await
                .is_err();
            has_timed_out.then(|| (member.clone(), responds))
        });

        futures_util::future::join_all(checks)
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Waits until `member` has applied `index`. Returns false as soon as the member doesn't
    /// respond.
    async fn until_applied_by(&self, member: &MemberView, index: u64) -> bool {
        while let Some(applied) = self.applied_by(member).await {
            if applied >= index {
                return true;
            }
            tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
        }
        false
    }

    /// Waits until `member` reports that it has applied `index`. Unlike [`Self::until_applied_by`],
    /// keeps querying a member that doesn't respond or reports no index. Sets `responds` if the
    /// member reports any index.
    async fn until_confirmed_by(&self, member: &MemberView, index: u64, responds: &mut bool) {
        loop {
            let applied = self.applied_by(member).await;
            *responds |= applied.is_some();
            if applied.is_some_and(|applied| applied >= index) {
                return;
            }
            tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
        }
    }

    /// Queries `member` for the index of the last log entry that it has applied. Returns `None` if
    /// it does not respond or does not report the index.
    async fn applied_by(&self, member: &MemberView) -> Option<u64> {
        let status = MemberResponse::query(&self.dialer, member, 1, DESCRIBE_TIMEOUT)
            .await
            .into_status()
            .ok()?;
        self.last_reports.record(&status);
        status.applied
    }
}
