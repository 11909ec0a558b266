//! Reference model of [`State::apply`], kept as simple as possible: one proposal at a time, on
//! standard library maps.
//!
//! The randomized tests apply the same proposals to the model and to the real state, and compare
//! the outcomes and the records.
//!
//! While a [migration](crate::Migration) runs, the `…Copy` operations change the cluster's copy of
//! a key.

use std::collections::BTreeMap;

use keswick_base::name::is_valid_name;
use keswick_crypto::at_rest::Epoch;

use crate::{
    AssignmentRecord, ClaimRecord, KeyLocation, KeyRecord, Migration, MigrationStep, Op, Outcome,
    PendingKeyChange, PolicyRecord, Proposal, Rejection, RequestId, RootKeyInfo, Sealed, State,
    VersionRecord, VersionStage,
};

type ApplyResult = Result<Outcome, Rejection>;

#[derive(Default)]
pub(super) struct Model {
    /// Root key with which the cluster was bootstrapped, or `None` before the bootstrap.
    first_root: Option<RootKeyInfo>,
    /// Whether a restore has ever begun.
    restored: bool,
    /// Epochs of the root keys in use, in ascending order.
    epochs: Vec<Epoch>,
    /// Counts the changes after which nodes must drop their cached keys.
    delete_epoch: u64,
    /// ID of the restore in progress.
    restoring: Option<u128>,
    /// Whether the feature level allows key versions.
    has_versions: bool,
    /// Whether the keys are in an external keystore. A migration changes this only when it ends.
    elsewhere: bool,
    migration: Option<Migration>,
    keys: BTreeMap<String, KeyRecord>,
    /// Versions that were added after a key's creation, by key name and number. The versions that
    /// a key was created with are in its record in `keys`.
    versions: BTreeMap<(String, u32), VersionRecord>,
    policies: BTreeMap<String, PolicyRecord>,
    identities: BTreeMap<String, AssignmentRecord>,
    claims: BTreeMap<String, ClaimRecord>,
    /// Remembered outcomes. Unlike the real state, the model never drops any.
    outcomes: BTreeMap<RequestId, Outcome>,
}

impl Model {
    pub(super) fn apply(&mut self, proposal: &Proposal) -> Outcome {
        if let Some(outcome) = self.outcomes.get(&proposal.request_id) {
            return outcome.clone();
        }
        match self.compute_outcome(proposal) {
            Ok(outcome) => {
                // Repeating these operations is harmless, so their outcomes are not remembered.
                let is_idempotent = matches!(
                    proposal.op,
                    Op::Bootstrap { .. }
                        | Op::CreateKey { .. }
                        | Op::BeginRootRotation { .. }
                        | Op::Reseal { .. }
                        | Op::EndRootRotation { .. }
                        | Op::AcquireClaim { .. }
                        | Op::TakeOverClaim { .. }
                        | Op::CreateCopy { .. }
                        | Op::CompleteMigration { .. }
                        | Op::ResealClaim { .. }
                        | Op::LoadKey { .. }
                        | Op::LoadPolicy { .. }
                        | Op::LoadIdentity { .. }
                        | Op::LoadVersion { .. }
                        | Op::RaiseLevel { .. }
                        | Op::AddVersion { .. }
                        | Op::UseVersion { .. }
                );
                if !is_idempotent {
                    self.outcomes.insert(proposal.request_id, outcome.clone());
                }
                outcome
            }
            Err(rejection) => Outcome::Rejected(rejection),
        }
    }

