//! Raises the cluster's [feature level](keswick_state_machine::Level) once all members support it.
//!
//! After that, no node can be downgraded to a release without that level. The leader therefore
//! first waits for `cluster.raise_level_after`, during which an upgrade can be rolled back.
//!
//! Nodes serve clients only from [`OLDEST_SERVED_LEVEL`] on. Data of an old release may have a
//! lower level. Any node raises that one as soon as all members respond and support it.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::published::Published;
use keswick_state_machine::level::{Level, OLDEST_SERVED_LEVEL, supported};
use keswick_state_machine::{MinimumRelease, Op, Outcome, State};
use tokio::time::Instant;

use crate::election::Elections;
use crate::error::{ClusterError, MembershipError, ProposeError};
use crate::local_node::LocalNode;
use crate::messages::{LevelSupport, NEVER, NodeDescription};
use crate::peers::Peers;
use crate::recovery::Recovery;
use crate::requests::propose::Writes;
use crate::requests::reads::Reads;
use crate::view::MemberView;

/// How often a leader checks whether the feature level can be raised.
const LEVEL_INTERVAL: Duration = Duration::from_secs(30);

/// Shorter interval between the checks, right after the start and while no clients are served.
const LEVEL_INTERVAL_SHORT: Duration = Duration::from_millis(200);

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
    /// How long this node had supported its level at `since`.
    age_at_start: Duration,
    /// How long all members must support a feature level before it is raised automatically. `None`
    /// disables automatic raising.
    delay: Option<Duration>,
}

impl FeatureLevelTracker {
    /// Creates the tracker. `age` is how long this node had already supported its feature level at
    /// startup.
    pub(crate) fn new(age: Duration, delay: Option<Duration>) -> Self {
        Self {
            since: Instant::now(),
            age_at_start: age,
            delay,
        }
    }

    /// Returns this node's highest supported feature level, and how long the node has supported it.
    pub(crate) fn support(&self) -> LevelSupport {
        LevelSupport {
            level: supported(),
            age: self.age_at_start.saturating_add(self.since.elapsed()),
            delay: self.delay.unwrap_or(NEVER),
        }
    }

    /// Returns the longest delay that this node or one of the `others` demands, or `None` if one of
    /// them allows only an operator to raise the level.
    fn raise_delay(&self, others: &[(String, Option<LevelSupport>)]) -> Option<Duration> {
        // Return `None` at once if this node allows only an operator to raise the level.
        let own_delay = self.delay?;
        let longest = others
            .iter()
            .filter_map(|(_, support)| *support)
            .map(|support| support.delay)
            .fold(own_delay, Duration::max);
        (longest != NEVER).then_some(longest)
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
    // The levels at which no clients are served are skipped.
    let needed = OLDEST_SERVED_LEVEL.max(level + 1);
    if own.level < needed {
        return NextLevel::Unsupported;
    }

    let lacks_next_level =
        |support: &Option<LevelSupport>| support.is_none_or(|support| support.level < needed);
    let lacking: Vec<_> = others
        .iter()
        .filter(|(_, support)| lacks_next_level(support))
        .map(|(name, _)| name.clone())
        .collect();
    if !lacking.is_empty() {
        return NextLevel::Waiting(needed, LevelWaitReason::Members(lacking));
    }
    if level < OLDEST_SERVED_LEVEL {
        return NextLevel::Due(needed);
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

/// Returns the explanation for a cluster that can't get the level `next` because of the members
/// `lacking`.
fn lacking_members_text(level: Level, next: Level, lacking: &[String]) -> String {
    let lacking = lacking.join(", ");
    if level < OLDEST_SERVED_LEVEL {
        return format!(
            "the cluster's data is from an old release, and this node serves clients only after \
             all members have been upgraded. Not upgraded, or not responding: {lacking}. Upgrade \
             and start them, or remove one that has lost its data with 'kes cluster remove'. You \
             can also go back to the former release, because no data has changed its format"
        );
    }

    let next = MinimumRelease::of(next).map_or_else(String::new, |required| required.to_string());
    format!(
        "feature level stays at {level} until these members are reachable and run {next}: {lacking}"
    )
}

/// Returns whether `state` is that of a cluster whose level is too low to serve clients.
pub fn is_below_served_level(state: &State) -> bool {
    state.level() < OLDEST_SERVED_LEVEL && state.cluster_id().is_some()
}

/// Reports and raises the cluster's feature level.
pub struct FeatureLevels {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    elections: Arc<Elections>,
    recovery: Arc<Recovery>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
    pub(crate) tracker: FeatureLevelTracker,
    /// Why the last attempt to reach [`OLDEST_SERVED_LEVEL`] has failed.
    obstacle: Published<Option<String>>,
}

impl FeatureLevels {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        peers: &Arc<Peers>,
        elections: &Arc<Elections>,
        recovery: &Arc<Recovery>,
        reads: &Arc<Reads>,
        writes: &Arc<Writes>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            peers: Arc::clone(peers),
            elections: Arc::clone(elections),
            recovery: Arc::clone(recovery),
            reads: Arc::clone(reads),
            writes: Arc::clone(writes),
            tracker: FeatureLevelTracker::new(
                local.settings.level_age,
                local.settings.raise_level_after,
            ),
            obstacle: Published::new(None),
        })
    }

