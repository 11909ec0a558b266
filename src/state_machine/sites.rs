//! The sites of the members, and the state of a move of the voters from one site to another.
//!
//! After a [takeover](Sites), the remaining members may lack the newest keys, so the operator
//! [merges](crate::MergedKey) the keys of the lost site into the cluster, and ends the takeover.
//! Until then, operations that could conflict with those keys are rejected.
//!
//! A takeover also excludes each member whose site is not recorded.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::command::{Op, RequestId};
use crate::level::{Level, REPLACEMENTS_LEVEL, SITES_LEVEL, TAKEOVER_RESTORES_LEVEL};
use crate::outcome::{Outcome, Rejection};
use crate::record::{KeyLocation, RecordKind};
use crate::record_map::Map;
use crate::state::{Record, State};

/// Name of the only [`Sites`] record.
const RECORD_NAME: &str = "sites";

/// The sites of a cluster that has no record of them.
static NO_SITES: Sites = Sites {
    labels: BTreeMap::new(),
    demoted: BTreeSet::new(),
    future_voters: BTreeSet::new(),
    takeover: None,
};

/// What a cluster knows about its sites. Nodes are identified by their IDs.
///
/// A *site* is a group of members in one location, such as a data center, which have the same
/// `cluster.site`. If the site with the voters is lost, the learners of another site can continue
/// the cluster in a *takeover*: they exclude the lost members and become the voters. The takeover
/// lasts until the operator ends it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sites {
    /// The setting `cluster.site` of each member that has one.
    pub labels: BTreeMap<u64, String>,
    /// Members that are to stay in the cluster as learners when they lose their vote. If a
    /// membership change is interrupted, this tells them apart from voters that were to be removed.
    pub demoted: BTreeSet<u64>,
    /// Learners that the leader promotes once they are ready, because their site has taken over, or
    /// because they replace a voter.
    pub future_voters: BTreeSet<u64>,
    /// Names of the members that a takeover has excluded, until the operator ends the takeover.
    /// They may have keys that the cluster lacks.
    pub takeover: Option<Vec<String>>,
}

/// A change to the [`Sites`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SiteChange {
    /// Replaces the sites of all members.
    SetLabels(BTreeMap<u64, String>),
    /// Announces that the node with this ID is to be a learner: either it is a voter that will lose
    /// its vote, or it is about to join and replaces a learner.
    AnnounceDemotion(u64),
    /// Announces that the member with this ID will be removed.
    AnnounceRemoval(u64),
    /// Records a takeover. If the keys are in an external keystore, there is nothing to merge, and
    /// no [`Self::EndTakeover`] is needed.
    BeginTakeover {
        /// Names of the excluded members.
        excluded: Vec<String>,
        /// The other members of the site that has taken over.
        future_voters: BTreeSet<u64>,
    },
    /// Declares that no more keys will be merged. New keys and versions can then be created again.
    EndTakeover,
    /// Announces that the node with this ID, which is about to join, replaces a voter.
    AnnouncePromotion(u64),
}

impl SiteChange {
    /// Returns the feature level that a node must support to apply this change.
    pub fn level(&self) -> Level {
        match self {
            Self::AnnouncePromotion(_) => REPLACEMENTS_LEVEL,
            Self::SetLabels(_)
            | Self::AnnounceDemotion(_)
            | Self::AnnounceRemoval(_)
            | Self::BeginTakeover { .. }
            | Self::EndTakeover => SITES_LEVEL,
        }
    }
}

impl Sites {
    /// Returns the [`Self::future_voters`] that have the same site as `leader`. Those of other
    /// sites must not be promoted, because the voters may have moved away from their site since.
    pub fn future_voters_beside(&self, leader: u64) -> BTreeSet<u64> {
        self.future_voters
            .iter()
            .copied()
            .filter(|node| self.labels.get(node) == self.labels.get(&leader))
            .collect()
    }
}

impl Record for Sites {
    const KIND: RecordKind = RecordKind::Sites;
    const COUNT_MAX: usize = 1;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.sites
    }
}

impl State {
    /// Returns what the cluster knows about its sites.
    pub fn sites(&self) -> &Sites {
        self.sites.get(RECORD_NAME).unwrap_or(&NO_SITES)
    }

