//! Gathers and judges what `kes overview` shows. This crate never prints.
//!
//! [`Inventory::read`] requests the keys and the applications. [`Overview::new`] combines them with
//! a diagnosis, and adds the findings that need both. [`page`] writes the result as HTML.

mod applications;
mod findings;
mod inventory;
mod keys;
pub mod page;
mod rights;
mod servers;
mod summary;
mod time;

use keswick_diagnosis::{Backup, Diagnosis, Observations};
use serde::Serialize;

pub use self::applications::Application;
pub use self::inventory::{Inventory, Scope};
pub use self::keys::{Key, Keys};
use self::servers::Member;
pub use self::summary::{Problem, Status, Summary};
pub use self::time::{Period, Time};

/// The state of a cluster or a single server, in the form of the JSON output. Its texts may contain
/// unescaped text from servers and their clients.
#[derive(Serialize)]
pub struct Overview {
    /// Time of the overview, by the local clock.
    pub time: Time,
    /// The verdict, and the findings of the diagnosis and of this crate.
    #[serde(flatten)]
    pub diagnosis: Diagnosis,
    /// Sentences about what the overview lacks, and why.
    pub not_seen: Vec<String>,
    /// ID of the cluster, or `None` if no member has reported one.
    cluster_id: Option<String>,
    members: Vec<Member>,
    /// `None` if no member of a cluster has reported.
    backup: Option<Backup>,
    /// The policies and the admins, or `None` if they could not be listed.
    pub applications: Option<Vec<Application>>,
    /// `None` if the keys could not be listed.
    pub keys: Option<Keys>,
}

impl Overview {
    /// Combines the `diagnosis` of the `observations` with the `inventory`.
    pub fn new(
        diagnosis: Diagnosis,
        observations: &Observations<'_>,
        inventory: Inventory,
    ) -> Self {
        let mut findings = diagnosis.findings;
        let mut not_seen = inventory.not_seen;
        not_seen.extend(
            findings
                .iter()
                .filter(|finding| findings::is_gap(finding))
                .map(|finding| finding.message.clone()),
        );

        let mut applications = inventory.applications;
        if let Some(keys) = &inventory.keys {
            let applications = applications.as_deref_mut().unwrap_or_default();
            for application in &mut *applications {
                application.look_up_keys(keys);
            }
            findings.extend(findings::about_keys(keys, applications));
        }

        Self {
            time: inventory.time,
            diagnosis: Diagnosis::new(findings),
            not_seen,
            cluster_id: servers::cluster_id(observations),
            members: servers::members(observations),
            backup: servers::backup(observations),
            applications,
            keys: inventory.keys,
        }
    }
}
