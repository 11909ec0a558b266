//! Calls to other nodes for their status, proposals, read barriers and elections.

use std::time::Duration;

use keswick_crypto::at_rest::ClusterId;
use keswick_state_machine::{Command, Reply, codec};
use keswick_storage::{LogId, Member, NodeId};
use keswick_wire::diagnosis::{NodeReport, ReportScope};
use tokio::time::Instant;
use tracing::Instrument as _;

use super::Dialer;
use super::link::{CallError, call_over, request_with_timeout};
use crate::error::{ClusterError, ProposeError};
use crate::messages::{
    CommittedBatch, LevelSupport, NodeDescription, NodeRef, PreVoteReply, SnapshotStatus,
};
use crate::settings::MemberSettings;
use crate::transport::channel::{Connection, DialError};
use crate::transport::proto::describe_response::State;
use crate::transport::proto::report_request::Scope;
use crate::transport::refusal::{cluster_error, is_exclusion};
use crate::transport::root_keys::ids_from;
use crate::transport::traced::{call_span, inject_trace_context};
use crate::transport::{convert, proto};
use crate::view::OtherCopies;

/// How long a node needs after its start to learn that a disaster recovery has excluded it. It
/// learns that from the error with which this cluster responds to its calls.
const EXCLUSION_NOTICE_TIME: Duration = Duration::from_secs(3);

