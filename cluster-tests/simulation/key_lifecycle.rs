//! A client that rotates, schedules, disables, enables, removes, restores and purges keys during faults, and compares
//! the keys of all nodes with the reference model.

#[path = "../../src/cluster/in_memory/tests/model_changes.rs"]
mod model_changes;

use keswick_base::name::KeyName;
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::versioned_key::VersionedKey;
use keswick_keystore::command::{
    Change, Deleted, KeyCommand, KeyOrigin, PurgePrecondition, RestoreMode,
};
use keswick_keystore::{KeyStore as _, StoreError, VersionedStore as _};

use self::model::{NAMES, Step};
use crate::cluster::Cluster;
use crate::harness::models::key_group::{ChangeResult, KeyGroup};
use crate::harness::models::key_model as model;
use crate::harness::random::rng::Rng;
use crate::invariants::Invariant;
use crate::operator::{Operator, repeat};
use crate::plan::Fault;
use crate::report::{count, fail};
use crate::scenarios::STEP_LIMIT;
use crate::world::network;
use crate::world::timeline::{Millis, SECOND};
use crate::{faults, trace};

/// Number of changes that the client tries.
const CHANGES: usize = 60;

/// Time after which the client gives up a request. A change waits several seconds for members that don't respond.
const REQUEST_TIMEOUT: Millis = 10 * SECOND;

/// Time within which a node returns a key from its own state.
const LOCAL_READ_TIMEOUT: Millis = 20;

/// A version number that no key has. A node catches up with the leader before it returns a key without that version.
const NO_VERSION: u32 = u32::MAX;

const TEXT: &[u8] = b"text";

/// The faults that occur between the changes.
const FAULTS: &[Fault] = &[
    Fault::Kill,
    Fault::PowerCut,
    Fault::PowerCutDuringWrite,
    Fault::PowerCutDuringMaintenance,
    Fault::PowerCutOfAll,
    Fault::Pause,
    Fault::Partition,
    Fault::Partition,
    Fault::Partition,
    Fault::BadLinks,
    Fault::SlowDisk,
    Fault::ClockJump,
    Fault::Snapshot,
    Fault::RotateRootKey,
];

/// Plays the changes on a healthy cluster that keeps removed keys, and makes the cluster healthy again.
pub(crate) fn play(cluster: &mut Cluster, operator: &mut Operator, rng: &mut Rng) {
    count("key lifecycle");
    let mut groups: Vec<KeyGroup> = Vec::new();
    for _ in 0..CHANGES {
        if !groups.last().is_some_and(KeyGroup::is_open) {
            groups.push(KeyGroup::new(format!("own{}", groups.len())));
        }
        if rng.chance(15) {
            let fault = *rng.pick(FAULTS);
            faults::inject(cluster, operator, fault, rng);
        }

        let group = groups.last_mut().expect("a group");
        let (step, node) = (group.random_change(rng), rng.below(cluster.nodes.len()));
        match group.purge_after(step).filter(|_| rng.chance(40)) {
            Some(purge) => {
                // The isolated node still serves its clients, and doesn't learn of the removal.
                let isolated =
                    (node + 1 + rng.below(cluster.nodes.len() - 1)) % cluster.nodes.len();
                trace::event(format_args!("node{isolated} is cut off"));
                network::partition(|from, to| from == isolated || to == isolated);
                if change_and_check(cluster, node, group, step) {
                    if rng.chance(20) {
                        // The isolated node doesn't learn of its own removal either.
                        operator.start_removal(cluster, isolated, node);
                        operator.wait_for_commands(cluster);
                    }
                    change_and_check(cluster, node, group, purge);
                }
                network::partition(|_, _| false);
                if cluster.members().len() < cluster.nodes.len() {
                    operator.restore_health(cluster);
                }
            }
            None => {
                change_and_check(cluster, node, group, step);
            }
        }
        compare_with_model(cluster, rng.below(cluster.nodes.len()), group);
    }

    operator.restore_health(cluster);
    for group in &mut groups {
        for node in 0..cluster.nodes.len() {
            repeat(cluster, STEP_LIMIT, |cluster| {
                compare_with_model(cluster, node, group).ok_or(format!("node{node} doesn't serve"))
            });
        }
    }
}

/// Sends `step` to `node`, and checks its immediate effect. Returns whether the change has succeeded.
fn change_and_check(cluster: &mut Cluster, node: usize, group: &mut KeyGroup, step: Step) -> bool {
    if send_change(cluster, node, group, step) != Some(ChangeResult::Done) {
        return false;
    }
    if let Some(of) = group.usable_key_after(step) {
        encrypt(cluster, node, group, of);
    }
    if matches!(step, Step::Purge(..) | Step::PurgeVersion(..)) {
        count("key lifecycle: purges");
        look_for_purged_versions(cluster, group);
    }
    true
}

