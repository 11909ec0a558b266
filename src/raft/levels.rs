//! Raises the cluster's feature level, which enables newer data formats, once all members support
//! it.
//!
//! After that, no node can be downgraded to a release without that level. The leader therefore
//! first waits for `cluster.raise_level_after`, during which an upgrade can be rolled back.
//!
//! A new cluster starts at level 0. Its *founders*, the nodes that have bootstrapped it, have no
//! upgrade to roll back, so the cluster gets its *first level* without that delay. Two mechanisms
//! ensure this:
//!
//! - A leader whose process has founded the cluster shortens the delay to zero.
//! - A founder reports that it has supported its level forever ([`FOUNDER_AGE`]), also after a
//!   restart. A restarted leader applies the usual delay, but finds that it has passed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keswick_state_machine::level::{Level, MEMBER_RECORDS_LEVEL, supported};
use keswick_state_machine::{MinimumRelease, Op, Outcome};
use tokio::time::Instant;

use crate::election::Elections;
use crate::error::{ClusterError, ProposeError};
use crate::limits::{PROPOSE_TIMEOUT, VIEW_INTERVAL};
use crate::local_node::LocalNode;
use crate::members::Members;
use crate::membership::changes::MembershipError;
use crate::peers::NodeDescription;
use crate::recovery::Recovery;
use crate::requests::propose::Writes;
use crate::requests::reads::Reads;
use crate::requests::retry::until_view_changes;
use crate::view::MemberView;

/// How often a leader checks whether the feature level can be raised.
const LEVEL_INTERVAL: Duration = Duration::from_secs(30);

/// Shorter interval between feature level checks right after startup, so that a new cluster doesn't
/// have to wait.
const LEVEL_INTERVAL_AT_FIRST: Duration = Duration::from_millis(200);

/// How long changes wait for the first feature level of a new cluster. The wait is limited because
/// the level is raised only when all members respond, which doesn't happen while a founder is
/// stopped.
const FIRST_LEVEL_WAIT: Duration = Duration::from_secs(5);

/// The delay that a node reports if only an operator may raise the level.
const NEVER: Duration = Duration::from_secs(u64::MAX);

/// The age that a founder reports for its level. It outlasts every delay.
const FOUNDER_AGE: Duration = Duration::MAX;

/// The feature level that a node's release supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LevelSupport {
    /// Highest supported level.
    pub(crate) level: Level,
    /// How long the node has supported this level, or [`FOUNDER_AGE`] for a founder.
    pub(crate) age: Duration,
    /// The node's `cluster.raise_level_after`, or [`NEVER`] if only an operator may raise the
    /// level. A release that doesn't report it demands no delay, so the value is zero then.
    pub(crate) delay: Duration,
}

impl LevelSupport {
    /// Returns whether the node has founded the cluster with this level, now or before a restart.
    fn is_founder(&self) -> bool {
        self.age == FOUNDER_AGE
    }
}

/// The current and the next feature level of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeatureLevelStatus {
    /// The current level.
    pub level: Level,
    /// The next feature level that this node supports, and why it is not active yet. `None` if
    /// there is no higher level.
    pub next: Option<(Level, LevelWaitReason)>,
}

/// Reason why the next feature level is not active yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LevelWaitReason {
    /// These members don't support the level, or don't respond.
    Members(Vec<String>),
    /// Remaining waiting time before the level is raised. All members must support the level
    /// throughout.
    Time(Duration),
    /// The level waits for an operator's order (command), because the configuration disables
    /// automatic raising.
    Operator,
}

/// Tracks how long this node has supported its feature level, and when the cluster may raise its
/// level.
#[derive(Debug)]
pub(crate) struct FeatureLevelTracker {
    /// When this tracker was created.
    since: Instant,
    /// How long this node had supported its level at `since`. [`FOUNDER_AGE`] for a founder that
    /// has restarted.
    age_at_start: Duration,
    /// How long all members must support a feature level before it is raised automatically. `None`
    /// disables automatic raising.
    delay: Option<Duration>,
    /// Whether this process took part in founding the cluster. If so, there is no upgrade that
    /// could be rolled back. False after a restart.
    founded_by_this_process: AtomicBool,
    /// End of the wait for the first feature level. Not set until this node knows its cluster.
    first_level_deadline: OnceLock<Instant>,
}