impl Dialer {
    /// Queries the status of whichever node listens at `address`. The `timeout` doesn't include
    /// this process's first DNS lookup of the host, so that a slow lookup doesn't make a running
    /// node seem stopped.
    pub(crate) async fn describe(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<NodeDescription, ClusterError> {
        let (response, certificate_id) = Box::pin(self.describe_address(address, timeout))
            .await
            .map_err(|error| cluster_error(&error))?;
        description(response, certificate_id)
    }

    /// Queries the status of the member `node`, reusing the existing connection to it.
    pub(crate) async fn describe_member(
        &self,
        node: NodeId,
        member: &Member,
        timeout: Duration,
    ) -> Result<NodeDescription, ClusterError> {
        let request = request_with_timeout(proto::DescribeRequest::default(), timeout);
        let response = self
            .control(
                NodeRef::new(node, member),
                timeout,
                |mut client| async move { client.describe(request).await },
            )
            .await
            .map_err(|error| cluster_error(&error))?;
        description(response, node)
    }

    /// Requests the facts about the member `node` for a diagnosis. Returns `None` if the member
    /// doesn't respond, or is starting or stopping.
    pub(crate) async fn report(
        &self,
        node: NodeId,
        member: &Member,
        scope: ReportScope,
        timeout: Duration,
    ) -> Option<NodeReport> {
        let scope = match scope {
            // In the protocol, the default scope stands for the clock alone.
            ReportScope::Clock => Scope::Unspecified,
            ReportScope::Facts => Scope::Facts,
            ReportScope::Bundle => Scope::Bundle,
        };
        let request = request_with_timeout(
            proto::ReportRequest {
                scope: scope.into(),
            },
            timeout,
        );

        let call = self.control(
            NodeRef::new(node, member),
            timeout,
            |mut client| async move { client.report(request).await },
        );
        let response = call.await.ok()?;
        serde_json::from_slice(&response.json).ok()
    }

    /// Forwards `command` to `leader`, which writes it to the log.
    pub(crate) async fn propose(
        &self,
        leader: NodeId,
        member: &Member,
        command: &Command,
        timeout: Duration,
    ) -> Result<CommittedBatch, ProposeError> {
        let request = proto::ProposeRequest {
            command: command.encode()?.into(),
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        };
        let span = call_span("Propose", &member.name, &member.cluster_address);
        let mut request = request_with_timeout(request, timeout);
        inject_trace_context(&span, request.metadata_mut());

        let response = self
            .control(
                NodeRef::new(leader, member),
                timeout,
                |mut client| async move { client.propose(request).await },
            )
            .instrument(span.clone())
            .await
            .map_err(|error| {
                span.record("otel.status_code", "ERROR");
                cluster_error(&error)
            })?;

        let Reply(outcomes) = codec::decode(&response.reply)?;
        let log_id = response.log_id.map(convert::log_id_from);
        let invalid_response =
            || ProposeError::InvalidResponse("an entry without a log position".to_owned());
        Ok(CommittedBatch {
            outcomes,
            log_id: log_id.ok_or_else(invalid_response)?,
        })
    }

    /// Asks the leader for the read index: the log ID that a node must have applied before it can
    /// serve a linearizable read.
    pub(crate) async fn read_index(
        &self,
        leader: NodeId,
        member: &Member,
        timeout: Duration,
    ) -> Result<Option<LogId>, ClusterError> {
        let request = request_with_timeout(proto::ReadBarrierRequest {}, timeout);
        let response = self
            .control(
                NodeRef::new(leader, member),
                timeout,
                |mut client| async move { client.read_barrier(request).await },
            )
            .await
            .map_err(|error| cluster_error(&error))?;
        Ok(response.log_id.map(convert::log_id_from))
    }

    /// Asks `node` whether it would vote for this node, whose log ends with `last_log_id`.
    pub(crate) async fn pre_vote(
        &self,
        node: NodeId,
        member: &Member,
        last_log_id: Option<LogId>,
        timeout: Duration,
    ) -> Result<PreVoteReply, ClusterError> {
        let last_log_id = last_log_id.as_ref().map(convert::log_id_to);
        let request = request_with_timeout(
            proto::PreVoteRequest {
                last_log_id,
                process_id: Some(self.process_id),
            },
            timeout,
        );

        let call = self.control(
            NodeRef::new(node, member),
            timeout,
            |mut client| async move { client.pre_vote(request).await },
        );

        match call.await {
            Ok(response) => Ok(PreVoteReply {
                is_granted: response.granted,
                can_reach: response.can_reach,
            }),
            Err(error) => Err(cluster_error(&error)),
        }
    }

    /// Waits until the process of `node` seems to have exited: a connection to it has closed, and
    /// its machine refuses a new one. Timeouts and other errors don't count, because the network or
    /// a busy machine may cause them.
    pub(crate) async fn until_exited(&self, node: NodeId, member: &Member) {
        // An exit shows as a connection that closes, followed by a refused attempt to reconnect.
        let links = self.links(node, member);
        links.calls.until_refused_after_close().await;
    }

    /// Asks the follower `node` to stop following its leader, so that it can vote for the next
    /// candidate.
    pub(crate) async fn forget_leader(
        &self,
        node: NodeId,
        member: &Member,
        timeout: Duration,
    ) -> Result<(), ClusterError> {
        let request = request_with_timeout(proto::ForgetLeaderRequest {}, timeout);
        let call = self.control(
            NodeRef::new(node, member),
            timeout,
            |mut client| async move { client.forget_leader(request).await },
        );
        without_result(call.await)
    }

    /// Notifies `node` that it was removed from the cluster, and waits until it has handled the
    /// notification.
    pub(crate) async fn notify_removal(
        &self,
        node: NodeId,
        member: &Member,
        timeout: Duration,
    ) -> Result<(), ClusterError> {
        let request = request_with_timeout(proto::NotifyRemovalRequest {}, timeout);
        let call = self.control(
            NodeRef::new(node, member),
            timeout,
            |mut client| async move { client.notify_removal(request).await },
        );
        without_result(call.await)
    }

    /// Asks `node` to campaign immediately.
    pub(crate) async fn trigger_election(
        &self,
        node: NodeId,
        member: &Member,
        timeout: Duration,
    ) -> Result<(), ClusterError> {
        let request = request_with_timeout(proto::TriggerElectionRequest {}, timeout);
        let call = self.control(
            NodeRef::new(node, member),
            timeout,
            |mut client| async move { client.trigger_election(request).await },
        );
        without_result(call.await)
    }

    /// Queries the status of the node at `address`, and also returns the node ID from its
    /// certificate. Uses a separate connection, because the ID is not known in advance.
    async fn describe_address(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<(proto::DescribeResponse, NodeId), CallError> {
        let request = proto::DescribeRequest::default();
        let (connection, deadline) = self.open_any(address, timeout).await?;
        let node = connection.peer.node;
        let response = describe_over(connection, request, deadline, timeout).await?;
        Ok((response, node))
    }

    /// Opens a connection to whichever node of the cluster is at `address`. Also returns the
    /// deadline for a call over it. The `timeout` starts only after the first DNS lookup of the
    /// host, so that a slow lookup doesn't make a running node seem stopped.
    async fn open_any(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<(Connection, Instant), CallError> {
        let route = self.route(None, address);
        route.prefetch().await;

        let deadline = Instant::now() + timeout;
        match tokio::time::timeout_at(deadline, route.open()).await {
            Ok(Ok(connection)) => Ok((connection, deadline)),
            Ok(Err(error)) => Err(CallError::Unreachable(route.explain(&error))),
            Err(_elapsed) => Err(CallError::Unreachable(route.explain_timeout(timeout))),
        }
    }

    /// Returns whether `node` may be running at `address`. A server whose identity remains unknown
    /// counts too, because it could be `node`, for example with another root key.
    pub(crate) async fn is_running(&self, node: NodeId, address: &str, timeout: Duration) -> bool {
        let route = self.route(None, address);
        route.prefetch().await;

        match tokio::time::timeout(timeout, route.open()).await {
            Ok(Ok(connection)) => connection.peer.node == node,
            // A TLS error, unlike an I/O error, shows that a server has responded.
            Ok(Err(DialError::Handshake(_, error))) => {
                matches!(error.get_ref(), Some(cause) if cause.is::<rustls::Error>())
            }
            // The TLS handshake has succeeded.
            Ok(Err(DialError::Http2(_))) => true,
            _ => false,
        }
    }

    /// Returns whether the node at `address` belongs to a second cluster with the same ID.
    ///
    /// `excludes` returns whether this cluster has [excluded](keswick_storage::Departure::Excluded)
    /// a node. An excluded node belongs to a second cluster if it still has a quorum, or if it has
    /// excluded this node in turn.
    ///
    /// Unlike other calls, this one doesn't make this node leave the cluster if the peer reports it
    /// as excluded.
    pub(crate) async fn is_duplicate(
        &self,
        address: &str,
        own_name: &str,
        excludes: impl Fn(NodeId) -> bool,
        timeout: Duration,
    ) -> bool {
        let Ok((connection, deadline)) = self.open_any(address, timeout).await else {
            return false;
        };
        if !excludes(connection.peer.node) {
            return false;
        }

        // Send this node's name, so that a peer that has excluded this node records the second
        // cluster too.
        let request = proto::DescribeRequest {
            recovered_as: own_name.to_owned(),
        };
        let has_own_quorum =
            |response: &proto::DescribeResponse| response.has_quorum && !response.has_left;
        match describe_over(connection.clone(), request.clone(), deadline, timeout).await {
            Ok(response) if has_own_quorum(&response) => {
                // A node that has just started may not know of its exclusion yet. It only counts as
                // a second cluster if it still has a quorum after it had time to learn that.
                tokio::time::sleep(EXCLUSION_NOTICE_TIME).await;
                let response =
                    describe_over(connection, request, Instant::now() + timeout, timeout).await;
                response.is_ok_and(|response| has_own_quorum(&response))
            }
            Ok(_) => false,
            // The peer refuses the call with this error if it has excluded this node in turn.
            Err(error) => is_exclusion(&error),
        }
    }
}

/// Converts the result of a call whose response has no content.
fn without_result<T>(result: Result<T, CallError>) -> Result<(), ClusterError> {
    result.map(drop).map_err(|error| cluster_error(&error))
}

async fn describe_over(
    connection: Connection,
    request: proto::DescribeRequest,
    deadline: Instant,
    timeout: Duration,
) -> Result<proto::DescribeResponse, CallError> {
    let request = request_with_timeout(request, timeout);
    call_over(connection.channel, deadline, timeout, |channel| async {
        super::client(channel).describe(request).await
    })
    .await
}

/// Converts the `response` of the node whose certificate has the ID `certificate_id`.
fn description(
    response: proto::DescribeResponse,
    certificate_id: NodeId,
) -> Result<NodeDescription, ClusterError> {
    // `LeaderUnreachable` stands for any node that gives no usable response, leader or not.
    let invalid_response = |reason: &str| ClusterError::LeaderUnreachable(reason.to_owned().into());
    // Treat an unknown status as already initialized, so that no new cluster is bootstrapped by
    // mistake.
    let is_fresh = response.state() == State::Fresh;
    // A node whose attempt to join was never committed reports the ID of that cluster, which
    // doesn't list it. Other nodes leave the field empty, and the conversion then yields `None`.
    let unlisted_cluster_id = response.unlisted_cluster_id[..]
        .try_into()
        .ok()
        .map(ClusterId);
    let root_keys = ids_from(&response.root_key_ids);
    let used_root_keys = ids_from(&response.used_root_key_ids);
    let is_disk_full = response.disk_full;
    let can_migrate = response.can_migrate;
    let applied = response.applied;
    let version = response.version;
    let phase = response.phase;
    let clean_epoch = response.clean_epoch;
    let renews_database = response.renews_database;
    let duplicates = response.duplicates;

    let node = response
        .node
        .ok_or_else(|| invalid_response("empty response"))?;
    let (id, member) =
        convert::member_from(node).map_err(|error| invalid_response(&error.to_string()))?;

    if id != certificate_id {
        return Err(invalid_response(
            "the node that answered is not the one named in its certificate",
        ));
    }

    Ok(NodeDescription {
        id,
        member,
        support: LevelSupport {
            level: response.level,
            age: Duration::from_secs(response.level_age_seconds),
            delay: Duration::from_secs(response.raise_level_after_seconds),
        },
        is_fresh,
        has_empty_log: response.has_empty_log,
        unlisted_cluster_id,
        root_keys,
        used_root_keys,
        is_disk_full,
        takes_revocations: response.takes_revocations,
        can_migrate,
        applied,
        version,
        phase,
        clean_epoch,
        renews_database,
        duplicates,
        expects_cluster: response.expects_cluster,
        rejects_leader: response.rejects_leader,
        other_copies: OtherCopies {
            paths: response.other_copies,
            inside_count: response.copies_in_data_directory,
        },
        memory_limit: response.memory_limit,
        has_left: response.has_left,
        has_quorum: response.has_quorum,
        process_id: response.process_id,
        site: response.site,
        last_log_id: response.last_log_id.map(convert::log_id_from),
        backups: response.backups.map(|status| SnapshotStatus {
            interval_seconds: status.interval_seconds,
            latest: status.latest,
            checked_at: status.checked_at,
            is_candidate: status.is_candidate,
            is_writing: status.is_writing,
        }),
        // A node that doesn't report `stale_reads_ms` reports none of these settings.
        settings: response.stale_reads_ms.map(|millis| MemberSettings {
            stale_reads: Duration::from_millis(millis),
            keep_deleted_hours: response.keep_deleted_hours.unwrap_or_default(),
            rotate_every_hours: response.rotate_every_hours.unwrap_or_default(),
        }),
    })
}

#[cfg(test)]
mod tests {
    use keswick_crypto::at_rest::RootKeyId;

    use super::*;

    /// Returns a response in which a node claims to have the ID `node_id`.
    fn response(node_id: NodeId) -> proto::DescribeResponse {
        proto::DescribeResponse {
            node: Some(proto::NodeMember {
                node_id,
                member: Some(proto::Member::default()),
            }),
            state: State::Member.into(),
            has_empty_log: false,
            unlisted_cluster_id: vec![6; 16].into(),
            // The second ID is one byte too short, so the conversion drops it.
            root_key_ids: vec![vec![1; 8].into(), vec![2; 7].into()],
            used_root_key_ids: vec![vec![3; 8].into()],
            disk_full: true,
            takes_revocations: false,
            can_migrate: true,
            applied: Some(9),
            version: "v".to_owned(),
            phase: "sealed".to_owned(),
            stale_reads_ms: None,
            keep_deleted_hours: None,
            rotate_every_hours: None,
            backups: None,
            site: String::new(),
            last_log_id: None,
            level: 3,
            has_left: false,
            has_quorum: false,
            process_id: None,
            level_age_seconds: 4,
            clean_epoch: Some(5),
            renews_database: true,
            duplicates: Vec::new(),
            expects_cluster: true,
            rejects_leader: true,
            other_copies: Vec::new(),
            copies_in_data_directory: None,
            memory_limit: None,
            raise_level_after_seconds: 6,
        }
    }

    #[test]
    fn a_description_must_match_the_id_in_the_certificate() {
        let certificate_id = 7;
        assert!(description(response(7), certificate_id).is_ok());
        assert!(description(response(8), certificate_id).is_err());
        assert!(description(proto::DescribeResponse::default(), certificate_id).is_err());
    }

    #[test]
    fn a_description_has_the_fields_of_the_response() {
        let status = description(response(7), 7).expect("a description");
        assert!(status.id == 7 && !status.is_fresh && status.is_disk_full);
        // The node can only join the cluster in its `unlisted_cluster_id`.
        assert!(status.can_join(Some(ClusterId([6; 16]))));
        assert!(!status.can_join(Some(ClusterId([7; 16]))) && !status.can_join(None));
        assert!(status.can_migrate && status.expects_cluster && status.rejects_leader);
        assert_eq!((status.applied, &*status.version), (Some(9), "v"));
        assert_eq!(status.phase, "sealed");
        assert!(status.clean_epoch == Some(5) && status.renews_database);
        let age = Duration::from_secs(4);
        let (level, delay) = (3, Duration::from_secs(6));
        assert_eq!(status.support, LevelSupport { level, age, delay });
        assert_eq!(status.root_keys, [RootKeyId([1; 8])]);
        assert_eq!(status.used_root_keys, [RootKeyId([3; 8])]);
    }
}
