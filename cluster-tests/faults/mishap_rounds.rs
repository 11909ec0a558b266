//! Test rounds in which accidents happen to disks or members while clients create, read and delete keys. Another
//! client rotates, removes and restores keys (`super::key_owner`). It pauses while acknowledged changes can be undone.
//!
//! The guarantees depend on the remaining disks. A disk that was restored from a copy is *old*; any other disk is
//! *current*, even if its node was down.
//!
//! * While at least one member has a current disk, the usual guarantees hold: acknowledged changes persist, and one
//!   order of operations explains all responses (`crate::harness::models::history`). A node with an old disk may serve stale
//!   reads again, like a node that has not responded yet.
//! * If all disks are old, everything that was acknowledged before the first copy began persists. Later changes may be
//!   undone, but an existing key is always the one that was created under its name.
//! * In every case, the serving nodes agree on every key. A node that doesn't serve reports why, and is replaced with
//!   `kes cluster remove` and `join`. Afterwards the cluster has three serving voters again.
//!
//! A node with a current disk may also refuse to serve, if nodes with old disks formed a majority before it started.
//! Its data is then restored ([`OperatedCluster::recover_newest_disk`]), and nothing that was acknowledged earlier is lost.

use super::fault::Fault;
use super::mishap::{DiskOrMembershipFault, MemberDeparture, OldDisks};
use super::operator::{OperatedCluster, RoundStatistics};
use super::rounds::{FAULT_DURATION_MILLIS, heal};
use super::test_cluster::{Keystore, MembershipCommand, NODES};
use crate::harness::cluster::FEATURE_LEVEL;
use crate::harness::machine::volume::{DiskCopy, UnmountedVolume};
use crate::harness::models::history::{Call, CallResponse};
use crate::harness::random::rng::Rng;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, pace};
use crate::harness::workload::Client;

/// Number of keys that must be created before and after each mishap.
const CREATES: usize = 5;

/// Runs one round on a new cluster.
pub(super) async fn run_round(
    keystore: Keystore,
    kinds: &[&str],
    rng: &mut Rng,
    story: &mut Vec<String>,
) -> RoundStatistics {
    let mut site = OperatedCluster::open(keystore, "k", NODES, rng).await;
    for _ in 0..1 + rng.below(2) {
        site.until_created(CREATES + rng.below(20)).await;
        if rng.chance(30) {
            // Inject a fault so that the Raft logs span more than one term.
            let fault = Fault::pick_random(rng, site.stage.likely_leader().await, NODES);
            story.push(format!("{fault:?}"));
            fault.inject(&mut site.stage, rng);
            pace(rng.millis(FAULT_DURATION_MILLIS)).await;
            heal(&mut site.stage);
            site.repair_cluster(&[]).await;
        }

        let leader = site.stage.likely_leader().await;
        let mishap = DiskOrMembershipFault::pick_random(rng, kinds, leader);
        story.push(format!("{mishap:?} (leader {leader})"));
        site.tally.count(mishap.kind());
        site.inject_mishap(mishap, rng).await;

        // Check that the cluster serves again.
        site.until_created(CREATES).await;
    }

    site.finish_and_check().await
}

impl OperatedCluster {
    async fn inject_mishap(&mut self, mishap: DiskOrMembershipFault, rng: &mut Rng) {
        match mishap {
            DiskOrMembershipFault::OldDisks(old) => self.restore_old_disks(&old, rng).await,
            DiskOrMembershipFault::Backups => self.restore_backups(rng).await,
            DiskOrMembershipFault::MissingVolumes { nodes, is_empty } if nodes.len() == NODES => {
                self.start_without_any_volume(is_empty, rng).await;
            }
            DiskOrMembershipFault::MissingVolumes { nodes, is_empty } => {
                self.start_without_volumes(&nodes, is_empty, rng).await;
            }
            DiskOrMembershipFault::MissingKeystore { nodes, is_empty } => {
                self.start_without_keystore(&nodes, is_empty, rng).await;
            }
            DiskOrMembershipFault::LostDisk(node) => self.replace(node).await,
            DiskOrMembershipFault::Exchange { goes, how } => self.exchange_member(goes, how).await,
            DiskOrMembershipFault::Relocation(node) => self.relocate(node, rng).await,
            DiskOrMembershipFault::WrongNames => {
                self.send_mismatched_membership_commands(rng).await;
            }
            DiskOrMembershipFault::WrongRemoval { down, removed } => {
                self.remove_wrong_member(down, removed).await;
            }
            DiskOrMembershipFault::Recovery(node) => self.recover(node, rng).await,
            DiskOrMembershipFault::Releases => self.change_releases(rng).await,
            DiskOrMembershipFault::PurgeDuringPartition(node) => {
                self.purge_during_partition(node, rng).await;
            }
        }
    }

