//! Requests the scheduled snapshot files of another member.

use std::time::Duration;

use bytes::Bytes;
use keswick_wire::backup::MemberSnapshots;
use keswick_wire::backup_job::BackupJobTimes;

use super::Dialer;
use super::link::{CallError, request_with_timeout};
use crate::error::{ClusterError, SnapshotReadError};
use crate::messages::NodeRef;
use crate::transport::proto;
use crate::transport::refusal::cluster_error;

impl Dialer {
    /// Returns the files of `node`, or why they are unknown.
    pub(crate) async fn list_snapshot_files(
        &self,
        node: NodeRef<'_>,
        newer_than: Option<i64>,
        timeout: Duration,
    ) -> Result<MemberSnapshots, String> {
        let job = Bytes::new();
        let json = self
            .list(
                node,
                proto::ListSnapshotFilesRequest { newer_than, job },
                timeout,
            )
            .await?;
        serde_json::from_slice(&json).map_err(|_| "invalid response".to_owned())
    }

    /// Sends `times` to `node`, and returns its own times, or `None` if it doesn't respond.
    pub(crate) async fn exchange_job_times(
        &self,
        node: NodeRef<'_>,
        times: BackupJobTimes,
        timeout: Duration,
    ) -> Option<BackupJobTimes> {
        let request = proto::ListSnapshotFilesRequest {
            newer_than: None,
            job: serde_json::to_vec(&times).ok()?.into(),
        };
        serde_json::from_slice(&self.list(node, request, timeout).await.ok()?).ok()
    }

    /// Returns the JSON with which `node` responds to `request`.
    async fn list(
        &self,
        node: NodeRef<'_>,
        request: proto::ListSnapshotFilesRequest,
        timeout: Duration,
    ) -> Result<Bytes, String> {
        let request = request_with_timeout(request, timeout);
        let call = self.control(node, timeout, |mut client| async move {
            client.list_snapshot_files(request).await
        });
        Ok(call.await.map_err(|error| reason(&error))?.json)
    }

    /// Reads the chunk at `offset` of the file `name` of `node`.
    pub(crate) async fn read_snapshot_file(
        &self,
        node: NodeRef<'_>,
        name: String,
        offset: u64,
        timeout: Duration,
    ) -> Result<Bytes, SnapshotReadError> {
        let request =
            request_with_timeout(proto::ReadSnapshotFileRequest { name, offset }, timeout);
        let call = self.control(node, timeout, |mut client| async move {
            client.read_snapshot_file(request).await
        });

        match call.await {
            Err(error) => Err(SnapshotReadError::Failed(reason(&error))),
            Ok(response) if response.is_missing => Err(SnapshotReadError::NotListed),
            Ok(response) if response.error.is_empty() => Ok(response.chunk),
            Ok(response) => Err(SnapshotReadError::Failed(response.error)),
        }
    }
}

fn reason(error: &CallError) -> String {
    match cluster_error(error) {
        ClusterError::LeaderUnreachable(reason) => reason.text,
        error => error.to_string(),
    }
}