    /// Returns what this node waits for, if the cluster's level is too low to serve clients.
    pub fn upgrade_wait_reason(&self) -> Option<String> {
        if !self.local.with_state(is_below_served_level) {
            return None;
        }

        let obstacle = self.obstacle.load();
        let starting = "this node is starting with the data of an old release; try again";
        Some(obstacle.as_deref().unwrap_or(starting).to_owned())
    }

    /// Returns whether this node has tried in vain to reach a level at which it serves clients.
    pub fn is_upgrade_blocked(&self) -> bool {
        self.obstacle.load().is_some()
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

        let others = supported_levels(&self.peers.query_members().await);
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
            NextLevel::Waiting(next, LevelWaitReason::Members(lacking)) => {
                let text = lacking_members_text(level, next, &lacking);
                return Err(MembershipError::Conflict(text));
            }
            // A command has no delay, so only the members, handled above, can make the level wait.
            NextLevel::Waiting(next, _) | NextLevel::Due(next) => next,
        };

        // Raising the level can't be undone, so stop if the members disagree about the cluster's
        // history, for example because one has committed entries that the leader lacks.
        self.recovery.check_objections().await?;

        // The first raise follows the start of a member, which may not have compared its log yet.
        let members = self.responding_members().await;
        if level < OLDEST_SERVED_LEVEL
            && let Some(member) = members.iter().find(|member| !member.has_quorum)
        {
            let text = format!("'{}' has not accepted the leader yet", member.member.name);
            return Err(MembershipError::Conflict(text));
        }

        let ops = self.raise_ops(next, &members);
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

    /// Returns the operations that give a new cluster the highest level that this node and the
    /// responding members support. A new cluster has no upgrade that could be rolled back.
    pub(crate) async fn founding_ops(&self) -> Vec<Op> {
        let members = self.responding_members().await;
        let levels = members.iter().map(|member| member.support.level);
        self.raise_ops(levels.fold(supported(), Level::min), &members)
    }

    /// Returns the operations that raise the level to `level`, and record the settings of
    /// `members`. Only its record lets a member serve keys without a quorum for its whole
    /// `cluster.stale_reads`, so both belong in one log entry.
    fn raise_ops(&self, level: Level, members: &[NodeDescription]) -> Vec<Op> {
        let mut ops = vec![Op::RaiseLevel { level }];
        ops.extend(self.local.record_updates(members));
        ops.retain(|op| op.level() <= level);
        ops
    }

    async fn responding_members(&self) -> Vec<NodeDescription> {
        let members = self.peers.query_members().await;
        members.into_iter().filter_map(|(_, it)| it).collect()
    }

