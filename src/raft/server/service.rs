//! Handles the control calls that other nodes make to this node. These are the calls besides Raft's
//! own messages, such as status queries, forwarded proposals and membership changes. Each is passed
//! to the component that is responsible for it. [`ControlRpc`] documents the calls.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use keswick_base::disk_budget::DiskUse;
use keswick_base::phase::Phase;
use keswick_base::version::VERSION;
use keswick_crypto::at_rest::RootKeyId;
use keswick_state_machine::Command;
use keswick_storage::{LogId, Member, NodeId};
use keswick_wire::backup::MemberSnapshots;
use keswick_wire::backup_job::BackupJobTimes;
use keswick_wire::diagnosis::{NodeReport, ReportScope};

use crate::error::{ClusterError, MembershipError, ProposeError, SnapshotReadError};
use crate::handle::RaftHandle;
use crate::messages::{
    CommittedBatch, KeystoreProbeResult, NodeDescription, RemovalRequest, RootKeyRequest,
    SharedKeystoreChallenge,
};
use crate::server::{ControlRpc, RpcFuture};

impl ControlRpc for RaftHandle {
    fn describe(&self) -> RpcFuture<'_, NodeDescription> {
        Box::pin(async {
            // On error, report the node as already initialized, so that no new cluster is
            // bootstrapped by mistake.
            let is_fresh = matches!(self.local().raft.is_initialized().await, Ok(false));
            let id = self.local().storage.node_id();
            let applied = self.local().storage.applied().load();
            let is_listed = applied.membership.membership().get_node(&id).is_some();
            let last_log_id = self.local().last_log_id();

            NodeDescription {
                id,
                member: self.local().settings.member(),
                is_fresh,
                has_empty_log: last_log_id.is_none(),
                unlisted_cluster_id: applied.state.cluster_id().filter(|_| !is_listed),
                root_keys: self.root_keys().loaded.load().to_vec(),
                used_root_keys: self.root_keys().used_root_keys(),
                is_disk_full: self.local().storage.is_nearly_full(),
                takes_revocations: self.local().storage.has_space_for(DiskUse::Revocation),
                can_migrate: **self.peers().can_migrate.load(),
                applied: Some(self.local().applied_index()),
                version: VERSION.to_owned(),
                phase: self.phase().map_or("", Phase::as_str).to_owned(),
                support: self.levels().tracker.support(),
                clean_epoch: Some(self.old_records().clean_epoch()),
                renews_database: self.old_records().renews_database.load(Ordering::SeqCst),
                // Report only what this node has seen itself. If members passed on each other's
                // reports, those would never expire.
                duplicates: self.recovery().duplicates.seen().into_iter().collect(),
                expects_cluster: self.local().settings.expects_cluster(),
                has_quorum: self
                    .local()
                    .contact_age()
                    .is_some_and(|age| age <= self.local().settings().election_timeout_max()),
                has_left: self.recovery().is_removed() || self.recovery().is_excluded(),
                process_id: Some(self.peers().dialer.process_id),
                rejects_leader: self.recovery().conflicts_with_leader(),
                other_copies: self.old_records().other_copies(),
                memory_limit: self.peers().reported_memory_limit(),
                settings: Some(self.local().settings.shared()),
                backups: **self.peers().snapshot_status.load(),
                site: self.local().settings.site.clone(),
                last_log_id,
            }
        })
    }

    fn check_disk(&self) -> Result<(), ClusterError> {
        self.local().check_disk()
    }

    fn report(&self, scope: ReportScope) -> Option<NodeReport> {
        let create_report = self.status_sources().report.get()?;
        create_report(scope)
    }

    fn list_snapshot_files(&self, newer_than: Option<i64>) -> RpcFuture<'_, MemberSnapshots> {
        Box::pin(self.list_own_files(newer_than))
    }

    fn merge_job_times(&self, times: BackupJobTimes) -> BackupJobTimes {
        let source = self.peers().snapshot_files.get();
        source.map_or(times, |source| source.merge_job_times(times))
    }

    fn read_snapshot_file(
        &self,
        name: String,
        offset: u64,
    ) -> RpcFuture<'_, Result<Bytes, SnapshotReadError>> {
        Box::pin(self.read_own_file(name, offset))
    }

    fn record_duplicate(&self, name: &str) {
        self.recovery().duplicates.record(name);
    }

    fn probe_keystore(&self, probe: SharedKeystoreChallenge) -> RpcFuture<'_, KeystoreProbeResult> {
        Box::pin(self.peers().handle_probe(probe))
    }

    fn root_key_for(
        &self,
        node: NodeId,
        request: RootKeyRequest,
    ) -> RpcFuture<'_, Result<Option<Vec<u8>>, ClusterError>> {
        Box::pin(async move {
            self.root_keys()
                .handle_root_key_request(node, &request)
                .await
        })
    }

    fn key_shares(&self, member: &Member, root_key: RootKeyId) -> Option<Vec<u8>> {
        self.root_keys().key_shares_for(member, root_key)
    }

    fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> RpcFuture<'_, Result<CommittedBatch, ProposeError>> {
        Box::pin(self.writes().propose_as_leader(command.proposals, timeout))
    }

    fn read_index(&self) -> RpcFuture<'_, Result<Option<LogId>, ClusterError>> {
        Box::pin(self.reads().read_index_as_leader())
    }

    fn admit(
        &self,
        name: String,
        address: String,
        as_voter: bool,
    ) -> RpcFuture<'_, Result<LogId, MembershipError>> {
        Box::pin(async move {
            self.membership()
                .admit_as_leader(&name, &address, as_voter)
                .await
        })
    }

    fn promote(&self, name: String, force: bool) -> RpcFuture<'_, Result<LogId, MembershipError>> {
        Box::pin(async move { self.membership().promote_as_leader(&name, force).await })
    }

    fn demote(&self, name: String) -> RpcFuture<'_, Result<LogId, MembershipError>> {
        Box::pin(async move { self.membership().demote_as_leader(&name).await })
    }

    fn transfer_leadership(&self, name: String) -> RpcFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move { self.membership().transfer_as_leader(&name).await })
    }

    fn remove(&self, removal: RemovalRequest) -> RpcFuture<'_, Result<LogId, MembershipError>> {
        Box::pin(async move { self.membership().remove_as_leader(&removal).await })
    }

    fn handle_removal_notification(&self, sender: NodeId) -> RpcFuture<'_, ()> {
        Box::pin(self.recovery().handle_removal_notification(sender))
    }

    fn trigger_election(&self) -> RpcFuture<'_, Result<(), ClusterError>> {
        Box::pin(self.elections().campaigns.campaign_for_transfer())
    }
}