    pub(super) fn assert_same(&self, state: &State) {
        let epochs: Vec<Epoch> = state.roots().iter().map(|root| root.epoch).collect();
        assert_eq!(epochs, self.epochs);
        assert_eq!(state.cluster_id().is_some(), self.first_root.is_some());
        assert_eq!(state.delete_epoch(), self.delete_epoch);
        assert_eq!(state.restore_in_progress(), self.restoring);
        assert_eq!(state.key_location(), self.key_location());
        assert!(state.keys_from("").eq(named(&self.keys)));
        let versions = self
            .versions
            .iter()
            .map(|((name, number), record)| (name.as_str(), *number, record));
        assert!(state.versions_from("").eq(versions));
        assert_eq!(state.counts().versions, self.versions.len());
        assert!(state.policies().eq(named(&self.policies)));
        assert!(state.identities().eq(named(&self.identities)));
        for policy in self.policies.keys() {
            let assigned = named(&self.identities)
                .filter(|(_, record)| record.policy == *policy)
                .map(|(identity, _)| identity);
            assert!(state.assignees(policy).eq(assigned), "{policy}");
        }
        assert!(state.claims().eq(named(&self.claims)));
        assert_eq!(state.counts().keys, self.keys.len());
        assert_eq!(state.counts().policies, self.policies.len());
        assert_eq!(state.counts().identities, self.identities.len());
        assert_eq!(state.counts().claims, self.claims.len());
    }

    fn compute_outcome(&mut self, proposal: &Proposal) -> ApplyResult {
        if let Op::Bootstrap {
            root,
            keys_elsewhere,
            ..
        } = &proposal.op
        {
            return self.bootstrap_cluster(root, *keys_elsewhere);
        }
        if self.first_root.is_none() {
            return Err(Rejection::NotBootstrapped);
        }
        match &proposal.op {
            Op::RaiseLevel { .. } => {
                self.has_versions = true;
                return Ok(Outcome::Done);
            }
            Op::AddVersion { .. } | Op::UseVersion { .. } | Op::LoadVersion { .. }
                if !self.has_versions =>
            {
                return Err(Rejection::LevelTooLow);
            }
            _ => {}
        }
        if matches!(
            proposal.op,
            Op::BeginRestore { .. }
                | Op::LoadKey { .. }
                | Op::LoadVersion { .. }
                | Op::LoadPolicy { .. }
                | Op::LoadIdentity { .. }
                | Op::EndRestore { .. }
        ) {
            return self.restore(&proposal.op);
        }
        if self.restoring.is_some() {
            return Err(Rejection::RestoreInProgress);
        }
        let (id, op) = (proposal.request_id, &proposal.op);
        self.check_place(id, op)?;
        let outcome = match op {
            Op::BeginMigration { into_cluster } => self.begin_migration(id, *into_cluster)?,
            Op::CompleteMigration { id } => self.complete_migration(*id)?,
            Op::EndMigration { id, cut_over } => self.end_migration(*id, *cut_over)?,
            _ => self.change(id, op)?,
        };
        self.advance_migration();
        Ok(outcome)
    }

    fn key_location(&self) -> KeyLocation {
        match self.migration {
            Some(migration) => KeyLocation::Migrating(migration),
            None if self.elsewhere => KeyLocation::Elsewhere,
            None => KeyLocation::InCluster,
        }
    }

    /// Checks that `op` suits the place where the keys are stored.
    fn check_place(&self, id: RequestId, op: &Op) -> Result<(), Rejection> {
        let is_in_cluster = self.key_location() == KeyLocation::InCluster;
        let is_allowed = match op {
            Op::CreateKey { name, .. } => {
                let is_retry = self.keys.get(name).is_some_and(|key| key.request_id == id);
                is_in_cluster || is_retry
            }
            Op::DeleteKey { .. } | Op::AddVersion { .. } | Op::UseVersion { .. } => is_in_cluster,
            Op::CreateCopy { .. } | Op::DeleteCopy { .. } => self.migration.is_some(),
            Op::AcquireClaim { name, .. } => !is_in_cluster || self.claims.contains_key(name),
            _ => true,
        };
        if !is_allowed {
            return Err(Rejection::OtherPlace);
        }

        // During a migration, only the holder of the claim may change a key.
        if let Op::CreateCopy { name, holder, .. } | Op::DeleteCopy { name, holder } = op
            && self
                .claims
                .get(name)
                .is_none_or(|claim| claim.holder != *holder)
        {
            return Err(Rejection::Changed);
        }
        Ok(())
    }

    fn begin_migration(&mut self, id: RequestId, into_cluster: bool) -> ApplyResult {
        let source = if into_cluster {
            KeyLocation::Elsewhere
        } else {
            KeyLocation::InCluster
        };
        if self.key_location() != source {
            return Err(Rejection::OtherPlace);
        }
        if !into_cluster && !self.versions.is_empty() {
            return Err(Rejection::Rotated);
        }

        self.set_migration(Migration {
            id,
            into_cluster,
            step: MigrationStep::Starting,
        });
        Ok(Outcome::Done)
    }

