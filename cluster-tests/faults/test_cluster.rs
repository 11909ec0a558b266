//! The cluster of processes on which the rounds of faults are played.

use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tokio::time::timeout;

use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::ClientSettings;
use crate::harness::machine::faulty_disk::{self, DiskFault};
use crate::harness::machine::proxy::Network;
use crate::harness::machine::volume::DiskCopy;
use crate::harness::random::rng::Rng;
use crate::harness::server::api_settings::{AWS_KMS_API, KV_API};
use crate::harness::server::free_port;
use crate::harness::wait::WAIT_TIMEOUT;

/// Timeout for querying the state of a node, which may have to query other nodes first.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a cluster stores its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keystore {
    Cluster,
    /// A directory that each node mounts.
    External,
}

/// Number of nodes in a cluster.
pub(super) const NODES: usize = 3;

/// A membership command of the operator. Members are identified by name.
#[derive(Clone, Debug)]
pub(super) enum MembershipCommand {
    /// `kes cluster join`, with the name and address of the node.
    Join(String, String),
    /// `kes cluster remove`.
    Remove(String),
    /// `kes cluster leave`, sent to the node that leaves.
    Leave,
}

/// A cluster under test, with a proxy for each directed pair of nodes.
///
/// Nodes are identified by index. Faults have no effect on a node that is down.
pub(super) struct TestCluster {
    pub(super) keystore: Keystore,
    cluster: Cluster,
    network: Network,
    size: usize,
}

impl TestCluster {
    fn running(&mut self, node: usize) -> Option<&mut Node> {
        Some(&mut self.cluster.nodes[node]).filter(|node| node.is_running())
    }

    /// Repairs the disks that fail, and kills their nodes, which may have exited already or may be about to.
    fn repair_failing_disks(&mut self) {
        for node in &mut self.cluster.nodes {
            let faults = [DiskFault::FailingFsyncs, DiskFault::FailingWrites];
            if faults.map(|fault| fault.end(&node.run)).contains(&true) && node.is_running() {
                node.kill();
            }
        }
    }