impl FeatureLevelTracker {
    /// Creates the tracker. `age` is how long this node had already supported its feature level at
    /// startup.
    pub(crate) fn new(age: Duration, delay: Option<Duration>) -> Self {
        Self {
            since: Instant::now(),
            age_at_start: age,
            delay,
            founded_by_this_process: AtomicBool::new(false),
            first_level_deadline: OnceLock::new(),
        }
    }

    /// Returns this node's highest supported feature level, and how long the node has supported it.
    pub(crate) fn support(&self) -> LevelSupport {
        let age = if self.founded_by_this_process.load(Ordering::Relaxed) {
            FOUNDER_AGE
        } else {
            self.age_at_start.saturating_add(self.since.elapsed())
        };
        LevelSupport {
            level: supported(),
            age,
            delay: self.delay.unwrap_or(NEVER),
        }
    }

    /// Records that this process took part in founding the cluster, so the level can be raised
    /// without a delay.
    pub(crate) fn record_bootstrap(&self) {
        self.founded_by_this_process.store(true, Ordering::Relaxed);
    }

    /// Records that this node knows its cluster. If the node is a founder, the wait for the first
    /// feature level begins.
    pub(crate) fn record_cluster_known(&self) {
        let own = self.support();
        let raises_automatically = own.level > 0 && self.delay.is_some();
        let wait = if own.is_founder() && raises_automatically {
            FIRST_LEVEL_WAIT
        } else {
            Duration::ZERO
        };

        self.first_level_deadline
            .get_or_init(|| Instant::now() + wait);
    }

    /// Returns the longest delay that this node or one of the `others` demands, or `None` if one of
    /// them allows only an operator to raise the level. Any other delay becomes zero if this
    /// process has founded the cluster.
    fn raise_delay(&self, others: &[(String, Option<LevelSupport>)]) -> Option<Duration> {
        // Return `None` at once if this node allows only an operator to raise the level.
        let own_delay = self.delay?;
        let longest = others
            .iter()
            .filter_map(|(_, support)| *support)
            .map(|support| support.delay)
            .fold(own_delay, Duration::max);

        if longest == NEVER {
            None
        } else if self.founded_by_this_process.load(Ordering::Relaxed) {
            Some(Duration::ZERO)
        } else {
            Some(longest)
        }
    }
}

/// What causes the feature level to be raised.
#[derive(Clone, Copy)]
enum RaiseTrigger {
    /// The configured delays have passed.
    Time,
    /// An operator's command, which doesn't wait.
    Command,
}

/// Whether the cluster can move on to a higher feature level.
#[derive(PartialEq, Eq, Debug)]
enum NextLevel {
    /// This node supports nothing above the current level.
    Unsupported,
    /// This level comes next, but must wait for the given reason.
    Waiting(Level, LevelWaitReason),
    /// The cluster can be raised to this level now.
    Due(Level),
}

/// Determines which feature level follows the current `level`, and whether it is due.
///
/// `others` lists each other member's name and, if it responded, its supported level. `delay` is
/// how long all members must support the level, or `None` if only an operator may raise it.
fn next_level(
    level: Level,
    own: LevelSupport,
    others: &[(String, Option<LevelSupport>)],
    delay: Option<Duration>,
) -> NextLevel {
    if own.level <= level {
        return NextLevel::Unsupported;
    }

    let lacks_next_level =
        |support: &Option<LevelSupport>| support.is_none_or(|support| support.level <= level);
    let lacking: Vec<_> = others
        .iter()
        .filter(|(_, support)| lacks_next_level(support))
        .map(|(name, _)| name.clone())
        .collect();
    if !lacking.is_empty() {
        return NextLevel::Waiting(level + 1, LevelWaitReason::Members(lacking));
    }

    // The member with the lowest level sets the next level, and the one that was upgraded last sets
    // the age.
    let mut next = own.level;
    let mut age = own.age;
    for support in others.iter().filter_map(|(_, support)| *support) {
        next = next.min(support.level);
        age = age.min(support.age);
    }

    match delay {
        None => NextLevel::Waiting(next, LevelWaitReason::Operator),
        Some(delay) if age < delay => NextLevel::Waiting(next, LevelWaitReason::Time(delay - age)),
        Some(_) => NextLevel::Due(next),
    }
}