    /// Tries to raise the level to [`OLDEST_SERVED_LEVEL`], and reports what prevents that. The
    /// leader may run an older release, which would wait, so followers try too.
    async fn raise_to_served_level(&self) {
        let obstacle = match self.next_level(RaiseTrigger::Command).await {
            (level, NextLevel::Waiting(next, LevelWaitReason::Members(lacking))) => {
                Some(lacking_members_text(level, next, &lacking))
            }
            _ => match self.raise_level().await {
                // Raft has not reported the members yet.
                Ok(_) | Err(MembershipError::Cluster(ClusterError::NotMember)) => None,
                Err(error) => Some(format!(
                    "failed to raise the feature level: {error}; see 'From an older release' in \
                     operate/upgrades.md"
                )),
            },
        };

        // This node may only have been behind the others.
        let obstacle = obstacle.filter(|_| self.local.with_state(is_below_served_level));
        if let Some(text) = &obstacle
            && self.obstacle.load().as_deref() != Some(text.as_str())
        {
            tracing::warn!("{text}");
        }
        self.obstacle.publish(obstacle);
    }

    /// Raises the feature level if this node is the leader and the next level is due.
    async fn raise_level_if_due(&self) {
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
        let is_due = |state: &State| {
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
        if levels.local.with_state(is_below_served_level) {
            levels.raise_to_served_level().await;
        } else {
            levels.raise_level_if_due().await;
        }

        // A node that joins an old cluster starts without a state, which has level 0.
        let is_served = levels.local.with_state(State::level) >= OLDEST_SERVED_LEVEL;
        let pause = if began.elapsed() < LEVEL_INTERVAL || !is_served {
            LEVEL_INTERVAL_SHORT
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
        // The cluster is at level 6, and this node has supported level 8 for more than a day.
        let own = support(/* level */ 8, /* hours */ 30);
        let next =
            |supports: &[Option<LevelSupport>], delay| next_level(6, own, &others(supports), delay);
        let waiting_for = |names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned());
            NextLevel::Waiting(7, LevelWaitReason::Members(names.collect()))
        };

        // The level waits for members that don't respond, or don't support it.
        let silent = None;
        let upgraded = Some(support(/* level */ 8, /* hours */ 99));
        let outdated = Some(support(/* level */ 6, /* hours */ 99));
        assert_eq!(next(&[silent, upgraded], day), waiting_for(&["node1"]));
        assert_eq!(
            next(&[outdated, upgraded, silent], day),
            waiting_for(&["node1", "node3"])
        );

        // The member that was upgraded last decides when the delay ends.
        let late = [
            Some(support(/* level */ 8, /* hours */ 23)),
            Some(support(/* level */ 9, /* hours */ 99)),
        ];
        assert_eq!(
            next(&late, day),
            NextLevel::Waiting(8, LevelWaitReason::Time(HOUR))
        );
        assert_eq!(next(&late, Some(23 * HOUR)), NextLevel::Due(8));

        // If automatic raising is disabled, the level waits for an operator.
        assert_eq!(
            next(&late, /* delay */ None),
            NextLevel::Waiting(8, LevelWaitReason::Operator)
        );

        // The next level is the highest one that all members support.
        let behind = Some(support(/* level */ 7, /* hours */ 99));
        assert_eq!(next(&[behind], day), NextLevel::Due(7));
        assert_eq!(next(&[], day), NextLevel::Due(8));

        // A cluster at level 8 already has this node's highest level.
        assert_eq!(
            next_level(8, own, &others(&[silent]), day),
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
    }

    #[test]
    fn a_level_that_is_not_served_is_raised_at_once_and_only_as_far_as_needed() {
        let own = support(/* level */ 7, /* hours */ 0);
        let next = |other| next_level(2, own, &others(&[other]), /* delay */ None);
        let waiting = NextLevel::Waiting(6, LevelWaitReason::Members(vec!["node1".to_owned()]));

        assert_eq!(next(None), waiting);
        assert_eq!(next(Some(support(/* level */ 5, /* hours */ 99))), waiting);
        assert_eq!(next(Some(own)), NextLevel::Due(6));
    }
}