    /// Returns the node's `kes cluster status`, or `Null` if the node doesn't respond.
    async fn status(&self, node: usize) -> Value {
        timeout(STATUS_TIMEOUT, self.cluster.nodes[node].status())
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// Starts `size` nodes and waits until they are ready. `stale_reads` overrides how long a node serves keys without
    /// contact to a quorum.
    pub(super) async fn build(
        keystore: Keystore,
        rng: &mut Rng,
        size: usize,
        stale_reads: Option<Duration>,
    ) -> Self {
        let mut cluster = Cluster::prepare(size);
        if let Some(at_most) = stale_reads {
            cluster.add_cluster_setting(&format!("stale_reads: {}ms", at_most.as_millis()));
        }
        let network = cluster.route_through_proxies(rng);
        match keystore {
            Keystore::External => cluster.mount_directory(),
            Keystore::Cluster => cluster.append_config_section(&[AWS_KMS_API, KV_API].concat()),
        }
        let runs: Vec<_> = cluster.nodes.iter().map(|node| &*node.run).collect();
        faulty_disk::preload_library(&runs);

        cluster.start_all();
        cluster.until_all_ready().await;
        Self {
            keystore,
            cluster,
            network,
            size,
        }
    }

    /// Returns the number of nodes that clients know.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Returns the index of the last entry that the node has applied, or 0 if the node doesn't respond.
    pub(super) async fn applied_index(&self, node: usize) -> u64 {
        self.status(node).await["applied"].as_u64().unwrap_or(0)
    }

    pub(super) fn endpoints(&self) -> Vec<ClientSettings> {
        self.cluster.dials().into_iter().take(self.size).collect()
    }

    pub(super) fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the leader according to the first node that responds promptly, or an arbitrary node if none does.
    pub(super) async fn likely_leader(&self) -> usize {
        self.cluster.likely_leader().await
    }

    /// Kills a node without warning.
    pub(super) fn kill(&mut self, node: usize) {
        if let Some(node) = self.running(node) {
            node.kill();
        }
    }

    /// Shuts a node down gracefully.
    pub(super) fn stop(&mut self, node: usize) {
        self.repair_failing_disks();
        if let Some(node) = self.running(node) {
            // A paused process can't shut down.
            node.server().signal(Signal::CONT);
            node.stop();
        }
    }

    /// Suspends a node until `heal` is called.
    pub(super) fn pause(&mut self, node: usize) {
        if let Some(node) = self.running(node) {
            node.server().signal(Signal::STOP);
        }
    }

    /// Gives a node's disk a fault. Slow fsyncs last until `heal` is called. A disk that fails is repaired, and its node
    /// killed, before any node is stopped or started.
    pub(super) fn begin_disk_fault(&self, node: usize, fault: DiskFault) {
        fault.begin(&self.cluster.nodes[node].run);
    }

    /// Waits until a node exits by itself, and returns its exit code. `None` means that a signal ended it.
    pub(super) fn wait_for_exit(&mut self, node: usize) -> Option<i32> {
        let node = &mut self.cluster.nodes[node];
        let status = node.server().wait_for_exit(WAIT_TIMEOUT);
        // Mark the node as down, so that no signal is sent to its former process ID.
        node.kill();
        status.code()
    }

    /// Starts all nodes that are down.
    pub(super) fn start_all(&mut self) {
        self.repair_failing_disks();
        self.cluster.start_all();
    }

    /// Ends all faults except network faults, and starts all nodes that are down.
    pub(super) fn heal(&mut self) {
        for node in &self.cluster.nodes {
            DiskFault::SlowFsyncs.end(&node.run);
        }
        self.cluster.resume_all();
        self.start_all();
    }

    pub(super) async fn until_all_ready(&self) {
        self.cluster.until_all_ready().await;
    }

    /// Returns the node's name and the address at which other nodes reach it.
    pub(super) fn name_and_address(&self, node: usize) -> (String, String) {
        let node = &self.cluster.nodes[node];
        (
            node.name.clone(),
            format!("127.0.0.1:{}", node.cluster_port),
        )
    }

    /// Returns the node's data directory.
    pub(super) fn data_directory(&self, node: usize) -> PathBuf {
        self.cluster.nodes[node].run.path("data")
    }

    /// Returns the node's mount point for the external keystore. Requires [`Keystore::External`].
    pub(super) fn keystore(&self, node: usize) -> PathBuf {
        self.cluster.nodes[node].run.path("keys")
    }

    /// Takes a point-in-time copy of the node's data directory. A running node keeps running afterwards.
    pub(super) async fn copy_data(&mut self, node: usize) -> DiskCopy {
        let data = self.data_directory(node);
        match self.running(node) {
            Some(node) => {
                // Pause the node so that the copy is consistent.
                node.server().pause();
                let copy = DiskCopy::of(&data);
                node.server().signal(Signal::CONT);
                copy
            }
            None => DiskCopy::of(&data),
        }
    }

    pub(super) fn is_running(&self, node: usize) -> bool {
        self.cluster.nodes[node].is_running()
    }

    /// Starts those of `nodes` that are down, concurrently. Returns the nodes that refuse to start, with their error
    /// messages.
    pub(super) fn start(&mut self, nodes: &[usize]) -> Vec<(usize, String)> {
        let down = self
            .cluster
            .nodes
            .iter_mut()
            .enumerate()
            .filter(|(index, node)| nodes.contains(index) && !node.is_running());
        std::thread::scope(|scope| {
            let started: Vec<_> = down
                .map(|(index, node)| (index, scope.spawn(move || node.try_start())))
                .collect();
            started
                .into_iter()
                .filter_map(|(index, start)| {
                    let refusal = start.join().expect("a start").err()?;
                    Some((index, refusal))
                })
                .collect()
        })
    }

    /// Returns why the node doesn't serve, or `None` if it does.
    pub(super) async fn unavailability_reason(&mut self, node: usize) -> Option<String> {
        let Some(node) = self.running(node) else {
            return Some("it does not run".to_owned());
        };
        match timeout(STATUS_TIMEOUT, node.dial().get("/v1/ready")).await {
            Ok(Ok(answer)) if answer.status == 200 => None,
            Ok(Ok(answer)) => Some(answer.text()),
            Ok(Err(end)) => Some(format!("no answer: {end}")),
            Err(_elapsed) => Some("no answer in time".to_owned()),
        }
    }

    /// Returns the reason that an operator would find for why a running node doesn't serve, or `None` if no reason is
    /// reported.
    pub(super) fn logged_explanation(&mut self, node: usize) -> Option<String> {
        let name = self.cluster.nodes[node].name.clone();
        self.cluster
            .nodes
            .iter_mut()
            .enumerate()
            .filter(|(_, node)| node.is_running())
            .flat_map(|(index, other)| {
                let stderr = other.server().stderr();
                stderr
                    .lines()
                    .filter(|line| {
                        // Only Raft errors name the cause. Request errors just show that something is wrong.
                        let is_reason =
                            line.contains("level=ERROR") && line.contains("module=raft");
                        is_reason && (index == node || line.contains(&name))
                    })
                    .map(str::to_owned)
                    .collect::<Vec<_>>()
            })
            .next_back()
    }

    /// Returns whether a running node rejects its leader because their logs diverge. Such a node needs an operator.
    pub(super) fn rejects_leader(&mut self, node: usize) -> bool {
        let node = &mut self.cluster.nodes[node];
        node.is_running() && node.rejects_leader()
    }

    /// Sends a membership command to `node`.
    pub(super) async fn send_membership_command(
        &self,
        node: usize,
        order: MembershipCommand,
    ) -> Result<(), String> {
        let mut args = vec!["cluster"];
        match &order {
            MembershipCommand::Join(name, address) => args.extend(["join", "-k", name, address]),
            MembershipCommand::Remove(name) => args.extend(["remove", "-k", name]),
            MembershipCommand::Leave => args.extend(["leave", "-k"]),
        }
        let output = tokio::task::block_in_place(|| self.cluster.nodes[node].kes(&args));
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    /// Returns the name of each member that `node` knows, and whether the member is a voter.
    pub(super) async fn members(&self, node: usize) -> Vec<(String, bool)> {
        let status = self.status(node).await;
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let member =
            |member: &Value| Some((member["name"].as_str()?.to_owned(), member["voter"] == true));
        members.iter().filter_map(member).collect()
    }

    /// Gives a stopped node a new address, effective from its next start.
    pub(super) fn relocate(&mut self, node: usize) {
        self.cluster.nodes[node].relocate(free_port());
    }

    /// Makes a stopped node run a release with the given feature level from its next start.
    pub(super) fn install_release(&self, node: usize, level: u32) {
        let run = &self.cluster.nodes[node].run;
        run.set_variable("KES_TEST_LEVEL", &level.to_string());
    }

    /// Makes a stopped node the only member of its cluster, with `kes cluster recover`.
    pub(super) fn recover(&self, node: usize) {
        let command = ["cluster", "recover", "--config", "server.yml", "--alone"];
        let recovered = self.cluster.nodes[node].kes(&command);
        assert!(recovered.status.success(), "{recovered:?}");
    }

    /// Adds the keys that exist only in the data directory `data` to the cluster, through `node`.
    pub(super) fn merge(&self, node: usize, data: &DiskCopy) {
        let node = &self.cluster.nodes[node];
        let former = node.run.path("former");
        data.restore_to(&former);
        for command in [
            "recover --config server.yml --data former --save former.kes",
            "snapshot merge -k former.kes",
        ] {
            let args: Vec<&str> = ["cluster"].into_iter().chain(command.split(' ')).collect();
            let done = node.kes(&args);
            // Exit code 3 means that a key was deleted and recreated with a different value.
            let is_done = matches!(done.status.code(), Some(0 | 3));
            assert!(is_done, "{command}: {done:?}");
        }
        std::fs::remove_file(node.run.path("former.kes")).expect("removed");
        std::fs::remove_dir_all(former).expect("removed");
    }

    /// Starts an extra node with an empty disk and returns its index. The node is not a member, and clients don't know
    /// it.
    pub(super) fn add_extra_node(&mut self) -> usize {
        let number = self.cluster.nodes.len();
        let name = format!("node{}", number + 1);
        self.cluster.add(&name, free_port(), "");
        self.cluster.nodes[number].start();
        number
    }

    /// Permanently drops the node that `add` started.
    pub(super) fn discard_extra_node(&mut self) {
        drop(self.cluster.nodes.pop());
    }

    /// Asserts that no task has panicked. A panicking task doesn't necessarily terminate its node.
    pub(super) fn assert_no_panic(&mut self) {
        self.cluster
            .nodes
            .iter_mut()
            .for_each(Node::assert_no_panic);
    }
}