    async fn restore_old_disks(&mut self, old: &OldDisks, rng: &mut Rng) {
        let mut copies = Vec::new();
        for node in &old.nodes {
            copies.push((*node, self.stage.copy_data(*node).await));
        }
        self.until_created(CREATES + rng.below(20)).await;

        let _paused = self.pause_owner().await;
        let certain = self.load.existing_keys();
        // Two nodes could acknowledge a change between the following wait and their stop. It would exist only on the
        // disks that are replaced, so no cluster could keep it.
        if old.nodes.len() > NODES / 2 {
            self.load.pause_and_drain(WAIT_TIMEOUT).await;
        }
        self.until_other_nodes_catch_up(&old.nodes).await;

        // Stop the nodes to be restored first, so that they can't acknowledge changes that the other nodes lack.
        self.stop_nodes(&old.nodes, old.in_order);
        self.load.set_paused(false);
        if old.all_down {
            self.stop_nodes(&[0, 1, 2], old.in_order);
        }
        for (node, copy) in &copies {
            copy.restore_over(&self.stage.data_directory(*node));
            self.load.history.record_disk_replacement(*node);
        }

        if !old.all_down && !old.at_once && old.nodes.len() == 1 {
            self.until_created(CREATES).await;
        }
        if old.newest_is_late {
            self.start(&old.nodes);
            self.until_created(CREATES).await;
        }
        if let Some(newest) = self.try_repair_cluster(&old.nodes).await {
            self.recover_newest_disk(newest, &copies, &certain, rng)
                .await;
        }
    }

    /// Waits until the nodes that keep their disks have all acknowledged changes. Two nodes are a majority, so the
    /// latest keys could otherwise exist only on the disks that are replaced.
    pub(super) async fn until_other_nodes_catch_up(&self, replaced: &[usize]) {
        let mut client = Client::new(&self.stage.endpoints(), &self.load.history);
        for node in (0..NODES).filter(|node| !replaced.contains(node)) {
            // A node reports a key as absent only after it has applied all acknowledged changes.
            let absent = client.retry_until_definite(node, Call::Read, "nobody", WAIT_TIMEOUT);
            assert_eq!(absent.await, CallResponse::Absent, "node {node} is late");
        }
    }

    /// Recovers the data of the node `newest`, which rejects the leader that nodes with old disks elected without it.
    ///
    /// Restores the old disks again and starts those nodes together with `newest`. This undoes the changes that they
    /// acknowledged on their own.
    async fn recover_newest_disk(
        &mut self,
        newest: usize,
        copies: &[(usize, DiskCopy)],
        certain: &[String],
        rng: &mut Rng,
    ) {
        self.tally.rescues += 1;
        self.stop_nodes(&[0, 1, 2], true);
        for (node, copy) in copies {
            copy.restore_over(&self.stage.data_directory(*node));
        }
        let mut outcome = self.change_clients(rng, true).await;
        // Keep only the keys that predate the disk copies. Nodes with old disks created or recreated the others.
        outcome.kept.retain(|name| certain.contains(name));
        self.start(&[newest]);
        self.repair_cluster(&[]).await;
        self.check_undeleted_keys(&outcome, certain).await;
    }

    async fn restore_backups(&mut self, rng: &mut Rng) {
        let mut owner = self.pause_owner().await;
        if let Some(owner) = &mut owner {
            owner.create_diverging_key().await;
        }

        let certain = self.load.existing_keys();
        let first = rng.below(NODES);
        let mut copies = Vec::new();
        for index in 0..NODES {
            let node = (first + index) % NODES;
            copies.push((node, self.stage.copy_data(node).await));
            self.until_created(rng.below(10)).await;
        }

        let mut lost = None;
        if let Some(owner) = &mut owner {
            lost = Some(self.make_changes_that_backups_lack(owner).await);
        }

        self.stop_nodes(&[0, 1, 2], rng.chance(50));
        for (node, copy) in copies {
            copy.restore_over(&self.stage.data_directory(node));
        }

        let outcome = self.change_clients(rng, true).await;
        outcome.history.assert_no_violations();

        self.repair_cluster(&[0, 1, 2]).await;
        if let (Some(owner), Some(lost)) = (&mut owner, lost) {
            self.merge_lost_changes(owner, &lost).await;
        }
        self.check_undeleted_keys(&outcome, &certain).await;
    }

