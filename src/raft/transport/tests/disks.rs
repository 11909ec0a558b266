//! Tests of clusters on slow or full disks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use keswick_base::testing::polling;
use keswick_state_machine::{Command, Op, Proposal};
use keswick_storage::{DiskFile, DiskHooks};
use openraft::async_runtime::WatchReceiver as _;

use super::harness::{Node, config, form_cluster, within_test_timeout};
use crate::limits::PROPOSE_TIMEOUT;
use crate::settings::Settings;

/// Position of the first leader among the nodes.
const LEADER: usize = 0;

/// Position of one of the followers among the nodes.
const FOLLOWER: usize = 2;

/// A disk that can be slow, or full.
#[derive(Default)]
struct Disk {
    fsync_ms: AtomicU64,
    is_full: AtomicBool,
    /// Free space while the disk is full.
    reserve: AtomicU64,
}

impl DiskHooks for Disk {
    fn before_fsync(&self, _file: DiskFile) -> io::Result<()> {
        let slow = Duration::from_millis(self.fsync_ms.load(Ordering::SeqCst));
        // Nothing unparks the disk thread. A spurious wakeup only shortens the delay.
        if !slow.is_zero() {
            std::thread::park_timeout(slow);
        }
        Ok(())
    }

    fn free_bytes(&self, actual: u64) -> u64 {
        if self.is_full.load(Ordering::SeqCst) {
            self.reserve.load(Ordering::SeqCst)
        } else {
            actual
        }
    }
}

impl Disk {
    fn set_full(&self, node: &Node, is_full: bool) {
        self.is_full.store(is_full, Ordering::SeqCst);
        node.storage
            .measure_free_space()
            .expect("the free space is measured");
    }
}

/// Starts three voters, of which the first is the leader, and returns them with their disks.
async fn start_three_voters(config: &Arc<openraft::Config>) -> (Vec<Node>, Vec<Arc<Disk>>) {
    let (mut nodes, mut disks) = (Vec::new(), Vec::new());
    for name in ["one", "two", "three"] {
        let disk = Arc::new(Disk::default());
        let hooks: Arc<dyn DiskHooks> = Arc::<Disk>::clone(&disk);
        let config = Arc::clone(config);
        nodes.push(Node::start_with(name, hooks, config, |network| network).await);
        disks.push(disk);
    }
    form_cluster(&nodes).await;
    nodes.iter().for_each(Node::start_election_timer);
    (nodes, disks)
}

/// A follower with a full disk stays in contact with the leader, accepts no entries, doesn't block
/// the others, and catches up later.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_follower_with_a_full_disk_stays_a_follower() {
    let (nodes, disks) = start_three_voters(&config()).await;
    let written = nodes[0].write(0).await;
    within_test_timeout(nodes[2].storage.wait_applied(written))
        .await
        .expect("applied");
    let term = nodes[0].raft.metrics().borrow_watched().current_term;
    // `contact` tracks when a node was last known to be up to date, which the test checks below. In
    // a server, a read barrier starts that tracking. These nodes run none, so start it here.
    nodes[2].contact.record_confirmed(/* ago */ Duration::ZERO);

    disks[2].set_full(&nodes[2], true);
    let mut last = 0;
    for number in 1..20 {
        last = nodes[0].write(number).await;
    }
    within_test_timeout(nodes[1].storage.wait_applied(last))
        .await
        .expect("applied");

    // Keep writing for longer than the follower's election timeout.
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(5) {
        last = nodes[0].write(99).await;
        let metrics = nodes[2].raft.metrics().borrow_watched().clone();
        assert_eq!(
            metrics.last_log_index,
            Some(written),
            "the full follower must accept no entries"
        );
        assert_eq!(
            (metrics.current_term, metrics.current_leader),
            (term, Some(nodes[0].id))
        );
    }

    // The follower lacks committed entries, so the heartbeats must not have made it count as up to
    // date. The time since it last was up to date therefore spans about the whole 5 s loop.
    let age = nodes[2]
        .contact
        .age()
        .expect("an earlier contact with the leader");
    assert!(age > Duration::from_secs(4), "{age:?}");

    disks[2].set_full(&nodes[2], false);
    within_test_timeout(nodes[2].storage.wait_applied(last))
        .await
        .expect("applied");
    assert_eq!(nodes[0].raft.metrics().borrow_watched().current_term, term);
    let digest = |node: &Node| node.storage.applied().load().state.digest();
    assert_eq!(digest(&nodes[2]), digest(&nodes[1]));
}

