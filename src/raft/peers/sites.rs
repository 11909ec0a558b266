//! Tracks how far the other sites are behind this node.
//!
//! If a [site](keswick_state_machine::Sites) takes over from a lost site, it continues from the
//! newest log among its members. A site therefore has an entry as soon as one of its members has
//! applied it.
//!
//! To express a lag in seconds, this node remembers one entry that the site lacks, and when it
//! noticed that. The lag grows until the site has that entry.

use std::collections::BTreeMap;

use keswick_wire::cluster::SiteLag;
use tokio::time::Instant;

use crate::peers::Peers;

/// One missing entry for each site that is behind, by site name.
pub(super) type MissingEntries = BTreeMap<String, MissingEntry>;

/// A log entry that this node has applied, and that a site lacked at `noticed_at`.
#[derive(Clone, Copy)]
pub(super) struct MissingEntry {
    index: u64,
    noticed_at: Instant,
}

impl MissingEntry {
    /// Returns whether a site that has applied the log up to `applied` lacks this entry. A site
    /// that has never responded (`None`) lacks every entry.
    fn is_lacking_at(self, applied: Option<u64>) -> bool {
        applied.is_none_or(|applied| applied < self.index)
    }
}

impl Peers {
    /// Returns how far each other site was behind this node when its members last responded. Empty
    /// without a quorum, because this node may then be behind itself.
    pub fn site_lags(&self) -> BTreeMap<String, SiteLag> {
        let silence_max = self.local.settings.election_timeout_max();
        if self.local.contact_age().is_none_or(|age| age > silence_max) {
            return BTreeMap::new();
        }

        let own_index = self.local.applied_index();
        let missing = self.missing_entries.load();
        self.site_progress()
            .into_iter()
            .map(|(site, applied)| {
                let missing = missing
                    .get(&site)
                    .filter(|entry| entry.is_lacking_at(applied));
                let lag = SiteLag {
                    entries: applied.map(|applied| own_index.saturating_sub(applied)),
                    seconds: missing.map_or(0, |entry| entry.noticed_at.elapsed().as_secs()),
                };
                (site, lag)
            })
            .collect()
    }

    /// Updates the missing entry of each site. `own_index` is the last entry that this node had
    /// applied before it last queried the members. It becomes the missing entry of a site that
    /// lacks it, unless the site still lacks an earlier one.
    pub(super) fn record_site_progress(&self, own_index: u64) {
        let earlier = self.missing_entries.load_full();
        let mut missing = MissingEntries::new();
        for (site, applied) in self.site_progress() {
            let entry = match earlier.get(&site) {
                // Keep the earlier entry while the site lacks it, so that the lag keeps growing.
                Some(entry) if entry.is_lacking_at(applied) => *entry,
                _ => MissingEntry {
                    index: own_index,
                    noticed_at: Instant::now(),
                },
            };
            if entry.is_lacking_at(applied) {
                missing.insert(site, entry);
            }
        }
        self.missing_entries.publish(missing);
    }

    /// Returns the highest applied index that each other site has reported, or `None` if it has not
    /// responded since the start.
    fn site_progress(&self) -> BTreeMap<String, Option<u64>> {
        let view = self.local.view();
        let state = self.local.state();

        let mut progress = BTreeMap::new();
        for member in view.other_members() {
            let site = state.sites().labels.get(&member.id);
            if let Some(site) = site.filter(|site| **site != self.local.settings.site) {
                let applied = self
                    .last_reports
                    .of(member.id)
                    .and_then(|report| report.applied);
                let newest = progress.entry(site.clone()).or_default();
                *newest = applied.max(*newest);
            }
        }

        progress
    }
}
