//! Runs the rounds and scenarios of `crate::faults` with nodes inside the test process. The nodes use the server's code
//! from the keystore down, as a library. This allows faults that a test can't inject into a process: a disk that is
//! slow, full, or fails at the next write or fsync.
//!
//! The layers above the keystore (HTTP, key cache, authorization) and real signals (SIGKILL, SIGSTOP) are only tested
//! with processes. Killing a node here fails all its further writes and drops its tasks, but the database engine still
//! flushes its buffers when it is closed.
//!
//! This module and `in_process/` are the only parts of these tests that link against the crate.

mod access;
mod disk;
mod node;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::Once;
use std::time::Duration;

use keswick::internals::{KeyStore as _, Settings};
use tokio::time::Instant;

use crate::faults::test_cluster::{DiskFault, MembershipCommand, NODES, TestCluster};
use crate::faults::{rounds, scenarios};
use crate::harness::proxy::Network;
use crate::harness::rng::Rng;
use crate::harness::server::free_port;
use crate::harness::volume::DiskCopy;
use crate::harness::wait::{WAIT_TIMEOUT, pace};
use access::NodeSlot;
use node::{Node, THREAD_NAME};

/// Default heartbeat interval of a server.
const HEARTBEAT: Duration = Duration::from_millis(100);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(600);
const STALE_READS_MAX: Duration = Duration::from_secs(300);