/// Returns each member's name and supported level. The level is `None` if the member didn't
/// respond.
fn supported_levels(
    statuses: &[(MemberView, Option<NodeDescription>)],
) -> Vec<(String, Option<LevelSupport>)> {
    statuses
        .iter()
        .map(|(member, status)| {
            let support = status.as_ref().map(|status| status.support);
            (member.member.name.clone(), support)
        })
        .collect()
}

/// Returns the error for a cluster that must stay at `level` because of the members `lacking`.
fn lacking_members_error(level: Level, lacking: &[String]) -> MembershipError {
    let next =
        MinimumRelease::of(level + 1).map_or_else(String::new, |required| required.to_string());
    MembershipError::Conflict(format!(
        "feature level stays at {level} until these members are reachable and run {next}: {}",
        lacking.join(", ")
    ))
}

/// Reports and raises the cluster's feature level.
pub struct FeatureLevels {
    local: Arc<LocalNode>,
    members: Arc<Members>,
    elections: Arc<Elections>,
    recovery: Arc<Recovery>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
    pub(crate) tracker: FeatureLevelTracker,
}

impl FeatureLevels {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        members: &Arc<Members>,
        elections: &Arc<Elections>,
        recovery: &Arc<Recovery>,
        reads: &Arc<Reads>,
        writes: &Arc<Writes>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            members: Arc::clone(members),
            elections: Arc::clone(elections),
            recovery: Arc::clone(recovery),
            reads: Arc::clone(reads),
            writes: Arc::clone(writes),
            tracker: FeatureLevelTracker::new(
                local.settings.level_age,
                local.settings.raise_level_after,
            ),
        })
    }

    /// Waits until a cluster that has just been bootstrapped has its feature level. Returns
    /// immediately in other clusters.
    ///
    /// Without the level, the cluster would reject rotations and restores, and deletions would be
    /// final.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if the new cluster is unavailable.
    pub async fn until_first_level(&self) -> Result<(), ClusterError> {
        if !self.awaits_first_level() {
            return Ok(());
        }

        self.reads.read_barrier().await?;
        let level_raised = async {
            while self.awaits_first_level() {
                until_view_changes(&self.local.view, VIEW_INTERVAL).await;
            }
        };
        tokio::time::timeout(PROPOSE_TIMEOUT, level_raised)
            .await
            .map_err(|_| ClusterError::TimedOut)
    }

    /// Returns whether the cluster has no feature level yet, and changes still wait for one.
    fn awaits_first_level(&self) -> bool {
        let deadline = self.tracker.first_level_deadline.get();
        self.local.with_state(|state| state.level() == 0)
            && deadline.is_none_or(|deadline| Instant::now() < *deadline)
    }

    /// Returns the current feature level, and why the next one is not active yet. Queries the other
    /// members if this node supports a higher level.
    pub async fn level_view(&self) -> FeatureLevelStatus {
        let (level, next) = self.next_level(RaiseTrigger::Time).await;
        let next = match next {
            NextLevel::Unsupported => None,
            NextLevel::Waiting(next, reason) => Some((next, reason)),
            // The leader raises a due level at its next check, so report that no time remains.
            NextLevel::Due(next) => Some((next, LevelWaitReason::Time(Duration::ZERO))),
        };
        FeatureLevelStatus { level, next }
    }

    /// Queries the members. Returns the current level, and the result of [`next_level`] for it.
    async fn next_level(&self, trigger: RaiseTrigger) -> (Level, NextLevel) {
        let level = self.local.with_state(|state| state.level());
        let own = self.tracker.support();
        if own.level <= level {
            return (level, NextLevel::Unsupported);
        }

        let others = supported_levels(&self.members.query_members().await);
        let delay = match trigger {
            RaiseTrigger::Time => self.tracker.raise_delay(&others),
            RaiseTrigger::Command => Some(Duration::ZERO),
        };
        (level, next_level(level, own, &others, delay))
    }

    /// Immediately raises the feature level to the highest one that all members support, and
    /// returns that level.
    ///
    /// # Errors
    ///
    /// [`MembershipError::Conflict`] if a member is unreachable, is outdated or disagrees with this
    /// node about the cluster's history, and [`MembershipError::Cluster`] if the cluster is
    /// unavailable.
    pub async fn raise_level(&self) -> Result<Level, MembershipError> {
        self.reads.read_barrier().await?;
        let (level, next) = self.next_level(RaiseTrigger::Command).await;
        let next = match next {
            NextLevel::Unsupported => return Ok(level),
            NextLevel::Waiting(_, LevelWaitReason::Members(lacking)) => {
                return Err(lacking_members_error(level, &lacking));
            }
            // A command has no delay, so only the members, handled above, can make the level wait.
            NextLevel::Waiting(next, _) | NextLevel::Due(next) => next,
        };

        // Raising the level can't be undone, so stop if the members disagree about the cluster's
        // history, for example because one has committed entries that the leader lacks.
        self.recovery.check_objections().await?;
        let mut ops = vec![Op::RaiseLevel { level: next }];
        if next >= MEMBER_RECORDS_LEVEL {
            // From this level on, the log has a record of each member's settings. Only its record
            // lets a member serve keys without a quorum for its whole `cluster.stale_reads`. Write
            // the records in the same log entry, so that no member is left without one.
            let statuses = self
                .members
                .query_members()
                .await
                .into_iter()
                .filter_map(|(_, status)| status);
            ops.extend(self.local.record_updates(&statuses.collect::<Vec<_>>()));
        }

        match self.writes.propose_batch(ops).await {
            // The state machine rejects `RaiseLevel` if the cluster is not bootstrapped yet, in
            // which case this node belongs to no cluster.
            Ok(outcomes) if outcomes.first() != Some(&Outcome::Done) => {
                return Err(ClusterError::NotMember.into());
            }
            Ok(_) => tracing::info!(level = next, "feature level of the cluster raised"),
            Err(ProposeError::Cluster(error)) => return Err(error.into()),
            Err(error) => return Err(ClusterError::proposal_failed(error).into()),
        }

        Ok(next)
    }

    /// Raises the feature level if this node is the leader and the next level is due.
    pub(crate) async fn raise_level_if_due(&self) {
        if !self.local.view().is_leader()
            || self.local.with_state(|state| state.cluster_id().is_none())
        {
            return;
        }

        if let (_, NextLevel::Due(_)) = self.next_level(RaiseTrigger::Time).await
            && let Err(error) = self.raise_level().await
        {
            tracing::warn!(%error, "failed to raise the feature level of the cluster; will retry");
        }

        #[cfg(debug_assertions)]
        self.write_test_level_record().await;
    }

    /// Writes a record that requires the test-only feature level, once the cluster has reached that
    /// level.
    #[cfg(debug_assertions)]
    async fn write_test_level_record(&self) {
        let is_due = |state: &keswick_state_machine::State| {
            state.level() >= keswick_state_machine::level::TEST_ONLY_LEVEL
                && state.note().is_empty()
        };
        if self.local.with_state(is_due) {
            let text = format!("written by {}", self.local.settings().name);
            // Ignore the error: the leader retries at its next check.
            let _ = self.writes.propose(Op::Note { text }).await;
        }
    }
}

