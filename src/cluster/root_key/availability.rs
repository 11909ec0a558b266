//! Tracks whether this node could load its root keys and join secrets again after a restart.
//!
//! A running node has its root keys in memory, so the loss of their file would otherwise go
//! unnoticed until the next restart, when it is too late.
//!
//! A root key may be [wrapped](keswick_crypto::at_rest::WrappedRootKey), so that an unseal service
//! must unwrap it at each start. Other tasks run the checks, and record their results here.

use std::time::Duration;

use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::RootKeyId;
use keswick_state_machine::State;
use keswick_wire::diagnosis::LoadedSecrets;
use tokio::time::Instant;

/// Interval at which the error about a missing root key is logged again.
const ROOT_KEY_REMINDER_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Tracks whether the root keys could be loaded again after a restart.
pub struct RootKeyAvailability {
    /// The newest root key in use that the last check didn't find in storage, if any.
    problem: Published<Option<Problem>>,
    /// Whether the auto-unseal services can still unwrap the root keys.
    services: Published<UnwrapStatus>,
    /// Errors of the auto-unseal services at their last test.
    service_errors: Published<Vec<String>>,
    /// IDs of the root keys that the auto-unseal services themselves need in order to start, apart
    /// from this node's own root keys.
    required_by_services: Published<Vec<RootKeyId>>,
    /// Why the join secrets couldn't be read at a restart.
    join_secret_problem: Published<Option<String>>,
    /// The join secrets that this node has loaded.
    join_secrets: Published<LoadedSecrets>,
}

/// Outcome of the most recent attempts to unwrap the root keys.
#[derive(Clone, PartialEq, Eq, Debug)]
enum UnwrapStatus {
    Working,
    /// One attempt failed, possibly because the service was restarting.
    FailedOnce,
    /// Two or more consecutive attempts failed, with these errors.
    Failing(String),
}

/// A root key that is still in use but is missing from storage.
#[derive(Clone)]
struct Problem {
    key_id: RootKeyId,
    text: String,
    /// When the missing key was last logged. `None` if only one check has found it missing.
    logged_at: Option<Instant>,
}

impl Default for RootKeyAvailability {
    fn default() -> Self {
        Self {
            problem: Published::new(None),
            services: Published::new(UnwrapStatus::Working),
            service_errors: Published::new(Vec::new()),
            required_by_services: Published::new(Vec::new()),
            join_secret_problem: Published::new(None),
            join_secrets: Published::new(LoadedSecrets::default()),
        }
    }
}

impl RootKeyAvailability {
    /// Checks that all root keys that `state` uses are among `stored_ids`, and records the result.
    /// If `stored_ids` is an error, all keys count as missing. `place` describes where the keys are
    /// stored, for log messages.
    ///
    /// A missing key is logged only after two consecutive checks, because its file may be in the
    /// middle of being rewritten. The error is then repeated periodically.
    pub fn record_stored_keys(
        &self,
        state: &State,
        place: &str,
        stored_ids: &Result<Vec<RootKeyId>, String>,
    ) {
        let previous = (*self.problem.load_full()).clone();
        let is_stored = |id: &RootKeyId| stored_ids.as_ref().is_ok_and(|ids| ids.contains(id));
        let newest_missing = state
            .roots()
            .iter()
            .rev()
            .map(|root| RootKeyId(root.key_id))
            .find(|id| !is_stored(id));

        let Some(key_id) = newest_missing else {
            if previous.is_some_and(|previous| previous.logged_at.is_some()) {
                tracing::info!("all root keys used by the cluster are in {place} again");
            }
            self.problem.publish(None);
            return;
        };

        let reason = match stored_ids {
            Ok(_) => String::new(),
            Err(reason) => format!(" ({reason})"),
        };
        let text = format!("root key {key_id} is missing from {place}{reason}");

        // Log only if the previous check has found the same key missing.
        let mut logged_at = None;
        if let Some(previous) = previous.filter(|previous| previous.key_id == key_id) {
            let is_due = |logged_at: Instant| logged_at.elapsed() >= ROOT_KEY_REMINDER_INTERVAL;
            logged_at = previous.logged_at;
            if logged_at.is_none_or(is_due) {
                logged_at = Some(Instant::now());
                tracing::error!(
                    "{text}. All data of the cluster is encrypted with this key. This node still \
                     has the key in memory; do not restart the node. Restore the key from a copy \
                     or from another node. If no copy exists, replace the key while the nodes are \
                     running; see 'A lost root key' in the documentation"
                );
            }
        }

        self.problem.publish(Some(Problem {
            key_id,
            text,
            logged_at,
        }));
    }