    /// Starts `nodes`, which must not be all nodes, without their data volumes.
    async fn start_without_volumes(&mut self, nodes: &[usize], is_empty: bool, rng: &mut Rng) {
        self.stop_nodes(nodes, rng.chance(50));
        let volumes = self.unmount_volumes(nodes, is_empty);
        nodes
            .iter()
            .for_each(|node| self.load.history.record_disk_replacement(*node));

        let refused = tokio::task::block_in_place(|| self.stage.start(nodes));
        match nodes.len() {
            1 => self.until_created(CREATES).await,
            _ => pace(rng.millis(0..3000)).await,
        }

        for (node, complaint) in refused {
            assert!(!complaint.is_empty(), "node {node} does not say why");
        }
        for node in nodes {
            let complaint = self.stage.unavailability_reason(*node).await;
            assert!(complaint.is_some(), "node {node} serves without its disk");
        }

        self.stop_nodes(nodes, rng.chance(50));
        volumes.into_iter().for_each(UnmountedVolume::remount);
        nodes
            .iter()
            .for_each(|node| self.load.history.record_disk_replacement(*node));
        self.repair_cluster(&[]).await;
    }

    /// Starts all nodes without their data volumes. No node knows that a cluster existed, so a new one may form until
    /// the volumes are back.
    async fn start_without_any_volume(&mut self, is_empty: bool, rng: &mut Rng) {
        let _paused = self.pause_owner().await;
        self.stop_nodes(&[0, 1, 2], rng.chance(50));
        let volumes = self.unmount_volumes(&[0, 1, 2], is_empty);
        let outcome = self.change_clients(rng, false).await;
        // The nodes may refuse to start if the external keystore shows that a cluster existed.
        drop(tokio::task::block_in_place(|| self.stage.start(&[0, 1, 2])));
        pace(rng.millis(1000..4000)).await;
        self.stop_nodes(&[0, 1, 2], rng.chance(50));
        volumes.into_iter().for_each(UnmountedVolume::remount);
        // Discard the outcome: the keys of these clients were stored on the temporary disks.
        drop(self.change_clients(rng, false).await);
        self.repair_cluster(&[]).await;
        outcome.check(&self.stage.endpoints(), WAIT_TIMEOUT).await;
    }

    async fn start_without_keystore(&mut self, nodes: &[usize], is_empty: bool, rng: &mut Rng) {
        self.stop_nodes(nodes, rng.chance(50));
        let mounts: Vec<_> = nodes
            .iter()
            .map(|node| self.stage.keystore(*node))
            .map(|mount| UnmountedVolume::unmount(mount, is_empty))
            .collect();
        let refused = tokio::task::block_in_place(|| self.stage.start(nodes));
        if nodes.len() == 1 {
            self.until_created(CREATES).await;
        }
        for node in nodes {
            let refusal = refused.iter().find(|(refusing, _)| refusing == node);
            let complaint = self.stage.unavailability_reason(*node).await;
            assert!(
                refusal.is_some() || complaint.is_some(),
                "node {node} serves without its keystore"
            );
        }
        self.stop_nodes(nodes, rng.chance(50));
        mounts.into_iter().for_each(UnmountedVolume::remount);
        self.repair_cluster(&[]).await;
    }

    fn unmount_volumes(&self, nodes: &[usize], is_empty: bool) -> Vec<UnmountedVolume> {
        let data = nodes.iter().map(|node| self.stage.data_directory(*node));
        data.map(|data| UnmountedVolume::unmount(data, is_empty))
            .collect()
    }

