//! Tracks how far the other sites are behind this node.
//!
//! A takeover starts from the newest log of a site, so a site has an entry as soon as one of its
//! members has applied it.

use std::collections::BTreeMap;

use keswick_wire::cluster::SiteLag;
use tokio::time::Instant;

use crate::members::Members;

/// For each site that is behind: a log index that it lacks, and when this node found that.
pub(super) type MissingEntries = BTreeMap<String, (u64, Instant)>;

impl Members {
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
                    .filter(|(index, _)| applied < Some(*index));
                let lag = SiteLag {
                    entries: applied.map(|applied| own_index.saturating_sub(applied)),
                    seconds: missing.map_or(0, |(_, since)| since.elapsed().as_secs()),
                };
                (site, lag)
            })
            .collect()
    }

    /// Records which sites lack the entry `own_index`, which this node had applied before it last
    /// queried the members.
    pub(super) fn record_site_progress(&self, own_index: u64) {
        let earlier = self.missing_entries.load_full();
        let missing = self
            .site_progress()
            .into_iter()
            .filter_map(|(site, applied)| {
                let is_missing = |(index, _): &(u64, Instant)| applied < Some(*index);
                // Keep the earlier entry while the site lacks it, so that the lag keeps growing.
                let entry = earlier
                    .get(&site)
                    .copied()
                    .filter(is_missing)
                    .unwrap_or_else(|| (own_index, Instant::now()));
                is_missing(&entry).then_some((site, entry))
            });
        self.missing_entries.publish(missing.collect());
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
