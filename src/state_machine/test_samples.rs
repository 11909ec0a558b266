//! Sample records and proposals for the state machine's tests. The value ranges are small, so that
//! generated operations often collide.
//!
//! In the sample records, `epoch` is the epoch of the root key that seems to have encrypted the
//! record, and `filling` is the byte that fills the dummy ciphertext. Records with different
//! fillings differ. In a `prop_oneof!`, the number before `=>` is the weight of that choice.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::{ClusterId, Epoch};
use proptest::prelude::*;

use crate::codec;
use crate::command::{Command, Op, Proposal, RequestId};
use crate::level::{KEY_VERSIONS_LEVEL, SITES_LEVEL};
use crate::members::MemberRecord;
use crate::outcome::Outcome;
use crate::record::{
    AssignmentRecord, ClaimRecord, KeyKind, KeyRecord, PendingKeyChange, PolicyRecord, RecordId,
    RecordKind, RootKeyInfo, Sealed, SealedVersion, VersionRecord, VersionStage,
};
use crate::state::State;

pub(crate) const CLUSTER: ClusterId = ClusterId([7; 16]);

pub(crate) const TIME: Timestamp = Timestamp {
    seconds: 1_700_000_000,
    nanos: 123_456_789,
};

/// Generated ID that `link_to_earlier` leaves unchanged, so that some operations refer to the wrong
/// proposal. It is the lowest generated ID.
const UNLINKED_ID: RequestId = 1;

/// Returns a 60-byte dummy ciphertext.
pub(crate) fn sealed(epoch: Epoch, filling: u8) -> Sealed {
    sealed_bytes(epoch, filling, 60)
}

/// Returns a dummy ciphertext of `length` bytes.
pub(crate) fn sealed_bytes(epoch: Epoch, filling: u8, length: usize) -> Sealed {
    // A ciphertext starts with the format version and the epoch.
    let mut bytes = vec![1];
    bytes.extend_from_slice(&epoch.to_be_bytes());
    bytes.resize(length, filling);
    bytes.into()
}

pub(crate) fn key(epoch: Epoch, filling: u8) -> KeyRecord {
    KeyRecord {
        request_id: 0,
        versions: vec![SealedVersion {
            version: 1,
            sealed: sealed(epoch, filling),
        }],
        created_at: TIME,
        kind: KeyKind::Other("amy".to_owned()),
    }
}

/// Returns a sample record for a key version after the first.
pub(crate) fn version(epoch: Epoch, filling: u8) -> VersionRecord {
    VersionRecord {
        request_id: 0,
        stage: VersionStage::Added,
        sealed: sealed(epoch, filling),
        created_at: TIME,
    }
}

pub(crate) fn policy(allowed: &str) -> PolicyRecord {
    PolicyRecord {
        allow: vec![allowed.to_owned()],
        deny: Vec::new(),
        created_at: TIME,
        created_by: "amy".to_owned(),
    }
}

pub(crate) fn assignment(policy: &str) -> AssignmentRecord {
    AssignmentRecord {
        policy: policy.to_owned(),
        created_at: TIME,
        created_by: "amy".to_owned(),
    }
}

pub(crate) fn claim_record(epoch: Epoch, filling: u8) -> ClaimRecord {
    claim(PendingKeyChange::Create(sealed(epoch, filling)))
}

pub(crate) fn claim(change: PendingKeyChange) -> ClaimRecord {
    ClaimRecord {
        request_id: 0,
        holder: 0,
        change,
        created_at: TIME,
    }
}

pub(crate) fn root(epoch: Epoch) -> RootKeyInfo {
    RootKeyInfo {
        epoch,
        key_id: [3; 8],
        check: [4; 32],
    }
}

pub(crate) fn proposal(request_id: RequestId, op: Op) -> Proposal {
    Proposal { request_id, op }
}

/// Wraps `proposals` in a single command.
pub(crate) fn command(proposals: &[Proposal]) -> Command {
    Command {
        proposals: proposals.to_vec(),
    }
}

