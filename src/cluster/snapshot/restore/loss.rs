//! Decides whether an older snapshot file may hold the only copy of something that the cluster has
//! lost.
//!
//! It plans a merge of the file without applying it. *Unknown material* in such a plan is a key or
//! version that the cluster neither has nor remembers to have deleted.
//!
//! A deleted key is usually kept as a [removed key](keswick_state_machine::RemovedKeyRecord), whose
//! deadline is an hour on the [cluster clock](keswick_state_machine::State::hours).

use keswick_state_machine::{RemovedKeyRecord, RemovedStage, State};

use super::merge_plan::plan;
use crate::root_key::seals::{RecordSealer, SealError};

/// What only an older snapshot file has. The most serious loss sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Loss {
    /// Keys or versions that the cluster has lost.
    Keys,
    /// Settings of a key in use: attributes such as aliases, or its link to an older key, which
    /// `kes key restore --add` has created.
    Settings,
    /// Keys that the cluster lacks. It can't tell whether they were lost, or deleted on purpose.
    Undecided,
}

/// Compares the state `old` of a snapshot file with the cluster's state `current`. Returns `None`
/// if the cluster lacks only keys that were deleted in between, or whose time for a restore is
/// over.
pub(crate) fn loss_since(
    old: &State,
    current: &State,
    seals: &RecordSealer,
) -> Result<Option<Loss>, SealError> {
    // Reduce the cluster's state to what a file would hold. That may reset the cluster clock, so
    // read the clock first.
    let now_hours = current.hours();
    let comparable = current.for_snapshot();
    let is_restorable = |key: &RemovedKeyRecord| {
        matches!(
            key.stage,
            RemovedStage::Kept { until } if until > now_hours
        )
    };

    let mut has_lost_settings = false;
    let mut has_unknown_removed_key = false;
    let names = old.key_names().into_iter();
    for name in names.filter(|name| old.named_keys(name) != comparable.named_keys(name)) {
        let plan = plan(old, &comparable, seals, name)?;
        if plan.has_unknown_material {
            // The cluster remembers only its latest deletions. If it has forgotten some since the
            // file was written, the unknown material may have been deleted on purpose.
            let loss = if comparable.remembers_deletions_since(old) {
                Loss::Keys
            } else {
                Loss::Undecided
            };
            return Ok(Some(loss));
        }

        // Missing material of a removed key is no loss once all removed keys of the name have
        // expired, both in the file and in the cluster.
        let has_restorable_key = [old, &comparable].iter().any(|state| {
            state
                .removed_keys_of(name)
                .any(|(_, key)| is_restorable(key))
        });
        has_unknown_removed_key |= has_restorable_key && plan.has_unknown_removed_material;
        has_lost_settings |= plan.cluster_lacks_settings;
    }

    if has_lost_settings {
        return Ok(Some(Loss::Settings));
    }

    // A removed key that the cluster lacks may have been lost, or purged on purpose. The cluster
    // can't tell which.
    Ok(has_unknown_removed_key.then_some(Loss::Undecided))
}

/// Returns whether the state `other` of another cluster has keys that `current` lacks. With an
/// external keystore, the state holds no keys, so this returns whether only `other` has policies.
pub(crate) fn lacks_keys_of(other: &State, current: &State, seals: &RecordSealer) -> bool {
    if current.keys_elsewhere() {
        return current.counts().policies == 0 && other.counts().policies > 0;
    }

    other
        .key_names()
        .into_iter()
        .any(|name| match plan(other, current, seals, name) {
            Ok(plan) => plan.has_unknown_material,
            // A key that can't be compared counts as lacking.
            Err(_) => true,
        })
}
