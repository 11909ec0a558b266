//! Serves the calls that are not part of openraft, such as status queries, forwarded proposals and
//! membership changes.
//!
//! Every handler first authenticates the calling node. `caller` accepts any node with a trusted
//! certificate, unless a disaster recovery has [excluded](keswick_storage::Departure::Excluded) it.
//! `calling_member` and `ensure_member` also require that the node is a member.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::MEMBERSHIP_TIMEOUT;
use keswick_base::name::is_valid_name;
use keswick_state_machine::{LoggedCommand, Reply, codec};
use keswick_wire::diagnosis::ReportScope;
use tonic::{Request, Response, Status};
use tracing::Instrument as _;

use super::{NodeServer, with_time_limit};
use crate::error::{ClusterError, SnapshotReadError};
use crate::limits::{CLUSTER_CALL_TIMEOUT_MAX, KEYSTORE_PROBE_TIMEOUT, PROPOSE_TIMEOUT};
use crate::messages::RemovalRequest;
use crate::transport::proto::control_service_server::ControlService;
use crate::transport::proto::report_request::Scope;
use crate::transport::refusal::{error_status, excludes_caller};
use crate::transport::traced::server_span;
use crate::transport::{convert, probe, proto, root_keys};

impl NodeServer {
    /// Records a second cluster with the same ID, if a rejected status query reveals one.
    ///
    /// Two halves of a cluster may each have been recovered without the other. In that case, both
    /// sides have excluded each other: this node's `rejection` says that the caller is excluded,
    /// and the caller sends its name in `recovered_as` because it has excluded this node.
    fn record_duplicate_cluster(&self, rejection: &Status, recovered_as: &str) {
        if excludes_caller(rejection) && is_valid_name(recovered_as) {
            self.control.record_duplicate(recovered_as);
        }
    }
}

#[tonic::async_trait]
impl ControlService for NodeServer {
    async fn describe(
        &self,
        request: Request<proto::DescribeRequest>,
    ) -> Result<Response<proto::DescribeResponse>, Status> {
        use proto::describe_response::State;

        if let Err(rejection) = self.caller(&request) {
            self.record_duplicate_cluster(&rejection, &request.get_ref().recovered_as);
            return Err(rejection);
        }

        // Fail if the disk hangs. Callers of all releases then treat this node as unavailable.
        self.control.check_disk().map_err(error_status)?;

        let description = self.control.describe().await;
        let settings = description.settings;
        let state = if description.is_fresh {
            State::Fresh
        } else {
            State::Member
        };

        Ok(Response::new(proto::DescribeResponse {
            node: Some(convert::member_to(description.id, &description.member)),
            state: state.into(),
            has_empty_log: description.has_empty_log,
            unlisted_cluster_id: description
                .unlisted_cluster_id
                .map(|id| id.0.to_vec().into())
                .unwrap_or_default(),
            root_key_ids: root_keys::ids_to(&description.root_keys),
            used_root_key_ids: root_keys::ids_to(&description.used_root_keys),
            disk_full: description.is_disk_full,
            takes_revocations: description.takes_revocations,
            can_migrate: description.can_migrate,
            applied: description.applied,
            version: description.version,
            phase: description.phase,
            level: description.support.level,
            level_age_seconds: description.support.age.as_secs(),
            clean_epoch: description.clean_epoch,
            renews_database: description.renews_database,
            duplicates: description.duplicates,
            expects_cluster: description.expects_cluster,
            rejects_leader: description.rejects_leader,
            copies_in_data_directory: description.other_copies.inside_count,
            other_copies: description.other_copies.paths,
            memory_limit: description.memory_limit,
            has_left: description.has_left,
            has_quorum: description.has_quorum,
            process_id: description.process_id,
            site: description.site,
            last_log_id: description.last_log_id.as_ref().map(convert::log_id_to),
            raise_level_after_seconds: description.support.delay.as_secs(),
            stale_reads_ms: settings.map(|settings| {
                u64::try_from(settings.stale_reads.as_millis()).unwrap_or(u64::MAX)
            }),
            keep_deleted_hours: settings.map(|settings| settings.keep_deleted_hours),
            rotate_every_hours: settings.map(|settings| settings.rotate_every_hours),
            backups: description.backups.map(|status| proto::BackupStatus {
                interval_seconds: status.interval_seconds,
                latest: status.latest,
                checked_at: status.checked_at,
                is_candidate: status.is_candidate,
                is_writing: status.is_writing,
            }),
        }))
    }

