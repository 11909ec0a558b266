//! Gathers and judges what `kes overview` shows. This crate never prints.
//!
//! [`Inventory::read`] requests the keys and the applications. [`Overview::new`] combines them with
//! a diagnosis, and adds the findings that need both. [`Overview::checklist`] judges the result,
//! and [`page`] writes it as HTML.

mod applications;
mod checklist;
mod findings;
mod inventory;
mod keys;
pub mod page;
mod rights;
mod servers;
mod summary;
mod time;

use std::collections::BTreeSet;

use keswick_diagnosis::{Backup, CheckedStore, Diagnosis, Observations};
use serde::Serialize;

pub use self::applications::Application;
use self::checklist::Part;
pub use self::checklist::{Checklist, Line};
pub use self::inventory::{Gap, Inventory, Scope};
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
    not_seen: Vec<String>,
    /// The requests that were not allowed or have failed.
    #[serde(skip)]
    pub gaps: Vec<Gap>,
    /// ID of the cluster, or `None` if no member has reported one.
    cluster_id: Option<String>,
    members: Vec<Member>,
    /// `None` if no member of a cluster has reported.
    backup: Option<Backup>,
    /// The object stores that were checked.
    stores: Vec<CheckedStore>,
    /// Identities in `tls.proxy` of any server.
    tls_proxies: BTreeSet<String>,
    /// The policies and the admins, or `None` if they could not be listed.
    pub applications: Option<Vec<Application>>,
    /// `None` if the keys could not be listed.
    pub keys: Option<Keys>,
}

impl Overview {
    /// Combines the `diagnosis` of the `observations` with the `inventory` and the `stores`.
    pub fn new(
        diagnosis: Diagnosis,
        observations: &Observations<'_>,
        inventory: Inventory,
        mut stores: Vec<CheckedStore>,
    ) -> Self {
        let mut findings = diagnosis.findings;
        let mut gaps = inventory.gaps;
        let incomplete = findings.iter().filter(|finding| findings::is_gap(finding));
        gaps.extend(incomplete.map(|finding| Gap::new(Part::Keys, finding.message.clone())));

        findings.extend(findings::about_audit_logs(observations));
        for store in &mut stores {
            findings.append(&mut store.findings);
        }

        let mut applications = inventory.applications;
        if let Some(keys) = &inventory.keys {
            let applications = applications.as_deref_mut().unwrap_or_default();
            for application in &mut *applications {
                application.look_up_keys(keys);
            }
            findings.extend(findings::about_keys(keys, applications));
        }

        let reports = observations.nodes.values();
        let mut overview = Self {
            time: inventory.time,
            diagnosis: Diagnosis::new(findings),
            not_seen: gaps.iter().map(|gap| gap.sentence.clone()).collect(),
            gaps,
            cluster_id: servers::cluster_id(observations),
            members: servers::members(observations),
            backup: servers::backup(observations),
            stores,
            tls_proxies: reports.flat_map(|one| one.tls_proxies.clone()).collect(),
            applications,
            keys: inventory.keys,
        };

        // Let the fields for scripts follow from the checklist too.
        let checklist = overview.checklist();
        overview.diagnosis.ok = checklist.is_ok();
        for line in checklist.lines {
            let has_sentence = overview.gaps.iter().any(|gap| gap.part == line.part);
            if let (Some(step), false) = (line.summary.to_see, has_sentence) {
                let name = line.name.to_lowercase();
                overview.not_seen.push(format!("{name}: {step}"));
            }
        }
        overview
    }
}