/// Wraps `ops` in a single command. Each gets a request ID that no other call has used.
pub(crate) fn command_of(ops: impl IntoIterator<Item = Op>) -> Command {
    static NEXT_ID: AtomicU64 = AtomicU64::new(1 << 32);
    let with_id = |op| proposal(NEXT_ID.fetch_add(1, Ordering::Relaxed).into(), op);
    Command {
        proposals: ops.into_iter().map(with_id).collect(),
    }
}

pub(crate) fn apply_ops(state: &mut State, ops: impl IntoIterator<Item = Op>) -> Vec<Outcome> {
    state.apply(&command_of(ops)).0
}

pub(crate) fn new_key(name: &str) -> Op {
    Op::CreateKey {
        name: name.to_owned(),
        record: key(1, 1),
    }
}

/// Returns the operation that adds a version to the key of [`rotated_key`].
pub(crate) fn new_version(key: RequestId, number: u32) -> Op {
    Op::AddVersion {
        name: "key".to_owned(),
        key,
        number,
        record: version(1, 2),
    }
}

/// Returns a state at feature level 4 whose key `key` encrypts with its second version, and the ID
/// of that key.
pub(crate) fn rotated_key() -> (State, RequestId) {
    let (mut state, level) = (State::default(), SITES_LEVEL);
    let start = [
        bootstrap_proposal().op,
        Op::RaiseLevel { level },
        new_key("key"),
    ];
    apply_ops(&mut state, start);
    let key = state.key("key").expect("a key").request_id;
    let (name, number) = ("key".to_owned(), 2);
    apply_ops(
        &mut state,
        [
            new_version(key, number),
            Op::UseVersion { name, key, number },
        ],
    );
    (state, key)
}

pub(crate) fn member(node: u64) -> MemberRecord {
    MemberRecord {
        node,
        name: format!("node{node}"),
        address: "host:1".to_owned(),
        stale_reads: Some(Duration::from_secs(9)),
        keep_deleted_hours: 24,
    }
}

/// Returns a proposal that bootstraps a cluster without an external keystore.
pub(crate) fn bootstrap_proposal() -> Proposal {
    bootstrap_proposal_with(false)
}

/// Returns the proposal that raises the feature level to allow key versions.
pub(crate) fn raise_level_proposal() -> Proposal {
    let level = KEY_VERSIONS_LEVEL;
    proposal(u128::MAX - 1, Op::RaiseLevel { level })
}

/// Returns a proposal that bootstraps a cluster, with an external keystore if `keys_elsewhere` is
/// set.
pub(crate) fn bootstrap_proposal_with(keys_elsewhere: bool) -> Proposal {
    let (cluster_id, root) = (CLUSTER, root(1));
    let bootstrap = Op::Bootstrap {
        cluster_id,
        root,
        keys_elsewhere,
    };
    proposal(u128::MAX, bootstrap)
}

/// Inserts a claim directly into `state`, even if the cluster has no external keystore.
pub(crate) fn put_claim(state: &mut State, name: &str, claim: &ClaimRecord) {
    let id = RecordId::new(RecordKind::ClaimRecord, name);
    let value = codec::encode(claim).expect("an encoding");
    state.load(&id.to_bytes(), &value).expect("a claim");
}

/// Generates a sequence of proposals that usually starts by bootstrapping the cluster. Every
/// request has its own ID, and some requests are repeated later.
pub(crate) fn proposals() -> impl Strategy<Value = Vec<Proposal>> {
    // A step is a new operation or, in one of five cases, the repetition of an earlier proposal.
    let repetition = prop::option::weighted(0.2, any::<prop::sample::Index>());
    let steps = prop::collection::vec((op(), repetition), 0..60);
    // Whether the cluster has an external keystore, or `None` if it is not bootstrapped.
    let keys_elsewhere = prop::option::weighted(0.95, any::<bool>());
    let raises_level = prop::bool::weighted(0.9);

    (keys_elsewhere, raises_level, steps).prop_map(|(keys_elsewhere, raises_level, steps)| {
        let mut proposals = Vec::new();
        proposals.extend(keys_elsewhere.map(bootstrap_proposal_with));
        proposals.extend(raises_level.then(raise_level_proposal));

        for (request_id, (mut op, repetition)) in (1..).zip(steps) {
            if let Some(earlier) = repetition
                && !proposals.is_empty()
            {
                proposals.push(earlier.get(&proposals).clone());
            } else {
                link_to_earlier(&mut op, &proposals);
                proposals.push(proposal(request_id, op));
            }
        }
        proposals
    })
}

