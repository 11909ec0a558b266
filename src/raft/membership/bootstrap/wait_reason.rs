//! The reasons why a node without data is not a member yet, and when each is reported.

use std::fmt;
use std::time::Duration;

use keswick_crypto::at_rest::RootKeyId;
use tokio::time::Instant;

use super::BOOTSTRAP_PAUSE;
use crate::settings::wildcard_addresses::WildcardAddress;

/// Number of consecutive query rounds that must be blocked for the same reason before that reason
/// is reported.
const ROUNDS_UNTIL_REPORT: u32 = 4;

/// Number of query rounds before reporting that a cluster has appeared without this node. The value
/// is generous, because the bootstrapping node learns of a new cluster before the other nodes do.
const ROUNDS_UNTIL_NOT_MEMBER_REPORT: u32 = 20;

/// How long all members of an existing cluster must be unreachable before their silence replaces
/// `ClusterExists` as the reason to wait.
const MEMBER_SILENCE_MAX: Duration = Duration::from_secs(10);

/// Reason why a node without data is not a member yet. The messages tell the operator what to do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum BootstrapWaitReason {
    /// This node is not configured as an initial member.
    #[error(
        "this node waits to be added to a cluster, because it is not listed in `cluster.members`; \
         unless `kes cluster add` is doing that, add it with \
         `kes cluster join {name} {address}` (at a second site, with `--learner`)"
    )]
    NotAFounder {
        /// This node's name.
        name: String,
        /// This node's cluster address.
        address: String,
    },
    /// Some initial members don't respond.
    #[error(
        "waiting for {}: the cluster is bootstrapped once all initial members are reachable",
        .0.iter().map(UnreachableFounder::to_string).collect::<Vec<_>>().join(", ")
    )]
    ForFounders(Vec<UnreachableFounder>),
    /// A cluster already exists.
    #[error(
        "this node waits to be added: {member} already belongs to a cluster, but the data \
         directory of this node is empty. If this node was a member, mount its volume; if that is \
         lost, run `kes cluster replace {name}`. A new node is added by `kes cluster add`, or by \
         `kes cluster join {name} {address}` (at a second site, with `--learner`)"
    )]
    ClusterExists {
        /// Name of the initial member that already belongs to a cluster.
        member: String,
        /// This node's name.
        name: String,
        /// This node's cluster address.
        address: String,
    },
    /// All data directories seem to be empty, but the named member's configuration shows that there
    /// was a cluster.
    #[error(
        "the data directory of this node is empty, but `cluster.id` of {0} shows that there is a \
         cluster already (or a former data directory there does); mount the volumes, and restart \
         the nodes. If `kes cluster add` or `kes cluster site rejoin` was interrupted, repeat it. \
         Only if the data of all nodes is lost: found an empty cluster with `kes cluster \
         bootstrap`, as described in 'Restore with the existing configurations' in \
         operate/restore.md"
    )]
    ClusterExpected(String),
    /// This node's data directory is empty, but a former one shows that there was a cluster.
    #[error(
        "the data directory of this node is empty, but '{directory}' shows that there was a \
         cluster; mount the node's volume, or add this node to the cluster with `kes cluster join \
         {name} {address}` (at a second site, with `--learner`). Only if the data of all nodes is \
         lost: found an empty cluster with `kes cluster bootstrap`, as described in 'Restore with \
         the existing configurations' in operate/restore.md"
    )]
    FormerDirectory {
        /// Path of the former data directory, or of the snapshots.
        directory: String,
        /// This node's name.
        name: String,
        /// This node's cluster address.
        address: String,
    },
    /// This node is waiting for the named member to bootstrap the cluster.
    #[error("waiting for {0} to bootstrap the cluster")]
    ForBootstrapBy(String),
    /// An initial member lacks the root key that the cluster would use.
    #[error(
        "{node} does not have root key {key}; `cluster.root_key` must be the same on all nodes"
    )]
    OtherRootKey {
        /// Name of the member that lacks the root key.
        node: String,
        /// ID of this node's preferred root key.
        key: RootKeyId,
    },
    /// An initial member advertises an address that other machines can't dial.
    #[error(transparent)]
    Wildcard(WildcardAddress),
    /// The node at an initial member's address reports a different name than the configured one.
    #[error(
        "the node at {address} is named '{found}', expected '{wanted}'; check `cluster.members`"
    )]
    WrongName {
        /// Address at which the node responded.
        address: String,
        /// Name configured in `cluster.members`.
        wanted: String,
        /// Name that the node reported.
        found: String,
    },
}

impl BootstrapWaitReason {
    /// Returns whether the wait is a normal step of setting up a cluster or a new node.
    pub(crate) fn is_expected(&self) -> bool {
        match self {
            Self::NotAFounder { .. } | Self::ForBootstrapBy(_) => true,
            Self::ForFounders(founders) => founders
                .iter()
                .all(|founder| founder.closed_address.is_some()),
            _ => false,
        }
    }

    /// Returns whether this reason counts as a repetition of `last`. If a cluster exists, it
    /// doesn't matter which of its members has responded.
    fn repeats(&self, last: &Self) -> bool {
        match (self, last) {
            (Self::ClusterExists { .. }, Self::ClusterExists { .. }) => true,
            _ => self == last,
        }
    }