/// Number of rounds in a normal `cargo test`.
const ROUNDS: u64 = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn random_faults_violate_no_invariant() {
    rounds::run_fault_rounds::<InProcessCluster>("in_process::random_faults", ROUNDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn random_mishaps_violate_no_invariant() {
    rounds::run_mishap_rounds::<InProcessCluster>("in_process::random_mishaps").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn membership_changes_by_two_leaders_violate_no_invariant() {
    rounds::run_rival_leader_rounds::<InProcessCluster>(
        "in_process::membership_changes_by_two_leaders",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_partitioned_leader_does_not_respond_as_leader() {
    scenarios::a_partitioned_leader_does_not_respond_as_leader::<InProcessCluster>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_cluster_survives_a_partial_partition() {
    scenarios::the_cluster_survives_a_partial_partition::<InProcessCluster>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_deleted_key_is_not_served_for_longer_than_allowed() {
    scenarios::a_deleted_key_is_not_served_for_longer_than_allowed::<InProcessCluster>().await;
}

/// A `TestCluster` (cluster under test) whose nodes all run in this process.
struct InProcessCluster {
    nodes: Vec<Node>,
    network: Network,
    size: usize,
}

/// Panic messages from the threads of nodes and disks.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Installs a panic hook that records panics in `PANICS`, because a panicking task doesn't fail the test by itself.
fn record_panics() {
    static HOOK_INSTALLED: Once = Once::new();
    HOOK_INSTALLED.call_once(|| {
        let show = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let thread = std::thread::current();
            if matches!(thread.name(), Some(THREAD_NAME | "disk" | "background")) {
                let mut panics = PANICS.lock().expect("panics");
                panics.push(panic.to_string());
            }
            show(panic);
        }));
    });
}

/// Returns the settings of the founding member `index`, with default timing and routes through `network`.
fn settings(index: usize, ports: &[u16], network: &Network, stale_reads: Duration) -> Settings {
    let address = |port: u16| format!("127.0.0.1:{port}");
    let founders = ports.iter().enumerate();
    let founders = founders.map(|(index, port)| (format!("node{}", index + 1), address(*port)));
    let others = ports.iter().enumerate().filter(|(to, _)| *to != index);
    let routes = others.map(|(to, port)| (address(*port), address(network.port(index, to))));
    Settings {
        name: format!("node{}", index + 1),
        cluster_address: address(ports[index]),
        api_address: String::new(),
        founders: founders.collect(),
        routes: routes.collect(),
        heartbeat: HEARTBEAT,
        election_timeout: ELECTION_TIMEOUT,
        stale_reads_max: stale_reads,
        level_age: Duration::ZERO,
        raise_level_after: Some(Duration::ZERO),
    }
}

/// Returns the settings of a node that is not a founding member and connects to other nodes without proxies.
fn non_member_settings(name: &str, port: u16) -> Settings {
    Settings {
        name: name.to_owned(),
        cluster_address: format!("127.0.0.1:{port}"),
        api_address: String::new(),
        founders: Vec::new(),
        routes: Vec::new(),
        heartbeat: HEARTBEAT,
        election_timeout: ELECTION_TIMEOUT,
        stale_reads_max: STALE_READS_MAX,
        level_age: Duration::ZERO,
        raise_level_after: Some(Duration::ZERO),
    }
}

impl TestCluster for InProcessCluster {
    type Endpoints = Vec<NodeSlot>;

    const FAULTY_DISKS: bool = true;

    const HAS_EXTERNAL_KEYSTORE: bool = false;

    const SIZES: &'static [usize] = &[NODES, 5];

    const FAULT_DURATION_MILLIS: Range<u64> = 100..2000;

    async fn build(rng: &mut Rng, size: usize, stale_reads: Option<Duration>) -> Self {
        record_panics();
        let stale_reads = stale_reads.unwrap_or(STALE_READS_MAX);
        let ports: Vec<u16> = (0..size).map(|_| free_port()).collect();
        let network = Network::start(&ports, rng);
        let node = |(index, port): (usize, &u16)| {
            Node::new(settings(index, &ports, &network, stale_reads), *port)
        };
        let nodes = ports.iter().enumerate().map(node).collect();
        let mut stage = Self {
            nodes,
            network,
            size,
        };
        stage.start_all();
        stage.until_all_ready().await;
        stage
    }

    fn size(&self) -> usize {
        self.size
    }

    async fn applied_index(&self, node: usize) -> u64 {
        let serving = self.nodes[node].door.node_handles();
        serving.map_or(0, |serving| serving.raft.applied_index())
    }

    fn endpoints(&self) -> Vec<NodeSlot> {
        let known = self.nodes.iter().take(self.size);
        known.map(|node| node.door.clone()).collect()
    }

    fn network(&self) -> &Network {
        &self.network
    }

    async fn likely_leader(&self) -> usize {
        let mut views = self.nodes.iter().filter_map(|node| {
            let view = node.door.node_handles()?.raft.view();
            view.leader.as_ref().map(|(_, member)| member.name.clone())
        });
        let leader = views.next();
        let leads = |node: &Node| leader.as_deref() == Some(node.name());
        self.nodes.iter().position(leads).unwrap_or(0)
    }

    async fn is_leader(&self, node: usize) -> bool {
        let serving = self.nodes[node].door.node_handles();
        serving.is_some_and(|serving| serving.raft.view().is_leader())
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node].kill();
    }

    fn stop(&mut self, node: usize) {
        self.nodes[node].stop();
    }

    fn pause(&mut self, node: usize) {
        self.nodes[node].pause();
    }

    fn inject_disk_fault(&mut self, node: usize, fault: DiskFault) {
        if let Some(disk) = self.nodes[node].disk() {
            disk.inject_fault(fault);
        }
    }

    fn start_all(&mut self) {
        std::thread::scope(|scope| {
            for node in self.nodes.iter_mut().filter(|node| !node.is_running()) {
                scope.spawn(|| node.start().expect("a node"));
            }
        });
    }

    fn heal(&mut self) {
        for node in &mut self.nodes {
            node.resume();
            if node.disk().is_some_and(disk::Disk::heal) {
                node.until_exited();
            }
        }
        self.start_all();
    }

    async fn until_all_ready(&self) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        for node in &self.nodes {
            loop {
                let serving = node.door.node_handles().expect("a running node");
                let status = serving.store.status().await;
                match status {
                    Ok(_) => break,
                    Err(error) => assert!(Instant::now() < deadline, "{}: {error}", node.name()),
                }
                pace(Duration::from_millis(20)).await;
            }
        }
    }

    fn name_and_address(&self, node: usize) -> (String, String) {
        let node = &self.nodes[node];
        (node.name().to_owned(), node.address().to_owned())
    }

    fn data_directory(&self, node: usize) -> PathBuf {
        self.nodes[node].data()
    }

    fn keystore(&self, _: usize) -> PathBuf {
        panic!("there is none: the cluster keeps keys itself");
    }

    /// Kills and restarts the node, because its disk can't be frozen while it runs.
    async fn copy_data(&mut self, node: usize) -> DiskCopy {
        let data = self.data_directory(node);
        let was_running = self.is_running(node);
        self.kill(node);
        let copy = DiskCopy::of(&data);
        if was_running {
            let refused = self.start(&[node]);
            assert!(refused.is_empty(), "{refused:?}");
        }
        copy
    }

    fn is_running(&self, node: usize) -> bool {
        self.nodes[node].is_running()
    }

    fn start(&mut self, nodes: &[usize]) -> Vec<(usize, String)> {
        let all = self.nodes.iter_mut().enumerate();
        let down = all.filter(|(index, node)| nodes.contains(index) && !node.is_running());
        let start = |(index, node): (usize, &mut Node)| Some((index, node.start().err()?));
        down.filter_map(start).collect()
    }

    async fn unavailability_reason(&mut self, node: usize) -> Option<String> {
        match self.nodes[node].door.node_handles() {
            Some(serving) => {
                let asked = tokio::time::timeout(WAIT_TIMEOUT, serving.store.status()).await;
                let answer = asked.map_err(|elapsed| elapsed.to_string());
                let answer = answer.and_then(|answer| answer.map_err(|error| error.to_string()));
                answer.err()
            }
            None => Some("it has ended".to_owned()),
        }
    }

    /// In-process nodes have no logs, so the node's response is the only explanation.
    fn logged_explanation(&mut self, node: usize) -> Option<String> {
        Some(format!("see what {} answers", self.nodes[node].name()))
    }

    async fn send_membership_command(
        &self,
        node: usize,
        order: MembershipCommand,
    ) -> Result<(), String> {
        let serving = self.nodes[node].door.node_handles();
        let serving = serving.ok_or("it does not run")?;
        let raft = serving.raft.clone();
        let told = serving.runtime.spawn(async move {
            match order {
                MembershipCommand::Join(name, address) => raft.admit(&name, &address, true).await,
                MembershipCommand::Learn(name, address) => raft.admit(&name, &address, false).await,
                MembershipCommand::Promote(name) => raft.promote(&name, true).await,
                MembershipCommand::ForcedRemoval(name) => raft.remove(&name, true).await,
                MembershipCommand::Remove(name) => raft.remove(&name, false).await,
                MembershipCommand::Leave => raft.leave(false).await,
            }
        });
        let told = tokio::time::timeout(WAIT_TIMEOUT, told).await;
        let told = told.map_err(|elapsed| elapsed.to_string())?;
        let told = told.map_err(|ended| ended.to_string())?;
        told.map_err(|refusal| refusal.to_string())
    }

    async fn members(&self, node: usize) -> Vec<(String, bool)> {
        let Some(serving) = self.nodes[node].door.node_handles() else {
            return Vec::new();
        };
        let view = serving.raft.view();
        let members = view.members.iter();
        members
            .map(|member| (member.member.name.clone(), member.is_voter))
            .collect()
    }

    fn relocate(&mut self, node: usize) {
        self.nodes[node].relocate(free_port());
    }

    fn install_release(&mut self, _: usize, level: u32) {
        panic!("all nodes run this program, and none of level {level}");
    }

    fn recover(&mut self, node: usize) {
        panic!("node {node} has no command line");
    }

    fn merge(&mut self, node: usize, _: &DiskCopy) {
        panic!("node {node} has no command line");
    }

    fn add_extra_node(&mut self) -> usize {
        let number = self.nodes.len();
        let port = free_port();
        let mut node = Node::new(
            non_member_settings(&format!("node{}", number + 1), port),
            port,
        );
        node.start().expect("a node");
        self.nodes.push(node);
        number
    }

    fn discard_extra_node(&mut self) {
        drop(self.nodes.pop());
    }

    fn assert_no_panic(&mut self) {
        let panics = PANICS.lock().expect("panics");
        assert!(panics.is_empty(), "{panics:?}");
    }
}