    /// Records the result of a test unwrap of the root keys.
    ///
    /// `can_start` is whether the node could unwrap the keys that it needs to start. `problems`
    /// lists the errors of the services.
    pub fn record_unwrap_result(&self, can_start: bool, problems: &[String]) {
        let previous = self.services.load_full();
        let next = match (&*previous, can_start) {
            (_, true) => UnwrapStatus::Working,
            (UnwrapStatus::Working, false) => UnwrapStatus::FailedOnce,
            _ => UnwrapStatus::Failing(problems.join("; ")),
        };

        match (&*previous, &next) {
            (UnwrapStatus::Failing(_), UnwrapStatus::Working) => {
                tracing::info!("the root keys can be unwrapped again");
            }
            (UnwrapStatus::FailedOnce, UnwrapStatus::Failing(problems)) => tracing::error!(
                "no service unwraps a root key of this node ({problems}). The node still has the \
                 key in memory; do not restart the node; see 'Auto-unseal' in the documentation"
            ),
            (_, UnwrapStatus::FailedOnce) => tracing::warn!(
                "no service unwraps a root key of this node ({}); will test again soon",
                problems.join("; ")
            ),
            (_, UnwrapStatus::Working) if !problems.is_empty() => tracing::warn!(
                "the root keys can be unwrapped, but not by all services: {}",
                problems.join("; ")
            ),
            _ => {}
        }

        self.services.publish(next);
        self.service_errors.publish(problems.to_vec());
    }

    pub(crate) fn service_errors(&self) -> Vec<String> {
        self.service_errors.load().to_vec()
    }

    /// Records the IDs of the root keys that the unseal services need in order to start.
    pub fn record_required_by_services(&self, ids: Vec<RootKeyId>) {
        self.required_by_services.publish(ids);
    }

    pub(crate) fn required_by_services(&self) -> Vec<RootKeyId> {
        (**self.required_by_services.load()).clone()
    }

    /// Records why the join secrets couldn't be read at a restart, or `None` if they could. Logs
    /// each change.
    pub fn record_join_secret_problem(&self, problem: Option<String>) {
        if problem == self.join_secret_problem() {
            return;
        }

        match &problem {
            Some(problem) => tracing::error!(
                "{problem}. This node still has the join secret in memory, but would not start \
                 again. Copy the file from another node. If no copy exists, see 'Join secrets' in \
                 the documentation"
            ),
            None => tracing::info!("the join secrets can be read again"),
        }

        self.join_secret_problem.publish(problem);
    }

    /// Records the IDs of the join secrets after a start or reload. If one of them is new, the
    /// IDs that were loaded until now are remembered as the former secrets.
    pub fn record_join_secrets(&self, loaded: Vec<String>) {
        let previous = self.join_secrets.load();
        let has_new = loaded.iter().any(|id| !previous.loaded.contains(id));
        let former = if has_new {
            previous.loaded.clone()
        } else {
            previous.former.clone()
        };

        self.join_secrets.publish(LoadedSecrets { loaded, former });
    }

    pub(crate) fn join_secrets(&self) -> LoadedSecrets {
        LoadedSecrets::clone(&self.join_secrets.load())
    }

    pub(crate) fn join_secret_problem(&self) -> Option<String> {
        (**self.join_secret_problem.load()).clone()
    }