/// While the disks of a majority are full, no write is acknowledged. The write completes when there
/// is space again.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_committed_while_a_majority_has_full_disks() {
    let (nodes, disks) = start_three_voters(&config()).await;
    disks[1].set_full(&nodes[1], true);
    disks[2].set_full(&nodes[2], true);
    let write = nodes[0].write(1);
    tokio::pin!(write);
    let early = tokio::time::timeout(Duration::from_secs(2), &mut write).await;
    assert!(early.is_err(), "acknowledged by a minority");
    disks[2].set_full(&nodes[2], false);
    let written = within_test_timeout(write).await;
    within_test_timeout(nodes[2].storage.wait_applied(written))
        .await
        .expect("applied");
}

/// The last free space of a disk is reserved for revocations. The log can't have holes, so earlier
/// entries are stored along with them.
#[tokio::test(flavor = "multi_thread")]
async fn nearly_full_followers_store_a_revocation_and_the_entry_in_front_of_it() {
    let (nodes, disks) = start_three_voters(&config()).await;
    for (node, disk) in nodes.iter().zip(&disks).skip(1) {
        // 20 MiB are enough for a revocation, but an ordinary change must leave at least 64 MiB.
        disk.reserve.store(20 << 20, Ordering::SeqCst);
        disk.set_full(node, true);
    }

    let change = nodes[0].write(1);
    tokio::pin!(change);
    let early = tokio::time::timeout(Duration::from_millis(300), &mut change).await;
    assert!(
        early.is_err(),
        "an ordinary change must not use the reserve"
    );

    let proposals = vec![Proposal {
        request_id: 2,
        op: Op::DeletePolicy {
            name: "app".to_owned(),
        },
    }];
    let revocation = nodes[0].raft.client_write(Command { proposals }.into());
    let revoked = within_test_timeout(revocation).await.expect("committed");
    assert!(within_test_timeout(change).await < revoked.log_id.index);
}

/// A new leader serves nothing until a majority has its blank entry.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_commits_its_blank_entry_although_all_disks_are_full() {
    let (nodes, disks) = start_three_voters(&config()).await;
    let written = nodes[0].write(0).await;
    for (node, disk) in nodes.iter().zip(&disks) {
        within_test_timeout(node.storage.wait_applied(written))
            .await
            .expect("applied");
        disk.set_full(node, true);
    }
    nodes[0].raft.shutdown().await.expect("stopped");
    for node in &nodes[1..] {
        within_test_timeout(node.storage.wait_applied(written + 1))
            .await
            .expect("applied");
    }
}

/// Returns the default timing of a server.
fn default_timing() -> Arc<openraft::Config> {
    let settings = Settings {
        name: "node".to_owned(),
        cluster_address: String::new(),
        api_address: String::new(),
        founders: Vec::new(),
        routes: Vec::new(),
        heartbeat: Duration::from_millis(100),
        election_timeout: Duration::from_millis(600),
        former_directory: None,
        stale_reads_max: Duration::from_secs(300),
        decrypts_without_quorum: false,
        enforces_memory_limit: true,
        site: String::new(),
        keep_deleted_hours: 0,
        rotate_every_hours: 0,
        level_age: Duration::ZERO,
        cluster_id: None,
        raise_level_after: None,
    };
    settings.openraft_config().expect("a configuration")
}

