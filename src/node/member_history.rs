//! Keeps the members that this node has seen in its data directory, so that an audit search knows
//! whose logs it needs.
//!
//! The history is derived from the membership, not from commands, so it covers every way in which a
//! member can leave.
//!
//! The history is not replicated, so a member can be forgotten. Suppose that member A leaves, that
//! only B sees this, and that B later leaves too. The remaining nodes know B, but not A. A search
//! of the time in which A was a member still reports a gap, because the log of B is missing as
//! well.
//!
//! A search also reports a gap if the file was damaged, and adds a note for the time before the
//! file was created.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_raft::RaftHandle;
use keswick_state_machine::State;
use keswick_storage::replace_file;
use keswick_wire::audit_search::{MemberHistory, SeenMember};

use crate::cluster::RunningCluster;

/// Name of the file in the data directory.
const FILE: &str = "member-history";

/// Maximum number of members in a history. Those that left first are dropped.
const MEMBERS_MAX: usize = 256;

/// Pause after each update, because the view of the cluster changes with every log entry.
const UPDATE_PAUSE: Duration = Duration::from_millis(20);

/// Loads the history, and keeps it up to date. Without a `cluster`, the history stays empty.
pub(crate) async fn follow(cluster: Option<&RunningCluster>) -> Published<MemberHistory> {
    let Some(cluster) = cluster else {
        return Published::new(MemberHistory::default());
    };

    let path = cluster.data_directory().join(FILE);
    let mut history = load(&path).await;
    let published = Published::new(history.clone());

    let publisher = published.clone();
    let raft = cluster.raft();
    drop(task::spawn(async move {
        let mut views = raft.local().watch_view();
        let mut stored_history = history.clone();
        loop {
            if let Some(serving) = serving_nodes(&raft) {
                update(&mut history, serving, Timestamp::now().seconds);
                history.is_restored = raft.local().with_state(State::is_restored);
                publisher.publish(history.clone());
            }

            // A failed write is not logged, because the cluster's storage already reports a full or
            // failing disk. The next round retries the write.
            let has_stored_change = history != stored_history && store(&path, &history).await;
            if has_stored_change {
                stored_history.clone_from(&history);
            }

            tokio::time::sleep(UPDATE_PAUSE).await;
            if views.changed().await.is_err() {
                return;
            }
        }
    }));

    published
}

/// Reads the history at `path`, or begins an empty one. The new history is marked as `was_lost` if
/// the file exists, but is unreadable or invalid.
async fn load(path: &Path) -> MemberHistory {
    let empty_history = |was_lost| MemberHistory {
        since: Timestamp::now().seconds,
        was_lost,
        is_restored: false,
        members: BTreeMap::new(),
    };

    match tokio::fs::read(path).await {
        Ok(content) => serde_json::from_slice(&content).unwrap_or_else(|_| empty_history(true)),
        Err(error) => empty_history(error.kind() != io::ErrorKind::NotFound),
    }
}

/// Writes `history` to the file at `path`. Returns whether that has succeeded.
async fn store(path: &Path, history: &MemberHistory) -> bool {
    let path = path.to_owned();
    let Ok(content) = serde_json::to_vec(history) else {
        return false;
    };
    task::spawn_blocking(move || replace_file(&path, &content).is_ok())
        .await
        .unwrap_or(false)
}

/// Returns the names of the nodes that may serve keys, by their IDs. Returns `None` if this node is
/// not a member, and so can't know.
fn serving_nodes(raft: &RaftHandle) -> Option<BTreeMap<String, String>> {
    let view = raft.local().view();

    // A removed member may still be running and serving keys, unless a current member has taken
    // over its address.
    let mut former = raft.local().serving_former_members();
    former.retain(|record| {
        view.members
            .iter()
            .all(|entry| entry.member.cluster_address != record.address)
    });

    let former = former.into_iter().map(|record| (record.node, record.name));
    let current = view
        .members
        .iter()
        .map(|entry| (entry.id, entry.member.name.clone()));
    let nodes = current
        .chain(former)
        .map(|(id, name)| (format!("{id:016x}"), name));
    view.is_member().then(|| nodes.collect())
}

/// Records the `serving` nodes in `history`, and marks all other members as having left by `now`.
fn update(history: &mut MemberHistory, serving: BTreeMap<String, String>, now: i64) {
    // Mark every member as having left, unless it left earlier. Then undo that for those that
    // still serve.
    let members = &mut history.members;
    for member in members.values_mut() {
        member.until.get_or_insert(now);
    }
    for (id, name) in serving {
        members.insert(id, SeenMember { name, until: None });
    }

    // If the history is too long, drop the member that left first.
    let departures = members
        .iter()
        .filter_map(|(id, member)| Some((member.until?, id.clone())));
    if members.len() > MEMBERS_MAX
        && let Some((_, earliest)) = departures.min()
    {
        members.remove(&earliest);
    }
}