    async fn exchange_member(&mut self, goes: usize, how: MemberDeparture) {
        if how == MemberDeparture::Dies && goes < NODES {
            self.stage.kill(goes);
        }

        let added = self.stage.add_extra_node();
        self.join(added).await;
        self.until_created(CREATES).await;

        match how {
            MemberDeparture::Leaves => {
                let left = self
                    .stage
                    .send_membership_command(goes, MembershipCommand::Leave)
                    .await;
                assert_eq!(left, Ok(()), "node {goes} cannot leave");
            }
            MemberDeparture::Dies => self.stage.kill(goes),
            MemberDeparture::IsRemoved => {}
        }
        self.remove(goes).await;

        if goes < NODES {
            self.until_created(CREATES).await;
            // The removed node rejoins and replaces the fourth node.
            self.replace(goes).await;
            self.remove(added).await;
        }

        self.stage.kill(added);
        self.stage.discard_extra_node();
        self.repair_cluster(&[]).await;
    }

    async fn relocate(&mut self, node: usize, rng: &mut Rng) {
        self.stop_nodes(&[node], rng.chance(50));
        self.stage.relocate(node);
        self.start(&[node]);
        self.join(node).await;
        self.repair_cluster(&[]).await;
    }

    async fn send_mismatched_membership_commands(&mut self, rng: &mut Rng) {
        let at = rng.below(NODES);
        let (one, other) = ((at + 1) % NODES, (at + 2) % NODES);
        let (name, _) = self.stage.name_and_address(one);
        let (_, address) = self.stage.name_and_address(other);
        let nobody = format!("127.0.0.1:{}", free_port());
        let orders = [
            MembershipCommand::Remove("node9".to_owned()),
            MembershipCommand::Join("node9".to_owned(), address.clone()),
            MembershipCommand::Join(name.clone(), address),
            MembershipCommand::Join(name, nobody.clone()),
            MembershipCommand::Join("node9".to_owned(), nobody),
        ];
        let order = rng.pick(&orders).clone();
        self.expect_refusal(at, order).await;
        self.repair_cluster(&[]).await;
    }

    /// Tries to remove a running member while `down` is down. The cluster must keep serving whether or not the removal
    /// is refused.
    async fn remove_wrong_member(&mut self, down: usize, removed: usize) {
        self.stage.kill(down);
        let at = NODES - down - removed;
        // The killed node may have been the leader, so wait until the cluster serves again.
        self.until_created(CREATES).await;
        let (name, _) = self.stage.name_and_address(removed);
        let is_refused = self
            .is_command_refused(at, MembershipCommand::Remove(name))
            .await;
        self.until_created(CREATES).await;
        self.start(&[down]);
        if !is_refused {
            self.replace(removed).await;
        }
        self.repair_cluster(&[]).await;
    }

    /// Recovers the cluster from `node` alone. No key is lost once the keys from the other disks are merged in.
    async fn recover(&mut self, node: usize, rng: &mut Rng) {
        // A merge adds missing keys, but doesn't repeat the changes of keys that the recovered node has.
        let paused = self.pause_owner().await;
        if paused.is_some() {
            self.until_other_nodes_catch_up(&[]).await;
        }

        self.stop_nodes(&[0, 1, 2], rng.chance(50));
        let others = [(node + 1) % NODES, (node + 2) % NODES];
        let disks = others.map(|other| DiskCopy::of(&self.stage.data_directory(other)));
        tokio::task::block_in_place(|| self.stage.recover(node));
        others.iter().for_each(|other| self.lose_disk(*other));

        let outcome = self.change_clients(rng, true).await;
        self.start(&[node]);
        for other in others {
            self.start(&[other]);
            self.join(other).await;
        }

        if self.stage.keystore == Keystore::Cluster {
            for disk in &disks {
                self.load.record_possible_former_keys();
                tokio::task::block_in_place(|| self.stage.merge(node, disk));
            }
        }

        self.repair_cluster(&[]).await;
        self.check_undeleted_keys(&outcome, &outcome.kept).await;
    }

    /// Upgrades some nodes and then downgrades them again. The downgrade works because the cluster waits a day before
    /// it raises its feature level.
    async fn change_releases(&mut self, rng: &mut Rng) {
        let first = rng.below(NODES);
        for level in [FEATURE_LEVEL + 1, FEATURE_LEVEL] {
            for index in 0..NODES {
                let node = (first + index) % NODES;
                if level > FEATURE_LEVEL && rng.chance(30) {
                    continue;
                }
                self.stop_nodes(&[node], rng.chance(50));
                self.stage.install_release(node, level);
                self.start(&[node]);
                self.until_created(CREATES).await;
            }
        }
        self.repair_cluster(&[]).await;
    }
}