/// Writes an entry on the current leader. Returns `None` if there is no leader or it steps down,
/// because a former leader may never report the outcome.
async fn write_at_leader(nodes: &[Node], number: u32) -> Option<u64> {
    let leaders = nodes
        .iter()
        .map(|node| (node.raft.metrics(), node))
        .filter(|(metrics, _)| metrics.borrow_watched().state.is_leader());
    let (_, leader) = leaders.max_by_key(|(metrics, _)| metrics.borrow_watched().current_term)?;
    let step_down = leader.raft.wait(Some(PROPOSE_TIMEOUT));
    let step_down = step_down.metrics(
        |metrics| !metrics.state.is_leader(),
        "the leader steps down",
    );
    tokio::select! {
        written = leader.try_write(number) => written,
        _ = step_down => None,
    }
}

/// Result of writing on slow disks.
#[derive(Debug)]
struct SlowWriteResult {
    /// Number of terms that passed.
    terms: u64,
    /// Number of writes that were acknowledged only after the client's timeout.
    late_writes: usize,
}

/// Writes entries while each fsync of the nodes `slow` takes `fsync_ms`, and checks that all nodes
/// apply the acknowledged ones. Fails if a write takes three times the client's timeout.
async fn write_on_slow_disks(slow: &[usize], fsync_ms: u64) -> SlowWriteResult {
    let (nodes, disks) = start_three_voters(&default_timing()).await;
    let term = |node: &Node| node.raft.metrics().borrow_watched().current_term;
    let before = term(&nodes[0]);
    for index in slow {
        disks[*index].fsync_ms.store(fsync_ms, Ordering::SeqCst);
    }
    let (mut last, mut late_writes) = (0, 0);
    for number in 0..6 {
        let started = Instant::now();
        let written = async {
            loop {
                if let Some(written) = write_at_leader(&nodes, number).await {
                    return written;
                }
                polling::pause().await;
            }
        };
        last = tokio::time::timeout(3 * PROPOSE_TIMEOUT, written)
            .await
            .expect("an acknowledged write");
        late_writes += usize::from(started.elapsed() >= PROPOSE_TIMEOUT);
    }
    for node in &nodes {
        within_test_timeout(node.storage.wait_applied(last))
            .await
            .expect("applied");
    }
    let terms = term(&nodes[0]) - before;
    SlowWriteResult { terms, late_writes }
}

/// openraft fsyncs in its main loop, so a leader sends no heartbeats during an fsync.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_leader_fsyncs_of_500_ms_cause_no_leader_change() {
    let result = write_on_slow_disks(&[LEADER], 500).await;
    assert_eq!(result.late_writes, 0, "{result:?}");
    assert_eq!(result.terms, 0, "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_follower_fsyncs_of_one_second_cause_no_leader_change() {
    let result = write_on_slow_disks(&[FOLLOWER], 1000).await;
    assert_eq!(result.late_writes, 0, "{result:?}");
    assert_eq!(result.terms, 0, "{result:?}");
}

/// A leader that is silent for a second may be replaced, but no write is lost or times out.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_leader_fsyncs_of_one_second_lose_no_writes() {
    let result = write_on_slow_disks(&[LEADER], 1000).await;
    assert_eq!(result.late_writes, 0, "{result:?}");
}

/// Nodes lengthen their election timeout only after they have seen a slow fsync, so the first one
/// can cause an election. As `deploy/cluster.md` says, changes can then fail for about 30 s. All
/// later writes are in time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_fsyncs_of_one_second_on_all_nodes_lose_no_writes() {
    let result = write_on_slow_disks(&[0, 1, 2], 1000).await;
    assert!(result.late_writes <= 1, "{result:?}");
}

/// The candidate takes longer than an election timeout to persist a vote. It must not keep
/// campaigning without noticing the leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_candidate_on_a_slow_disk_discovers_the_leader() {
    let (nodes, disks) = start_three_voters(&default_timing()).await;
    let candidate = &nodes[2];
    let before = candidate.raft.metrics().borrow_watched().current_term;
    disks[2].fsync_ms.store(1000, Ordering::SeqCst);
    candidate
        .raft
        .trigger()
        .elect(/* pre_vote */ false)
        .await
        .expect("Raft is running");
    let leader_known = candidate.raft.wait(None);
    let leader_known = leader_known.metrics(
        |metrics| metrics.current_term > before && metrics.current_leader.is_some(),
        "a leader after the election",
    );
    within_test_timeout(leader_known).await.expect("a leader");
}
