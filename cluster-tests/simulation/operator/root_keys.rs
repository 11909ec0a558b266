//! Rotates the root key and purges keys, and checks that their records disappear from all disks.

use std::rc::Rc;

use keswick_base::name::KeyName;
use keswick_keystore::KeyStore as _;
use keswick_keystore::command::{Change, Deleted, KeyCommand, PurgePrecondition};
use keswick_state_machine::KeyRecord;

use super::{Operator, PROCEDURE_LIMIT, log_result, outcome, repeat};
use crate::clients::VALUE_PREFIX;
use crate::cluster::Cluster;
use crate::harness::random::rng::Rng;
use crate::invariants::Invariant;
use crate::node::root_key;
use crate::report::fail;
use crate::world::disk;

fn ciphertexts(key: &KeyRecord) -> impl Iterator<Item = Vec<u8>> {
    key.versions.iter().map(|version| version.sealed.to_vec())
}

impl Operator {
    /// Gives the nodes a new root key one after the other, and asks the node `at` to rotate, which may be too early. If
    /// an earlier rotation is unfinished, only asks again.
    pub(crate) fn start_root_key_rotation(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        rng: &mut Rng,
    ) {
        if self.is_rotation_finished(cluster) {
            let state = cluster.observer.state();
            let keys = state.keys_from("").map(|(_, key)| key);
            let deleted = state
                .removed_keys_from("")
                .map(|(_, _, deleted)| &deleted.key);
            self.old_records
                .borrow_mut()
                .extend(keys.chain(deleted).flat_map(ciphertexts));

            self.root_key += 1;
            for node in 0..cluster.nodes.len() {
                // A node that is not a member gets the key at once, because it may join at any time.
                let delay = if cluster.members().contains(&node) {
                    rng.within(0..1000)
                } else {
                    0
                };
                let root_keys: Vec<u8> = (1..=self.root_key).rev().collect();
                cluster.later(delay, move |cluster| {
                    cluster.nodes[node].configure_root_keys(root_keys);
                });
            }
        }

        for delay in [500, 1100] {
            cluster.later(delay, move |cluster| {
                cluster.request(at, async |server| {
                    log_result(
                        "rotate the root key",
                        &server.admin.rotate_root_key(false).await,
                    );
                });
            });
        }
    }

    fn is_rotation_finished(&self, cluster: &Cluster) -> bool {
        matches!(cluster.observer.state().roots(), [root] if root.key_id == root_key(self.root_key).id().0)
    }

    /// Asks the node `at` to purge a removed key, if there is one.
    pub(crate) fn start_purge(&self, cluster: &Cluster, at: usize) {
        let Some((name, id, deleted)) = cluster.observer.state().removed_keys_from("").next()
        else {
            return;
        };
        let purge = Change::Purge(Deleted::Key(id), PurgePrecondition::Required);
        let command = KeyCommand::new(KeyName::parse(name).expect("a name"), purge);
        let (records, old_records) = (
            ciphertexts(&deleted.key).collect::<Vec<_>>(),
            Rc::clone(&self.old_records),
        );
        let token = Rc::clone(&self.command_token);
        cluster.request(at, async move |server| {
            let purged = server.store.change(&command).await;
            log_result("purge a key", &purged);
            if purged.is_ok() {
                old_records.borrow_mut().extend(records);
            }
            drop(token);
        });
    }

    /// Completes the rotation, waits until all nodes report a clean disk, and searches the disks. Then removes the
    /// former root keys from the configurations.
    pub(super) fn finish_root_key_rotation(&self, cluster: &mut Cluster) {
        repeat(cluster, PROCEDURE_LIMIT, |cluster| {
            // The leader may still complete a removal whose client has lost its connection. The removed node then
            // receives no more entries, and never cleans its disk.
            self.restore_members(cluster);
            if !self.is_rotation_finished(cluster) {
                let at = cluster.leader().ok_or("there is no leader")?;
                let rotated = cluster.call(at, PROCEDURE_LIMIT, async |server| {
                    server.admin.rotate_root_key(false).await
                });
                outcome(format_args!("rotate the root key"), rotated)?;
            }
            (0..cluster.nodes.len()).try_for_each(|node| check_clean(cluster, node))
        });

        let mut secrets = self.old_records.take();
        secrets.push(VALUE_PREFIX.into());
        for node in &mut cluster.nodes {
            if let Some(file) = disk::with(node.index, disk::Disk::content).find(&secrets) {
                let details = format_args!(
                    "node{} reports a clean disk, but has {}",
                    node.index,
                    file.display()
                );
                fail(Invariant::DisksHaveNoOldSecrets, details);
            }
            node.configure_root_keys(vec![self.root_key]);
        }
    }
}

/// Checks that `node` has applied all rotations and purges, and reports a clean disk.
fn check_clean(cluster: &Cluster, node: usize) -> Result<(), String> {
    let (latest, server) = (cluster.observer.state(), cluster.nodes[node].server());
    let is_clean = server.is_some_and(|server| {
        server
            .raft
            .local()
            .with_state(|state| state.purge_count() == latest.purge_count())
            && Some(server.raft.old_records().clean_epoch())
                == latest.current_root().map(|root| root.epoch)
    });
    if is_clean {
        Ok(())
    } else {
        Err(format!("the disk of node{node} has old records"))
    }
}