    /// Returns the number of consecutive rounds after which this reason is reported.
    /// `is_first_reason` is whether the node has had no other reason to wait since its start.
    fn rounds_until_report(&self, is_first_reason: bool) -> u32 {
        match self {
            Self::NotAFounder { .. } => 1,
            // The cluster existed when this process first asked, so report it early. Wait for a
            // second round, in case it was bootstrapped with this node during the first one.
            Self::ClusterExists { .. } if is_first_reason => 2,
            Self::ClusterExists { .. } => ROUNDS_UNTIL_NOT_MEMBER_REPORT,
            _ => ROUNDS_UNTIL_REPORT,
        }
    }
}

/// Counts the rounds for which a node has waited, so that the short wait of every normal start is
/// not reported.
#[derive(Default)]
pub(super) struct WaitRounds {
    /// The current reason to wait, and when its last round was counted.
    last: Option<(BootstrapWaitReason, Instant)>,
    /// Number of consecutive rounds with the current reason.
    for_this_reason: u32,
    /// Number of rounds since the start, with any reason.
    total: u32,
    /// Whether a round has shown that no cluster was running yet.
    is_bootstrap_pending: bool,
}

impl WaitRounds {
    /// Notes that no founder has applied a log entry. One that has data is then bootstrapping the
    /// cluster, and its first message to this node waits for its disk.
    pub(super) fn note_pending_bootstrap(&mut self) {
        self.is_bootstrap_pending = true;
    }

    /// Counts a round that ended with `reason`, and returns whether to report that reason now.
    pub(super) fn count(&mut self, reason: &BootstrapWaitReason, now: Instant) -> bool {
        if self.skips_round(reason, now) {
            return false;
        }

        let is_repeated = self
            .last
            .as_ref()
            .is_some_and(|(last, _)| reason.repeats(last));
        if is_repeated {
            self.for_this_reason += 1;
        } else {
            self.for_this_reason = 1;
        }
        self.total += 1;
        self.last = Some((reason.clone(), now));

        let is_first_reason = self.for_this_reason == self.total && !self.is_bootstrap_pending;
        // Compare for equality, so that a reason is reported once, not in every later round.
        self.for_this_reason == reason.rounds_until_report(is_first_reason)
    }

    /// Returns whether a round that ended with `reason` is left out of the count.
    fn skips_round(&self, reason: &BootstrapWaitReason, now: Instant) -> bool {
        let Some((last, counted_at)) = &self.last else {
            return false;
        };
        let elapsed = now - *counted_at;

        match (last, reason) {
            // A cluster that was seen still exists, even if its members are silent for a while.
            (BootstrapWaitReason::ClusterExists { .. }, BootstrapWaitReason::ForFounders(_)) => {
                elapsed < MEMBER_SILENCE_MAX
            }
            // A message from the bootstrapping node changes the Raft state, which ends the pause
            // between rounds early. Several rounds can then pass within milliseconds. Count only
            // one of them.
            _ => reason.repeats(last) && elapsed < BOOTSTRAP_PAUSE,
        }
    }
}

/// An initial cluster member that doesn't respond.
#[derive(Clone, Debug)]
pub(crate) struct UnreachableFounder {
    pub(super) name: String,
    /// Why the member doesn't respond, if known.
    pub(super) reason: Option<String>,
    /// The member's address if nothing listens there, and `None` after any other failure.
    pub(super) closed_address: Option<String>,
}

/// Compares only the names, because the error text changes over time.
impl PartialEq for UnreachableFounder {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for UnreachableFounder {}

impl fmt::Display for UnreachableFounder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(address) = &self.closed_address {
            return write!(f, "{} (not yet running at {address})", self.name);
        }

        match &self.reason {
            Some(reason) => write!(f, "{} ({reason})", self.name),
            None => f.write_str(&self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_bootstrap_is_not_reported_as_a_cluster_without_this_node() {
        let exists = BootstrapWaitReason::ClusterExists {
            member: "a".to_owned(),
            name: "b".to_owned(),
            address: "b:1".to_owned(),
        };
        let reported_round = |mut rounds: WaitRounds| {
            let start = Instant::now();
            (1..90).find(|round| rounds.count(&exists, start + BOOTSTRAP_PAUSE * *round))
        };
        assert_eq!(reported_round(WaitRounds::default()), Some(2));

        let mut rounds = WaitRounds::default();
        rounds.note_pending_bootstrap();
        assert_eq!(reported_round(rounds), Some(ROUNDS_UNTIL_NOT_MEMBER_REPORT));
    }

    #[test]
    fn an_existing_cluster_is_reported_once_although_its_members_respond_only_sometimes() {
        let exists = |member: &str| BootstrapWaitReason::ClusterExists {
            member: member.to_owned(),
            name: "b".to_owned(),
            address: "b:1".to_owned(),
        };
        let reasons = [
            BootstrapWaitReason::ForFounders(Vec::new()),
            exists("a"),
            exists("c"),
        ];
        let (mut rounds, start) = (WaitRounds::default(), Instant::now());
        let reported = (0..90)
            .zip(reasons.iter().cycle())
            .filter(|(round, reason)| rounds.count(reason, start + BOOTSTRAP_PAUSE * *round));
        // Every third round is not counted, so the 20th counted round is round 29.
        assert_eq!(reported.collect::<Vec<_>>(), [(29, &exists("c"))]);
    }
}