    fn complete_migration(&mut self, id: RequestId) -> ApplyResult {
        let mut migration = self.migration_with_id(id)?;
        match migration.step {
            MigrationStep::Copying => {
                migration.step = MigrationStep::Complete;
                self.set_migration(migration);
                Ok(Outcome::Done)
            }
            MigrationStep::Complete => Ok(Outcome::Done),
            _ => Err(Rejection::Changed),
        }
    }

    fn end_migration(&mut self, id: RequestId, cut_over: bool) -> ApplyResult {
        let mut migration = self.migration_with_id(id)?;
        let has_copied_all = matches!(
            migration.step,
            MigrationStep::Complete | MigrationStep::CuttingOver
        );
        if cut_over && !has_copied_all {
            return Err(Rejection::Changed);
        }

        migration.step = if cut_over {
            MigrationStep::CuttingOver
        } else {
            MigrationStep::RollingBack
        };
        self.set_migration(migration);
        Ok(Outcome::Done)
    }

    fn migration_with_id(&self, id: RequestId) -> Result<Migration, Rejection> {
        self.migration
            .filter(|migration| migration.id == id)
            .ok_or(Rejection::Changed)
    }

    fn set_migration(&mut self, migration: Migration) {
        self.migration = Some(migration);
        self.delete_epoch += 1;
    }

    /// Advances a migration that is waiting for all claims to be released.
    fn advance_migration(&mut self) {
        let Some(mut migration) = self.migration else {
            return;
        };
        if !self.claims.is_empty() {
            return;
        }

        match migration.step {
            MigrationStep::Starting => {
                migration.step = MigrationStep::Copying;
                self.migration = Some(migration);
            }
            MigrationStep::CuttingOver => {
                self.migration = None;
                self.elsewhere = !migration.into_cluster;
            }
            MigrationStep::RollingBack => self.migration = None,
            MigrationStep::Copying | MigrationStep::Complete => return,
        }
        self.delete_epoch += 1;

        // The cluster drops its keys if the migration has ended with the keys in the external
        // keystore: after a cut-over to that keystore, or a rollback of a migration into the
        // cluster.
        if self.migration.is_none() && self.elsewhere {
            self.keys.clear();
        }
    }

    fn bootstrap_cluster(&mut self, root: &RootKeyInfo, elsewhere: bool) -> ApplyResult {
        match &self.first_root {
            None if root.epoch == 1 => {
                self.first_root = Some(root.clone());
                self.epochs = vec![1];
                self.elsewhere = elsewhere;
                Ok(Outcome::Bootstrapped)
            }
            None => Err(Rejection::WrongEpoch),
            // A retry, and the cluster is still as that bootstrap left it.
            Some(first_root)
                if first_root == root
                    && self.epochs[0] == 1
                    && !self.restored
                    && self.migration.is_none()
                    && self.elsewhere == elsewhere =>
            {
                Ok(Outcome::Bootstrapped)
            }
            Some(_) => Err(Rejection::AlreadyBootstrapped),
        }
    }

