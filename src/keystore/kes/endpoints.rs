//! Builds the readiness checks, ensures that only the [central servers](crate::kes::KesStore) of
//! one cluster serve requests, and returns to the first server after a failover (fail-back).
//!
//! A cluster that stores its keys itself reports its ID in response to the readiness check. This
//! server names that ID in each request, and a server of another cluster rejects the request
//! instead of reporting the key as absent.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, Method};
use keswick_base::phase::Phase;
use keswick_base::tasks::task;
use keswick_http_client::{RemoteResponse, Request};
use keswick_wire::cluster::CLUSTER_ID_HEADER;
use keswick_wire::routes;
use keswick_wire::status::parse_status;

use super::{KesStore, STORE};
use crate::StoreError;
use crate::remote::IntoStoreError as _;

/// Time between two tests of the central servers that are configured before the one in use.
pub(super) const FAIL_BACK_INTERVAL: Duration = Duration::from_secs(10);

impl KesStore {
    /// Returns whether this server is the sidecar of an application.
    pub fn is_sidecar(&self) -> bool {
        self.shared.is_sidecar
    }

    /// Returns the ID of the central cluster, or `None` if no central server has reported one.
    pub fn cluster_id(&self) -> Option<String> {
        (**self.shared.cluster_id.load()).clone()
    }

    /// Adds the ID of the central cluster to `request`. While the ID is unknown, the header is
    /// empty. Every cluster accepts an empty header, and a readiness check needs the header to get
    /// the ID in its response.
    pub(super) fn for_cluster(&self, request: Request) -> Result<Request, StoreError> {
        with_cluster_id(request, self.shared.cluster_id.load().as_deref())
    }

    /// Returns the readiness check for the servers of the central cluster.
    pub(super) fn readiness_request(&self) -> Result<Request, StoreError> {
        self.for_cluster(self.health_check(routes::READY))
    }

    /// Returns the readiness check to which the servers of all clusters respond with their ID.
    pub(super) fn request_for_cluster_id(&self) -> Result<Request, StoreError> {
        with_cluster_id(self.health_check(routes::READY), None)
    }

    /// Returns a readiness check that also passes at a central server that has lost its quorum and
    /// only decrypts (`cluster.without_quorum`).
    pub(super) fn decrypt_readiness_request(&self) -> Result<Request, StoreError> {
        self.for_cluster(self.health_check(&format!("{}?decrypt", routes::READY)))
    }

    /// Returns a request for `path`, which is a form of `/v1/ready`. A sidecar requests
    /// `/v1/status` instead, because the identity of its application may not call `/v1/ready`.
    fn health_check(&self, path: &str) -> Request {
        let path = if self.shared.is_sidecar {
            routes::STATUS
        } else {
            path
        };
        Request::new(Method::GET, path)
    }

    /// Remembers the cluster ID in the response to a readiness check, unless an ID is known
    /// already.
    pub(super) fn record_cluster_id(&self, response: &RemoteResponse) {
        if self.shared.cluster_id.load().is_none() {
            self.shared.cluster_id.publish(cluster_id_in(response));
        }
    }

    /// Tests in the background whether a central server that is configured before the one in use
    /// has recovered. If so, later requests go to that server. Does nothing until
    /// `fail_back_interval` has passed.
    pub(super) fn start_fail_back_if_due(&self) {
        if self
            .shared
            .client
            .claim_due_fail_back(self.shared.fail_back_interval)
            && let Ok(request) = self.readiness_request()
        {
            let shared = Arc::clone(&self.shared);
            drop(task::spawn_unsupervised(async move {
                shared.client.fail_back(&request, is_ready).await;
            }));
        }
    }
}

/// Returns whether the response to a readiness check shows a ready server. `/v1/status` can respond
/// with 200 while the server is not ready, so the phase in its body is checked too.
pub(super) fn is_ready(response: &RemoteResponse) -> bool {
    response.status == 200 && unready_phase(response).is_none()
}

/// Returns the phase in a response of `/v1/status`, which says why the server is not ready. Returns
/// `None` if the server is ready or reports no phase, and for any other response.
pub(super) fn unready_phase(response: &RemoteResponse) -> Option<String> {
    let phase = parse_status(&response.body).ok()?.phase;
    (!phase.is_empty() && phase != Phase::Ready.as_str()).then_some(phase)
}

fn with_cluster_id(request: Request, id: Option<&str>) -> Result<Request, StoreError> {
    request
        .header(
            HeaderName::from_static(CLUSTER_ID_HEADER),
            id.unwrap_or_default(),
        )
        .map_err(|error| error.into_store(STORE))
}

pub(super) fn cluster_id_in(response: &RemoteResponse) -> Option<String> {
    let id = response.headers.get(CLUSTER_ID_HEADER)?.to_str().ok()?;
    Some(id.to_owned())
}
