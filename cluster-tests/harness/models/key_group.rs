//! Keys that only one client changes, and a model of which ciphertexts and HMACs must work with them.
//!
//! The client sends one change at a time. A change without a definite response may take effect at any later time. The
//! group then has two possible states and gets no more changes.

use std::collections::BTreeMap;

use proptest::strategy::{Strategy as _, ValueTree as _};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use crate::harness::models::key_model::{
    self, Model, NAMES, Origin, RestoreMode, Step, StepResult, VersionChange,
};
use crate::harness::random::rng::Rng;

/// Number of changes after which a group gets no more. Later changes would mostly hit the limits of a name.
const CHANGES_MAX: usize = 30;

/// Hours for which removed keys are kept in the model. No test runs for an hour, so the number doesn't matter.
const RETENTION_HOURS: u32 = 1;

/// What a client knows about the effect of a change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ChangeResult {
    Done,
    /// The cluster has rejected the change with this message.
    Rejected(String),
    /// The change was sent, but got no definite response.
    Unknown,
}

/// The keys with the names of [`NAMES`] after a common prefix.
pub(crate) struct KeyGroup {
    prefix: String,
    model: Model,
    /// State after the last change, if it is unknown whether that change has taken effect.
    alternative: Option<Model>,
    /// The changes so far, for error messages.
    changes: Vec<String>,
    /// One ciphertext of each key version that has encrypted.
    ciphertexts: BTreeMap<Origin, Vec<u8>>,
    /// HMAC of a fixed text, by the model's number of the key that computed it.
    hmacs: BTreeMap<usize, Vec<u8>>,
    /// The cluster's ID of each removed key that was looked up, by the model's number of the key.
    ids: BTreeMap<usize, u128>,
}

impl KeyGroup {
    /// Returns a group without keys, for a cluster that keeps removed keys.
    pub(crate) fn new(prefix: String) -> Self {
        let model = Model::default();
        Self {
            prefix,
            model,
            alternative: None,
            changes: Vec::new(),
            ciphertexts: BTreeMap::new(),
            hmacs: BTreeMap::new(),
            ids: BTreeMap::new(),
        }
    }

    /// Returns the name that the cluster uses for the model's name `of`.
    pub(crate) fn name(&self, of: &str) -> String {
        format!("{}-{of}", self.prefix)
    }

    /// Returns whether the group accepts more changes.
    pub(crate) fn is_open(&self) -> bool {
        self.alternative.is_none() && self.changes.len() < CHANGES_MAX
    }

    /// Returns a random change. Most changes that the cluster would reject are skipped.
    pub(crate) fn random_change(&self, rng: &mut Rng) -> Step {
        let seed = [(); 4].map(|()| rng.next().to_le_bytes());
        let random = TestRng::from_seed(RngAlgorithm::ChaCha, seed.as_flattened());
        let mut runner = TestRunner::new_with_rng(Config::default(), random);
        let steps = key_model::step();
        loop {
            let step = steps.new_tree(&mut runner).expect("a step").current();
            // Prefer the changes that need the most preparation, because few sequences would get that far.
            let percent = match step {
                _ if step.changed_name().is_none() => 0,
                _ if !self.is_valid(step) => 1,
                Step::Purge(..)
                | Step::PurgeVersion(..)
                | Step::Version(_, _, VersionChange::Remove) => 100,
                Step::Restore(..) | Step::Version(..) | Step::AddAgain(..) => 40,
                _ => 15,
            };
            if rng.chance(percent) {
                return step;
            }
        }
    }

    /// Returns whether the cluster must accept `step`.
    pub(crate) fn is_valid(&self, step: Step) -> bool {
        self.model.clone().expect(&step, RETENTION_HOURS) == StepResult::Done
    }

    /// Returns whether the removed key at index `place` is the one that was removed last under the name `of`.
    pub(crate) fn is_last_removed(&self, of: &str, place: usize) -> bool {
        self.model.deleted_uid(of, place + 1).is_none()
    }

    /// Returns the step that deletes for good what `step` removes, or `None` if `step` removes nothing.
    pub(crate) fn purge_after(&self, step: Step) -> Option<Step> {
        let purge = match step {
            Step::Delete(of) => Step::Purge(of, self.removed_uids(of).len()),
            Step::Version(of, number, VersionChange::Remove) => Step::PurgeVersion(of, number),
            _ => return None,
        };
        self.is_valid(step).then_some(purge)
    }

    /// Records the IDs of the restorable keys named `of`, in the order of the cluster's listing: newest first.
    pub(crate) fn record_removed_keys(&mut self, of: &str, ids: &[u128]) -> Result<(), String> {
        let expected = self.removed_uids(of);
        let is_same_key = |(uid, id): (&usize, &u128)| self.ids.entry(*uid).or_insert(*id) == id;
        let is_expected =
            expected.len() == ids.len() && expected.iter().zip(ids.iter().rev()).all(is_same_key);
        self.require(is_expected, || {
            format!("{of} has the removed keys {ids:x?}, expected {expected:?}")
        })
    }

