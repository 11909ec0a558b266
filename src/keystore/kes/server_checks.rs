//! Checks each configured [central server](crate::kes::KesStore), including those that are not in
//! use, and keeps the latest results.
//!
//! A check shows whether a server is ready, and which cluster it belongs to. A server of another
//! cluster is reported as a problem, unless all servers have moved to the same new cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use keswick_base::tasks::task;
use keswick_http_client::{RemoteError, RemoteResponse, origin};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::KesStore;
use super::denial::Readiness;
use super::endpoints::{cluster_id_in, is_ready, unready_phase};
use super::error_mapping::message;

/// Shortest time between two checks in the background, which each status request can start.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// The results of the health checks.
#[derive(Default)]
pub(super) struct ServerChecks(Mutex<Results>);

#[derive(Default)]
struct Results {
    /// When the last check in the background has begun.
    began: Option<Instant>,
    /// The latest result of each server, by the index of its address.
    latest: BTreeMap<usize, Check>,
}

/// Result of a health check of one server.
struct Check {
    /// When the request was sent, to tell which of two overlapping checks is newer.
    began: Instant,
    /// Cluster of the server. `None` if the request has failed, or the server reports no cluster.
    cluster_id: Option<String>,
    /// Message that names the server, and says why it is not ready. `None` if it is ready.
    problem: Option<String>,
}

impl Check {
    fn new(began: Instant, server: &str, result: &Result<RemoteResponse, RemoteError>) -> Self {
        let problem = match result {
            Ok(response) if is_ready(response) => None,
            Ok(response) => Some(match unready_phase(response) {
                Some(phase) => format!("{server} is not ready: {phase}"),
                None => format!("{server}: HTTP {}: {}", response.status, message(response)),
            }),
            Err(error) => Some(error.to_string()),
        };
        Self {
            began,
            cluster_id: result.as_ref().ok().and_then(cluster_id_in),
            problem,
        }
    }
}

impl KesStore {
    /// Returns whether each server is checked separately. With only one server that is unnecessary,
    /// because the keystore's health is that of its server. The exception is a sidecar, which
    /// passes a denial on to its application only if a check has shown that the server belongs to
    /// the right cluster (see [`Self::readiness_of_member`]).
    fn checks_each_server(&self) -> bool {
        self.is_sidecar() || self.shared.client.addresses().len() > 1
    }

    /// Runs [`Self::check_servers`] in the background, unless that has just been done.
    pub(super) fn start_server_checks_if_due(&self) {
        let mut results = self.shared.checks.0.lock();
        if results
            .began
            .is_none_or(|at| at.elapsed() >= CHECK_INTERVAL_MIN)
        {
            results.began = Some(Instant::now());
            let store = self.clone();
            drop(task::spawn_unsupervised(async move {
                store.check_servers().await;
            }));
        }
    }

    /// Checks all central servers. Records each result as it arrives, so the caller may cancel.
    pub async fn check_servers(&self) {
        if self.checks_each_server() {
            // The comparison runs the checks. Whether it has switched clusters doesn't matter here.
            self.compare_clusters().await;
        }
    }

    /// Checks all central servers. If they all report the same new cluster ID, as after the restore
    /// of a snapshot, switches to that cluster and returns true.
    pub(super) async fn compare_clusters(&self) -> bool {
        let known_id = self.cluster_id();
        let indexes = 0..self.shared.client.addresses().len();
        let ids = join_all(indexes.map(|index| self.check_server(index))).await;

        let Some(known_id) = known_id else {
            return false;
        };
        // Take the ID of the first server, and test whether all servers agree on it.
        let Some(other_id) = ids.first().and_then(Option::as_ref) else {
            return false;
        };
        let is_replaced =
            *other_id != known_id && ids.iter().all(|id| id.as_ref() == Some(other_id));
        if is_replaced {
            tracing::warn!(
                "all central servers now belong to cluster {other_id} instead of {known_id}; \
                 using that cluster"
            );
            self.shared.cluster_id.publish(Some(other_id.clone()));
        }
        is_replaced
    }

    /// Checks the server at `index`, records the result, and logs it if it differs from the
    /// previous one. Returns the server's cluster ID, if it reports one.
    async fn check_server(&self, index: usize) -> Option<String> {
        let began = Instant::now();
        let address = &self.shared.client.addresses()[index];
        let request = self.request_for_cluster_id().ok()?;
        let result = self.shared.client.probe(&request, address).await;

        let server = origin(address);
        let check = Check::new(began, &server, &result);
        let cluster_id = check.cluster_id.clone();

        let latest = &mut self.shared.checks.0.lock().latest;
        let previous = latest.get(&index);
        // Keep the result of the check that began last. A check that has timed out can end after a
        // later one.
        if previous.is_none_or(|previous| previous.began <= began) {
            self.log_change(&server, previous, &check);
            latest.insert(index, check);
        }
        cluster_id
    }

    /// Logs if `server` has turned out to be in another cluster, has begun to fail, or has
    /// recovered since its `previous` check.
    fn log_change(&self, server: &str, previous: Option<&Check>, check: &Check) {
        let had_problem = previous.is_some_and(|previous| previous.problem.is_some());
        let has_same_id = previous.is_some_and(|previous| previous.cluster_id == check.cluster_id);

        match (self.other_cluster_problem(server, check), &check.problem) {
            (Some(problem), _) if !has_same_id => tracing::error!("the central server {problem}"),
            (None, Some(problem)) if !had_problem => {
                tracing::warn!("a central server has failed its check: {problem}");
            }
            (None, None) if had_problem => tracing::info!("the central server {server} is ready"),
            _ => {}
        }
    }

    /// Returns a message if `check` shows that `server` belongs to another cluster.
    fn other_cluster_problem(&self, server: &str, check: &Check) -> Option<String> {
        let known_id = self.cluster_id()?;
        let other_id = check.cluster_id.as_ref().filter(|id| **id != known_id)?;
        Some(format!(
            "{server} is not used: it belongs to cluster {other_id}, and the keys are in cluster \
             {known_id}. List only the servers of one cluster in `keystore.kes.endpoint`"
        ))
    }

    /// Returns the address of each checked server, with a message unless its latest check passed.
    pub fn server_states(&self) -> BTreeMap<String, Option<String>> {
        if !self.checks_each_server() {
            return BTreeMap::new();
        }

        let latest = &self.shared.checks.0.lock().latest;
        self.shared
            .client
            .addresses()
            .iter()
            .map(origin)
            .enumerate()
            .map(|(index, server)| {
                let problem = match latest.get(&index) {
                    Some(check) => self
                        .other_cluster_problem(&server, check)
                        .or_else(|| check.problem.clone()),
                    None => Some(format!("{server} has not responded yet")),
                };
                (server, problem)
            })
            .collect()
    }

    /// Returns a message for each central server that has not passed its latest check.
    pub fn server_problems(&self) -> Vec<String> {
        self.server_states().into_values().flatten().collect()
    }

    /// Returns what the latest check has shown about the server at `index`.
    pub(super) fn readiness_of_member(&self, index: usize) -> Readiness {
        let latest = &self.shared.checks.0.lock().latest;
        let Some(check) = latest.get(&index) else {
            return Readiness::NoKnownMember;
        };

        let is_member = self
            .cluster_id()
            .is_some_and(|id| check.cluster_id == Some(id));
        if !is_member {
            Readiness::NoKnownMember
        } else if check.problem.is_none() {
            Readiness::Ready
        } else {
            Readiness::NotReady
        }
    }
}
