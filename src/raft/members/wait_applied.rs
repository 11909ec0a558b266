//! Waits until all members have applied a change.

use std::time::Duration;

use crate::limits::{DESCRIBE_TIMEOUT, PROPAGATION_TIMEOUT};
use crate::members::Members;
use crate::peers::PeerClient;
use crate::view::MemberView;

/// How often a member is polled while waiting for it to apply a change.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Members {
    /// Waits up to [`PROPAGATION_TIMEOUT`] for all members to catch up with this node. Skips members that don't
    /// respond.
    pub async fn until_applied_by_all(&self) {
        let (view, index) = (self.local.view(), self.local.applied_index());
        let others = view
            .members
            .iter()
            .filter(|member| member.id != view.node_id);
        let all = others.map(|member| self.until_applied_by(member, index));
        // Ignore a timeout: a member that lags this far catches up before it responds to clients.
        let _ =
            tokio::time::timeout(PROPAGATION_TIMEOUT, futures_util::future::join_all(all)).await;
    }

    /// Returns the names of members that lag behind this node, and so may still serve removed keys. Each member,
    /// including learners, has [`PROPAGATION_TIMEOUT`] to confirm that it has caught up.
    pub async fn members_behind(&self) -> Vec<String> {
        let behind = self.unconfirmed_members().await.into_iter();
        behind.map(|(member, _)| member.member.name).collect()
    }

    /// Returns the members that don't confirm within [`PROPAGATION_TIMEOUT`] that they have caught up with this node,
    /// each with whether it has responded at all.
    pub(crate) async fn unconfirmed_members(&self) -> Vec<(MemberView, bool)> {
        let (view, index) = (self.local.view(), self.local.applied_index());
        let others = view
            .members
            .iter()
            .filter(|member| member.id != view.node_id);
        let behind = others.map(|member| async move {
            let mut responds = false;
            let confirmed = self.until_confirmed_by(member, index, &mut responds);
            let confirmed = tokio::time::timeout(PROPAGATION_TIMEOUT, confirmed).await;
            confirmed.is_err().then(|| (member.clone(), responds))
        });
        let behind = futures_util::future::join_all(behind).await;
        behind.into_iter().flatten().collect()
    }

    async fn until_applied_by(&self, member: &MemberView, index: u64) {
        while self
            .applied_by(member)
            .await
            .is_some_and(|applied| applied < index)
        {
            tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
        }
    }

    /// Waits until `member` reports that it has applied `index`. Unlike [`Self::until_applied_by`], keeps querying a
    /// member that doesn't respond or reports no index. Sets `responds` if the member reports any index.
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

    /// Queries `member` for the index of the last log entry that it has applied. Returns `None` if it does not respond or
    /// does not report the index.
    async fn applied_by(&self, member: &MemberView) -> Option<u64> {
        let address = &member.member.cluster_address;
        let answer = self.dialer.describe(address, DESCRIBE_TIMEOUT).await;
        let answer = answer.ok().filter(|answer| answer.id == member.id)?;
        self.last_reports.record(&answer);
        answer.applied
    }
}
