//! The operations that the rounds of faults need from a cluster under test.

use std::path::PathBuf;
use std::time::Duration;

use crate::harness::http::ClientSettings;
use crate::harness::machine::faulty_disk::DiskFault;
use crate::harness::machine::proxy::Network;
use crate::harness::machine::volume::DiskCopy;
use crate::harness::rng::Rng;

/// Number of nodes in a cluster.
pub(crate) const NODES: usize = 3;

/// A membership command of the operator. Members are identified by name.
#[derive(Clone, Debug)]
pub(crate) enum MembershipCommand {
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
pub(crate) trait TestCluster: Sized {
    /// Whether the cluster uses an external keystore: a directory that each node mounts.
    const HAS_EXTERNAL_KEYSTORE: bool;

    /// Starts `size` nodes and waits until they are ready. `stale_reads` overrides how long a node serves keys without
    /// contact to a quorum.
    async fn build(rng: &mut Rng, size: usize, stale_reads: Option<Duration>) -> Self;

    /// Returns the number of nodes that clients know.
    fn size(&self) -> usize;

    /// Returns the index of the last entry that the node has applied, or 0 if the node doesn't respond.
    async fn applied_index(&self, node: usize) -> u64;

    fn endpoints(&self) -> Vec<ClientSettings>;

    fn network(&self) -> &Network;

    /// Returns the leader according to the first node that responds promptly, or an arbitrary node if none does.
    async fn likely_leader(&self) -> usize;

    /// Kills a node without warning.
    fn kill(&mut self, node: usize);

    /// Shuts a node down gracefully.
    fn stop(&mut self, node: usize);

    /// Suspends a node until `heal` is called.
    fn pause(&mut self, node: usize);

    /// Gives a node's disk a fault. Slow fsyncs last until `heal` is called. A disk that fails is repaired, and its node
    /// killed, before any node is stopped or started.
    fn begin_disk_fault(&mut self, node: usize, fault: DiskFault);

    /// Waits until a node exits by itself, and returns its exit code. `None` means that a signal ended it.
    fn wait_for_exit(&mut self, node: usize) -> Option<i32>;

    /// Starts all nodes that are down.
    fn start_all(&mut self);

    /// Ends all faults except network faults, and starts all nodes that are down.
    fn heal(&mut self);

    async fn until_all_ready(&self);

    /// Returns the node's name and the address at which other nodes reach it.
    fn name_and_address(&self, node: usize) -> (String, String);

    /// Returns the node's data directory.
    fn data_directory(&self, node: usize) -> PathBuf;

    /// Returns the node's mount point for the external keystore. Requires [`Self::HAS_EXTERNAL_KEYSTORE`].
    fn keystore(&self, node: usize) -> PathBuf;

    /// Takes a point-in-time copy of the node's data directory. A running node keeps running afterwards.
    async fn copy_data(&mut self, node: usize) -> DiskCopy;

    fn is_running(&self, node: usize) -> bool;

    /// Starts those of `nodes` that are down, concurrently. Returns the nodes that refuse to start, with their error
    /// messages.
    fn start(&mut self, nodes: &[usize]) -> Vec<(usize, String)>;

    /// Returns why the node doesn't serve, or `None` if it does.
    async fn unavailability_reason(&mut self, node: usize) -> Option<String>;

    /// Returns the reason that an operator would find for why a running node doesn't serve, or `None` if no reason is
    /// reported.
    fn logged_explanation(&mut self, node: usize) -> Option<String>;

    /// Returns whether a running node rejects its leader because their logs diverge. Such a node needs an operator.
    fn rejects_leader(&mut self, node: usize) -> bool;

    /// Sends a membership command to `node`.
    async fn send_membership_command(
        &self,
        node: usize,
        order: MembershipCommand,
    ) -> Result<(), String>;

    /// Returns the name of each member that `node` knows, and whether the member is a voter.
    async fn members(&self, node: usize) -> Vec<(String, bool)>;

    /// Gives a stopped node a new address, effective from its next start.
    fn relocate(&mut self, node: usize);

    /// Makes a stopped node run a release with the given feature level from its next start.
    fn install_release(&mut self, node: usize, level: u32);

    /// Makes a stopped node the only member of its cluster, with `kes cluster recover`.
    fn recover(&mut self, node: usize);

    /// Adds the keys that exist only in the data directory `data` to the cluster, through `node`.
    fn merge(&mut self, node: usize, data: &DiskCopy);

    /// Starts an extra node with an empty disk and returns its index. The node is not a member, and clients don't know
    /// it.
    fn add_extra_node(&mut self) -> usize;

    /// Permanently drops the node that `add` started.
    fn discard_extra_node(&mut self);

    /// Asserts that no task has panicked. A panicking task doesn't necessarily terminate its node.
    fn assert_no_panic(&mut self);
}
