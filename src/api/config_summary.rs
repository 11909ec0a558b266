//! What `/v1/diagnose` reports about the server's configuration, and the periodic checks whose
//! results it reports.

use std::collections::BTreeMap;

use keswick_base::tasks::published::Published;
use keswick_wire::diagnosis::ConfigFacts;
use tokio::sync::{Notify, watch};

use crate::resources::Resources;

/// The parts of a configuration that a diagnosis may reveal.
#[derive(Clone, Default)]
pub struct ConfigSummary {
    /// Value of `cluster.name`. Empty for a single server.
    pub node: String,
    /// Host name of the machine when the configuration was read. Empty if unknown.
    pub host: String,
    /// Values of the settings that should be the same on all members.
    pub shared: BTreeMap<String, String>,
    /// Identities in `tls.proxy`.
    pub tls_proxies: Vec<String>,
    /// The configured settings without secrets, one per line.
    pub listing: String,
    /// The certificate files and folders to watch.
    pub resources: Resources,
    /// Predefined keys that the server has not created, because a removed key has the name.
    pub refused_keys: Published<Vec<String>>,
}

/// Results of the last reload, and of the last check of the files that a start would read.
pub type ConfigHealth = PeriodicCheck<ConfigFacts>;

/// The latest result of a check that a background task repeats, and that a diagnosis can request.
///
/// The task waits for its timer or for [`Self::until_check_is_requested`], runs the check, and
/// publishes the result with [`Self::update`]. A diagnosis calls `refresh`, and then reads `facts`.
#[derive(Default)]
pub struct PeriodicCheck<T> {
    facts: watch::Sender<T>,
    check_request: Notify,
}

impl<T: Clone> PeriodicCheck<T> {
    /// Records the result of a reload or of a check.
    pub fn update(&self, change: impl FnOnce(&mut T)) {
        self.facts.send_modify(change);
    }

    /// Waits until a diagnosis requests a check of the files.
    pub async fn until_check_is_requested(&self) {
        self.check_request.notified().await;
    }

    /// Requests a check of the files, and waits for the next result. The caller must limit the
    /// time.
    pub(crate) async fn refresh(&self) {
        let mut results = self.facts.subscribe();
        self.check_request.notify_one();
        // This can't fail, because `self` holds the sender.
        let _ = results.changed().await;
    }

    pub(crate) fn facts(&self) -> T {
        self.facts.borrow().clone()
    }
}
