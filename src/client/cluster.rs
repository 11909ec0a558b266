//! Client calls that manage cluster membership and the root key. All except `unseal` require the
//! admin identity.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use keswick_base::secret::SecretString;
use keswick_wire::cluster::{
    self, ClusterStatus, JoinRequest, KeyShareStatus, MemberChangeRequest, RotationSummary,
    UpgradeSummary,
};
use keswick_wire::migration::MigrationReport;
use keswick_wire::routes;
use reqwest::Method;

use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::transport::Call;
use crate::{Client, NameKind, RESPONSE_BYTES_MAX, path, read};

/// Timeout for a membership change. A new member first has to catch up with the cluster's data.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(2 * 60);
/// Timeout for submitting a key share.
const UNSEAL_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for an operation that rewrites all stored data.
pub(crate) const REWRITE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Maximum size of the report of a migration, which names up to 20,000 keys.
const MIGRATION_REPORT_BYTES_MAX: usize = 16 << 20;

impl Client {
    /// `GET /v1/cluster/status`: returns the cluster status as seen by the responding node.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, ClientError> {
        self.get(
            routes::CLUSTER_STATUS,
            RESPONSE_BYTES_MAX,
            cluster::parse_cluster_status,
        )
        .await
    }

    /// Returns a client of the first server that responds as a member with a quorum, and its
    /// status. Without such a server, returns the most informative result.
    pub async fn find_member(&self) -> Result<(Self, ClusterStatus), ClientError> {
        let query = async |server: Self| {
            let call = Call::new(Method::GET, routes::CLUSTER_STATUS);
            let response = server
                .attempt_with(&server.transport, &server.endpoints[0], &call)
                .await?;
            let status = read(response, RESPONSE_BYTES_MAX, cluster::parse_cluster_status).await?;
            Ok((server, status))
        };
        // Rank the results by how informative they are.
        let rank = |result: &Result<(Self, ClusterStatus), ClientError>| match result {
            Ok((_, status)) if status.has_quorum() => 4,
            Ok((_, status)) if status.is_from_member() => 3,
            Ok(_) => 2,
            Err(ClientError::Connection { .. }) => 0,
            Err(_) => 1,
        };

        let mut responses = self
            .servers()
            .into_iter()
            .map(query)
            .collect::<FuturesUnordered<_>>();
        let mut results = Vec::new();
        while let Some(result) = responses.next().await {
            match result {
                Ok((server, status)) if status.has_quorum() => return Ok((server, status)),
                other => results.push(other),
            }
        }

        results
            .into_iter()
            .max_by_key(rank)
            .unwrap_or(Err(ClientError::NotClustered))
    }

    /// `POST /v1/cluster/replace/`: replaces a member that has lost its disk.
    pub async fn replace_member(&self, name: &str) -> Result<(), ClientError> {
        let path = path(routes::CLUSTER_REPLACE, NameKind::Member, name)?;
        self.send_expecting_success(membership_call(&path)).await
    }

    /// `POST /v1/cluster/erase`: makes the members erase deleted and expired keys from their disks.
    pub async fn erase_deleted_keys(&self) -> Result<cluster::ErasureSummary, ClientError> {
        let call = membership_call(routes::CLUSTER_ERASE);
        let response = self.send(&call).await?.into_success().await?;
        read(response, RESPONSE_BYTES_MAX, cluster::parse_erasure_summary).await
    }

    /// `POST /v1/cluster/bootstrap`: founds an empty cluster on nodes that wait because of
    /// `cluster.id`.
    pub async fn bootstrap_cluster(&self) -> Result<(), ClientError> {
        self.send_expecting_success(membership_call(routes::CLUSTER_BOOTSTRAP))
            .await
    }

    /// `POST /v1/cluster/join`: adds a node that doesn't belong to a cluster yet.
    pub async fn join_member(&self, request: &JoinRequest) -> Result<(), ClientError> {
        let mut call = membership_call(routes::CLUSTER_JOIN).with_body(cluster::join(request));
        call.has_json_content_type = true;
        self.send_expecting_success(call).await
    }

    /// `POST /v1/cluster/promote/`: promotes a learner to voter. With `force`, the learner may be
    /// unreachable.
    pub async fn promote_member(&self, name: &str, force: bool) -> Result<(), ClientError> {
        let path = path(routes::CLUSTER_PROMOTE, NameKind::Member, name)?;
        self.send_expecting_success(membership_call_with_force(&path, force))
            .await
    }

    /// `POST /v1/cluster/demote/`: makes a voter a learner.
    pub async fn demote_member(&self, name: &str) -> Result<(), ClientError> {
        let path = path(routes::CLUSTER_DEMOTE, NameKind::Member, name)?;
        self.send_expecting_success(membership_call(&path)).await
    }

    /// `POST /v1/cluster/transfer-leadership/`: makes a voter the leader.
    pub async fn transfer_leadership(&self, name: &str) -> Result<(), ClientError> {
        let path = path(routes::CLUSTER_TRANSFER_LEADERSHIP, NameKind::Member, name)?;
        self.send_expecting_success(membership_call(&path)).await
    }

    /// `POST /v1/cluster/end-takeover`: declares that no more keys of the lost site will be merged.
    pub async fn end_takeover(&self) -> Result<(), ClientError> {
        self.send_expecting_success(membership_call(routes::CLUSTER_END_TAKEOVER))
            .await
    }

    /// `POST /v1/cluster/essential-key/add/`: lets nodes without a quorum encrypt, and generate
    /// data keys and HMACs, with a key.
    pub async fn add_essential_key(&self, name: &str) -> Result<(), ClientError> {
        let path = path(routes::CLUSTER_ESSENTIAL_KEY_ADD, NameKind::Key, name)?;
        self.send_expecting_success(membership_call(&path)).await
    }

    /// `POST /v1/cluster/essential-key/remove/`: makes an essential key an ordinary one. With
    /// `force`, members need not confirm that.
    pub async fn remove_essential_key(&self, name: &str, force: bool) -> Result<(), ClientError> {
        let path = path(routes::CLUSTER_ESSENTIAL_KEY_REMOVE, NameKind::Key, name)?;
        self.send_expecting_success(membership_call_with_force(&path, force))
            .await
    }

    /// `POST /v1/cluster/remove/`: removes a member, whether or not it is running. `force` allows
    /// the removal even if it leaves the cluster unable to commit changes.
    pub async fn remove_member(&self, name: &str, force: bool) -> Result<(), ClientError> {
        let path = path(routes::CLUSTER_REMOVE, NameKind::Member, name)?;
        self.send_expecting_success(membership_call_with_force(&path, force))
            .await
    }

    /// `POST /v1/cluster/leave`: removes the configured server from its cluster. `force` allows
    /// this even if it leaves the cluster unable to commit changes.
    ///
    /// The request is not retried, because a retry could reach a node that is no longer a member.
    ///
    /// # Errors
    ///
    /// [`ClientError::SeveralServers`] if several servers are configured, because it is unclear
    /// which one should leave.
    pub async fn leave_cluster(&self, force: bool) -> Result<(), ClientError> {
        let [endpoint] = self.endpoints.as_slice() else {
            let count = self.endpoints.len();
            return Err(ClientError::SeveralServers { count });
        };

        let call = membership_call_with_force(routes::CLUSTER_LEAVE, force);
        let response = self.send_once_to(endpoint, &call).await?;
        response.into_success().await.map(drop)
    }

    /// `POST /v1/cluster/root-key/rotate`: re-encrypts all stored data with the new root key.
    ///
    /// The request is not retried, because a retry would start another rotation. `allow_former`
    /// permits rotating back to a previously used root key.
    pub async fn rotate_root_key(
        &self,
        allow_former: bool,
    ) -> Result<RotationSummary, ClientError> {
        let endpoint = self.responsive_endpoint().await?;
        let path = if allow_former {
            &format!("{}?allow_former_key", routes::CLUSTER_ROOT_KEY_ROTATE)
        } else {
            routes::CLUSTER_ROOT_KEY_ROTATE
        };

        let call = Call::new(Method::POST, path).with_timeout(REWRITE_TIMEOUT);
        let response = self.send_once_to(&endpoint, &call).await?;
        read(
            response,
            RESPONSE_BYTES_MAX,
            cluster::parse_rotation_summary,
        )
        .await
    }

    /// `POST /v1/cluster/upgrade`: raises the feature level to the highest one that all members
    /// support.
    pub async fn upgrade(&self) -> Result<UpgradeSummary, ClientError> {
        let call =
            Call::new(Method::POST, routes::CLUSTER_UPGRADE).with_timeout(MEMBERSHIP_TIMEOUT);
        let response = self.send(&call).await?.into_success().await?;
        read(response, RESPONSE_BYTES_MAX, cluster::parse_upgrade_summary).await
    }

    /// `POST /v1/cluster/unseal`: submits a share of the root key to all servers concurrently,
    /// without retries. Needs no permission.
    ///
    /// Returns one result per server, in the configured order.
    pub async fn unseal(&self, share: &SecretString) -> Vec<Result<KeyShareStatus, ClientError>> {
        let call = Call::new(Method::POST, routes::CLUSTER_UNSEAL)
            .with_body(share.expose().as_bytes().to_vec())
            .with_timeout(UNSEAL_TIMEOUT);

        let results = self
            .send_to_all(&call, cluster::parse_key_share_status)
            .await;
        results.into_iter().map(|result| Ok(result?.0)).collect()
    }

    /// `POST /v1/cluster/migrate/`: starts or ends a keystore migration.
    ///
    /// The request is not retried, because a retry would be rejected as already done.
    pub async fn migrate(&self, step: &str) -> Result<MigrationReport, ClientError> {
        let endpoint = self.responsive_endpoint().await?;
        let response = self
            .send_once_to(
                &endpoint,
                &membership_call(&format!("{}{step}", routes::CLUSTER_MIGRATE)),
            )
            .await?;
        read(response, MIGRATION_REPORT_BYTES_MAX, MigrationReport::parse).await
    }

    /// Picks a responsive server for a request that must not be retried. Servers are tested with a
    /// cluster status request.
    async fn responsive_endpoint(&self) -> Result<Endpoint, ClientError> {
        if let [endpoint] = self.endpoints.as_slice() {
            return Ok(endpoint.clone());
        }
        let response = self
            .send(&Call::new(Method::GET, routes::CLUSTER_STATUS))
            .await?;
        Ok(response.into_success().await?.endpoint)
    }
}

fn membership_call_with_force(path: &str, force: bool) -> Call {
    membership_call(path).with_body(cluster::member_change(&MemberChangeRequest { force }))
}

fn membership_call(path: &str) -> Call {
    Call::new(Method::POST, path).with_timeout(MEMBERSHIP_TIMEOUT)
}
