//! A mock second voter for tests that run Raft without a network.

use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use tokio::sync::watch;

use crate::{Member, NodeId, RaftSnapshotFile, Snapshot, TypeConfig, Vote};

type Failure = RPCError<TypeConfig>;

/// Mock voter that grants every vote and acknowledges heartbeats immediately.
#[derive(Clone)]
pub struct FakeVoter {
    /// Whether the voter accepts entries. Until it does, the leader can't tell what is committed.
    accepts_entries: watch::Receiver<bool>,
}

impl FakeVoter {
    /// Creates the voter, and a sender that controls whether it accepts entries.
    pub fn new(accepts_entries: bool) -> (watch::Sender<bool>, Self) {
        let (sender, accepts_entries) = watch::channel(accepts_entries);
        (sender, Self { accepts_entries })
    }
}

impl RaftNetworkFactory<TypeConfig> for FakeVoter {
    type Network = Self;

    async fn new_client(&mut self, _target: NodeId, _member: &Member) -> Self {
        self.clone()
    }
}

impl RaftNetworkV2<TypeConfig> for FakeVoter {
    type SnapshotData = RaftSnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failure> {
        let is_heartbeat = request.entries.is_empty();
        if !is_heartbeat
            && self
                .accepts_entries
                .wait_for(|accepts| *accepts)
                .await
                .is_err()
        {
            // The test has ended.
            std::future::pending::<()>().await;
        }
        Ok(Ok(request.last_log_id()))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        Ok(VoteResponse::new(request.vote, request.last_log_id, true))
    }

    async fn full_snapshot(
        &mut self,
        _vote: Vote,
        _snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        std::future::pending().await
    }
}