    /// Returns the ID of the removed key that `step` refers to, or `None` if there is no such key. For a key that can be
    /// restored, call [`Self::record_removed_keys`] first.
    pub(crate) fn id_for(&self, step: Step) -> Option<u128> {
        let uid = match step {
            Step::Restore(of, place, _) | Step::Purge(of, place) => {
                self.model.deleted_uid(of, place)
            }
            Step::AddAgain(of, place) => self.model.added_uid(of, place),
            _ => None,
        };
        uid.map(|uid| self.ids[&uid])
    }

    /// Records the result of a change, and returns an error if the model doesn't allow it.
    pub(crate) fn record_change(
        &mut self,
        step: Step,
        result: &ChangeResult,
    ) -> Result<(), String> {
        self.changes.push(format!("{step:?}: {result:?}"));
        let mut changed = self.model.clone();
        let expected = changed.expect(&step, RETENTION_HOURS);

        let is_allowed = match result {
            ChangeResult::Done => {
                // A key gets a new ID when it is restored under a name of the client's choice.
                if let Step::Restore(of, place, RestoreMode::As(_)) = step {
                    let moved = self.model.deleted_uid(of, place);
                    self.ids.retain(|uid, _| Some(*uid) != moved);
                }
                self.model = changed;
                expected == StepResult::Done
            }
            // A purge is rejected while a member may still use the key.
            ChangeResult::Rejected(message) => {
                let is_purge = matches!(step, Step::Purge(..) | Step::PurgeVersion(..));
                expected != StepResult::Done || (is_purge && message.contains("member"))
            }
            ChangeResult::Unknown => {
                self.alternative = Some(changed);
                true
            }
        };

        self.require(is_allowed, || format!("expected {expected:?}"))
    }

    /// Returns the name of the key that has just been changed by `step`, or `None` if that key can't encrypt now.
    pub(crate) fn usable_key_after(&self, step: Step) -> Option<&'static str> {
        let of = match step {
            Step::Restore(_, _, RestoreMode::As(to)) => to,
            _ => step.changed_name()?,
        };
        is_usable(&self.model, of).then_some(of)
    }

    /// Records a ciphertext from a node that knows the last change. `version` is the key version that it names.
    pub(crate) fn record_ciphertext(
        &mut self,
        of: &str,
        version: u32,
        ciphertext: Vec<u8>,
    ) -> Result<Origin, String> {
        let origin = self.model.active_version(of);
        self.ciphertexts.entry(origin).or_insert(ciphertext);
        self.require(version as usize == origin.version, || {
            format!("{of} encrypts with version {version}, expected {origin:?}")
        })?;
        Ok(origin)
    }

    /// Returns each recorded ciphertext together with each of the names.
    pub(crate) fn decryptions(&self) -> Vec<(&'static str, Origin, Vec<u8>)> {
        self.ciphertexts
            .iter()
            .flat_map(|(origin, bytes)| NAMES.map(|of| (of, *origin, bytes.clone())))
            .collect()
    }

    /// Returns whether the key `of` decrypts the ciphertexts of `origin`, or `None` if both results are allowed.
    pub(crate) fn decrypts(&self, of: &str, origin: Origin) -> Option<bool> {
        let decrypts = |model: &Model| is_usable(model, of) && model.can_decrypt(of, origin);
        let expected = decrypts(&self.model);
        let is_certain = self.states().all(|model| decrypts(model) == expected);
        is_certain.then_some(expected)
    }

    /// Returns whether the version `origin` has certainly been deleted for good.
    pub(crate) fn is_purged(&self, origin: Origin) -> bool {
        self.model.is_purged(origin)
    }

    /// Checks an HMAC of the fixed text from a node that knows the last change. `None` means that the key `of` is
    /// absent or disabled.
    pub(crate) fn check_hmac(&mut self, of: &str, hmac: Option<&[u8]>) -> Result<(), String> {
        let keys: Vec<Option<usize>> = self
            .states()
            .map(|model| is_usable(model, of).then(|| model.hmac_of(of)))
            .collect();
        if let ([Some(uid)], Some(hmac)) = (&keys[..], hmac) {
            self.hmacs.entry(*uid).or_insert_with(|| hmac.to_vec());
        }
        let is_expected = keys.iter().any(|key| match (key, hmac) {
            (Some(uid), Some(hmac)) => self.hmacs.get(uid).is_none_or(|known| known == hmac),
            (key, hmac) => key.is_none() && hmac.is_none(),
        });
        self.require(is_expected, || {
            format!("{of} has the HMAC {hmac:x?}, expected that of one of the keys {keys:?}")
        })
    }

    /// Returns `problem` together with all changes of the group, unless `holds` is true.
    pub(crate) fn require(
        &self,
        holds: bool,
        problem: impl FnOnce() -> String,
    ) -> Result<(), String> {
        if holds {
            return Ok(());
        }
        Err(format!(
            "{}: {}, after {:#?}",
            self.prefix,
            problem(),
            self.changes
        ))
    }

    /// Returns the model's numbers of the restorable keys named `of`, oldest first.
    fn removed_uids(&self, of: &str) -> Vec<usize> {
        (0..)
            .map_while(|place| self.model.deleted_uid(of, place))
            .collect()
    }

    fn states(&self) -> impl Iterator<Item = &Model> {
        [&self.model].into_iter().chain(&self.alternative)
    }
}

fn is_usable(model: &Model, of: &str) -> bool {
    model.has(of) && !model.is_disabled(of)
}
