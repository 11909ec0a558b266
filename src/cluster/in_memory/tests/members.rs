//! Tests of operations that wait until every member of the cluster knows of a removal.

use super::*;

/// Replica of a cluster in which another member is partitioned and serves cached keys for up to two
/// hours.
#[derive(Clone, Default)]
struct ReplicaWithLaggingMember(SingleReplica);

impl Replica for ReplicaWithLaggingMember {
    async fn propose(&self, request_id: RequestId, op: Op) -> Result<Outcome, ProposeError> {
        self.0.apply(request_id, op)
    }

    fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.0.with_state(read)
    }

    fn applied_index(&self) -> u64 {
        self.0.applied_index()
    }

    async fn wait_for_applied(&self, index: u64) -> bool {
        self.0.wait_for_applied(index).await
    }

    fn is_leader(&self) -> bool {
        self.0.is_leader()
    }

    async fn read_barrier(&self) -> Result<(), ClusterError> {
        self.0.read_barrier().await
    }

    fn is_stale(&self) -> bool {
        self.0.is_stale()
    }

    fn check_leader(&self) -> Result<(), ClusterError> {
        self.0.check_leader()
    }

    async fn members_behind(&self) -> Vec<String> {
        vec!["node2".to_owned()]
    }

    fn stale_reads_max(&self) -> Duration {
        Duration::from_secs(2 * 3600)
    }

    fn node_name(&self) -> String {
        self.0.node_name()
    }
}

fn store() -> RaftKeyStore<ReplicaWithLaggingMember> {
    let seals = test_samples::record_sealer(&[1]);
    let replica = ReplicaWithLaggingMember::default();
    let bootstrap_op = seals
        .bootstrap_op(/* keys_elsewhere */ false)
        .expect("random bytes");
    let level = supported();
    for (request_id, op) in [(1, bootstrap_op), (2, Op::RaiseLevel { level })] {
        replica.0.apply(request_id, op).expect("a cluster");
    }
    RaftKeyStore::new(replica, Arc::new(seals)).with_rules(RULES)
}

/// Sets up a removed key and, under the same name, a key whose first version is removed. Returns
/// the ID of the removed key.
fn remove_key_and_version(store: &RaftKeyStore<ReplicaWithLaggingMember>) -> u128 {
    expect_ready(store.create(name("a"), value())).expect("created");
    expect_ready(store.delete(name("a"))).expect("deleted");
    expect_ready(store.create(name("a"), value())).expect("created");
    expect_ready(store.rotate(name("a"), value())).expect("rotated");
    for step in [
        Change::Disable(Some(FIRST_VERSION)),
        Change::Remove(FIRST_VERSION),
    ] {
        change(store, "a", step).expect("changed");
    }
    removed_key_ids(store)[0]
}

fn removed_key_ids(store: &RaftKeyStore<ReplicaWithLaggingMember>) -> Vec<u128> {
    let (deleted, _) = expect_ready(store.list_deleted(
        /* prefix */ "", /* start */ None, /* limit */ 9,
    ))
    .expect("listed");
    deleted.into_iter().map(|deleted| deleted.id).collect()
}

fn has_first_version(store: &RaftKeyStore<ReplicaWithLaggingMember>) -> bool {
    let key = expect_ready(store.get_all(name("a"), FIRST_VERSION)).expect("a key");
    key.first != VersionState::Erased
}

#[test]
fn a_purge_needs_all_members_unless_the_check_is_skipped() {
    let store = store();
    let id = remove_key_and_version(&store);
    for check in [PurgePrecondition::Required, PurgePrecondition::Skipped] {
        let purges = [
            change(
                &store,
                "a",
                Change::Purge(Deleted::Version(FIRST_VERSION), check),
            ),
            change(&store, "a", Change::Purge(Deleted::Key(id), check)),
        ];
        for result in purges {
            match (check, result) {
                (PurgePrecondition::Required, Err(StoreError::Refused(reason))) => {
                    assert!(reason.contains("node2"), "{reason}");
                    // An edge server that relays this message truncates it after 300 characters.
                    assert!(reason.len() < 280, "{}", reason.len());
                }
                (PurgePrecondition::Skipped, Ok(_)) => {}
                (check, result) => panic!("{check:?}: {result:?}"),
            }
        }
        let is_kept = check == PurgePrecondition::Required;
        assert_eq!(has_first_version(&store), is_kept);
        assert_eq!(removed_key_ids(&store).is_empty(), !is_kept);
    }
}

#[test]
fn purges_are_postponed_while_a_member_may_serve_cached_keys() {
    let store = store();
    remove_key_and_version(&store);
    let pass_hours = |hours: u32| {
        for _ in 0..hours {
            let hour = store.raft.with_state(State::hours);
            expect_ready(store.propose_change(Op::PassHour { hour })).expect("an hour");
            expect_ready(store.run_due_tasks(&OwnChangeRecorder::default(), &|_: &str| {}))
                .expect("the due tasks ran");
        }
    };

    // The retention period begins after the hour of the removal. When it has ended, the member may
    // still serve cached keys for two hours.
    let (hour_of_removal, cache_hours) = (1, 2);
    let hours_until_purge = hour_of_removal + RETENTION_HOURS + cache_hours;

    pass_hours(hours_until_purge - 1);
    assert!(has_first_version(&store) && !removed_key_ids(&store).is_empty());
    pass_hours(1);
    assert!(!has_first_version(&store) && removed_key_ids(&store).is_empty());
}
