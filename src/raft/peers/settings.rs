//! Polls the other members, and keeps the last report of each. Compares their cluster-wide
//! settings with this node's.
//!
//! The cluster-wide settings are:
//!
//! - `cluster.keep_deleted`: how long a deleted key can be restored.
//! - `cluster.rotate_keys`: the rotation interval of new keys.
//! - `cluster.stale_reads`: how long a member serves keys without a quorum. A difference is not
//!   logged, because it is harmless: when a key is withdrawn, the cluster allows each member the
//!   time that this member has configured.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use keswick_crypto::at_rest::Epoch;
use keswick_storage::NodeId;
use parking_lot::{Mutex, MutexGuard};

use crate::limits::DESCRIBE_TIMEOUT;
use crate::messages::NodeDescription;
use crate::peers::Peers;
use crate::settings::MemberSettings;

/// How often the other members are queried.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);

/// How often they are queried until each has responded once.
const FIRST_QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// What a member reported when it last responded.
#[derive(Clone, Copy)]
pub(crate) struct LastReport {
    /// The member's settings, or `None` if it has reported none.
    pub(crate) settings: Option<MemberSettings>,
    /// Index of the last log entry that the member had applied.
    pub(crate) applied: Option<u64>,
    /// The member's [`NodeDescription::clean_epoch`]. It equals the sequence number of the current
    /// root key only if nothing on the member's disk is encrypted with an older root key.
    pub(crate) clean_epoch: Option<Epoch>,
    /// Whether the member's disk was too full to accept changes.
    pub(crate) is_disk_full: bool,
    /// Bytes of memory that the member may use, or `None` if it has reported no limit.
    pub(crate) memory_limit: Option<u64>,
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
            is_disk_full: status.is_disk_full,
            memory_limit: status.memory_limit,
        };
        self.lock().insert(status.id, report);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, LastReport>> {
        self.0.lock()
    }
}

impl Peers {
    /// Returns the longest `cluster.keep_deleted` that is known of another member, in hours, or 0
    /// if none is known.
    pub fn longest_retention_hours(&self) -> u32 {
        let view = self.local.view();
        let state = self.local.state();
        let recorded = view
            .other_members()
            .filter_map(|member| Some(state.member_record(member.id)?.keep_deleted_hours));
        let reported = self
            .named_settings()
            .into_iter()
            .map(|(_, settings)| settings.keep_deleted_hours);

        recorded.chain(reported).max().unwrap_or_default()
    }

    /// Returns the longest time for which a current or former member serves keys without a quorum.
    /// Returns [`Duration::MAX`] if the time of a member is unknown.
    pub fn longest_stale_reads(&self) -> Duration {
        let view = self.local.view();
        let former = self
            .local
            .serving_former_members()
            .into_iter()
            .map(|record| record.node);
        view.other_members()
            .map(|member| member.id)
            .chain(former)
            .map(|node| self.stale_reads_of(node).unwrap_or(Duration::MAX))
            .max()
            .unwrap_or_default()
    }

    /// Returns for how long `node` serves keys without a quorum, or `None` if that is unknown. The
    /// value in the replicated state takes precedence, because no member serves for longer than
    /// that.
    pub(super) fn stale_reads_of(&self, node: NodeId) -> Option<Duration> {
        let reported = || Some(self.last_reports.of(node)?.settings?.stale_reads);
        self.local.recorded_stale_reads(node).or_else(reported)
    }

    /// Returns the name and the settings of each other member that has reported them.
    fn named_settings(&self) -> Vec<(String, MemberSettings)> {
        let view = self.local.view();
        view.members
            .iter()
            .filter_map(|member| {
                let settings = self.last_reports.of(member.id)?.settings?;
                Some((member.member.name.clone(), settings))
            })
            .collect()
    }

    /// Describes in which settings the members differ from this node. Returns `None` if they are
    /// not known to differ.
    pub fn settings_difference(&self) -> Option<String> {
        let own = (
            self.local.settings().name.clone(),
            self.local.settings().shared(),
        );
        let members = [vec![own], self.named_settings()].concat();

        let differences = [
            describe_difference(
                &members,
                "keep_deleted",
                |settings| settings.keep_deleted_hours,
                "the longest time applies",
            ),
            describe_difference(
                &members,
                "rotate_keys",
                |settings| settings.rotate_every_hours,
                "a new key gets the schedule of the node that creates it",
            ),
        ];

        let text = differences
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(". ");
        (!text.is_empty())
            .then(|| format!("{text}. Give all members the same setting, and restart them"))
    }

    /// Queries the other members, notes their progress, and returns their responses.
    pub(crate) async fn poll(&self) -> Vec<NodeDescription> {
        // Note which changes this node has applied by now. `members_unaware_of` needs to know how
        // long ago a key was withdrawn, and infers that from these checkpoints.
        self.record_checkpoint();

        // Read the index before the query. A member would otherwise appear to lag because of
        // entries that this node has applied after the member's response.
        let applied = self.local.applied_index();
        let statuses = self.query_settings().await;
        // Note which sites lag behind this node.
        self.record_site_progress(applied);
        statuses
    }

    /// Returns the pause until the next [`Self::poll`].
    pub(crate) fn poll_interval(&self) -> Duration {
        let view = self.local.view();
        let have_all_reported = view
            .other_members()
            .all(|member| self.last_reports.of(member.id).is_some());
        if have_all_reported && view.is_member() {
            QUERY_INTERVAL
        } else {
            FIRST_QUERY_INTERVAL
        }
    }

    /// Queries the other members, and remembers and returns the responses.
    async fn query_settings(&self) -> Vec<NodeDescription> {
        let view = self.local.view();
        let reports = &self.last_reports;
        reports
            .lock()
            .retain(|id, _| view.members.iter().any(|member| member.id == *id));

        let queries = view.other_members().map(|member| async {
            let status = self
                .dialer
                .describe_member(member.id, &member.member, DESCRIBE_TIMEOUT);
            status.await.inspect(|status| reports.record(status))
        });
        join_all(queries).await.into_iter().flatten().collect()
    }
}

/// Lists each member's value of the setting `cluster.<setting>`, followed by the `effect` of the
/// difference. Returns `None` if all members have the same value. `hours` selects the value.
fn describe_difference(
    members: &[(String, MemberSettings)],
    setting: &str,
    hours: fn(&MemberSettings) -> u32,
    effect: &str,
) -> Option<String> {
    let (_, first) = members.first()?;
    if members
        .iter()
        .all(|(_, settings)| hours(settings) == hours(first))
    {
        return None;
    }

    let values = members
        .iter()
        .map(|(name, settings)| format!("{}h on {name}", hours(settings)))
        .collect::<Vec<_>>();
    Some(format!(
        "`cluster.{setting}` is {}; {effect}",
        values.join(", ")
    ))
}
