//! The operator, who changes the cluster while it has faults, and repairs it as the manual describes when they end.

mod members;
mod releases;
mod root_keys;

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_keystore::{KeyStore as _, StoreError};

use crate::cluster::Cluster;
use crate::invariants::Invariant;
use crate::node::Server;
use crate::report::fail;
use crate::trace;
use crate::world::timeline::{Millis, SECOND, now};
use crate::world::{grpc, network};

/// Time after the end of all faults within which every member must serve. A stalled fsync takes up to half of it.
const RECOVERY_LIMIT: Millis = 30 * SECOND;

/// Time within which a procedure must complete on a cluster without faults.
const PROCEDURE_LIMIT: Millis = 180 * SECOND;

/// Pause before the operator repeats a step that has failed.
const RETRY_PAUSE: Millis = 300;

pub(crate) struct Operator {
    /// Number of the newest root key.
    root_key: u8,
    /// Ciphertexts that no clean disk may have: those of purged keys, and those that a former root key decrypts.
    old_records: Rc<RefCell<Vec<Vec<u8>>>>,
    /// Each membership command or purge that is in progress holds a clone of this token.
    command_token: Rc<()>,
}

impl Operator {
    pub(crate) fn new() -> Self {
        Self {
            root_key: 1,
            old_records: Rc::default(),
            command_token: Rc::default(),
        }
    }

    /// Ends all faults, checks that the cluster recovers by itself, and completes all procedures. Afterwards every node
    /// is a voter with a clean disk.
    pub(crate) fn restore_health(&self, cluster: &mut Cluster) {
        cluster.end_faults();
        expect_service(cluster);
        self.wait_for_commands(cluster);
        self.restore_members(cluster);
        self.finish_root_key_rotation(cluster);
        expect_service(cluster);
    }

    /// Starts `command` on the node `at`, without waiting for its result.
    pub(crate) fn start_command(
        &self,
        cluster: &Cluster,
        at: usize,
        command: impl AsyncFnOnce(Rc<Server>) + 'static,
    ) {
        let token = Rc::clone(&self.command_token);
        cluster.request(at, async move |server| {
            command(server).await;
            drop(token);
        });
    }

    /// Waits until no earlier command, and no late copy of one, can change the members or purge a key. A purge makes
    /// all nodes clean their disks, for which the leader transfers leadership.
    pub(crate) fn wait_for_commands(&self, cluster: &mut Cluster) {
        repeat(cluster, PROCEDURE_LIMIT, |_| {
            let is_quiet = Rc::strong_count(&self.command_token) == 1
                && !grpc::has_membership_calls()
                && !network::has_late_messages(SECOND);
            if is_quiet {
                Ok(())
            } else {
                Err("a command of the operator is still in progress".to_owned())
            }
        });
    }
}

/// Repeats `attempt` until it succeeds. Ends the run if that takes longer than `limit`.
pub(crate) fn repeat(
    cluster: &mut Cluster,
    limit: Millis,
    mut attempt: impl FnMut(&mut Cluster) -> Result<(), String>,
) {
    let deadline = now() + limit;
    while let Err(problem) = attempt(cluster) {
        if now() > deadline {
            let details = format_args!(
                "after {} s: {problem}\n{}",
                limit / SECOND,
                describe(cluster)
            );
            fail(Invariant::ClusterRecovers, details);
        }
        cluster.run_for(RETRY_PAUSE);
    }
}

/// Checks that every member soon accepts changes and proves the absence of keys. Upgrades members that ask for it.
pub(crate) fn expect_service(cluster: &mut Cluster) {
    repeat(cluster, RECOVERY_LIMIT, |cluster| {
        releases::upgrade_outdated_nodes(cluster);
        if let Some(node) = cluster.nodes.iter().find(|node| node.server().is_none()) {
            return Err(format!("node{} is not running", node.index));
        }
        if cluster.observer.state().cluster_id().is_none() {
            return Err("the cluster is not founded".to_owned());
        }
        for node in cluster.members() {
            check_service(cluster, node)?;
        }
        match cluster.observer.membership().get_joint_config().len() {
            1 => Ok(()),
            _ => Err("a change of the voters is unfinished".to_owned()),
        }
    });
}

/// Creates a key at `node`, which may already exist, and lists the keys there.
pub(crate) fn check_service(cluster: &mut Cluster, node: usize) -> Result<(), String> {
    let served = cluster.call(node, RECOVERY_LIMIT, async |server| {
        let name = KeyName::parse("health-check").expect("a name");
        match server.store.create(name, SecretBytes::new(vec![0])).await {
            Ok(()) | Err(StoreError::Exists) => server.store.list("", None, 1).await.map(drop),
            Err(error) => Err(error),
        }
    });
    outcome(format_args!("requests to node{node}"), served)
}

/// Converts the result of [`Cluster::call`] into a message about `what`.
fn outcome<T, E: fmt::Display>(
    what: fmt::Arguments<'_>,
    result: Option<Result<T, E>>,
) -> Result<T, String> {
    result
        .map_or(Err("no response".to_owned()), |result| {
            result.map_err(|error| error.to_string())
        })
        .map_err(|error| format!("{what}: {error}"))
        .inspect_err(|problem| trace::event(format_args!("{problem}")))
}

/// Adds the result of a command that the operator doesn't wait for to the trace.
fn log_result<T, E: fmt::Display>(command: &str, result: &Result<T, E>) {
    match result {
        Ok(_) => {
            crate::report::count(&format!("completed despite faults: {command}"));
            trace::event(format_args!("{command}: done"));
        }
        Err(error) => trace::event(format_args!("{command}: {error}")),
    }
}

/// Returns one line about each node.
fn describe(cluster: &Cluster) -> String {
    cluster
        .nodes
        .iter()
        .map(|node| {
            let Some(server) = node.server() else {
                return format!("    node{}: not running", node.index);
            };
            let view = server.raft.local().view();
            let members = view.members.iter().map(|member| {
                let role = if member.is_voter { "" } else { " (learner)" };
                format!("{}{role}", member.member.name)
            });
            format!(
                "    node{}: {} in term {}, log up to {}, applied {}, members: {}",
                node.index,
                view.role.as_str(),
                view.term,
                view.last_log_index,
                view.applied_index,
                members.collect::<Vec<_>>().join(", ")
            )
        })
        .collect::<Vec<_>>()
        .join("\n")
}
