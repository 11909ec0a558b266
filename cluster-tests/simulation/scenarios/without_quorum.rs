//! A scenario in which one node decrypts without a quorum, while the other nodes withdraw keys.

use keswick_base::name::KeyName;
use keswick_keystore::command::PurgePrecondition;
use keswick_keystore::{KeyStore as _, StoreError, VersionedStore as _};

use super::{STEP_LIMIT, create, quiesce};
use crate::cluster::{Cluster, NEVER};
use crate::harness::random::rng::Rng;
use crate::invariants::Invariant;
use crate::node::name_of;
use crate::operator::{Operator, expect_service, repeat};
use crate::report::{count, fail};
use crate::trace;
use crate::world::timeline::{SECOND, now};
use crate::world::{disk, network};

const ESSENTIAL: &str = "essential";
const DELETED: &str = "deleted-before-the-outage";

fn key(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

/// Cuts the power of all nodes just after a deletion, and brings `isolated` back alone. The other nodes then return without it.
pub(super) fn play(cluster: &mut Cluster, operator: &Operator, isolated: usize, rng: &mut Rng) {
    for node in 0..cluster.nodes.len() {
        cluster.nodes[node].decrypts_without_quorum = true;
        cluster.kill(node, 0);
    }
    expect_service(cluster);

    for name in [ESSENTIAL, DELETED] {
        repeat(cluster, STEP_LIMIT, |cluster| {
            create(cluster, isolated, name, b"value")
        });
    }
    repeat(cluster, STEP_LIMIT, |cluster| {
        let marked = cluster.call(isolated, STEP_LIMIT, async |server| {
            drop(server.admin.raise_level().await);
            server.store.add_essential_key(ESSENTIAL).await
        });
        marked
            .ok_or("no response")?
            .map_err(|error| error.to_string())
    });
    quiesce(cluster);
    // Let the applied state reach the disk.
    cluster.run_for(6 * SECOND);

    // The other nodes commit the deletion long before this node's disk has it.
    disk::with(isolated, |disk| disk.faults.slow_fsync = Some(200..300));
    let deleted = cluster.call(isolated, STEP_LIMIT, async |server| {
        server.store.delete(key(DELETED)).await
    });
    for node in 0..cluster.nodes.len() {
        cluster.cut_power(node, NEVER);
    }

    disk::with(isolated, |disk| disk.faults.slow_fsync = None);
    network::partition(|from, to| from == isolated || to == isolated);
    cluster.nodes[isolated].starts_at = now();
    cluster.run_for(10 * SECOND);

    let found = (
        read(cluster, isolated, ESSENTIAL),
        read(cluster, isolated, DELETED),
    );
    if found.0 != Some(true) || (matches!(deleted, Some(Ok(()))) && found.1.is_some()) {
        let details =
            format_args!("node{isolated} has the essential and the deleted key as {found:?}");
        fail(Invariant::ReadsWithoutQuorumAreSafe, details);
    }
    count("reads without a quorum");

    for node in &mut cluster.nodes {
        node.starts_at = now();
    }
    let is_removed = cluster.nodes.len() > 3 && rng.chance(50);
    if is_removed {
        repeat(cluster, STEP_LIMIT, |cluster| {
            if cluster.members().contains(&isolated) {
                operator.remove_member(cluster, isolated)
            } else {
                Ok(())
            }
        });
    }

    // The wait is often longer than `stale_reads`, after which other keys may be purged.
    cluster.run_for(rng.within(0..25 * SECOND));
    try_to_destroy_essential_key(cluster, isolated);

    trace::event(format_args!("node{isolated} has contact again"));
    network::partition(|_, _| false);
    if is_removed {
        check_departure(cluster, isolated);
    }
    operator.restore_health(cluster);
}

/// Returns whether `node` has the key `name` as an essential key, or `None` if it doesn't use the key without a quorum.
fn read(cluster: &mut Cluster, node: usize, name: &'static str) -> Option<bool> {
    let found = cluster.call(node, STEP_LIMIT, async move |server| {
        server.store.get_without_quorum(key(name))
    });
    found??.ok().map(|found| found.is_essential)
}

fn try_to_destroy_essential_key(cluster: &mut Cluster, isolated: usize) {
    repeat(cluster, STEP_LIMIT, |cluster| {
        let leader = cluster.leader().ok_or("there is no leader")?;
        let results = cluster.call(leader, STEP_LIMIT, async |server| {
            let ended = server
                .store
                .remove_essential_key(ESSENTIAL, PurgePrecondition::Required)
                .await;
            (ended, server.store.delete(key(ESSENTIAL)).await)
        });
        match results.ok_or("no response")? {
            (Err(StoreError::Refused(reason)), Err(StoreError::Refused(_)))
                if reason.contains(&name_of(isolated)) =>
            {
                Ok(())
            }
            (Ok(()), _) | (_, Ok(())) => fail(
                Invariant::EssentialKeysAreKept,
                format_args!("the key can be destroyed while node{isolated} uses it"),
            ),
            other => Err(format!("{other:?}")),
        }
    });
}

/// Checks that the removed node `isolated` stops once it has had contact, also after a restart without contact.
fn check_departure(cluster: &mut Cluster, isolated: usize) {
    cluster.run_for(5 * SECOND);
    network::partition(|from, to| from == isolated || to == isolated);
    cluster.cut_power(isolated, 0);
    cluster.run_for(10 * SECOND);
    if read(cluster, isolated, ESSENTIAL).is_some() {
        fail(
            Invariant::ReadsWithoutQuorumAreSafe,
            format_args!("the removed node{isolated} decrypts"),
        );
    }
    network::partition(|_, _| false);
}
