//! Keeps track of the settings of the other members that concern the whole cluster, and reports differences.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use keswick_crypto::at_rest::Epoch;
use keswick_storage::NodeId;

use crate::limits::DESCRIBE_TIMEOUT;
use crate::members::Members;
use crate::peers::{NodeDescription, PeerClient};

/// How often the other members are queried.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);

/// How often they are queried until each has responded once.
const FIRST_QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of one member that concern the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberSettings {
    /// Value of `cluster.stale_reads`.
    pub stale_reads: Duration,
    /// Value of `cluster.keep_deleted`, in hours.
    pub keep_deleted_hours: u32,
    /// Value of `cluster.rotate_keys`, in hours, or 0 if it is not set.
    pub rotate_every_hours: u32,
}

/// What a member reported when it last responded.
#[derive(Clone, Copy)]
pub(crate) struct LastReport {
    /// The member's settings, or `None` if it runs an older release.
    pub(crate) settings: Option<MemberSettings>,
    /// Index of the last log entry that the member had applied.
    pub(crate) applied: Option<u64>,
    /// Epoch of the root key, if the member's disk had no records of older root keys.
    pub(crate) clean_epoch: Option<Epoch>,
}

/// The last report of each member that has responded since this node started.
#[derive(Default)]
pub(crate) struct LastReports(Mutex<BTreeMap<NodeId, LastReport>>);

impl LastReports {
    pub(crate) fn of(&self, member: NodeId) -> Option<LastReport> {
        self.lock().get(&member).copied()
    }

    pub(crate) fn record(&self, status: &NodeDescription) {
        let report = LastReport {
            settings: status.settings,
            applied: status.applied,
            clean_epoch: status.clean_epoch,
        };
        self.lock().insert(status.id, report);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, LastReport>> {
        // Ignore poisoning: no operation leaves the map half-updated.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Members {
    /// Returns the settings that the other members have last reported.
    pub fn reported_settings(&self) -> Vec<MemberSettings> {
        let named = self.named_settings().into_iter();
        named.map(|(_, settings)| settings).collect()
    }

    fn named_settings(&self) -> Vec<(String, MemberSettings)> {
        let view = self.local.view();
        let named = view.members.iter().filter_map(|member| {
            let settings = self.last_reports.of(member.id)?.settings?;
            Some((member.member.name.clone(), settings))
        });
        named.collect()
    }

    /// Describes in which settings the members differ from this node. Returns `None` if they are not known to differ.
    pub fn settings_difference(&self) -> Option<String> {
        let own = (
            self.local.settings().name.clone(),
            self.local.settings().shared(),
        );
        let all = [vec![own], self.named_settings()].concat();
        let describe = |setting: &str, hours: fn(&MemberSettings) -> u32, effect: &str| {
            let values = all
                .iter()
                .map(|(name, one)| format!("{}h on {name}", hours(one)));
            let differs = all.iter().any(|(_, one)| hours(one) != hours(&all[0].1));
            differs.then(|| {
                format!(
                    "`cluster.{setting}` is {}; {effect}",
                    Vec::from_iter(values).join(", ")
                )
            })
        };
        let differences = [
            describe(
                "keep_deleted",
                |one| one.keep_deleted_hours,
                "the longest time applies",
            ),
            describe(
                "rotate_keys",
                |one| one.rotate_every_hours,
                "a new key gets the schedule of the node that creates it",
            ),
        ];
        let text = Vec::from_iter(differences.into_iter().flatten()).join(". ");
        (!text.is_empty())
            .then(|| format!("{text}. Give all members the same setting, and restart them"))
    }

    /// Queries the other members again and again, and logs when their settings begin to differ. Never returns.
    pub async fn watch_members(self: Arc<Self>) {
        let mut logged = None;
        loop {
            self.record_checkpoint();
            let is_complete = self.query_settings().await;
            let difference = self.settings_difference();
            if let Some(text) = difference.as_ref().filter(|_| difference != logged) {
                tracing::warn!("the members have different settings: {text}");
            }
            logged = difference;
            tokio::time::sleep(match is_complete {
                true => QUERY_INTERVAL,
                false => FIRST_QUERY_INTERVAL,
            })
            .await;
        }
    }

    /// Records the reports of the members that respond. Returns whether this node is a member and has a report of each
    /// other member.
    async fn query_settings(&self) -> bool {
        let (view, reports) = (self.local.view(), &self.last_reports);
        let is_listed = |id: NodeId| view.members.iter().any(|member| member.id == id);
        reports.lock().retain(|id, _| is_listed(*id));
        let others = view
            .members
            .iter()
            .filter(|member| member.id != view.node_id);
        let queries = others.map(|member| async {
            let peers = &self.dialer;
            let status = peers.describe_member(member.id, &member.member, DESCRIBE_TIMEOUT);
            if let Ok(status) = status.await {
                reports.record(&status);
            }
            reports.of(member.id).is_some()
        });
        !join_all(queries).await.contains(&false) && view.is_member()
    }
}
