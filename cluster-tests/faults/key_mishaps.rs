//! The parts of mishaps that concern rotated, removed and restored keys: a purge during a partition, and the merge of
//! changes that restored backups lack.

use super::fault::Fault;
use super::key_client::Api;
use super::key_owner::{KeyOwner, PAUSE};
use super::operator::OperatedCluster;
use super::rounds::heal;
use super::test_cluster::NODES;
use crate::harness::machine::proxy::LinkMode;
use crate::harness::machine::volume::DiskCopy;
use crate::harness::models::key_group::ChangeResult;
use crate::harness::models::key_model::{RestoreMode, SettingChange, Step, VersionChange};
use crate::harness::random::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Number of random changes between the last backup and the loss of the disks.
const LOST_CHANGES: usize = 45;

/// Steps that delete a key for good, and the steps that undo all but the last of them.
const KEY_PURGE: (&[Step], &[Step]) = (
    &[Step::Delete("a"), Step::Purge("a", 0)],
    &[
        Step::Restore("a", 0, RestoreMode::OriginalName),
        Step::Setting("a", SettingChange::Enable),
    ],
);

/// Steps that delete the first version of a key for good, and the steps that undo all but the last of them.
const VERSION_PURGE: (&[Step], &[Step]) = (
    &[
        Step::Rotate("a"),
        Step::Version("a", 1, VersionChange::Disable),
        Step::Version("a", 1, VersionChange::Remove),
        Step::PurgeVersion("a", 1),
    ],
    &[
        Step::Version("a", 1, VersionChange::Restore),
        Step::Version("a", 1, VersionChange::Enable),
    ],
);

/// Changes that were acknowledged after the backups were made.
pub(super) struct LostChanges {
    /// A disk that has the changes.
    disk: DiskCopy,
    /// Name of a key that the backups have, and whose rotation they lack. `None` if the rotation has failed.
    rotated: Option<String>,
}

impl KeyOwner {
    /// Creates a key that the backups will have, in a new group.
    pub(super) async fn create_diverging_key(&mut self) {
        self.begin_group();
        self.send_steps(0, &[Step::Create("a")]).await;
    }

    /// Sends `steps` to `node`, waiting until it serves. Returns the result of the first step that doesn't succeed.
    async fn send_steps(&mut self, node: usize, steps: &[Step]) -> ChangeResult {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
        for step in steps {
            if !self.group().is_open() {
                return ChangeResult::Unknown;
            }
            loop {
                match self.send_change(node, *step).await {
                    Some(ChangeResult::Done) => break,
                    Some(failed) => return failed,
                    None => wait.retry(format!("node {node} doesn't serve")).await,
                }
            }
        }
        ChangeResult::Done
    }
}

impl OperatedCluster {
    /// Tries to purge a key or a version while `isolated` is cut off. Whatever that node encrypts in the meantime must be
    /// decrypted afterwards.
    pub(super) async fn purge_during_partition(&mut self, isolated: usize, rng: &mut Rng) {
        let mut owner = self
            .pause_owner()
            .await
            .expect("a cluster that stores its keys");
        let (other, (purge, undo)) = (
            (isolated + 1) % NODES,
            *rng.pick(&[KEY_PURGE, VERSION_PURGE]),
        );
        owner.begin_group();
        owner.send_steps(isolated, &[Step::Create("a")]).await;

        let way = *rng.pick(&[LinkMode::Reset, LinkMode::Reset, LinkMode::Drop]);
        Fault::Isolate(isolated, way).inject(&mut self.stage, rng);
        let purged = owner.send_steps(other, purge).await;
        let name = owner.group().name("a");
        let encrypted = owner.client.encrypt(isolated, Api::Kes, &name).await;

        heal(&mut self.stage);
        self.repair_cluster(&[]).await;

        let Some(Ok(ciphertext)) = encrypted else {
            return;
        };
        assert_ne!(
            purged,
            ChangeResult::Done,
            "violated: node {isolated} encrypts after {purge:?}"
        );
        if owner.send_steps(other, undo).await == ChangeResult::Done {
            owner.expect_decryption_everywhere(&name, &ciphertext).await;
        }
    }

    /// Rotates the key from [`KeyOwner::create_diverging_key`], makes random changes of new keys, and copies a disk that
    /// has all of these changes.
    pub(super) async fn make_changes_that_backups_lack(
        &mut self,
        owner: &mut KeyOwner,
    ) -> LostChanges {
        let is_rotated = owner.send_steps(0, &[Step::Rotate("a")]).await == ChangeResult::Done;
        let rotated = is_rotated.then(|| owner.group().name("a"));
        owner.begin_group();
        for _ in 0..LOST_CHANGES {
            owner.send_random_change().await;
        }
        self.until_other_nodes_catch_up(&[]).await;
        let disk = self.stage.copy_data(owner.rng.below(NODES)).await;
        LostChanges { disk, rotated }
    }

    /// Merges `lost` into the restored cluster. Before that, a key may get a second version with the same number.
    pub(super) async fn merge_lost_changes(&self, owner: &mut KeyOwner, lost: &LostChanges) {
        let (node, mut diverged) = (owner.rng.below(NODES), None);
        if let Some(name) = lost.rotated.as_ref().filter(|_| owner.rng.chance(50)) {
            owner.client.rotate(node, name).await;
            diverged = owner
                .client
                .encrypt(node, Api::Kes, name)
                .await
                .map(|ciphertext| (name, ciphertext.expect("a ciphertext")));
        }
        self.load.record_possible_former_keys();
        tokio::task::block_in_place(|| self.stage.merge(node, &lost.disk));
        if let Some((name, ciphertext)) = diverged {
            owner.expect_decryption_everywhere(name, &ciphertext).await;
        }
    }
}
