//! Tests that incremental policy updates, even if many revisions are skipped, give the same result
//! as a rebuild from the whole state.
//!
//! The configuration file of the tests makes `root` the admin, and assigns its own policy `ops` to
//! one identity. The random changes use these names too, to check that the configuration wins.

use keswick_access::authz::policy_set::PolicySet;

use super::*;

const POLICIES: [&str; 4] = ["app", "backup", "ops", "reader"];
const IDENTITIES: [&str; 6] = ["amy", "bob", "dan", "eve", "root", "zoe"];
const PATHS: [&str; 3] = ["/v1/key/create/x", "/v1/metrics", "/v1/status"];

fn one_of<'a>(random: &mut fastrand::Rng, choices: &[&'a str]) -> &'a str {
    choices[random.usize(..choices.len())]
}

/// Returns a configuration that assigns its own policy, `ops`, to `identity`.
fn configured(identity: &str) -> PolicySet {
    let ops = (
        "ops".to_owned(),
        vec!["/v1/metrics".to_owned()],
        Vec::new(),
        vec![Identity::from(identity)],
    );
    PolicySet::new("root".into(), Timestamp::ZERO, std::iter::once(ops)).expect("policies")
}

/// The state of a node, and its record of policy changes.
struct Node {
    state: State,
    changes: PolicyChanges,
    revision: u64,
    last_request_id: u128,
}

impl Node {
    /// Applies `ops` as the storage layer applies a log entry.
    fn apply(&mut self, ops: Vec<Op>) {
        let proposals = ops.into_iter().map(|op| {
            self.last_request_id += 1;
            let request_id = self.last_request_id;
            Proposal { request_id, op }
        });
        let command = Command {
            proposals: proposals.collect(),
        };
        let was_restoring = self.state.restore_in_progress().is_some();
        let (_, changes) = self.state.apply(&command);
        self.revision += 1;

        let is_restoring = self.state.restore_in_progress().is_some();
        let restore_began_or_ended = is_restoring != was_restoring;
        if restore_began_or_ended {
            // All stored policies stop or start to apply, so there is no list of changes.
            self.changes = PolicyChanges::unknown_until(self.revision);
        } else {
            self.changes.record_changes(self.revision, &changes);
        }
    }

    /// Drops the record of changes, as after a restart or after installing a Raft snapshot.
    fn restart(&mut self) {
        self.changes = PolicyChanges::unknown_until(self.revision);
    }

    /// Returns the operations of a random log entry: usually a few changes, and now and then the
    /// start of a restore. During a restore, they load a policy and an assignment, or end it.
    fn random_ops(&self, random: &mut fastrand::Rng) -> Vec<Op> {
        let Some(restore_id) = self.state.restore_in_progress() else {
            if random.usize(..25) == 0 {
                return self.begin_restore();
            }
            let count = random.usize(1..4);
            return (0..count).map(|_| random_op(random)).collect();
        };
        if random.usize(..4) == 0 {
            let digest = self.state.content_digest();
            return vec![Op::EndRestore { restore_id, digest }];
        }
        let name = one_of(random, &POLICIES).to_owned();
        let assignment = AssignmentRecord {
            policy: name.clone(),
            ..assignment()
        };
        let policy = random_policy(random);
        let identity = one_of(random, &IDENTITIES).to_owned();
        vec![
            Op::LoadPolicy {
                restore_id,
                name,
                policy,
            },
            Op::LoadIdentity {
                restore_id,
                identity,
                assignment,
            },
        ]
    }

    /// Empties the cluster and begins a restore, because only an empty cluster can be restored.
    fn begin_restore(&self) -> Vec<Op> {
        let mut ops: Vec<Op> = self
            .state
            .policies()
            .map(|(name, _)| Op::DeletePolicy {
                name: name.to_owned(),
            })
            .collect();
        ops.push(Op::BeginRestore {
            // Any ID will do that no earlier restore or request has used.
            restore_id: self.last_request_id + 1000,
            cluster_id: ClusterId([1; 16]),
            roots: vec![root()],
        });
        ops
    }