/// Background task that raises the feature level when it is due.
///
/// If this release can't apply a committed entry, the task makes the node step down and stop
/// campaigning, and then exits.
pub(crate) async fn manage_feature_level(levels: Arc<FeatureLevels>) {
    let began = Instant::now();
    let storage = &levels.local.storage;
    let campaigns = &levels.elections.campaigns;

    loop {
        levels.raise_level_if_due().await;

        // Check often at first, because the nodes of a new cluster start at about the same time.
        let pause = if began.elapsed() < LEVEL_INTERVAL || levels.awaits_first_level() {
            LEVEL_INTERVAL_AT_FIRST
        } else {
            LEVEL_INTERVAL
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = storage.until_outdated() => break,
        }
    }

    campaigns.retire().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Returns the report of a node that has supported `level` for `hours`.
    fn support(level: Level, hours: u32) -> LevelSupport {
        LevelSupport {
            level,
            age: HOUR * hours,
            delay: Duration::ZERO,
        }
    }

    /// Names the members `node1`, `node2` and so on. `None` is a member that doesn't respond.
    fn others(supports: &[Option<LevelSupport>]) -> Vec<(String, Option<LevelSupport>)> {
        (1..)
            .zip(supports)
            .map(|(number, support)| (format!("node{number}"), *support))
            .collect()
    }

    #[test]
    fn a_level_is_raised_after_all_members_support_it_long_enough() {
        let day = Some(24 * HOUR);
        // The cluster is at level 0, and this node has supported level 2 for more than a day.
        let own = support(/* level */ 2, /* hours */ 30);
        let next =
            |supports: &[Option<LevelSupport>], delay| next_level(0, own, &others(supports), delay);
        let waiting_for = |names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned());
            NextLevel::Waiting(1, LevelWaitReason::Members(names.collect()))
        };

        // The level waits for members that don't respond, or don't support it.
        let silent = None;
        let upgraded = Some(support(/* level */ 2, /* hours */ 99));
        let outdated = Some(support(/* level */ 0, /* hours */ 99));
        assert_eq!(next(&[silent, upgraded], day), waiting_for(&["node1"]));
        assert_eq!(
            next(&[outdated, upgraded, silent], day),
            waiting_for(&["node1", "node3"])
        );

        // The member that was upgraded last decides when the delay ends.
        let late = [
            Some(support(/* level */ 2, /* hours */ 23)),
            Some(support(/* level */ 3, /* hours */ 99)),
        ];
        assert_eq!(
            next(&late, day),
            NextLevel::Waiting(2, LevelWaitReason::Time(HOUR))
        );
        assert_eq!(next(&late, Some(23 * HOUR)), NextLevel::Due(2));

        // If automatic raising is disabled, the level waits for an operator.
        assert_eq!(
            next(&late, /* delay */ None),
            NextLevel::Waiting(2, LevelWaitReason::Operator)
        );

        // The next level is the highest one that all members support.
        let behind = Some(support(/* level */ 1, /* hours */ 99));
        assert_eq!(next(&[behind], day), NextLevel::Due(1));
        assert_eq!(next(&[], day), NextLevel::Due(2));

        // A cluster at level 2 already has this node's highest level.
        assert_eq!(
            next_level(2, own, &others(&[silent]), day),
            NextLevel::Unsupported
        );
    }

    #[test]
    fn the_longest_delay_of_all_members_applies() {
        let own = FeatureLevelTracker::new(Duration::ZERO, Some(HOUR));
        let with_other = |after| {
            let other = FeatureLevelTracker::new(Duration::ZERO, after);
            own.raise_delay(&others(&[Some(other.support()), None]))
        };
        let settings = [Some(Duration::ZERO), Some(2 * HOUR), None];
        assert_eq!(settings.map(with_other), [Some(HOUR), Some(2 * HOUR), None]);
        own.record_bootstrap();
        let immediately = Some(Duration::ZERO);
        assert_eq!(settings.map(with_other), [immediately, immediately, None]);
    }

    #[test]
    fn a_restarted_founder_does_not_wait_for_a_founder_that_still_runs() {
        let restarted = FeatureLevelTracker::new(FOUNDER_AGE, Some(HOUR));
        let running = FeatureLevelTracker::new(Duration::ZERO, Some(HOUR));
        running.record_bootstrap();
        let others = others(&[Some(running.support())]);
        let delay = restarted.raise_delay(&others);
        let next = next_level(0, restarted.support(), &others, delay);
        assert_eq!(next, NextLevel::Due(supported()));
    }

    #[test]
    fn a_new_cluster_raises_its_level_immediately_unless_disabled() {
        let levels = FeatureLevelTracker::new(Duration::ZERO, Some(HOUR));
        assert_eq!(levels.raise_delay(&[]), Some(HOUR));
        levels.record_bootstrap();
        assert_eq!(levels.raise_delay(&[]), Some(Duration::ZERO));
        let manual = FeatureLevelTracker::new(Duration::ZERO, None);
        manual.record_bootstrap();
        assert_eq!(manual.raise_delay(&[]), None);
    }
}
