//! Clusters on disks that are slow or full.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::harness::{Node, config, soon, unite};
use crate::base::limits::PROPOSE_TIMEOUT;
use crate::base::polling;
use crate::raft::settings::Settings;
use crate::storage::{DiskFile, DiskHooks};

/// A disk that can be slow, or full.
#[derive(Default)]
struct Disk {
    fsync_ms: AtomicU64,
    is_full: AtomicBool,
}

impl DiskHooks for Disk {
    fn before_fsync(&self, _file: DiskFile) -> io::Result<()> {
        let slow = Duration::from_millis(self.fsync_ms.load(Ordering::SeqCst));
        // Nobody unparks the disk thread; if somebody does, the fsync is less slow.
        if !slow.is_zero() {
            std::thread::park_timeout(slow);
        }
        Ok(())
    }

    fn free_bytes(&self, actual: u64) -> u64 {
        match self.is_full.load(Ordering::SeqCst) {
            true => 0,
            false => actual,
        }
    }
}

impl Disk {
    fn fill(&self, node: &Node, is_full: bool) {
        self.is_full.store(is_full, Ordering::SeqCst);
        node.storage.look_for_room().expect("an answer");
    }
}

/// Three voters, the first of which leads, and their disks.
async fn three(config: &Arc<openraft::Config>) -> (Vec<Node>, Vec<Arc<Disk>>) {
    let (mut nodes, mut disks) = (Vec::new(), Vec::new());
    for name in ["one", "two", "three"] {
        let disk = Arc::new(Disk::default());
        let hooks: Arc<dyn DiskHooks> = Arc::<Disk>::clone(&disk);
        let config = Arc::clone(config);
        nodes.push(Node::start_with(name, hooks, config, |network| network).await);
        disks.push(disk);
    }
    unite(&nodes).await;
    nodes.iter().for_each(Node::start_election_timer);
    (nodes, disks)
}

/// It hears the leader, takes nothing, keeps nobody from going on, and catches up afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_room_stays_a_follower() {
    let (nodes, disks) = three(&config()).await;
    let written = nodes[0].write(0).await;
    soon(nodes[2].storage.wait_applied(written))
        .await
        .expect("applied");
    let term = nodes[0].raft.metrics().borrow().current_term;
    disks[2].fill(&nodes[2], true);
    let mut last = 0;
    for number in 1..20 {
        last = nodes[0].write(number).await;
    }
    soon(nodes[1].storage.wait_applied(last))
        .await
        .expect("applied");
    // For longer than it would wait for a leader that it does not hear.
    let heard = Instant::now();
    while heard.elapsed() < Duration::from_secs(5) {
        last = nodes[0].write(99).await;
        let metrics = nodes[2].raft.metrics().borrow().clone();
        assert_eq!(metrics.last_log_index, Some(written), "it took entries");
        assert_eq!(
            (metrics.current_term, metrics.current_leader),
            (term, Some(nodes[0].id))
        );
    }
    // It may not know of a delete: what it has is as old as it is.
    let age = nodes[2].contact.age().expect("it heard of a leader once");
    assert!(age > Duration::from_secs(4), "{age:?}");
    disks[2].fill(&nodes[2], false);
    soon(nodes[2].storage.wait_applied(last))
        .await
        .expect("applied");
    assert_eq!(nodes[0].raft.metrics().borrow().current_term, term);
    let digest = |node: &Node| node.storage.applied().load().state.digest();
    assert_eq!(digest(&nodes[2]), digest(&nodes[1]));
}

/// Without room on a majority nothing is acknowledged; it goes on when there is room.
#[tokio::test(flavor = "multi_thread")]
async fn without_room_on_a_majority_nothing_is_committed() {
    let (nodes, disks) = three(&config()).await;
    disks[1].fill(&nodes[1], true);
    disks[2].fill(&nodes[2], true);
    let write = nodes[0].write(1);
    tokio::pin!(write);
    let early = tokio::time::timeout(Duration::from_secs(2), &mut write).await;
    assert!(early.is_err(), "acknowledged by a minority");
    disks[2].fill(&nodes[2], false);
    let written = soon(write).await;
    soon(nodes[2].storage.wait_applied(written))
        .await
        .expect("applied");
}

/// The timing of a server as it is configured by itself.
fn default_timing() -> Arc<openraft::Config> {
    let settings = Settings {
        name: "node".to_owned(),
        cluster_address: String::new(),
        api_address: String::new(),
        founders: Vec::new(),
        routes: Vec::new(),
        heartbeat: Duration::from_millis(100),
        election_timeout: Duration::from_millis(600),
        stale_reads_max: Duration::from_secs(300),
        level_age: Duration::ZERO,
        raise_level_after: None,
    };
    settings.openraft().expect("a configuration")
}