    /// Applies an operation on keys, policies, identities, claims or root keys.
    fn change(&mut self, id: RequestId, op: &Op) -> ApplyResult {
        match op.clone() {
            Op::CreateKey { name, mut record }
            | Op::CreateCopy {
                name, mut record, ..
            } => match self.keys.get(&name) {
                Some(existing) if existing.request_id == id => Ok(Outcome::Created),
                Some(_) => Err(Rejection::Exists),
                None => {
                    self.check_key(&name, &record)?;
                    record.request_id = id;
                    self.keys.insert(name, record);
                    Ok(Outcome::Created)
                }
            },
            Op::DeleteKey { name } | Op::DeleteCopy { name, .. } => {
                let key = self.keys.remove(&name).ok_or(Rejection::NotFound)?;
                self.versions.retain(|(key_name, _), _| *key_name != name);
                // A late duplicate of the request that created the key must not bring it back.
                self.outcomes.insert(key.request_id, Outcome::Created);
                self.delete_epoch += 1;
                Ok(Outcome::Deleted)
            }
            Op::PutPolicy { name, policy } => self.put_policy(name, policy),
            Op::DeletePolicy { name } => {
                self.policies.remove(&name).ok_or(Rejection::NotFound)?;
                self.identities
                    .retain(|_, assigned| assigned.policy != name);
                Ok(Outcome::Deleted)
            }
            Op::AssignIdentity {
                identity,
                assignment,
            } => self.assign(identity, assignment),
            Op::DeleteIdentity { identity } => {
                self.identities
                    .remove(&identity)
                    .ok_or(Rejection::NotFound)?;
                Ok(Outcome::Deleted)
            }
            Op::AcquireClaim { name, claim_record } => self.acquire_claim(id, name, claim_record),
            Op::ReleaseClaim { name, holder } => self.release_claim(&name, holder),
            Op::TakeOverClaim { name, holder } => self.take_over_claim(id, &name, holder),
            Op::AddVersion {
                name,
                key: key_id,
                number,
                record,
            } => self.add_version(id, name, number, key_id, record),
            Op::UseVersion {
                name,
                key: key_id,
                number,
            } => {
                self.check_created_by(&name, key_id)?;
                let version = self.versions.get_mut(&(name, number));
                version.ok_or(Rejection::NotFound)?.stage = VersionStage::Used;
                Ok(Outcome::Done)
            }
            op @ (Op::BeginRootRotation { .. }
            | Op::Reseal { .. }
            | Op::ResealClaim { .. }
            | Op::EndRootRotation { .. }) => self.rotate_root_key(op),
            op => panic!("unknown to the model: {op:?}"),
        }
    }

