//! Detects a second cluster with the same ID, which exists if two former members were each
//! recovered alone.
//!
//! `kes cluster recover --alone` makes one member the only voter, and excludes all other members
//! for good. If it runs on two members that can't reach each other, each excludes the other and
//! both clusters create keys. One name can then refer to two different keys.
//!
//! A recovered cluster therefore probes the nodes that it has excluded, and finds two cases:
//!
//! - The node has excluded this node in turn. Neither cluster then creates keys until one of them
//!   is stopped.
//! - The node has removed this cluster's members in the ordinary way, and has a quorum of its own.
//!   Only this cluster then stops creating keys. The other cluster ignores the probe, because any
//!   former member could otherwise stop a cluster.
//!
//! The addresses come from the member records and from `cluster.members`, so an excluded node
//! without a record is probed only if it is configured. The results are kept in memory. After a
//! start, proposals and read barriers therefore wait for the first probe.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keswick_state_machine::Proposal;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::ClusterError;
use crate::limits::{CLUSTER_NODES_MAX, DESCRIBE_TIMEOUT};
use crate::recovery::Recovery;

/// How often a recovered cluster looks for a second cluster with the same ID.
const DUPLICATE_INTERVAL: Duration = Duration::from_secs(10);

/// How long a second cluster with the same ID counts as running after it was last seen.
const DUPLICATE_EXPIRY: Duration = Duration::from_secs(30);

/// Nodes that belong to another cluster with the same ID, and when each was last seen.
#[derive(Default)]
pub(crate) struct DuplicateClusters {
    /// Nodes of a second cluster that this node has contacted.
    seen: Mutex<BTreeMap<String, Instant>>,
    /// Nodes of a second cluster that other members have reported.
    reported: Mutex<BTreeMap<String, Instant>>,
    /// Whether this node has looked for a second cluster since it started, or has no need to
    /// because its cluster was never recovered.
    is_checked: watch::Sender<bool>,
}

impl DuplicateClusters {
    /// Records that the node `name` belongs to a second cluster.
    pub(crate) fn record(&self, name: &str) {
        insert(&self.seen, name);
    }

    /// Returns the nodes of a second cluster that this node has talked to recently.
    pub(crate) fn seen(&self) -> BTreeSet<String> {
        recent(&self.seen)
    }

    /// Returns the nodes of a second cluster that any member has talked to recently.
    fn all(&self) -> BTreeSet<String> {
        let mut names = self.seen();
        names.append(&mut recent(&self.reported));
        names
    }
}

/// Records that `name` was seen just now. Ignores a new name if the map is full, because other
/// nodes supply the names.
fn insert(names: &Mutex<BTreeMap<String, Instant>>, name: &str) {
    let mut names = names.lock();
    if names.len() < CLUSTER_NODES_MAX || names.contains_key(name) {
        names.insert(name.to_owned(), Instant::now());
    }
}

/// Drops the names that were last seen more than [`DUPLICATE_EXPIRY`] ago, and returns the rest.
fn recent(names: &Mutex<BTreeMap<String, Instant>>) -> BTreeSet<String> {
    let mut names = names.lock();
    names.retain(|_, seen_at| seen_at.elapsed() < DUPLICATE_EXPIRY);
    names.keys().cloned().collect()
}

impl Recovery {
    /// Returns [`ClusterError::Duplicated`] if there is a second cluster with the same ID,
    /// otherwise `None`.
    pub fn duplicate_cluster_error(&self) -> Option<ClusterError> {
        let names = self.duplicates.all();
        let text = names.into_iter().collect::<Vec<_>>().join(", ");
        (!text.is_empty()).then_some(ClusterError::Duplicated(text))
    }

    /// Waits until this node has looked for a second cluster after its start. That takes a few
    /// seconds at most.
    pub(crate) async fn until_duplicates_are_known(&self) {
        // This can't fail, because `self` holds the sender.
        let _ = self
            .duplicates
            .is_checked
            .subscribe()
            .wait_for(|is_checked| *is_checked)
            .await;
    }

    /// Checks that no key is created while there are two clusters.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Duplicated`] if one of the proposals creates a key, or a version of a key,
    /// and there is a second cluster with the same id.
    pub(crate) fn check_duplicate(&self, proposals: &[Proposal]) -> Result<(), ClusterError> {
        let creates_keys = proposals
            .iter()
            .any(|proposal| proposal.op.creates_key_or_version());
        if !creates_keys {
            return Ok(());
        }
        match self.duplicate_cluster_error() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Probes the addresses of initial and excluded members for a second cluster with the same ID.
    /// Also asks the current members whether they have seen one.
    async fn detect_duplicates(&self) {
        let settings = self.local.settings();
        let duplicates = &self.duplicates;
        let state = self.local.state();
        let excluded = state
            .member_records()
            .filter(|record| state.excludes(record.node));
        let founders = settings
            .founders
            .iter()
            .filter(|(name, _)| *name != settings.name);
        let mut others = excluded
            .map(|record| (&record.name, &record.address))
            .collect::<BTreeSet<_>>();
        others.extend(founders.map(|(name, address)| (name, address)));

        // `is_duplicate` only reports a node that this cluster has excluded, so it is harmless to
        // probe an initial member that is still a member.
        let probes = others.into_iter().map(|(name, address)| async move {
            let excludes = |node| self.local.with_state(|state| state.excludes(node));
            let dialer = &self.dialer;
            if dialer
                .is_duplicate(address, &settings.name, excludes, DESCRIBE_TIMEOUT)
                .await
            {
                duplicates.record(name);
            }
        });

        let (members, _) = tokio::join!(self.peers.query_members(), join_all(probes));
        for (_, status) in members {
            for name in status.into_iter().flat_map(|status| status.duplicates) {
                insert(&duplicates.reported, &name);
            }
        }
    }
}

/// Periodically looks for a second cluster with the same ID, if this cluster was ever recovered.
/// Never returns.
pub(crate) async fn watch_for_duplicates(recovery: Arc<Recovery>) {
    let mut was_found = false;
    loop {
        if recovery.local.with_state(|state| state.excludes_any()) {
            recovery.detect_duplicates().await;
        }
        recovery.duplicates.is_checked.send_replace(true);

        let error = recovery.duplicate_cluster_error();
        match &error {
            Some(duplicate) if !was_found => tracing::error!("{duplicate}"),
            None if was_found => {
                tracing::warn!(
                    "the second cluster with the same id is no longer reachable: keys can be \
                     created again"
                );
            }
            _ => {}
        }
        was_found = error.is_some();

        tokio::time::sleep(DUPLICATE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {

    #[test]
    fn a_merge_counts_as_a_creation() {
        let (name, keys) = ("key".to_owned(), Vec::new());
        let op = keswick_state_machine::Op::MergeKeys { name, keys };
        assert!(op.creates_key_or_version());
    }
}