    /// Returns an error message if this node would be unable to load its root keys after a restart.
    pub fn problem(&self) -> Option<String> {
        let services = self.services.load();
        self.stored_problem().or_else(|| match &**services {
            UnwrapStatus::Failing(problems) => Some(problems.clone()),
            _ => None,
        })
    }

    /// Describes a root key that at least two consecutive checks have found missing from storage.
    fn stored_problem(&self) -> Option<String> {
        let problem = self.problem.load();
        let problem = (**problem)
            .as_ref()
            .filter(|problem| problem.logged_at.is_some());
        problem.map(|problem| problem.text.clone())
    }

    /// Returns an error message if the root key `key_id` is known to be missing from storage.
    /// Only the newest missing key is tracked, so an older one yields `None`.
    pub(crate) fn root_key_problem(&self, key_id: RootKeyId) -> Option<String> {
        let problem = self.problem.load();
        let is_missing = (**problem)
            .as_ref()
            .is_some_and(|problem| problem.key_id == key_id);
        if is_missing {
            self.stored_problem()
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use keswick_state_machine::{Command, Op, Proposal, RootKeyInfo};

    use super::*;

    fn bootstrapped(id: u8) -> State {
        let op = Op::Bootstrap {
            cluster_id: keswick_crypto::at_rest::ClusterId([1; 16]),
            root: RootKeyInfo {
                epoch: 1,
                key_id: [id; 8],
                check: [0; 32],
            },
            keys_elsewhere: false,
        };
        let mut state = State::default();
        let proposals = vec![Proposal { request_id: 1, op }];
        state.apply(&Command { proposals });
        state
    }

    #[test]
    fn a_missing_root_key_is_reported_until_it_reappears() {
        let (availability, state) = (RootKeyAvailability::default(), bootstrapped(7));
        let key_id = RootKeyId([7; 8]);
        let read_error = Err("no such file or directory".to_owned());
        availability.record_stored_keys(&state, "/root.key", &read_error);
        assert_eq!(
            availability.problem(),
            None,
            "the file may be in the middle of a rewrite"
        );
        availability.record_stored_keys(&state, "/root.key", &read_error);
        let expected =
            "root key 0707070707070707 is missing from /root.key (no such file or directory)";
        assert_eq!(availability.problem().as_deref(), Some(expected));
        assert_eq!(
            availability.root_key_problem(key_id),
            availability.problem()
        );
        assert_eq!(availability.root_key_problem(RootKeyId([8; 8])), None);
        availability.record_stored_keys(&state, "/root.key", &Ok(vec![RootKeyId([8; 8])]));
        let expected = "root key 0707070707070707 is missing from /root.key";
        assert_eq!(availability.problem().as_deref(), Some(expected));
        availability.record_stored_keys(&state, "/root.key", &Ok(vec![RootKeyId([8; 8]), key_id]));
        assert_eq!(availability.problem(), None);
    }

    #[test]
    fn a_service_that_fails_twice_is_a_problem() {
        let availability = RootKeyAvailability::default();
        let errors = ["'vault' cannot unwrap root key 07".to_owned()];
        availability.record_unwrap_result(true, &errors);
        assert_eq!(
            availability.problem(),
            None,
            "another service unwraps the key"
        );
        availability.record_unwrap_result(false, &errors);
        assert_eq!(
            availability.problem(),
            None,
            "the service may be restarting"
        );
        availability.record_unwrap_result(false, &errors);
        assert_eq!(availability.problem().as_deref(), Some(&*errors[0]));
        availability.record_unwrap_result(true, &[]);
        assert_eq!(availability.problem(), None);
    }

    #[test]
    fn a_cluster_that_is_not_founded_needs_no_root_key() {
        let availability = RootKeyAvailability::default();
        for _ in 0..2 {
            availability.record_stored_keys(
                &State::default(),
                "/root.key",
                &Err("gone".to_owned()),
            );
        }
        assert_eq!(availability.problem(), None);
    }
}