    async fn report(
        &self,
        request: Request<proto::ReportRequest>,
    ) -> Result<Response<proto::ReportResponse>, Status> {
        let peer = self.peer(&request)?;
        self.ensure_member(peer.node)?;

        // A diagnosis asks for this node's clock only (the default), for all facts about the node,
        // or for the facts together with a support bundle.
        let scope = match request.get_ref().scope() {
            Scope::Unspecified => ReportScope::Clock,
            Scope::Facts => ReportScope::Facts,
            Scope::Bundle => ReportScope::Bundle,
        };
        if scope == ReportScope::Bundle {
            // A support bundle contains this node's settings and log. Only a
            // caller whose certificate proves that it has a root key may read them. A
            // policy change requires the same proof, so reuse its check.
            self.ensure_may_change_policies(&peer)?;
        }

        // The facts are computed from the whole state. Do that in a blocking job, so that it
        // doesn't delay the heartbeats.
        let control = Arc::clone(&self.control);
        let encode_report = move || serde_json::to_vec(&control.report(scope)?).ok();
        let json = match scope {
            ReportScope::Clock => encode_report(),
            ReportScope::Facts | ReportScope::Bundle => {
                let job = self
                    .storage
                    .blocking()
                    .run("write a report", move || Ok(encode_report()));
                job.await.unwrap_or_default()
            }
        };
        // The response is empty if there is no report, as while this node is starting or stopping.
        Ok(Response::new(proto::ReportResponse {
            json: json.unwrap_or_default().into(),
        }))
    }

    async fn list_snapshot_files(
        &self,
        request: Request<proto::ListSnapshotFilesRequest>,
    ) -> Result<Response<proto::ListSnapshotFilesResponse>, Status> {
        let peer = self.peer(&request)?;
        self.ensure_member(peer.node)?;

        let proto::ListSnapshotFilesRequest { newer_than, job } = request.into_inner();
        let json = match serde_json::from_slice(&job) {
            Ok(times) => serde_json::to_vec(&self.control.merge_job_times(times)),
            Err(_) => serde_json::to_vec(&self.control.list_snapshot_files(newer_than).await),
        };
        Ok(Response::new(proto::ListSnapshotFilesResponse {
            json: json.unwrap_or_default().into(),
        }))
    }

    async fn read_snapshot_file(
        &self,
        request: Request<proto::ReadSnapshotFileRequest>,
    ) -> Result<Response<proto::ReadSnapshotFileResponse>, Status> {
        let peer = self.peer(&request)?;
        self.ensure_member(peer.node)?;

        let proto::ReadSnapshotFileRequest { name, offset } = request.into_inner();
        let mut response = proto::ReadSnapshotFileResponse::default();
        match self.control.read_snapshot_file(name, offset).await {
            Ok(chunk) => response.chunk = chunk,
            Err(SnapshotReadError::NotListed) => response.is_missing = true,
            Err(SnapshotReadError::Failed(error)) => response.error = error,
        }
        Ok(Response::new(response))
    }

    async fn propose(
        &self,
        request: Request<proto::ProposeRequest>,
    ) -> Result<Response<proto::ProposeResponse>, Status> {
        let peer = self.peer(&request)?;
        self.ensure_member(peer.node)?;

        let span = server_span(&request, "Propose");
        let request = request.into_inner();
        let command = match LoggedCommand::decode(&request.command) {
            Ok(LoggedCommand::Known(command)) => command,
            // The command comes from a newer release, and this node can't read it.
            Ok(LoggedCommand::Newer(newer)) => {
                return Err(error_status(ClusterError::Outdated(
                    newer.requirement().to_string(),
                )));
            }
            Err(error) => return Err(convert::ConvertError::from(error).into()),
        };

        if command.changes_policies() {
            self.ensure_may_change_policies(&peer)?;
        }

        let timeout = Duration::from_millis(request.timeout_ms.into()).min(PROPOSE_TIMEOUT);
        let handler = async {
            let committed = self.control.propose(command, timeout).await?;
            let reply = codec::encode(&Reply(committed.outcomes));
            Ok(proto::ProposeResponse {
                reply: reply.map_err(convert::ConvertError::from)?.into(),
                log_id: Some(convert::log_id_to(&committed.log_id)),
            })
        };

        with_time_limit(PROPOSE_TIMEOUT, handler)
            .instrument(span.clone())
            .await
            .inspect_err(|_| {
                span.record("otel.status_code", "ERROR");
            })
    }