/// Rewrites the random ID in `op`, so that it refers to the latest matching proposal in `earlier`:
/// the start of a migration, the creation of the key, or the claim on the key name.
fn link_to_earlier(op: &mut Op, earlier: &[Proposal]) {
    match op {
        Op::CompleteMigration { id } | Op::EndMigration { id, .. } => {
            link_to_latest(id, earlier, |op| matches!(op, Op::BeginMigration { .. }));
        }
        Op::AddVersion { name, key, .. } | Op::UseVersion { name, key, .. } => {
            link_to_latest(key, earlier, |op| match op {
                Op::CreateKey { name: created, .. } => *created == *name,
                _ => false,
            });
        }
        Op::ReleaseClaim { name, holder }
        | Op::TakeOverClaim { name, holder }
        | Op::CreateCopy { name, holder, .. }
        | Op::DeleteCopy { name, holder } => {
            link_to_latest(holder, earlier, |op| match op {
                Op::AcquireClaim { name: claimed, .. }
                | Op::TakeOverClaim { name: claimed, .. } => *claimed == *name,
                _ => false,
            });
        }
        _ => {}
    }
}

/// Sets `id` to the request ID of the latest proposal whose operation matches, if there is one.
fn link_to_latest(id: &mut RequestId, earlier: &[Proposal], is_match: impl Fn(&Op) -> bool) {
    if *id > UNLINKED_ID
        && let Some(latest) = earlier.iter().rfind(|proposal| is_match(&proposal.op))
    {
        *id = latest.request_id;
    }
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        20 => key_op(),
        20 => version_op(),
        10 => policy_op(),
        6 => rotation_op(),
        12 => claim_op(),
        3 => restore_op(),
        14 => migration_op(),
    ]
}

fn name() -> impl Strategy<Value = String> {
    prop_oneof![10 => "[a-c]", 1 => Just("-invalid".to_owned()), 1 => Just(String::new())]
}

fn some_sealed() -> impl Strategy<Value = Sealed> {
    prop_oneof![
        20 => (1..4_u32, 0..2_u8).prop_map(|(epoch, filling)| sealed(epoch, filling)),
        // Not a valid ciphertext.
        1 => Just(Sealed::from(vec![1, 2, 3])),
        // Too large for a record.
        1 => Just(sealed_bytes(1, 0, 20_000)),
    ]
}

fn some_key() -> impl Strategy<Value = KeyRecord> {
    let versions = prop_oneof![
        10 => some_sealed().prop_map(|sealed| vec![(1, sealed)]),
        1 => prop::collection::vec((0..3_u32, some_sealed()), 0..3),
    ];
    versions.prop_map(|versions| KeyRecord {
        versions: versions
            .into_iter()
            .map(|(version, sealed)| SealedVersion { version, sealed })
            .collect(),
        ..key(1, 0)
    })
}

fn key_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        3 => (name(), some_key()).prop_map(|(name, record)| Op::CreateKey { name, record }),
        2 => name().prop_map(|name| Op::DeleteKey { name }),
        1 => (name(), 1..3_u32, some_sealed(), some_sealed()).prop_map(
            |(name, version, old, sealed)| Op::Reseal {
                name,
                version,
                expected: old.digest(),
                sealed,
            }
        ),
    ]
}