    /// Returns whether a takeover has not been ended yet, so that the cluster may lack keys and
    /// versions that are in use.
    pub fn awaits_merge(&self) -> bool {
        self.sites().takeover.is_some()
    }
}

impl Batch<'_> {
    pub(crate) fn change_sites(&mut self, change: &SiteChange) -> Result<Outcome, Rejection> {
        let mut sites = self.state.sites().clone();
        match change {
            SiteChange::SetLabels(labels) => sites.labels = labels.clone(),
            SiteChange::AnnounceDemotion(node) => {
                sites.demoted.insert(*node);
                sites.future_voters.remove(node);
            }
            SiteChange::AnnouncePromotion(node) => {
                sites.demoted.remove(node);
                sites.future_voters.insert(*node);
            }
            SiteChange::AnnounceRemoval(node) => {
                sites.demoted.remove(node);
                sites.future_voters.remove(node);
            }
            SiteChange::BeginTakeover {
                excluded,
                future_voters,
            } => {
                sites.future_voters = future_voters.clone();
                sites.demoted.clear();
                // With an external keystore, the excluded members have no keys to merge.
                if self.state.key_location() == KeyLocation::InCluster {
                    // Add to the names of an earlier takeover that hasn't ended, without
                    // duplicates.
                    let names = sites.takeover.get_or_insert_default();
                    names.retain(|name| !excluded.contains(name));
                    names.extend_from_slice(excluded);
                }
            }
            SiteChange::EndTakeover => sites.takeover = None,
        }

        if sites != *self.state.sites() {
            self.put(RECORD_NAME, sites)?;
        }
        Ok(Outcome::Done)
    }

    /// Rejects operations that conflict with the keys that a merge may still add after a takeover.
    /// The operations of the merge itself pass. `id` is the request that has proposed `op`.
    pub(crate) fn check_takeover(&self, id: RequestId, op: &Op) -> Result<(), Rejection> {
        if !self.state.awaits_merge() {
            return Ok(());
        }

        let is_unknown = |name: &str| self.state.key(name).is_none();
        let must_wait = match op {
            // From `TAKEOVER_RESTORES_LEVEL` on, a removed (deleted, but restorable) key that this
            // cluster has can be restored at once. The next arm would make that wait, because the
            // name has no current key.
            Op::RestoreKey { name, .. } | Op::RestoreKeyDisabled { name, .. }
                if self.state.level() >= TAKEOVER_RESTORES_LEVEL
                    && self.state.removed_keys_of(name).next().is_some() =>
            {
                false
            }
            // The lost site may have a key or a version that this cluster doesn't know. These
            // operations would wrongly report it as missing, or give its name to another key.
            Op::DeleteKey { name }
            | Op::RemoveKey { name, .. }
            | Op::RemoveKeyRestorably { name, .. }
            | Op::RestoreKey { name, .. }
            | Op::RestoreKeyDisabled { name, .. }
            | Op::RestoreKeyAs { to: name, .. }
            | Op::RestoreKeyGroupAs { to: name, .. } => is_unknown(name),
            Op::ChangeVersion { name, number, .. } | Op::PurgeVersion { name, number, .. } => {
                self.state.stage(name, *number).is_none()
            }
            // The lost site may have used the next version number.
            Op::AddVersion { .. } => true,
            // The merge needs the current root key.
            Op::BeginRootRotation { .. } => true,
            // The merge needs a cluster that stores its keys itself.
            Op::BeginMigration { .. } => true,
            // The lost site may have a key with the new name. Some client requests, such as an
            // import from Vault, also create their key with `MergeKeys`. Such a key carries the
            // request's `id`, whereas the keys of a real merge keep their old IDs, and so pass.
            Op::CreateKey { .. } | Op::MergeKeys { .. } => {
                op.key_created_by(id).is_some_and(is_unknown)
            }
            Op::Bootstrap { .. }
            | Op::PutPolicy { .. }
            | Op::DeletePolicy { .. }
            | Op::AssignIdentity { .. }
            | Op::DeleteIdentity { .. }
            | Op::Reseal { .. }
            | Op::EndRootRotation { .. }
            | Op::AcquireClaim { .. }
            | Op::ReleaseClaim { .. }
            | Op::BeginRestore { .. }
            | Op::LoadKey { .. }
            | Op::LoadPolicy { .. }
            | Op::LoadIdentity { .. }
            | Op::EndRestore { .. }
            | Op::TakeOverClaim { .. }
            | Op::ResealClaim { .. }
            | Op::CompleteMigration { .. }
            | Op::EndMigration { .. }
            | Op::CreateCopy { .. }
            | Op::DeleteCopy { .. }
            | Op::RaiseLevel { .. }
            | Op::Exclude { .. }
            | Op::UseVersion { .. }
            | Op::LoadVersion { .. }
            | Op::LoadSettings { .. }
            | Op::LoadRemovedKey { .. }
            | Op::LoadRemovedVersion { .. }
            | Op::LoadHours { .. }
            | Op::AddRemovedKey { .. }
            | Op::PurgeKey { .. }
            | Op::ResealRemoved { .. }
            | Op::ChangeSetting { .. }
            | Op::NoteUses { .. }
            | Op::PassHour { .. }
            | Op::MergeVersion { .. }
            | Op::RestoreAddedVersion { .. }
            | Op::PurgeAddedVersion { .. }
            | Op::CutOver { .. }
            | Op::RemoveCopy { .. }
            | Op::EditKey { .. }
            | Op::ChangeAlias { .. }
            | Op::LoadAttributes { .. }
            | Op::MergeAttributes { .. }
            | Op::PutMember { .. }
            | Op::ConfirmMemberStopped { .. }
            | Op::CompleteDeletion { .. }
            | Op::ExpireMember { .. }
            | Op::ChangeEssentialKey { .. }
            | Op::ChangeSites { .. }
            | Op::AddAdmin { .. }
            | Op::RemoveAdmin { .. }
            | Op::EraseDeletedKeys => false,
            #[cfg(debug_assertions)]
            Op::Note { .. } => false,
        };

        if must_wait {
            Err(Rejection::AwaitsMerge)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_samples::{apply_ops, new_key, new_version, rotated_key};
    use crate::{KeySettings, MergedKey, MergedRecord};

    #[test]
    fn a_leader_of_another_site_promotes_no_future_voter() {
        let sites = Sites {
            labels: [(1, "east"), (2, "west"), (3, "west")]
                .map(|(node, site)| (node, site.to_owned()))
                .into(),
            future_voters: [3].into(),
            ..NO_SITES.clone()
        };
        assert_eq!(sites.future_voters_beside(2), [3].into());
        assert_eq!(sites.future_voters_beside(1), [].into());
    }

    #[test]
    fn after_a_takeover_only_a_merge_adds_keys() {
        let (mut state, key) = rotated_key();
        let change = |change| Op::ChangeSites { change };
        let takeover = SiteChange::BeginTakeover {
            excluded: vec!["node1".to_owned()],
            future_voters: BTreeSet::new(),
        };
        apply_ops(&mut state, [change(takeover)]);

        let name = "unknown".to_owned();
        let blocked_ops = [new_key("new"), new_version(key, 3), Op::DeleteKey { name }];
        for outcome in apply_ops(&mut state, blocked_ops.clone()) {
            assert_eq!(outcome, Outcome::Rejected(Rejection::AwaitsMerge));
        }

        // A name that the cluster knows gets its usual rejection, and a merge passes.
        let record = state.key("key").expect("a key").clone();
        let merge = Op::MergeKeys {
            name: "merged".to_owned(),
            keys: vec![MergedKey {
                record: MergedRecord::Current(record, KeySettings::default()),
                versions: Vec::new(),
            }],
        };
        let outcomes = apply_ops(&mut state, [new_key("key"), merge]);
        assert_eq!(outcomes[0], Outcome::Rejected(Rejection::Exists));
        assert!(state.key("merged").is_some(), "{outcomes:?}");

        apply_ops(&mut state, [change(SiteChange::EndTakeover)]);
        let not_found = Outcome::Rejected(Rejection::NotFound);
        let expected = [Outcome::Created, Outcome::Done, not_found];
        assert_eq!(apply_ops(&mut state, blocked_ops), expected);
    }
}