/// Writes at whoever leads; nothing if nobody does, or not for long enough: a deposed leader may never
/// tell what became of a write.
async fn write_at_leader(nodes: &[Node], number: u32) -> Option<u64> {
    let led = nodes.iter().map(|node| (node.raft.metrics(), node));
    let led = led.filter(|(metrics, _)| metrics.borrow().state.is_leader());
    let (_, leader) = led.max_by_key(|(metrics, _)| metrics.borrow().current_term)?;
    let deposed = leader.raft.wait(Some(PROPOSE_TIMEOUT));
    let deposed = deposed.metrics(|metrics| !metrics.state.is_leader(), "it leads no longer");
    tokio::select! {
        written = leader.try_write(number) => written,
        _ = deposed => None,
    }
}

/// What became of writes on slow disks.
#[derive(Debug)]
struct Written {
    /// By how many terms it went on.
    terms: u64,
    /// Whether each was acknowledged while its client waits.
    is_in_time: bool,
}

/// Each fsync of the nodes `slow` takes `fsync_ms`: what is written is acknowledged, and is on all nodes. Gives up after
/// a write that takes much too long.
async fn write_on_slow_disks(slow: &[usize], fsync_ms: u64) -> Written {
    let (nodes, disks) = three(&default_timing()).await;
    let term = |node: &Node| node.raft.metrics().borrow().current_term;
    let before = term(&nodes[0]);
    for index in slow {
        disks[*index].fsync_ms.store(fsync_ms, Ordering::SeqCst);
    }
    let (mut last, mut is_in_time) = (0, true);
    for number in 0..6 {
        let asked = Instant::now();
        let written = async {
            loop {
                if let Some(written) = write_at_leader(&nodes, number).await {
                    return written;
                }
                polling::pause().await;
            }
        };
        let Ok(written) = tokio::time::timeout(3 * PROPOSE_TIMEOUT, written).await else {
            is_in_time = false;
            break;
        };
        last = written;
        is_in_time &= asked.elapsed() < PROPOSE_TIMEOUT;
    }
    for node in &nodes {
        soon(node.storage.wait_applied(last))
            .await
            .expect("applied");
    }
    let terms = term(&nodes[0]) - before;
    Written { terms, is_in_time }
}

/// Writes on slow disks until all are in time, and the leader stayed if `keeps_leader`. On a busy machine that can
/// fail, but hardly each time.
async fn write_in_time(slow: &[usize], fsync_ms: u64, keeps_leader: bool) {
    let mut rounds = Vec::new();
    loop {
        let round = write_on_slow_disks(slow, fsync_ms).await;
        if round.is_in_time && (round.terms == 0 || !keeps_leader) {
            return;
        }
        rounds.push(round);
        assert!(rounds.len() < 5, "{rounds:?}");
    }
}

/// openraft syncs inside of its loop, so that a leader is silent meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn half_a_second_for_each_fsync_of_the_leader_changes_no_leader() {
    write_in_time(&[0], 500, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_for_each_fsync_of_a_follower_changes_no_leader() {
    write_in_time(&[2], 1000, true).await;
}

/// A leader that is silent for a second may be replaced; that loses nothing, and is over in time.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_for_each_fsync_of_the_leader_delays_and_loses_nothing() {
    write_in_time(&[0], 1000, false).await;
}

/// An election takes two fsyncs, one after the other: with a second for each on all nodes nobody can be
/// elected before others stand, and clients are told 503 for as long as that lasts.
#[tokio::test(flavor = "multi_thread")]
async fn a_quarter_of_a_second_for_each_fsync_of_all_delays_and_loses_nothing() {
    write_in_time(&[0, 1, 2], 250, false).await;
}

/// Its votes take longer to write than an election time-out. It must not stand again and again meanwhile,
/// deaf to whoever leads.
#[tokio::test(flavor = "multi_thread")]
async fn a_candidate_on_a_slow_disk_learns_who_leads() {
    let (nodes, disks) = three(&default_timing()).await;
    let candidate = &nodes[2];
    let before = candidate.raft.metrics().borrow().current_term;
    disks[2].fsync_ms.store(1000, Ordering::SeqCst);
    candidate.raft.trigger().elect().await.expect("asked");
    let is_led = candidate.raft.wait(None);
    let is_led = is_led.metrics(
        |metrics| metrics.current_term > before && metrics.current_leader.is_some(),
        "a leader after the election",
    );
    soon(is_led).await.expect("a leader");
}