    async fn read_barrier(
        &self,
        request: Request<proto::ReadBarrierRequest>,
    ) -> Result<Response<proto::ReadBarrierResponse>, Status> {
        self.calling_member(&request)?;
        let handler = async {
            let log_id = self.control.read_index().await.map_err(error_status)?;
            Ok(proto::ReadBarrierResponse {
                log_id: log_id.as_ref().map(convert::log_id_to),
            })
        };
        with_time_limit(CLUSTER_CALL_TIMEOUT_MAX, handler).await
    }

    async fn admit(
        &self,
        request: Request<proto::AdmitRequest>,
    ) -> Result<Response<proto::AdmitResponse>, Status> {
        self.calling_member(&request)?;
        let request = request.into_inner();
        let name = request.name;
        let address = request.address;

        let handler = async {
            let log_id = self.control.admit(name, address, request.as_voter).await?;
            let log_id = Some(convert::log_id_to(&log_id));
            Ok(proto::AdmitResponse { log_id })
        };
        with_time_limit(MEMBERSHIP_TIMEOUT, handler).await
    }

    async fn promote(
        &self,
        request: Request<proto::PromoteRequest>,
    ) -> Result<Response<proto::PromoteResponse>, Status> {
        self.calling_member(&request)?;
        let proto::PromoteRequest { name, force } = request.into_inner();
        let handler = async {
            let log_id = self.control.promote(name, force).await?;
            let log_id = Some(convert::log_id_to(&log_id));
            Ok(proto::PromoteResponse { log_id })
        };
        with_time_limit(MEMBERSHIP_TIMEOUT, handler).await
    }

    async fn demote(
        &self,
        request: Request<proto::DemoteRequest>,
    ) -> Result<Response<proto::DemoteResponse>, Status> {
        self.calling_member(&request)?;
        let handler = async {
            let log_id = self.control.demote(request.into_inner().name).await?;
            let log_id = Some(convert::log_id_to(&log_id));
            Ok(proto::DemoteResponse { log_id })
        };
        with_time_limit(MEMBERSHIP_TIMEOUT, handler).await
    }

    async fn transfer_leadership(
        &self,
        request: Request<proto::TransferLeadershipRequest>,
    ) -> Result<Response<proto::TransferLeadershipResponse>, Status> {
        self.calling_member(&request)?;
        let handler = async {
            let name = request.into_inner().name;
            self.control.transfer_leadership(name).await?;
            Ok(proto::TransferLeadershipResponse {})
        };
        with_time_limit(MEMBERSHIP_TIMEOUT, handler).await
    }

    async fn remove(
        &self,
        request: Request<proto::RemoveRequest>,
    ) -> Result<Response<proto::RemoveResponse>, Status> {
        let caller = self.caller(&request)?;
        let request = request.into_inner();
        // A node that removes itself need not be a member. It retries if the response is lost, and
        // its first attempt may have removed it by then.
        if request.node_id != Some(caller) {
            self.ensure_member(caller)?;
        }

        let removal = RemovalRequest {
            name: request.name,
            id: request.node_id,
            force: request.force,
        };
        let handler = async {
            let log_id = Some(convert::log_id_to(&self.control.remove(removal).await?));
            Ok(proto::RemoveResponse { log_id })
        };
        with_time_limit(MEMBERSHIP_TIMEOUT, handler).await
    }