    /// Computes the expected authorization decision without a `PolicySet`.
    fn allows(&self, configured_identity: &str, identity: &str, path: &str) -> bool {
        if identity == configured_identity {
            return path == "/v1/metrics";
        }
        // Stored assignments don't apply to the admin, or during a restore.
        if identity == "root" || self.state.restore_in_progress().is_some() {
            return false;
        }

        let Some(assignment) = self.state.identity(identity) else {
            return false;
        };
        // The configuration overrides the stored policy `ops`, together with its assignments.
        if assignment.policy == "ops" {
            return false;
        }

        let policy = self.state.policy(&assignment.policy);
        policy.is_some_and(|policy| policy.allow.iter().any(|rule| rule == path))
    }
}

fn random_policy(random: &mut fastrand::Rng) -> PolicyRecord {
    PolicyRecord {
        allow: vec![one_of(random, &PATHS).to_owned()],
        deny: Vec::new(),
        ..policy()
    }
}

fn random_op(random: &mut fastrand::Rng) -> Op {
    let name = one_of(random, &POLICIES).to_owned();
    let identity = one_of(random, &IDENTITIES).to_owned();
    match random.usize(..8) {
        0..3 => Op::PutPolicy {
            name,
            policy: random_policy(random),
        },
        3 => Op::DeletePolicy { name },
        4 => Op::DeleteIdentity { identity },
        _ => Op::AssignIdentity {
            identity,
            assignment: AssignmentRecord {
                policy: name,
                ..assignment()
            },
        },
    }
}

/// Applies an update as the authorizer does.
fn apply_update(set: &PolicySet, update: ReplicatedUpdate) -> PolicySet {
    let replicated = match update {
        ReplicatedUpdate::All(replicated) => replicated,
        ReplicatedUpdate::Changes(changes) => {
            let mut replicated = set.replicated().clone();
            for change in changes {
                replicated.apply(change);
            }
            replicated
        }
    };
    set.with_replicated(replicated)
}

#[test]
fn incremental_updates_match_a_full_rebuild() {
    let (mut incremental_updates, mut full_updates) = (0, 0);
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut node = Node {
            state: bootstrapped(),
            changes: PolicyChanges::default(),
            revision: 0,
            // Start above the request IDs that `bootstrapped` has used.
            last_request_id: 10,
        };
        let mut configured_identity = "bob";
        let mut set = configured(configured_identity);
        let mut known_revision = None;

        for _ in 0..100 {
            let ops = node.random_ops(&mut random);
            node.apply(ops);
            match random.usize(..20) {
                0 => node.restart(),
                // Reload the configuration, which may now assign `ops` to another identity.
                1 => {
                    configured_identity = one_of(&mut random, &["amy", "bob", "eve"]);
                    let replicated = set.replicated().clone();
                    set = configured(configured_identity).with_replicated(replicated);
                }
                // Skip the update, so that several changes accumulate.
                2..10 => continue,
                _ => {}
            }

            let update = update_since(known_revision, &node.state, &node.changes);
            match update {
                ReplicatedUpdate::Changes(_) => incremental_updates += 1,
                ReplicatedUpdate::All(_) => full_updates += 1,
            }
            set = apply_update(&set, update);
            known_revision = Some(node.changes.revision());

            let rebuilt =
                configured(configured_identity).with_replicated(replicated_policies(&node.state));
            assert_eq!(set.replicated(), rebuilt.replicated(), "seed {seed}");
            assert!(
                set.identities("").eq(rebuilt.identities("")),
                "seed {seed}: {set:?}"
            );

            for identity in IDENTITIES {
                let assigned = set.assigned_policy(&identity.into());
                for path in PATHS {
                    let allows = assigned.is_some_and(|assigned| assigned.policy.allows(path));
                    let expected = node.allows(configured_identity, identity, path);
                    assert_eq!(allows, expected, "seed {seed}: {identity} {path}");
                }
            }
        }
    }

    // Check that the random runs have exercised both kinds of update.
    assert!(
        incremental_updates > full_updates && full_updates > 1000,
        "{incremental_updates} {full_updates}"
    );
}
