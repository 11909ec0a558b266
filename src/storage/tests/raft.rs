//! Runs openraft on the storage, as a single-node cluster.

use std::time::Duration;

use openraft::{Config, Raft};

use super::*;
use crate::test_voter::FakeVoter;

async fn start(storage: Storage) -> Raft<TypeConfig, StateStore> {
    let config = Config {
        max_in_snapshot_log_to_keep: 10,
        ..Config::default()
    };
    let config = Arc::new(config.validate().expect("config"));
    let id = storage.handle.node_id();
    // The network is never used: the cluster has one member.
    let (_, network) = FakeVoter::new(false);
    Raft::new(id, config, network, storage.log, storage.state)
        .await
        .expect("raft")
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_data_survives_compaction_and_a_restart() {
    let wait_limit = Some(Duration::from_secs(60));
    let folder = tempfile::tempdir().expect("folder");
    let storage = open(folder.path());
    let (id, handle) = (storage.handle.node_id(), storage.handle.clone());
    let raft = start(storage).await;
    let members = std::collections::BTreeMap::from([(id, Member::default())]);
    raft.initialize(members).await.expect("initialize");
    raft.wait(wait_limit)
        .current_leader(id, "elected")
        .await
        .expect("leader");

    for index in 1..100 {
        let EntryPayload::Normal(command) = entry(1, index).payload else {
            continue;
        };
        let written = raft.client_write(command).await.expect("write");
        assert_eq!(written.data.0.len(), 1);
        handle
            .wait_applied(written.log_id.index)
            .await
            .expect("applied");
    }

    let applied = handle.applied().load().last_applied.expect("applied");
    raft.trigger().snapshot().await.expect("trigger");
    raft.wait(wait_limit)
        .snapshot(applied, "snapshot")
        .await
        .expect("snapshot");
    raft.trigger()
        .purge_log(applied.index - 10)
        .await
        .expect("trigger");
    raft.wait(wait_limit)
        .metrics(|metrics| metrics.purged.is_some(), "purged")
        .await
        .expect("purged");

    let before = handle.applied().load_full();
    raft.shutdown().await.expect("shutdown");
    handle.close().await.expect("close");

    let storage = open(folder.path());
    assert_eq!(storage.handle.node_id(), id);
    let handle = storage.handle.clone();
    let raft = start(storage).await;
    raft.wait(wait_limit)
        .current_leader(id, "elected again")
        .await
        .expect("leader");
    let after = handle.applied().load_full();
    assert_eq!(after.state, before.state);
    assert_eq!(after.membership, before.membership);
    raft.shutdown().await.expect("shutdown");
    handle.close().await.expect("close");
}