fn version_op() -> impl Strategy<Value = Op> {
    let version_fields = || (name(), 1..6_u128, 2..5_u32);
    let added = (version_fields(), some_sealed());
    prop_oneof![
        3 => added.prop_map(|((name, key, number), sealed)| Op::AddVersion {
            name,
            key,
            number,
            record: VersionRecord {
                sealed,
                ..version(1, 0)
            },
        }),
        2 => version_fields().prop_map(|(name, key, number)| Op::UseVersion { name, key, number }),
    ]
}

fn policy_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        name().prop_map(|name| Op::PutPolicy {
            policy: policy("/v1/*"),
            name,
        }),
        name().prop_map(|name| Op::DeletePolicy { name }),
        (name(), name()).prop_map(|(identity, policy)| Op::AssignIdentity {
            identity,
            assignment: assignment(&policy),
        }),
        name().prop_map(|identity| Op::DeleteIdentity { identity }),
    ]
}

fn rotation_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        (1..4_u32).prop_map(|epoch| Op::BeginRootRotation { root: root(epoch) }),
        (1..4_u32).prop_map(|epoch| Op::EndRootRotation { epoch }),
    ]
}

fn claim_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        3 => (name(), some_change()).prop_map(|(name, change)| Op::AcquireClaim {
            name,
            claim_record: claim(change),
        }),
        2 => (name(), 1..4_u128).prop_map(|(name, holder)| Op::ReleaseClaim { name, holder }),
        1 => (name(), 1..4_u128).prop_map(|(name, holder)| Op::TakeOverClaim { name, holder }),
        1 => (name(), some_sealed(), some_sealed()).prop_map(|(name, old, sealed)| {
            Op::ResealClaim {
                name,
                expected: old.digest(),
                sealed,
            }
        }),
    ]
}

fn some_change() -> impl Strategy<Value = PendingKeyChange> {
    prop_oneof![
        3 => some_sealed().prop_map(PendingKeyChange::Create),
        1 => Just(PendingKeyChange::Delete),
        1 => Just(PendingKeyChange::Copy),
    ]
}

fn migration_op() -> impl Strategy<Value = Op> {
    let id = || 1..6_u128;
    prop_oneof![
        2 => any::<bool>().prop_map(|into_cluster| Op::BeginMigration { into_cluster }),
        2 => id().prop_map(|id| Op::CompleteMigration { id }),
        2 => (id(), any::<bool>()).prop_map(|(id, cut_over)| Op::EndMigration { id, cut_over }),
        4 => (id(), name(), some_key()).prop_map(|(holder, name, record)| Op::CreateCopy {
            holder,
            name,
            record,
        }),
        2 => (id(), name()).prop_map(|(holder, name)| Op::DeleteCopy { holder, name }),
    ]
}

fn restore_op() -> impl Strategy<Value = Op> {
    let roots = prop::collection::vec((1..4_u32).prop_map(root), 0..3);
    let restore_id = 1..3_u128;
    prop_oneof![
        (restore_id.clone(), roots).prop_map(|(restore_id, roots)| Op::BeginRestore {
            restore_id,
            cluster_id: ClusterId([8; 16]),
            roots,
        }),
        (restore_id.clone(), name(), some_key()).prop_map(|(restore_id, name, record)| {
            Op::LoadKey {
                restore_id,
                name,
                record,
            }
        }),
        (restore_id.clone(), name(), 1..4_u32).prop_map(|(restore_id, name, number)| {
            Op::LoadVersion {
                restore_id,
                name,
                number,
                record: version(1, 0),
            }
        }),
        (restore_id.clone(), name()).prop_map(|(restore_id, name)| Op::LoadPolicy {
            restore_id,
            name,
            policy: policy("/v1/*"),
        }),
        (restore_id.clone(), name(), name()).prop_map(|(restore_id, identity, policy)| {
            Op::LoadIdentity {
                restore_id,
                identity,
                assignment: assignment(&policy),
            }
        }),
        restore_id.prop_map(|restore_id| Op::EndRestore {
            restore_id,
            digest: [0; 32],
        }),
    ]
}