    async fn pre_vote(
        &self,
        request: Request<proto::PreVoteRequest>,
    ) -> Result<Response<proto::PreVoteResponse>, Status> {
        let candidate = self.caller(&request)?;
        let request = request.into_inner();
        let last_log_id = request.last_log_id.map(convert::log_id_from);

        let reply = self
            .elections
            .pre_vote(candidate, request.process_id, last_log_id)
            .await;
        Ok(Response::new(proto::PreVoteResponse {
            granted: reply.is_granted,
            can_reach: reply.can_reach,
        }))
    }

    async fn call_back(
        &self,
        request: Request<proto::CallBackRequest>,
    ) -> Result<Response<proto::CallBackResponse>, Status> {
        let caller = self.calling_member(&request)?;
        let request = request.into_inner();
        let timeout =
            Duration::from_millis(request.timeout_ms.into()).min(CLUSTER_CALL_TIMEOUT_MAX);

        // The calling node wants to know whether this node can connect to it. An empty `error`
        // means that it can, or that this is unknown. `LeaderUnreachable` stands for any node that
        // can't be reached, whether or not it is the leader.
        let error = match self
            .elections
            .call_back(caller, Some(request.process_id), timeout)
            .await
        {
            Err(ClusterError::LeaderUnreachable(reason)) => reason.text,
            // Other errors occur over a working connection, for example if the caller's disk is
            // slow.
            _ => String::new(),
        };
        Ok(Response::new(proto::CallBackResponse { error }))
    }

    async fn forget_leader(
        &self,
        request: Request<proto::ForgetLeaderRequest>,
    ) -> Result<Response<proto::ForgetLeaderResponse>, Status> {
        // The calling leader is transferring its leadership. This node must forget that leader
        // before it can vote for the successor.
        let leader = self.caller(&request)?;
        let handler = async {
            self.elections
                .forget_leader_if_current(leader)
                .await
                .map_err(error_status)?;
            Ok(proto::ForgetLeaderResponse {})
        };
        with_time_limit(CLUSTER_CALL_TIMEOUT_MAX, handler).await
    }

    async fn trigger_election(
        &self,
        request: Request<proto::TriggerElectionRequest>,
    ) -> Result<Response<proto::TriggerElectionResponse>, Status> {
        self.calling_member(&request)?;
        self.control
            .trigger_election()
            .await
            .map_err(error_status)?;
        Ok(Response::new(proto::TriggerElectionResponse {}))
    }

    async fn notify_removal(
        &self,
        request: Request<proto::NotifyRemovalRequest>,
    ) -> Result<Response<proto::NotifyRemovalResponse>, Status> {
        // The handler decides itself whether to trust the sender, which may be a former member.
        let sender = self.caller(&request)?;
        self.control.handle_removal_notification(sender).await;
        Ok(Response::new(proto::NotifyRemovalResponse {}))
    }

    async fn probe_keystore(
        &self,
        request: Request<proto::ProbeKeystoreRequest>,
    ) -> Result<Response<proto::ProbeKeystoreResponse>, Status> {
        self.calling_member(&request)?;
        let probe = probe::probe_from(request.into_inner());
        let handler = async {
            Ok(probe::probe_response_to(
                self.control.probe_keystore(probe).await,
            ))
        };
        with_time_limit(KEYSTORE_PROBE_TIMEOUT, handler).await
    }

    async fn request_root_key(
        &self,
        request: Request<proto::RequestRootKeyRequest>,
    ) -> Result<Response<proto::RequestRootKeyResponse>, Status> {
        // Don't check membership here: `root_key_for` does so after it has caught up with the
        // leader. The response has an empty root key if the request is malformed or refused.
        let node = self.caller(&request)?;
        let Some(request) = root_keys::request_from(request.get_ref()) else {
            return Ok(Response::new(proto::RequestRootKeyResponse::default()));
        };

        let handler = async {
            let root_key = self
                .control
                .root_key_for(node, request)
                .await
                .map_err(error_status)?
                .unwrap_or_default()
                .into();
            Ok(proto::RequestRootKeyResponse { root_key })
        };
        with_time_limit(CLUSTER_CALL_TIMEOUT_MAX, handler).await
    }
}
