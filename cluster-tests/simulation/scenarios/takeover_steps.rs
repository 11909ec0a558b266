//! The two steps of a takeover on a stopped node: the command that prepares it, and the check at the next start.

use std::collections::BTreeSet;
use std::sync::Arc;

use keswick_base::secret::Key256;
use keswick_raft::{MemberAccess, Survivors, TakeoverObjection, confirm_takeover};
use keswick_storage::{PreparedTakeover, Storage};

use super::{copy_disk, recover_with, remove_replaced_database, run_offline};
use crate::cluster::{Cluster, NEVER};
use crate::node::JOIN_SECRET;
use crate::trace;
use crate::world::disk;
use crate::world::grpc::NetworkInterface;
use crate::world::timeline::{ProcessId, now};

fn query_members<T: 'static>(
    cluster: &mut Cluster,
    node: usize,
    query: impl AsyncFnOnce(ProcessId, &MemberAccess<'_>) -> T + 'static,
) -> T {
    let settings = cluster.nodes[node].settings(&cluster.setup);
    run_offline(cluster, node, async move |process| {
        let access = MemberAccess {
            authority_seeds: &[Key256::new(JOIN_SECRET)],
            settings: &settings,
            connector: Some(Arc::new(NetworkInterface(process))),
        };
        query(process, &access).await
    })
}

/// Stops `node`, and runs `kes cluster site take-over` there.
pub(super) fn prepare(
    cluster: &mut Cluster,
    node: usize,
    force: bool,
) -> Result<PreparedTakeover, TakeoverObjection> {
    trace::event(format_args!("node{node} prepares a takeover"));
    let site = cluster
        .nodes
        .iter()
        .filter(|other| other.index != node && other.site == cluster.nodes[node].site)
        .filter_map(|other| other.id)
        .collect::<BTreeSet<_>>();
    cluster.kill(node, NEVER);
    let stored = recover_with(cluster, node, Survivors::Site(site.clone()), false);
    query_members(cluster, node, async move |_, access| {
        stored
            .prepare_takeover(site, force, access)
            .await
            .expect("certificates")
    })
}

/// Starts `node`, and returns whether it has taken over.
pub(super) fn start(cluster: &mut Cluster, node: usize, prepared: PreparedTakeover) -> bool {
    let survivors = query_members(cluster, node, async move |process, access| {
        let mut storage = Storage::open_in(&disk::data_directory(node), disk::environment(process))
            .expect("a storage");
        let confirmed = confirm_takeover(prepared, &mut storage, access).await;
        storage.handle.close().await.expect("a closed storage");
        confirmed.expect("a check")
    });
    if let Some(survivors) = &survivors {
        trace::event(format_args!("node{node} takes over"));
        recover_with(cluster, node, survivors.clone(), true);
        remove_replaced_database(node, copy_disk(node));
    }
    cluster.nodes[node].starts_at = now();
    survivors.is_some()
}