    fn add_version(
        &mut self,
        id: RequestId,
        name: String,
        number: u32,
        key_id: RequestId,
        mut record: VersionRecord,
    ) -> ApplyResult {
        self.check_created_by(&name, key_id)?;
        if let Some(existing) = self.versions.get(&(name.clone(), number)) {
            return if existing.request_id == id {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::Changed)
            };
        }
        let in_key_record = self.keys[&name].versions.iter().map(|item| item.version);
        let added = self.versions.keys().filter(|(other, _)| *other == name);
        let all = in_key_record.chain(added.map(|(_, number)| *number));
        if all.max().expect("a version") >= number {
            return Err(Rejection::Changed);
        }
        self.check_sealed(&record.sealed)?;
        check_length(&record.sealed)?;
        record.request_id = id;
        self.versions.insert((name, number), record);
        Ok(Outcome::Done)
    }

    fn check_created_by(&self, name: &str, request: RequestId) -> Result<(), Rejection> {
        if self.keys.get(name).ok_or(Rejection::NotFound)?.request_id == request {
            Ok(())
        } else {
            Err(Rejection::Changed)
        }
    }

    fn release_claim(&mut self, name: &str, holder: RequestId) -> ApplyResult {
        let claim = self.claims.get(name).ok_or(Rejection::NotFound)?;
        if claim.holder != holder {
            return Err(Rejection::Changed);
        }

        // A late duplicate of the request that acquired the claim is rejected from now on.
        let rejection = Outcome::Rejected(Rejection::Changed);
        self.outcomes.insert(claim.request_id, rejection);
        if claim.change == PendingKeyChange::Delete {
            self.delete_epoch += 1;
        }
        self.claims.remove(name);
        Ok(Outcome::Done)
    }

    fn take_over_claim(&mut self, id: RequestId, name: &str, holder: RequestId) -> ApplyResult {
        let claim = self.claims.get_mut(name).ok_or(Rejection::NotFound)?;
        let is_retry = claim.holder == id;
        if claim.holder != holder && !is_retry {
            return Err(Rejection::Changed);
        }

        claim.holder = id;
        Ok(Outcome::Claimed { own: true })
    }

    /// Applies an operation of a root key rotation.
    fn rotate_root_key(&mut self, op: Op) -> ApplyResult {
        let current = *self.epochs.last().expect("a founded cluster");
        match op {
            Op::BeginRootRotation { root } => {
                // In the samples, all root keys with the same epoch are equal.
                if root.epoch != current {
                    let next = current + 1;
                    if root.epoch != next {
                        return Err(Rejection::WrongEpoch);
                    }
                    self.epochs.push(next);
                }
                Ok(Outcome::Done)
            }
            Op::Reseal {
                name,
                version,
                expected,
                sealed,
            } => {
                let key = self.keys.get_mut(&name).ok_or(Rejection::NotFound)?;
                let in_key_record = key
                    .versions
                    .iter_mut()
                    .find(|existing| existing.version == version);
                let added = self.versions.get_mut(&(name, version));
                let old = match (in_key_record, added) {
                    (Some(stored), _) => &mut stored.sealed,
                    (None, Some(stored)) => &mut stored.sealed,
                    (None, None) => return Err(Rejection::NotFound),
                };
                if *old != sealed {
                    if old.digest() != expected {
                        return Err(Rejection::Changed);
                    }
                    if sealed.epoch() != Some(current) {
                        return Err(Rejection::WrongEpoch);
                    }
                    check_length(&sealed)?;
                    *old = sealed;
                }
                Ok(Outcome::Done)
            }
            Op::ResealClaim {
                name,
                expected,
                sealed,
            } => {
                let claim = self.claims.get_mut(&name).ok_or(Rejection::NotFound)?;
                let old = claim.sealed().ok_or(Rejection::NotFound)?;
                if *old != sealed {
                    if old.digest() != expected {
                        return Err(Rejection::Changed);
                    }
                    if sealed.epoch() != Some(current) {
                        return Err(Rejection::WrongEpoch);
                    }
                    check_length(&sealed)?;
                    claim.change = PendingKeyChange::Create(sealed);
                }
                Ok(Outcome::Done)
            }
            Op::EndRootRotation { epoch } => {
                if epoch != current {
                    return Err(Rejection::WrongEpoch);
                }
                let sealed = self
                    .keys
                    .values()
                    .flat_map(|key| &key.versions)
                    .map(|version| &version.sealed);
                let claimed = self.claims.values().filter_map(ClaimRecord::sealed);
                let added = self.versions.values().map(|version| &version.sealed);
                if sealed
                    .chain(claimed)
                    .chain(added)
                    .any(|item| item.epoch() != Some(current))
                {
                    return Err(Rejection::RecordsOfOlderEpoch);
                }
                self.epochs = vec![current];
                Ok(Outcome::Done)
            }
            op => panic!("unknown to the model: {op:?}"),
        }
    }

    fn restore(&mut self, op: &Op) -> ApplyResult {
        if let Op::BeginRestore {
            restore_id, roots, ..
        } = op
        {
            return self.begin_restore(*restore_id, roots);
        }
        let id = match op {
            Op::LoadKey { restore_id, .. }
            | Op::LoadVersion { restore_id, .. }
            | Op::LoadPolicy { restore_id, .. }
            | Op::LoadIdentity { restore_id, .. }
            | Op::EndRestore { restore_id, .. } => *restore_id,
            op => panic!("unknown to the model: {op:?}"),
        };
        if self.restoring != Some(id) {
            return Err(Rejection::NotRestoring);
        }
        match op.clone() {
            Op::LoadKey { name, record, .. } => {
                self.check_key(&name, &record)?;
                self.keys.insert(name, record);
                Ok(Outcome::Done)
            }
            Op::LoadVersion {
                name,
                number,
                record,
                ..
            } => {
                self.keys.get(&name).ok_or(Rejection::NotFound)?;
                if number == 1 {
                    return Err(Rejection::InvalidRecord);
                }
                self.check_sealed(&record.sealed)?;
                self.versions.insert((name, number), record);
                Ok(Outcome::Done)
            }
            Op::LoadPolicy { name, policy, .. } => self.put_policy(name, policy),
            Op::LoadIdentity {
                identity,
                assignment,
                ..
            } => self.assign(identity, assignment),
            // The samples never contain a matching digest.
            Op::EndRestore { .. } => Err(Rejection::DigestMismatch),
            op => panic!("unknown to the model: {op:?}"),
        }
    }

    fn begin_restore(&mut self, id: u128, roots: &[RootKeyInfo]) -> ApplyResult {
        if self.restoring == Some(id) {
            return Ok(Outcome::Done);
        }
        let empty = self.keys.is_empty()
            && self.policies.is_empty()
            && self.identities.is_empty()
            && self.claims.is_empty()
            && self.migration.is_none();
        if self.restoring.is_none() && !empty {
            return Err(Rejection::NotEmpty);
        }
        let epochs: Vec<Epoch> = roots.iter().map(|root| root.epoch).collect();
        let first = *epochs.first().ok_or(Rejection::WrongEpoch)?;
        if !epochs.iter().copied().eq((first..).take(epochs.len())) {
            return Err(Rejection::WrongEpoch);
        }
        self.epochs = epochs;
        self.restoring = Some(id);
        self.restored = true;
        self.delete_epoch += 1;
        self.keys.clear();
        self.versions.clear();
        self.policies.clear();
        self.identities.clear();
        Ok(Outcome::Done)
    }

    fn put_policy(&mut self, name: String, policy: PolicyRecord) -> ApplyResult {
        check_name(&name)?;
        self.policies.insert(name, policy);
        Ok(Outcome::Done)
    }

    fn assign(&mut self, identity: String, assignment: AssignmentRecord) -> ApplyResult {
        if !self.policies.contains_key(&assignment.policy) {
            return Err(Rejection::PolicyNotFound);
        }
        check_name(&identity)?;
        self.identities.insert(identity, assignment);
        Ok(Outcome::Done)
    }

    fn acquire_claim(
        &mut self,
        id: RequestId,
        name: String,
        mut claim: ClaimRecord,
    ) -> ApplyResult {
        if let Some(existing) = self.claims.get(&name) {
            return Ok(Outcome::Claimed {
                own: existing.holder == id,
            });
        }
        let step = self.migration.map(|migration| migration.step);
        if matches!(
            step,
            Some(MigrationStep::Starting | MigrationStep::CuttingOver | MigrationStep::RollingBack)
        ) {
            return Err(Rejection::Paused);
        }

        // Check in the same order as the real state, so that the same rejection comes first: the
        // root key, the name, the size.
        if let Some(sealed) = claim.sealed() {
            self.check_sealed(sealed)?;
        }
        check_name(&name)?;
        if let Some(sealed) = claim.sealed() {
            check_length(sealed)?;
        }

        claim.request_id = id;
        claim.holder = id;
        self.claims.insert(name, claim);
        Ok(Outcome::Claimed { own: true })
    }

    /// Checks a new key. The checks have the same order as in the real state.
    fn check_key(&self, name: &str, record: &KeyRecord) -> Result<(), Rejection> {
        let numbers: Vec<u32> = record.versions.iter().map(|item| item.version).collect();
        let mut sorted = numbers.clone();
        sorted.sort_unstable();
        sorted.dedup();
        if numbers.is_empty() || numbers != sorted || numbers[0] == 0 {
            return Err(Rejection::InvalidRecord);
        }
        for version in &record.versions {
            self.check_sealed(&version.sealed)?;
        }
        check_name(name)?;
        record
            .versions
            .iter()
            .try_for_each(|version| check_length(&version.sealed))
    }

    fn check_sealed(&self, sealed: &Sealed) -> Result<(), Rejection> {
        let epoch = sealed.epoch().ok_or(Rejection::InvalidRecord)?;
        if self.epochs.contains(&epoch) {
            Ok(())
        } else {
            Err(Rejection::WrongEpoch)
        }
    }
}

fn check_name(name: &str) -> Result<(), Rejection> {
    if is_valid_name(name) {
        Ok(())
    } else {
        Err(Rejection::InvalidName)
    }
}

/// Checks the size of a ciphertext. The threshold need not be exact, because all samples are far
/// below or far above the real limit.
fn check_length(sealed: &Sealed) -> Result<(), Rejection> {
    if sealed.len() > 16_000 {
        Err(Rejection::TooLarge)
    } else {
        Ok(())
    }
}

fn named<T>(map: &BTreeMap<String, T>) -> impl Iterator<Item = (&str, &T)> {
    map.iter().map(|(name, record)| (name.as_str(), record))
}