/// Sends `step` to `node`. Returns `None` if nothing was sent because the node doesn't serve.
fn send_change(
    cluster: &mut Cluster,
    node: usize,
    group: &mut KeyGroup,
    step: Step,
) -> Option<ChangeResult> {
    let of = step.changed_name().expect("a change of a key");
    let name = group.name(of);
    let prefix = name.clone();
    let listing = cluster.call(node, REQUEST_TIMEOUT, async move |server| {
        server.store.list_deleted(&prefix, None, 1).await
    });
    let restorable = listing?
        .ok()?
        .0
        .into_iter()
        .filter(|key| key.hours.is_some());
    let ids: Vec<u128> = restorable.map(|key| key.id).collect();
    expect_allowed(node, group.record_removed_keys(of, &ids));

    let change = match model_changes::change_of(step, group.id_for(step)) {
        Change::Restore(key, RestoreMode::As(to)) => {
            Change::Restore(key, RestoreMode::As(group.name(&to)))
        }
        change => change,
    };
    let command = KeyCommand::new(KeyName::parse(&name).expect("a name"), change);
    let response = cluster.call(node, REQUEST_TIMEOUT, async move |server| {
        server.store.change(&command).await
    });

    let result = match response {
        Some(Ok(_)) => ChangeResult::Done,
        Some(Err(error)) if !error.is_transient() => ChangeResult::Rejected(error.to_string()),
        _ => ChangeResult::Unknown,
    };
    trace::event(format_args!("{name} at node{node}: {step:?}: {result:?}"));
    count(match result {
        ChangeResult::Unknown => "key lifecycle: changes with an unknown result",
        _ => "key lifecycle: changes with a definite response",
    });
    expect_allowed(node, group.record_change(step, &result));
    Some(result)
}

/// Encrypts with the key `of` as `node` has it in its own state, right after the node has changed that key.
fn encrypt(cluster: &mut Cluster, node: usize, group: &mut KeyGroup, of: &str) {
    if let Some(key) = read(cluster, node, group.name(of), 1, REQUEST_TIMEOUT) {
        expect_allowed(
            node,
            group.require(key.is_some(), || format!("{of} is absent or disabled")),
        );
        let key = key.expect("a key");
        let ciphertext = key.seal(&[1; _], TEXT, b"").expect("a ciphertext");
        expect_allowed(
            node,
            group.record_ciphertext(of, key.active_version(), ciphertext),
        );
    }
}

/// Checks that no node has a purged version in a key that it serves from its own state.
fn look_for_purged_versions(cluster: &mut Cluster, group: &KeyGroup) {
    for node in 0..cluster.nodes.len() {
        for of in NAMES {
            let Some(Some(key)) = read(cluster, node, group.name(of), 1, LOCAL_READ_TIMEOUT) else {
                continue;
            };
            for (_, origin, ciphertext) in group.decryptions() {
                if group.is_purged(origin) && key.open(&ciphertext, b"").is_ok() {
                    let details =
                        format_args!("node{node} serves {origin:?} in {}", group.name(of));
                    fail(Invariant::PurgedKeysAreNotServed, details);
                }
            }
        }
    }
}

/// Checks all ciphertexts and HMACs of `group` at `node`. Returns `None` if the node doesn't serve.
fn compare_with_model(cluster: &mut Cluster, node: usize, group: &mut KeyGroup) -> Option<()> {
    for of in NAMES {
        let key = read(cluster, node, group.name(of), NO_VERSION, REQUEST_TIMEOUT)?;
        let hmac = key
            .as_ref()
            .map(|key| key.hmac().expect("an HMAC key").sum(TEXT));
        expect_allowed(
            node,
            group.check_hmac(of, hmac.as_ref().map(|sum| &sum[..])),
        );
        for (_, origin, ciphertext) in group.decryptions().iter().filter(|(name, ..)| *name == of) {
            let decrypts = key
                .as_ref()
                .is_some_and(|key| key.open(ciphertext, b"").is_ok());
            let is_allowed = group.decrypts(of, *origin) != Some(!decrypts);
            let problem = || format!("{of} decrypts {origin:?}: {decrypts}");
            expect_allowed(node, group.require(is_allowed, problem));
        }
    }
    Some(())
}

/// Reads a key that should have the version `wanted`. Returns `None` if there is no definite response, and `Some(None)`
/// if the key is absent or disabled.
fn read(
    cluster: &mut Cluster,
    node: usize,
    name: String,
    wanted: u32,
    timeout: Millis,
) -> Option<Option<VersionedKey>> {
    let response = cluster.call(node, timeout, async move |server| {
        let name = KeyName::parse(&name).expect("a name");
        server.store.get_all(name, wanted).await
    });
    match response? {
        Ok(stored) => Some(Some(stored.decode().expect("a key")).filter(|key| !key.is_disabled())),
        Err(StoreError::NotFound) => Some(None),
        Err(error) if !error.is_transient() => fail(Invariant::ResponsesAreValid, error),
        Err(_) => None,
    }
}

/// Returns the value of `checked`. Ends the run if the model doesn't allow the response of `node`.
fn expect_allowed<T>(node: usize, checked: Result<T, String>) -> T {
    checked.unwrap_or_else(|problem| {
        fail(
            Invariant::KeysMatchTheModel,
            format_args!("node{node}: {problem}"),
        )
    })
}
